"""The primary's side of an offer: decides which writes of a replaced copy it takes (docs/internals/copies.md).

An offer has the independent keys that the copy's boot has written since its replicas were last in sync. For a later write:

- The primary takes a value or a deletion. But if it lacks the key, may evict it and has lost a later tombstone, it discards the
  write.
- A write to a copy that was incomplete, or had not caught up since its start, counts only if the primary lacks the key.
- If only the deadline is later, the primary gives its own value that deadline. Without the key, it discards the write.
"""

from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred

from hypercache.changes.stamps import joined
from hypercache.replication.sync._screening import IndependentKeys
from hypercache.slots import slot_of
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, OfferResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.replication._copies.gate import CopyGate
    from hypercache.replication._dropped_stores import DroppedStores
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Keyspace, Store
    from hypercache.wire import Message
    from hypercache.wire.messages import Offer, OfferedWrite

_NOT_NOW: Final = GenericError(ErrorCode.STALE_RING, 0, "this node cannot decide on these writes now")


class OfferHandler:
    """Handles Offer. ``is_skewed`` returns whether a stamp is too far in the future to be accepted."""

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        gate: CopyGate,
        dropped: DroppedStores,
        is_skewed: Callable[[int], bool],
    ) -> None:
        self._keyspace = keyspace
        self._replicator = replicator
        self._gate = gate
        self._dropped = dropped
        self._is_skewed = is_skewed

    def handle(self, context: PeerContext, offer: Offer) -> Message | Deferred[Message]:
        """Apply the floor and the deadlines that count, and respond with the writes that the member must send."""
        store = self._keyspace.stores.get(offer.store)
        keys = [each.key for each in offer.writes]
        if store is None or store.backing is None or not all(self._gate.serves(store.name, slot_of(key)) for key in keys):
            return self._decide(context, offer)

        def on_loaded(is_loaded: bool) -> Message:
            if not is_loaded and any(self._may_be_evicted(store, each) for each in offer.writes):
                return _NOT_NOW
            return self._decide(context, offer)

        loaded: Deferred[bool] = Deferred()
        store.backing.load(keys, loaded.callback)
        return loaded.addCallback(on_loaded)

    def _may_be_evicted(self, store: Store, write: OfferedWrite) -> bool:
        """Return whether only the storage tier may have a later version of an offered key."""
        if store.last_stamp(write.key):
            return False
        return bool(self._keyspace.maxmemory or store.maxmemory) or _stamp(write) <= store.latest_lost_tombstone

    def _decide(self, context: PeerContext, offer: Offer) -> Message:
        gate, name, floor = self._gate, offer.store, int.from_bytes(offer.floor)
        store = None if name in self._keyspace.undefined else self._keyspace.by_name(name, create=True)
        if store is None or not self._dropped.accepts(context.link, (name,)):
            return _NOT_NOW
        if gate.is_unannounced(context.link) or self._replicator.changes.script_suspended():
            return _NOT_NOW
        # Only an unsharded store has its floor offered, so any slot stands for all.
        slots = {0} if floor else {slot_of(each.key) for each in offer.writes}
        if not all(gate.serves(name, slot) for slot in slots) or any(self._is_skewed(_stamp(each)) for each in offer.writes):
            return _NOT_NOW
        if floor > store.floor and gate.trusts(context.node_id):
            # Its report is still on the way.
            return _NOT_NOW
        self._keyspace.advance(context.now_ms)
        if floor > store.floor:
            gate.decide_on_floor(context.node_id, store, floor)

        later = [each for each in offer.writes if store.is_later(each.key, _stamp(each))]
        independent = IndependentKeys(store)
        wanted, retimed = {}, 0
        for each in later:
            if not gate.merges_keys_of(store) or each.key not in independent:
                continue
            if _takes_value(each, store):
                wanted[each.key] = _stamp(each)
            elif each.value_hlc < each.hlc and not each.is_blind and store.contains(each.key):
                # As a revision, it replaces the member's value and loses to any later write.
                store.apply_deadline(each.key, each.deadline, _stamp(each) + 1, 0, relay=True)
                retimed += 1
                self._replicator.poke()
        gate.admit(context.node_id, name, wanted)
        gate.count_discarded(context.node_id, name, offer.discarded + len(later) - len(wanted) - retimed)
        return OfferResponse(store.floor.to_bytes(16), bytes(each.key in wanted for each in offer.writes))


def _stamp(write: OfferedWrite) -> int:
    return joined(write.hlc, write.origin)


def _takes_value(write: OfferedWrite, store: Store) -> bool:
    """Return whether the value of a write, or its deletion, replaces the state of its key."""
    stamp = joined(write.value_hlc, write.origin)
    if not write.value_hlc or not store.is_later(write.key, stamp):
        return False
    if store.backing is not None:
        return True
    if store.contains(write.key):
        return not write.is_blind
    # The key may have been deleted after that write. A miss is always right in a store that evicts, and an old value is not.
    return not store.may_evict(write.deadline) or stamp > store.latest_lost_tombstone
