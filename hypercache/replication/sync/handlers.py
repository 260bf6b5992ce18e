"""The handlers of anti-entropy, handover and failover."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from zope.interface import implementer

from hypercache.changes.record_codec import stamp_in
from hypercache.interfaces import IMessageHandler
from hypercache.replication.sync._packed_pull import PackedPull
from hypercache.replication.sync._screening import versions_of
from hypercache.replication.sync.record_packer import PackedRecords
from hypercache.slots import flags_of, slot_of, without
from hypercache.wire import ErrorCode
from hypercache.wire.messages import (
    DigestRequest,
    FailoverRequest,
    GenericError,
    HandoverLagRequest,
    JointDigest,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.changes.apply import Applier
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.inbound import InboundStreams
    from hypercache.replication.sync._screening import Gate
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.failover import Failover
    from hypercache.replication.sync.handover_source import HandoverSource
    from hypercache.store import Store
    from hypercache.wire import Extension, Message

_FAILOVER_FIRST: Final = GenericError(ErrorCode.STALE_RING, 0, "this node exchanges no data with that one before a failover")
"""A restarted primary must not catch up from this node before the failover, because another replica may be further ahead."""

_RELAY_FIRST: Final = GenericError(ErrorCode.STALE_RING, 0, "a replica has yet to get the writes that were merged from that node")


@implementer(IMessageHandler)
class SyncHandler:
    """Handles one message type. Only members are served, since only they share keys with this node."""

    requires_auth = True

    def __init__(self, request: type[Message], respond: Callable[[PeerContext, Any], Any]) -> None:
        self.message_type, self.decoded_as = request.TYPE, request
        self._respond = respond

    def handle(self, context: PeerContext, message: Message) -> Any:
        """Handle a member's message."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members are synced")
        return self._respond(context, message)


def sync_handlers(
    anti_entropy: AntiEntropy,
    applier: Applier,
    source: HandoverSource,
    *,
    failover: Failover,
    gate: Gate,
    inbound: InboundStreams,
    after_relay: Callable[[int, Callable[[], Any], Any], Any] = lambda node_id, respond, refusal: respond(),
    copying: Callable[[str], int] = lambda store: 0,
) -> list[SyncHandler]:
    """Return all sync handlers of a node. ``after_relay`` is `Relay.after_relay`, and ``copying`` is `Copies.copying`."""

    def digests(context: PeerContext, message: DigestRequest) -> Any:
        if gate.is_unannounced(context.link):
            return _FAILOVER_FIRST
        respond = partial(anti_entropy.compare_digests, message, context.stamp, ring_version_of(context))
        return after_relay(context.node_id, respond, _RELAY_FIRST)

    def pull(context: PeerContext, message: PackedPull) -> Any:
        if message.is_truncated:
            return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, "the list of records is truncated")
        if gate.is_unannounced(context.link):
            return _FAILOVER_FIRST
        respond = partial(anti_entropy.serve_pull, context.node_id, message, ring_version_of(context), context.stamp)
        return after_relay(context.node_id, respond, _RELAY_FIRST)

    def admit(link: PeerLink, message: PackedRecords, extension: Extension | None) -> bool:
        if not gate.accepts(link, message.store, versions_of(message)):
            return False
        stream = inbound.of(link)
        if stream is not None and not _repeats_removals(anti_entropy.keyspace.stores.get(message.store), message):
            slots, copied = copying(message.store), None
            if slots and not without(flags_of({slot_of(each.key) for each in message.records}), slots):
                copied = {(message.store, key): stamp for key, stamp in versions_of(message)}
            stream.applied_records(link.boot, (extension and extension.exchange) or 0, copied)
            inbound.outside_unit(link.node_id)
        return True

    return [
        SyncHandler(DigestRequest, digests),
        SyncHandler(
            JointDigest,
            lambda context, message: anti_entropy.compare_joint_digest(message, context.stamp, ring_version_of(context)),
        ),
        SyncHandler(PackedPull, pull),
        SyncHandler(
            PackedRecords,
            lambda context, message: anti_entropy.take(applier, message, partial(admit, context.link, message, context.extension)),
        ),
        SyncHandler(
            FailoverRequest, lambda context, message: failover.answer(context.node_id, message, ring_version_of(context) or 0)
        ),
        SyncHandler(HandoverLagRequest, lambda context, message: source.respond(context.node_id, ring_version_of(context) or 0)),
    ]


def _repeats_removals(store: Store | None, message: PackedRecords) -> bool:
    """Return whether a batch has only the tombstones of removals that a store has already applied. It tears no transaction."""
    if store is None or not message.has_only_tombstones():
        return False
    return all(
        not store.table.stamp_of(each.key) and stamp_in(each) <= max(store.tombstone(each.key), store.latest_lost_tombstone)
        for each in message.records
    )


def ring_version_of(context: PeerContext) -> int | None:
    """Return the ring version that a request carries, if any."""
    extension = context.extension
    return extension.more.view if extension is not None and extension.more is not None else None
