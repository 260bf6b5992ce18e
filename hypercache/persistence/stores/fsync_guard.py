"""What clients hear of the log of a node's own stores, where each write is to be durable before its reply."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import QUORUM

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.persistence.stores.log import StoreLog
    from hypercache.resp.table import Command
    from hypercache.store import Store

MISCONF: Final = "MISCONF the log of the stores cannot be written, the disk is full: the command was not run"
"""The error line to a write that found the disk full."""


class LogGuard:
    """Holds the replies to writes of one store until the disk has them (`hypercache.resp.contracts.Guard`)."""

    __slots__ = ("_floor", "_log", "_store", "_stores")

    def __init__(self, log: StoreLog, stores: Callable[[], Iterable[Store]], store: Store) -> None:
        self._log = log
        self._stores = stores
        self._store = store
        self._floor = store.floor

    def hold(self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]) -> bool:
        """Hold the replies to commands that have just been run, where one of them writes and not all is durable."""
        store = self._store
        # Those of a store of level `quorum` wait for the disks of a majority. A flush is no key's change.
        changed = store.level != QUORUM and (store.dirty or store.floor != self._floor or self._log.unwritten or self._log.full)
        if not changed and not any(each.dirty and each.level != QUORUM for each in self._stores()):
            return False
        if not any("write" in entry.flags for entry in entries):
            return False
        self._floor = store.floor
        self._log.wait(done)
        return True


class FullDisk:
    """Refuses writes before they run while the disk is full, so that nobody reads what was refused.

    It is a `hypercache.resp.contracts.Pressure` that has nobody wait.
    """

    __slots__ = ("_clock", "_log")

    def __init__(self, log: StoreLog, clock: Any) -> None:
        self._log = log
        self._clock = clock

    def admits(self, store: Store, entry: Command) -> bool:
        """Say whether a command may run."""
        return not self._log.full or "write" not in entry.flags

    def wait(
        self, store: Store, entry: Command, size: int, until: float, done: Callable[[str | None], None], *, fetches: bool
    ) -> None:
        """Refuse a command."""
        self._clock.callLater(0, done, MISCONF)
