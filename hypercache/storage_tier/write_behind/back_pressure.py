"""Back-pressure: blocks writes while the write-behind queue or memory is full of unacknowledged changes.

Replicas can fill a node's memory, so the node may exceed ``maxmemory`` by 1/16 for its own slots. Beyond that, its commands wait
until the other primaries have evicted.
"""

from typing import TYPE_CHECKING, Final

from hypercache.storage_tier.write_behind.service import REFUSED, WriteBehind

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.table import Command
    from hypercache.store import Keyspace, Store

    Done = Callable[[str | None], None]


NO_ROOM: Final = "OOM a key cannot be read from the storage tier: used memory > 'maxmemory', and nothing may be evicted"


class BackPressure:
    """Decides which commands must wait for the storage tier (`hypercache.resp.contracts.Pressure`).

    Records that the storage tier has not acknowledged cannot be evicted (consistency.md, rule 11), so clients that write faster
    than the tier must wait. If nothing can ever be evicted, a write does not wait but fails as usual.
    """

    def __init__(self, queue: WriteBehind, keyspace: Keyspace, is_settled: Callable[[Store], bool]) -> None:
        self._queue = queue
        self._keyspace = keyspace
        self._is_settled = is_settled

    def admits(self, store: Store, entry: Command) -> bool:
        """Return whether a command may run now."""
        if "write" not in entry.flags:
            return True
        if self._queue.full or self._queue.failing:
            return False
        return not (entry.denies_oom and (self._keyspace.maxmemory or store.maxmemory) and self.is_waiting_for_tier(store))

    def wait(self, store: Store, entry: Command, size: int, until: float, done: Done, *, fetches: bool) -> None:
        """Call ``done`` when a blocked command may run or has failed. Writes fail at once while the queue's disk is failing."""
        if self._queue.failing and "write" in entry.flags:
            self._queue.later(done, REFUSED)
            return

        def has_room() -> bool:
            return self.admits(store, entry) and not (fetches and self.is_waiting_for_tier(store))

        # Queue the changes of the preceding commands now, although their batch has not finished.
        self._queue.catch_up()
        if fetches and not self.is_waiting_for_tier(store):
            # Either memory is available now, or waiting would never free any.
            self._queue.later(done, None if self._keyspace.has_room(store) else NO_ROOM)
            return
        self._queue.room.wait(has_room, done, size=size, until=until)
        self._queue.flush_large_values()

    def is_waiting_for_tier(self, store: Store) -> bool:
        """Return whether memory is full until the storage tier has acknowledged records, and their primaries have evicted them."""
        if self._keyspace.has_room(store) or not store.policy.evicts:
            return False
        self._queue.catch_up()
        return self._queue.moving > 0 or not self._is_settled(store) or self._has_evictable_copies(store)

    def _has_evictable_copies(self, store: Store) -> bool:
        """Return whether other primaries can free memory here. They may be waiting for the tier themselves."""
        is_at_own_limit = 0 < store.maxmemory < store.used_bytes()
        return any(
            each.has_victims and each.owned is not None and each.count_among(each.owned) < each.count
            for each in ([store] if is_at_own_limit else self._keyspace.stores.values())
        )
