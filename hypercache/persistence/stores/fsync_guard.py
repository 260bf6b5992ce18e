"""Delays replies until their writes are on disk, for ``fsync = always``, and rejects writes if the disk is full."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.persistence.stores.log import StoreLog
    from hypercache.resp.table import Command
    from hypercache.store import Store

MISCONF: Final = "MISCONF the log of the stores cannot be written, the disk is full: the command was not run"
"""Error reply for a write that arrives while the disk is full."""


class LogGuard:
    """Holds the replies to a store's writes until they are on disk (`hypercache.resp.contracts.Guard`)."""

    __slots__ = ("_floors", "_log", "_store", "_stores")

    def __init__(self, log: StoreLog, stores: Callable[[], Iterable[Store]], store: Store) -> None:
        self._log = log
        self._stores = stores
        self._store = store
        self._floors = self._sum_of_floors()

    def hold(self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]) -> bool:
        """Hold the replies of a batch that has just run, if it includes a write and some change is not yet durable."""
        if not any("write" in entry.flags for entry in entries):
            return False
        if not (self._store.dirty or self._log.unwritten or self._log.full or any(each.dirty for each in self._stores())):
            # A flush changes no key, and a transaction or a script may have flushed another store.
            floors, self._floors = self._floors, self._sum_of_floors()
            if floors == self._floors:
                return False
        self._log.wait(done)
        return True

    def _sum_of_floors(self) -> int:
        return sum(store.floor for store in self._stores())


class DiskFullPressure:
    """Rejects writes before they run while the disk is full, so that no client reads a rejected write.

    It is a `hypercache.resp.contracts.Pressure` that never blocks.
    """

    __slots__ = ("_clock", "_log")

    def __init__(self, log: StoreLog, clock: IReactorTime) -> None:
        self._log = log
        self._clock = clock

    def admits(self, store: Store, entry: Command) -> bool:
        """Return whether a command may run."""
        return not self._log.full or "write" not in entry.flags

    def wait(
        self, store: Store, entry: Command, size: int, until: float, done: Callable[[str | None], None], *, fetches: bool
    ) -> None:
        """Reject a command."""
        self._clock.callLater(0, done, MISCONF)
