"""ReplicateData: applied to the store that it names."""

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

# Plain ints: an enum takes several calls to compare, and these are compared for each message.
_RECORDS: Final = int(Operation.RECORDS)
_JOINT_ANSWERS: Final = int(Capability.JOINT_ANSWERS)


@implementer(IMessageHandler)
class ReplicateHandler(ReplicationFastPath):
    """Applies ReplicateData.

    Args:
        synced: told the bytes of each record that came on a stream, to bring this node in sync.
        joint: answers several requests at once; None where each is to have its own answer.
    """

    message_type = ReplicateData.TYPE
    requires_auth = True

    def __init__(self, applier: Applier, synced: Callable[[int], None] | None = None, joint: BatchedAcks | None = None) -> None:
        # A storage node has something else in its place, and no stores for compiled code to put records into.
        self._applier = applier if isinstance(applier, Applier) else None
        self.keyspace = None if self._applier is None else self._applier.keyspace
        self._apply = applier.apply
        self._synced = synced
        self._joint = joint

    def store_for(
        self, link: PeerLink, name: bytes, size: int, now_ms: int
    ) -> tuple[Any, int, Callable[[Any], bool] | None] | None:
        """Return where compiled code puts records, as `Applier.open_batch`; None where the message is for `handle`."""
        if self._applier is None or self._joint is None or not int(link.capabilities) & _JOINT_ANSWERS:
            return None
        try:
            found = self._applier.open_batch(str(name, "utf-8"), size, now_ms)
        except UnicodeDecodeError:
            return None
        return None if isinstance(found, ReplicateResponse) else found

    def store_of_stranger(self, link: PeerLink, name: bytes, now_ms: int) -> Any:
        """Return where compiled code puts a base peer's SETs, as `Applier.open_unbounded`; None where they are for `handle`."""
        try:
            return None if link.member or self._applier is None else self._applier.open_unbounded(str(name, "utf-8"), now_ms)
        except UnicodeDecodeError:
            return None

    def watch(self, line: Any) -> None:
        """Have the messages answered in time whose records compiled code has taken off a link."""
        assert self._joint is not None
        self._joint.watch(line)

    def handle(self, context: PeerContext, message: ReplicateData) -> ReplicateResponse | None:
        """Apply the change and say what became of it; None where a RecordsTaken will."""
        if message.operation == SET_KEPT:
            value = context.link.kept.value_at(message.value)
            if value is None:
                return RETRY_LATER
            message = set_message(message.store, message.key, value, message.ttl)
        if context.stream is not None and self._synced is not None:
            self._synced(len(message.key) + len(message.value))
        answer = self._apply(message, context.extension, context.now_ms, member=context.link.member)
        extension, link = context.extension, context.link
        if answer is not DONE or extension is None or context.stream is not None:
            return answer
        # Nobody waits for it: who does, or has no more room for what is not answered, sends a prompt.
        joint = self._joint
        if message.value == PROMPT:
            if joint is not None:
                joint.end(link)
            return answer
        if (
            joint is not None
            and message.operation == _RECORDS
            and extension.exchange is not None
            and int(link.capabilities) & _JOINT_ANSWERS
        ):
            joint.answer(link, extension.exchange)
            return None
        link.outgoing.patient += 1
        return answer
