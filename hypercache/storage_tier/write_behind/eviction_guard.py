"""What a store must know of the storage tier behind it: which of its records may be evicted."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.levels import QUORUM
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from hypercache.storage_tier.write_behind.service import WriteBehind
    from hypercache.store import Store


class StoreBacking:
    """The storage tier behind one store (`hypercache.store.replica.Backing`)."""

    __slots__ = ("_queue", "_store", "settled")

    def __init__(self, queue: WriteBehind, store: Store) -> None:
        self._queue = queue
        self._store = store
        # 1 for each slot of which every storage node has what is here but for what is in the queue. A slot that this node has taken
        # over from another is none until it was compared: what it holds may have died with the other's queue.
        self.settled = bytearray(SLOTS)

    @property
    def solo(self) -> bool:
        """Whether no other node holds any of this."""
        return self._queue.solo

    def keeps(self, slot: int, key: bytes) -> bool:
        """Say whether a record must stay in memory: some storage node may not have it.

        Under level ``quorum`` all do: what a majority holds of a slot is compared when its primary changes, and must not be less.
        """
        store = self._store
        if store.level == QUORUM or store.arbiter is not None:
            return True
        return not self.settled[slot] or self._queue.is_pending(store.name, key)
