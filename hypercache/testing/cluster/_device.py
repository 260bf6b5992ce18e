"""The faults of a simulated disk, and the writes from which a node's real `DiskWatch` learns of them."""

from enum import StrEnum
from typing import TYPE_CHECKING, Final

from hypercache.persistence._disk_watch import FULL, DiskWatch, WatchedDisk

if TYPE_CHECKING:
    from hypercache.testing.sim.clock import NodeClock

_SLOW_SECONDS: Final = 1.2
_POLL_SECONDS: Final = 0.05


class DiskFault(StrEnum):
    """A kind of disk failure."""

    FULL = "full"
    HUNG = "hung"
    SLOW = "slow"


class Device:
    """The disk under one log. A fault hits a write at once."""

    def __init__(self, directory: str) -> None:
        self.fault: DiskFault | None = None
        self._directory = directory
        self._run: tuple[NodeClock, DiskWatch] | None = None
        self._is_writing = False

    @property
    def is_blocked(self) -> bool:
        """Whether no write succeeds."""
        return self.fault in (DiskFault.FULL, DiskFault.HUNG)

    @property
    def delay(self) -> float:
        """The seconds that the fault adds to a write."""
        return _SLOW_SECONDS if self.fault is DiskFault.SLOW else 0.0

    def watched(self, clock: NodeClock) -> WatchedDisk:
        """Return the disk for a new run of the node."""
        watch = DiskWatch(clock, self._write)
        self._run, self._is_writing = (clock, watch), False
        return WatchedDisk(self._directory, watch)

    def set_fault(self, fault: DiskFault | None) -> None:
        """Break the disk, or repair it with None."""
        self.fault = fault
        if fault is not None and self._run is not None:
            self._run[0].callLater(0, self._write)

    def _write(self) -> None:
        assert self._run is not None
        if not self._is_writing:
            self._is_writing = True
            self._run[1].began()
            self._run[0].callLater(self.delay, self._end_write, *self._run)

    def _end_write(self, clock: NodeClock, watch: DiskWatch) -> None:
        if self.fault is DiskFault.FULL:
            watch.set_refusal(FULL)
        if self.is_blocked:
            clock.callLater(_POLL_SECONDS, self._end_write, clock, watch)
            return
        self._is_writing = False
        watch.ended()
        watch.set_refusal("")
