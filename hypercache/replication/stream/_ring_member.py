"""Answers a feed's questions about its peer from the ring and the replicator."""

from typing import TYPE_CHECKING

from hypercache.changes.stamps import origin_of
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Keyspace


class RingMember:
    """The `Recipient` of one of a replicator's feeds."""

    def __init__(self, replicator: RingReplicator, keyspace: Keyspace, node_id: int, *, extended: bool) -> None:
        self._replicator = replicator
        self._keyspace = keyspace
        self._node_id = node_id
        self._extended = extended

    def needs_key(self, store: str, key: bytes) -> bool:
        view = self._replicator.ring.view.of(store)
        source = self._keyspace.stores[store]
        count = self._replicator.replicas_of(source)
        slot = slot_of(key)
        if self._node_id not in view.targets(slot, count):
            return False
        feed = self._replicator.peers[self._node_id].feed
        if isinstance(feed, UnitFeed) and self._replicator.keeps_back(self._node_id, source, key, feed.sends_units):
            return False
        # A key that is missing because this node dropped its slot must not be replicated as a deletion, even if the slot is back.
        is_complete = view.holds(slot, count) and not self._replicator.has_dropped_queued_keys(self._node_id)
        return is_complete or source.record(key, packed=True) is not None or bool(source.tombstone(key))

    def needed_slots(self, store: str) -> int:
        replicator = self._replicator
        if not replicator.is_settled() or replicator.has_dropped_queued_keys(self._node_id):
            return 0
        return replicator.ring.view.of(store).shared_with(self._node_id, replicator.replicas_of(self._keyspace.stores[store]))

    def related_keys(self, store: str, keys: Collection[bytes]) -> list[bytes]:
        source, view = self._keyspace.stores[store], self._replicator.ring.view.of(store)
        count = self._replicator.replicas_of(source)
        primaries, others = view.primaries_by(count), set(view.acting(count)) - {view.own_id, self._node_id}
        if not others:
            return []

        def rewritten(some: Iterable[bytes]) -> set[int]:
            """Return the slots in which the new primary has written one of some keys again."""
            return {slot_of(key) for key in some if origin_of(source.last_stamp(key)) == primaries[slot_of(key)]}

        writers = {primaries[slot] for slot in rewritten(key for key in keys if primaries[slot_of(key)] in others)}
        slots = rewritten(keys) if writers else ()
        later = (key for node_id in sorted(writers) for key in self._replicator.unsettled_keys(node_id).get(store, ()))
        return sorted(key for key in later if view.unsharded or slot_of(key) in slots)

    def needs_whole_units(self) -> bool:
        link = self._replicator.link_to(self._node_id)
        greeting = None if link is None else link.greeting
        return greeting is not None and (
            self._node_id in self._replicator.ring.view.live or self._node_id in self._replicator.joining
        )

    def is_resyncing(self) -> bool:
        return self._replicator.is_resyncing(self._node_id)

    def reference_to(self, value: bytes) -> bytes | None:
        peer = self._replicator.peers.get(self._node_id)
        return None if peer is None or peer.link is None else peer.link.kept.reference_to(value)

    def on_full(self, store: str, count: int) -> None:
        if self._extended:
            self._replicator.evict_for(self._node_id, store, count)
