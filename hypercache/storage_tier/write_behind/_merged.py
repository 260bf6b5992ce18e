"""Queues the records that a primary merges from a returning node.

While a member is not in sync, a primary queues the records that it receives for its own slots. Otherwise
it could evict a merged record before the tier has it.
"""

from typing import TYPE_CHECKING

from hypercache.changes.dispatcher import Sink
from hypercache.changes.outbox import COPIED
from hypercache.listeners import Listeners
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.changes.dispatcher import Changes
    from hypercache.store import Store


class MergedRecords(Sink):
    """Passes the received changes of this node's own slots to the queue.

    Their sender holds them back until it is in sync, or has them only as a replica. They must not be evicted before the tier has
    them. Journaling received changes has a cost, so it is on only while a member may have such changes.

    Attributes:
        queued: called with a store and the keys that were passed on.
    """

    needs_swapped_keys = False

    def __init__(self, changes: Changes, queue: Sink) -> None:
        self.queued: Listeners[[Store, Collection[bytes]]] = Listeners()
        self._changes = changes
        self._queue = queue
        self._is_watching = False

    def watch(self, *, is_wanted: bool) -> None:
        """Start or stop following the received changes."""
        if is_wanted != self._is_watching:
            self._is_watching = is_wanted
            (self._changes.add if is_wanted else self._changes.remove)(self)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Queue the current state of the keys that this node serves (`Sink`)."""
        owned, dirty = store.owned, store.dirty or ()
        # A key that is still in the journal belongs to a suspended script.
        own = (key for key in keys if (owned is None or owned[slot_of(key)]) and key not in dirty)
        merged = {key: COPIED for key in own if store.record(key) is not None or store.tombstone(key)}
        self._queue.changed(store, merged, {})
        self.queued(store, merged)
