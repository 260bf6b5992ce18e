"""Back-pressure: writes wait while the storage tier has yet to take what fills the queue, or memory."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.storage_tier.write_behind.service import REFUSED, WriteBehind

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.table import Command
    from hypercache.store import Keyspace, Store

    Done = Callable[[str | None], None]


NO_ROOM: Final = "OOM a key cannot be read from the storage tier: used memory > 'maxmemory', and nothing may be evicted"


class BackPressure:
    """Says which commands have to wait (`hypercache.resp.contracts.Pressure`).

    What the storage tier has not acknowledged is not evicted (consistency.md, rule 11). So whoever writes faster than it takes has
    to wait for it, and nobody else: where nothing in memory may ever go, a write is refused by itself.
    """

    def __init__(self, queue: WriteBehind, keyspace: Keyspace, is_settled: Callable[[Store], bool]) -> None:
        self._queue = queue
        self._keyspace = keyspace
        self._is_settled = is_settled

    def admits(self, store: Store, entry: Command) -> bool:
        """Say whether a command may run now."""
        if "write" not in entry.flags:
            return True
        if self._queue.full or self._queue.failing:
            return False
        return not (entry.denies_oom and (self._keyspace.maxmemory or store.maxmemory) and self.is_held_up(store))

    def wait(self, store: Store, entry: Command, size: int, until: float, done: Done, *, fetches: bool) -> None:
        """Tell a command that waits to go on, or why not (`Room.wait`); what the disk would not take does not wait."""
        if self._queue.failing and "write" in entry.flags:
            self._queue.later(done, REFUSED)
            return

        def has_room() -> bool:
            return self.admits(store, entry) and not (fetches and self.is_held_up(store))

        # What those before it have changed is to leave, though their run is not over.
        self._queue.catch_up()
        if fetches and not self.is_held_up(store):
            # There is room by now, or nothing will ever make any.
            self._queue.later(done, None if self._keyspace.has_room(store) else NO_ROOM)
            return
        self._queue.room.wait(has_room, done, size=size, until=until)
        self._queue.hurry()

    def is_held_up(self, store: Store) -> bool:
        """Say whether memory is full, and something may go as soon as the storage tier has it."""
        if self._keyspace.has_room(store) or not store.policy.evicts:
            return False
        self._queue.catch_up()
        return self._queue.moving > 0 or not self._is_settled(store)
