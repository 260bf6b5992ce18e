"""Handler that applies ReplicateData to the named store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from zope.interface import implementer

from hypercache.changes.apply import DONE, RETRY_LATER, Applier
from hypercache.changes.message_builder import SET_KEPT
from hypercache.changes.record_batches import PROMPT
from hypercache.changes.record_codec import set_message
from hypercache.core.handlers import ReplicationFastPath
from hypercache.interfaces import IMessageHandler
from hypercache.wire import Capability, Operation
from hypercache.wire.messages import ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.stream.batched_acks import BatchedAcks

# Plain ints: comparing an enum takes several calls, and these are compared for each message.
_RECORDS: Final = int(Operation.RECORDS)
_JOINT_ANSWERS: Final = int(Capability.JOINT_ANSWERS)


@implementer(IMessageHandler)
class ReplicateHandler(ReplicationFastPath):
    """Applies ReplicateData.

    Args:
        synced: called with the size of each backfill record, that is, each record that arrives on a stream.
        joint: batches acks; None to answer each request individually.
    """

    message_type = ReplicateData.TYPE
    requires_auth = True

    def __init__(self, applier: Applier, synced: Callable[[int], None] | None = None, joint: BatchedAcks | None = None) -> None:
        # A storage node passes a different applier, and has no stores for the compiled core to write to.
        self._applier = applier if isinstance(applier, Applier) else None
        self.keyspace = None if self._applier is None else self._applier.keyspace
        self._apply = applier.apply
        self._synced = synced
        self._acks = joint

    def store_for(
        self, link: PeerLink, name: bytes, size: int, now_ms: int
    ) -> tuple[Any, int, Callable[[Any], bool] | None] | None:
        """Return the compiled core's target for a batch, like `Applier.open_batch`; None if `handle` must process it."""
        if self._applier is None or self._acks is None or not int(link.capabilities) & _JOINT_ANSWERS:
            return None
        try:
            found = self._applier.open_batch(str(name, "utf-8"), size, now_ms)
        except UnicodeDecodeError:
            return None
        return None if isinstance(found, ReplicateResponse) else found

    def store_of_stranger(self, link: PeerLink, name: bytes, now_ms: int) -> Any:
        """Return the compiled core's target for a non-member's SETs, like `Applier.open_unbounded`; None to use `handle`."""
        try:
            return None if link.member or self._applier is None else self._applier.open_unbounded(str(name, "utf-8"), now_ms)
        except UnicodeDecodeError:
            return None

    def watch(self, line: Any) -> None:
        """Ensure timely acks for the messages that the compiled core has applied from a connection."""
        assert self._acks is not None
        self._acks.watch(line)

    def handle(self, context: PeerContext, message: ReplicateData) -> ReplicateResponse | None:
        """Apply the change and return the response, or None if a batched RecordsTaken will acknowledge it."""
        if message.operation == SET_KEPT:
            value = context.link.kept.value_at(message.value)
            if value is None:
                return RETRY_LATER
            message = set_message(message.store, message.key, value, message.ttl)
        if context.stream is not None and self._synced is not None:
            self._synced(len(message.key) + len(message.value))
        response = self._apply(message, context.extension, context.now_ms, member=context.link.member)
        extension, link = context.extension, context.link
        if response is not DONE or extension is None or context.stream is not None:
            return response
        # The ack may be delayed. A sender that waits for it, or whose window is full, sends an ack request.
        acks = self._acks
        if message.value == PROMPT:
            if acks is not None:
                acks.end(link)
            return response
        if (
            acks is not None
            and message.operation == _RECORDS
            and extension.exchange is not None
            and int(link.capabilities) & _JOINT_ANSWERS
        ):
            acks.answer(link, extension.exchange)
            return None
        link.outgoing.patient += 1
        return response
