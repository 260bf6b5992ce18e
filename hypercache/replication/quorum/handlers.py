"""What nodes ask of each other about stores of level `quorum`, and leases."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.handlers import ToldHandler
from hypercache.net.peers.sender_check import impostor
from hypercache.wire import ErrorCode
from hypercache.wire.messages import (
    GenericError,
    LeaseRequest,
    QuorumCompare,
    QuorumLevel,
    QuorumPause,
    QuorumPull,
    QuorumResume,
    QuorumWrite,
)

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hypercache.net.peers.factory import PeerContext
    from hypercache.replication.quorum.lease_service import LeaseService
    from hypercache.replication.quorum.manager import QuorumStores
    from hypercache.replication.quorum.pause import HandoverPause
    from hypercache.wire.messages import LeaseResponse, QuorumPaused


@implementer(IMessageHandler)
class QuorumHandler:
    """Takes one type of message about stores of level `quorum`."""

    requires_auth = True

    def __init__(self, stores: QuorumStores, message_type: int, name: str, *, answers: bool = True) -> None:
        self.message_type = message_type
        self._stores = stores
        self._name = name  # what is asked (`QuorumStores.take`)
        self._answers = answers  # whether the sender waits for an answer

    def handle(self, context: PeerContext, message: Any) -> Any:
        """Answer a member."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members hold slots") if self._answers else None
        self._stores.advance(context.now_ms)
        answer = self._stores.take(self._name, context.node_id, message)
        return answer if self._answers else None


@implementer(IMessageHandler)
class LeaseHandler:
    """Answers LeaseRequest."""

    message_type = LeaseRequest.TYPE
    requires_auth = True

    def __init__(self, desk: LeaseService) -> None:
        self._desk = desk

    def handle(self, context: PeerContext, message: LeaseRequest) -> GenericError | LeaseResponse | Deferred[LeaseResponse]:
        """Grant a member a lease, or say why not."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members have leases")
        return impostor(context.link, message.node_id) or self._desk.request(message.node_id, message.boot, message.applied)


@implementer(IMessageHandler)
class PauseHandler:
    """Answers QuorumPause."""

    message_type = QuorumPause.TYPE
    requires_auth = True

    def __init__(self, pause: HandoverPause) -> None:
        self._pause = pause

    def handle(self, context: PeerContext, message: QuorumPause) -> GenericError | Deferred[QuorumPaused]:
        """Pause on behalf of a member."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members change primaries")
        return self._pause.pause(context.node_id)


def quorum_handlers(stores: QuorumStores, desk: LeaseService) -> list[Any]:
    """Return the handlers of a node."""
    return [
        QuorumHandler(stores, QuorumCompare.TYPE, "compare"),
        QuorumHandler(stores, QuorumWrite.TYPE, "write"),
        QuorumHandler(stores, QuorumPull.TYPE, "pull"),
        QuorumHandler(stores, QuorumLevel.TYPE, "level", answers=False),
        LeaseHandler(desk),
        PauseHandler(stores.pause),
        ToldHandler(QuorumResume, lambda link, message: stores.pause.resume(link.node_id, message.view)),
    ]
