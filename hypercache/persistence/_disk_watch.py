"""Judges a disk by the writes of one log (docs/internals/disk-faults.md).

A write may take 0.1 s longer per MiB. A disk that is not healthy is tested with an empty batch at least once per second.
"""

from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.limits import MIB
from hypercache.listeners import Listeners

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

# Time is counted in checks, so that a stall of the event loop does not look like a slow disk.
_CHECK_SECONDS: Final = 0.1
_LATE_CHECKS: Final = 2
_SLOW_CHECKS: Final = 5
_FAULT_CHECKS: Final = 20
_PROBE_CHECKS: Final = 10
_RECOVERY_CHECKS: Final = 30
_BYTES_PER_CHECK: Final = 1 * MIB
"""A write may take one check longer for each so many bytes."""

FULL: Final = "is full"
_HUNG: Final = f"has not completed a write in {_FAULT_CHECKS * _CHECK_SECONDS:g} s"
_SLOW: Final = f"takes more than {_SLOW_CHECKS * _CHECK_SECONDS:g} s per write"


class DiskState(IntEnum):
    """How well a disk works. DiskReport carries the values."""

    HEALTHY = 0
    DOUBTFUL = 1  # a write is late, or the last one was slow
    SICK = 2  # consecutive slow writes have taken 2 s, or it has not worked well for 3 s since a fault
    BLOCKED = 3  # the last write has failed, or the current one has taken 2 s


class DiskWatch:
    """The state of one log's disk. It has a timer only while the log is written or the disk is not healthy.

    Args:
        probe: starts a small durable write, unless a write is in progress.
        size: returns the bytes of the write in progress.

    Attributes:
        fault: completes "the disk ..." while it is sick or blocked; otherwise empty.
        changed: called when `state`, `fault` or `is_late` has changed.
    """

    def __init__(self, clock: IReactorTime, probe: Callable[[], None], size: Callable[[], int] = int) -> None:
        self.state = DiskState.HEALTHY
        self.fault = ""
        self.is_late = False  # whether the last write has failed, or the current one has taken 0.2 s
        self.changed: Listeners[[]] = Listeners()
        self.probe = probe
        self._size = size
        self._clock = clock
        self._timer: IDelayedCall | None = None
        self._is_stopped = False
        self._is_writing = False
        self._refusal = ""
        self._write_checks = 0  # of the current write, less the allowance for its size
        self._slow_checks = 0  # of the consecutive slow writes before it
        self._good_checks = 0  # since the last sign of a fault
        self._is_measured = False  # whether that allowance has been deducted

    def began(self) -> None:
        """Note the start of a write that waits for the disk."""
        self._is_writing, self._is_measured, self._write_checks = True, False, 0
        if self._timer is None:
            self._schedule()

    def ended(self) -> None:
        """Note its end."""
        self._is_writing = False
        self._slow_checks = self._slow_checks + self._write_checks if self._write_checks >= _SLOW_CHECKS else 0
        self._write_checks = 0
        if self.state:
            self._judge()

    def set_refusal(self, fault: str) -> None:
        """Note why the disk refuses writes, such as `FULL`; empty once it has taken one. The log retries by itself."""
        if fault != self._refusal:
            self._refusal = fault
            self._judge()

    def stop(self) -> None:
        """Stop the timer for good."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        if not self._is_stopped:
            self._timer = self._clock.callLater(_CHECK_SECONDS, self._check)

    def _check(self) -> None:
        self._timer = None
        self._good_checks += 1
        if self._is_writing:
            self._write_checks += 1 if self._is_measured else 1 - self._size() // _BYTES_PER_CHECK
            self._is_measured = True
        self._judge()
        # Without writes, a slow disk would look repaired.
        is_due = self._slow_checks or (self.fault and not self._good_checks % _PROBE_CHECKS)
        if is_due and not (self._is_writing or self._refusal):
            self.probe()

    def _judge(self) -> None:
        before = self.state, self.fault, self.is_late
        checks = self._write_checks
        slow_checks = self._slow_checks + (checks if checks >= _SLOW_CHECKS else 0)
        blocker = self._refusal or (_HUNG if checks >= _FAULT_CHECKS else "")
        self.is_late = bool(blocker) or checks >= _LATE_CHECKS
        if blocker or slow_checks:
            self._good_checks = 0
        if blocker or slow_checks >= _FAULT_CHECKS:
            self.fault = blocker or self.fault or _SLOW
        elif self._good_checks >= _RECOVERY_CHECKS and not self.is_late:
            self.fault = ""
        if self.fault:
            self.state = DiskState.BLOCKED if blocker else DiskState.SICK
        else:
            self.state = DiskState.DOUBTFUL if self.is_late or slow_checks else DiskState.HEALTHY
        if self._timer is None and (self._is_writing or self.state):
            self._schedule()
        if (self.state, self.fault, self.is_late) != before:
            self.changed()


class WatchedDisk(NamedTuple):
    """The disk of one log."""

    directory: str
    watch: DiskWatch
    abandon_waiters: Callable[[], None] = lambda: None  # fails the replies that wait for the disk
