"""The primary's side of the replacement of a member's copy (docs/internals/copies.md)."""

from typing import TYPE_CHECKING, Final

from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, ReplaceResponse

if TYPE_CHECKING:
    from hypercache.changes.dispatcher import Changes
    from hypercache.net.peers.factory import PeerContext
    from hypercache.replication._copies.gate import CopyGate
    from hypercache.replication._dropped_stores import DroppedStores
    from hypercache.store import Keyspace
    from hypercache.wire import Message
    from hypercache.wire.messages import ReplaceRequest

_NOT_NOW: Final = GenericError(ErrorCode.STALE_RING, 0, "this node cannot decide on these writes now")


class ReplaceHandler:
    """Handles ReplaceRequest."""

    def __init__(self, keyspace: Keyspace, changes: Changes, gate: CopyGate, dropped: DroppedStores) -> None:
        self._keyspace = keyspace
        self._changes = changes
        self._gate = gate
        self._dropped = dropped

    def handle(self, context: PeerContext, request: ReplaceRequest) -> Message:
        """Count the member's discarded writes, decide on its floor, and respond with the store's floor."""
        gate, name, floor = self._gate, request.store, int.from_bytes(request.floor)
        store = None if name in self._keyspace.undefined else self._keyspace.by_name(name, create=True)
        if store is None or not self._dropped.accepts(context.link, (name,)):
            return _NOT_NOW
        if gate.is_unannounced(context.link) or self._changes.script_suspended():
            return _NOT_NOW
        # Only the floor of an unsharded store is sent, so any slot stands for all.
        if floor and not gate.serves(name, 0):
            return _NOT_NOW
        if floor > store.floor:
            if gate.trusts(context.node_id):
                # Its report is still on the way.
                return _NOT_NOW
            self._keyspace.advance(context.now_ms)
            gate.decide_on_floor(context.node_id, store, floor)
        gate.count_discarded(context.node_id, name, request.discarded + request.offered)
        return ReplaceResponse(store.floor.to_bytes(16))
