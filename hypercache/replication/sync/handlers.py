"""The handlers of anti-entropy and handover: DigestRequest, JointDigest, SlotPull, SlotRecords, HandoverRequest."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.wire import ErrorCode
from hypercache.wire.messages import DigestRequest, GenericError, HandoverRequest, JointDigest, SlotPull, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.changes.apply import Applier
    from hypercache.net.peers.factory import PeerContext
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.replication.sync.handover_source import HandoverSource
    from hypercache.wire import Message


@implementer(IMessageHandler)
class SyncHandler:
    """Handles one message type. Only members are served, since only they share keys with this node."""

    requires_auth = True

    def __init__(self, request: type[Message], respond: Callable[[PeerContext, Any], Any]) -> None:
        self.message_type = request.TYPE
        self._answer = respond

    def handle(self, context: PeerContext, message: Message) -> Any:
        """Handle a member's message."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members are synced")
        return self._answer(context, message)


def sync_handlers(anti_entropy: AntiEntropy, applier: Applier, source: HandoverSource) -> list[SyncHandler]:
    """Return all sync handlers of a node."""
    return [
        SyncHandler(DigestRequest, lambda context, message: anti_entropy.answer_digests(message, context.stamp, _view(context))),
        SyncHandler(JointDigest, lambda context, message: anti_entropy.answer_joint(message, context.stamp, _view(context))),
        SyncHandler(SlotPull, lambda context, message: anti_entropy.answer_pull(context.node_id, message, _view(context))),
        SyncHandler(SlotRecords, lambda context, message: anti_entropy.take(applier, message)),
        SyncHandler(HandoverRequest, lambda context, message: source.answer(context.node_id, _view(context) or 0)),
    ]


def _view(context: PeerContext) -> int | None:
    extension = context.extension
    return extension.more.view if extension is not None and extension.more is not None else None
