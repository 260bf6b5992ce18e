"""Handler that applies a member's ReplicateData to the named store."""

from collections import Counter
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred
from zope.interface import implementer

from hypercache.changes.apply import REFUSED, RETRY_LATER, Applier
from hypercache.changes.message_builder import SET_KEPT
from hypercache.changes.record_batches import PROMPT
from hypercache.changes.record_codec import set_message
from hypercache.changes.unit_applier import apply_unit, check_unit
from hypercache.changes.units import PART, UNIT, Part, UnitHead
from hypercache.core.handlers import ReplicationFastPath
from hypercache.errors import MalformedMessageError
from hypercache.interfaces import IMessageHandler
from hypercache.limits import KIB, MIB
from hypercache.wire import Operation
from hypercache.wire.messages import DONE, ReplicateData, ReplicateResponse, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.batched_acks import BatchedAcks
    from hypercache.replication.stream.inbound import InboundStream, InboundStreams
    from hypercache.store.replica import Replay
    from hypercache.wire import Extension

    _Response = ReplicateResponse | Deferred[ReplicateResponse]
    OutsideHandler = Callable[[PeerContext, ReplicateData], _Response]
    Sync = Callable[[Callable[[bool], None]], None]

# Plain ints: comparing an enum takes several calls, and these are compared for each message.
_RECORDS: Final = int(Operation.RECORDS)
_AWAITED_PART_MIN_BYTES: Final = 32 * KIB
"""A larger part may have been frozen or fragmented. The rest of its unit then waits for its ack."""
_UNCHECKED_PARTS_BYTES: Final = 2 * MIB
"""A full replica must still take small units, which may free memory."""


class ChangeFilter(Protocol):
    """Decides which changes of a member are applied (`hypercache.replication.sync.gate.Gate`)."""

    def refusal(self, link: PeerLink, head: UnitHead, epoch: int | None, parts: Sequence[Part]) -> ReplicateResponse | None:
        """Return the refusal of a unit, or None if it may be applied."""

    def accepts_single(self, link: PeerLink, message: ReplicateData, stamp: int) -> bool:
        """Return False if a change outside a unit must be refused."""


@implementer(IMessageHandler)
class ReplicateHandler(ReplicationFastPath):
    """Applies ReplicateData.

    Args:
        outside: handles the messages that are not a member's replication.
        synced: called with the size of each backfill record, that is, each record that arrives on a stream.
        joint: batches acks; None to answer each request individually.
        inbound: the state of the members' units; None if this node takes no units.
        gate: decides which changes are accepted; None to accept all.
        sync: makes all changes so far durable (`LocalLog.sync`); None if acks do not wait for the disk.
    """

    message_type = ReplicateData.TYPE
    requires_auth = True

    def __init__(
        self,
        applier: Applier,
        outside: OutsideHandler,
        synced: Callable[[int], None] | None = None,
        joint: BatchedAcks | None = None,
        inbound: InboundStreams | None = None,
        gate: ChangeFilter | None = None,
        sync: Sync | None = None,
    ) -> None:
        # A storage node passes a different applier, and has no stores for the compiled core to write to.
        self._applier = applier if isinstance(applier, Applier) else None
        self.keyspace = None if self._applier is None else self._applier.keyspace
        self._apply = applier.apply
        self._synced = synced
        self._acks = joint
        self._inbound = inbound
        self._gate = gate
        self._outside = outside
        self._sync = sync
        self._unsynced: Counter[int] = Counter()  # by member, the acks that wait for the disk

    def store_for(
        self, link: PeerLink, name: bytes, size: int, now_ms: int
    ) -> tuple[Any, int, Callable[[Any], bool] | None] | None:
        """Return the compiled core's target for a batch, like `Applier.open_batch`; None if `handle` must process it."""
        if self._applier is None or self._acks is None or self._sync is not None:
            return None
        try:
            found = self._applier.open_batch(str(name, "utf-8"), size, now_ms)
        except UnicodeDecodeError:
            return None
        return None if isinstance(found, ReplicateResponse) else found

    def replay_function(self) -> Replay | None:
        """Return `Applier.replay`."""
        return None if self._applier is None else self._applier.replay

    def watch(self, conn: Any) -> None:
        """Ensure timely acks for the messages that the compiled core has applied from a connection."""
        assert self._acks is not None
        self._acks.watch(conn)

    def owes_acks(self, link: PeerLink) -> bool:
        """Return whether messages that `handle` has applied are not acknowledged yet."""
        return self._acks is not None and self._acks.is_open(link)

    def stream_of(self, link: PeerLink) -> InboundStream | None:
        """Return the state of a member's units, or None if it sends none."""
        return None if self._inbound is None else self._inbound.of(link)

    def finish_unit(self, link: PeerLink, batch: bytes, first: int, now_ms: int) -> bool:
        """Apply a unit's records from index ``first`` on, which the compiled core has left. Returns whether that succeeded."""
        stream = self.stream_of(link)
        assert self._applier is not None
        assert stream is not None
        try:
            response = self._applier.apply_records(SlotRecords.decode_payload(batch), now_ms, first, reserved=True)
        except MalformedMessageError:
            response = REFUSED
        if response is not DONE:
            stream.abandon_unit()
        return response is DONE

    def handle(self, context: PeerContext, message: ReplicateData) -> _Response | None:
        """Apply the change and return the response, or None if a batched RecordsTaken will acknowledge it."""
        extension, link = context.extension, context.link
        is_part = bool(message.operation & PART)
        if is_part:
            message = ReplicateData(message.operation ^ PART, message.ttl, message.store, message.key, message.value)
        if message.operation == SET_KEPT:
            value = link.kept.value_at(message.value)
            if value is None:
                return RETRY_LATER
            message = set_message(message.store, message.key, value, message.ttl)
        if context.stream is not None and self._synced is not None:
            self._synced(len(message.key) + len(message.value))
        is_prompt = message.operation == _RECORDS and message.value == PROMPT
        stream = None if is_prompt else self.stream_of(link)
        if not is_part and message.operation != UNIT:
            response = self._apply_single(context, message, stream)
        elif stream is None or extension is None or extension.exchange is None:
            response = REFUSED
        elif is_part and stream.staged_bytes > _UNCHECKED_PARTS_BYTES and not link.factory.memory.fits(0):
            stream.drop_parts()
            response = RETRY_LATER
        elif is_part:
            stream.stage(extension.exchange, Part(message, extension))
            response = DONE
        else:
            response = self._commit(context, message, extension, stream)
        if response is not DONE or extension is None or context.stream is not None:
            return response
        # The ack may be delayed. A sender that waits for it, or whose window is full, sends an ack request.
        acks = self._acks
        if is_prompt:
            if acks is not None:
                acks.end(link)
            return response
        # An empty unit needs no disk, but its ack also confirms the sender's earlier units.
        if (
            self._sync is not None
            and stream is not None
            and not is_part
            and (self._unsynced[link.node_id] or _has_changes(message))
        ):
            return self._when_durable(self._sync, link.node_id)
        is_batched = is_part or message.operation in (_RECORDS, UNIT)
        if acks is not None and is_batched and extension.exchange is not None:
            acks.answer(link, extension.exchange)
            if is_part and len(message.value) >= _AWAITED_PART_MIN_BYTES:
                acks.end(link)
            return None
        link.outgoing.patient += 1
        return response

    def _when_durable(self, sync: Sync, node_id: int) -> Deferred[ReplicateResponse]:
        """Acknowledge a request once the changes so far are on disk. If the disk fails, the sender must retry."""
        response: Deferred[ReplicateResponse] = Deferred()

        def synced(is_durable: bool) -> None:
            self._unsynced[node_id] -= 1
            response.callback(DONE if is_durable else RETRY_LATER)

        self._unsynced[node_id] += 1
        sync(synced)
        return response

    def _apply_single(self, context: PeerContext, message: ReplicateData, stream: InboundStream | None) -> _Response:
        """Apply a change that is not in a unit."""
        extension, link = context.extension, context.link
        if not link.member or extension is None or not (extension.stamp or message.operation == _RECORDS):
            return self._outside(context, message)
        if stream is not None and self._gate is not None and not self._gate.accepts_single(link, message, extension.stamp):
            return RETRY_LATER
        return self._apply(message, extension, context.now_ms)

    def _commit(
        self, context: PeerContext, message: ReplicateData, extension: Extension, stream: InboundStream
    ) -> ReplicateResponse:
        """Apply a whole unit, or nothing of it."""
        link, applier = context.link, self._applier
        assert applier is not None
        assert extension.exchange is not None
        try:
            head = UnitHead.decode(message.key)
        except MalformedMessageError:
            return REFUSED
        parts = stream.pop_parts(head, extension.exchange)
        if parts is None or (head.previous and not stream.is_next(head, link.boot)):
            return RETRY_LATER
        if message.value:
            parts.append(Part(ReplicateData(_RECORDS, 0, message.store, b"", message.value), extension))
        epoch = None if extension.more is None else extension.more.view
        if self._gate is not None and (refusal := self._gate.refusal(link, head, epoch, parts)) is not None:
            return refusal
        if not stream.is_next(head, link.boot):
            return RETRY_LATER
        response = check_unit(applier, parts, context.now_ms)
        if response is not DONE:
            return response
        response = apply_unit(applier, parts, context.now_ms)
        if response is DONE:
            stream.applied_parts(head, link.boot, parts)
        else:
            stream.abandon_unit()
        return response


def _has_changes(message: ReplicateData) -> bool:
    """Return False for an empty unit."""
    return message.operation != UNIT or bool(message.value or UnitHead.decode(message.key).parts)
