"""Prevents the eviction of records that the storage tier may not have yet."""

from typing import TYPE_CHECKING

from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.storage_tier.read_through import ReadThrough
    from hypercache.storage_tier.write_behind.service import WriteBehind
    from hypercache.store import Store
    from hypercache.store.replica import TierRecord


class StoreBacking:
    """A store's view of the storage tier (`hypercache.store.replica.Backing`)."""

    __slots__ = ("_queue", "_read_through", "_store", "settled")

    def __init__(self, queue: WriteBehind, store: Store, read_through: ReadThrough | None = None) -> None:
        self._queue = queue
        self._read_through = read_through
        self._store = store
        # 1 for each slot whose records are on all storage nodes or in the queue. A slot taken over from another node is 0 until it
        # has been compared, because changes may have been lost with that node's queue.
        self.settled = bytearray(SLOTS)

    @property
    def store(self) -> Store:
        """The store."""
        return self._store

    @property
    def solo(self) -> bool:
        """Whether this node has the only copy of its data."""
        return self._queue.solo

    def keeps(self, slot: int, key: bytes) -> bool:
        """Return whether a record must stay in memory because a storage node may lack it."""
        store = self._store
        if store.conflict_resolver is not None:
            return True
        return not self.settled[slot] or self._queue.is_pending(store.name, key)

    def load(self, keys: Sequence[bytes], done: Callable[[bool], None]) -> None:
        """Load the missing ones of some keys from the storage tier. ``done`` gets whether that has succeeded."""
        if self._read_through is None:
            self._queue.later(lambda _: done(False), None)
        else:
            self._read_through.load(self._store, keys, done)

    def read_slots(self, slots: Sequence[int], done: Callable[[Sequence[TierRecord] | None], None]) -> None:
        """Read all records and tombstones of some slots without applying them. ``done`` gets None if the tier cannot be read."""
        if self._read_through is None:
            done(None)
        else:
            self._read_through.read_slots(self._store, slots, done)
