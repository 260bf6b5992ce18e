"""Peer message handlers for quorum stores and leases."""

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.core.handlers import QuorumFastPath
from hypercache.errors import MalformedMessageError
from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.net.peers.sender_check import check_sender
from hypercache.replication.quorum.records import WRITTEN, PackedWrite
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
    """Handles one type of quorum store message."""

    requires_auth = True

    def __init__(self, stores: QuorumStores, message_type: int, name: str, *, responds: bool = True) -> None:
        self.message_type = message_type
        self._stores = stores
        self._name = name  # the request name for `QuorumStores.handle`
        self._responds = responds  # whether the sender expects a response

    def handle(self, context: PeerContext, message: Any) -> Any:
        """Handle a member's message."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members hold slots") if self._responds else None
        self._stores.advance(context.now_ms)
        response = self._stores.handle(self._name, context.node_id, message)
        return response if self._responds else None


class WriteHandler(QuorumHandler, QuorumFastPath):
    """Handles QuorumWrite, also in the undecoded form that the compiled core delivers."""

    success = WRITTEN

    def __init__(self, stores: QuorumStores) -> None:
        super().__init__(stores, QuorumWrite.TYPE, "write")

    def store_for(self, name: str, view: int, size: int, now_ms: int) -> Any:
        """Return the store if the compiled core may apply a member's records and respond; otherwise None."""
        return self._stores.store_for(name, view, size, now_ms)

    def write_packed(self, link: Any, payload: bytes, now_ms: int) -> Any:
        """Handle a member's message of small records. Returns None for any other."""
        try:
            message = PackedWrite.decode_payload(payload)
        except MalformedMessageError:
            return None
        if message.latest_ms() < 0:
            return None
        self._stores.advance(now_ms)
        return self._stores.handle("packed", link.node_id, message)


@implementer(IMessageHandler)
class LeaseHandler:
    """Handles LeaseRequest."""

    message_type = LeaseRequest.TYPE
    requires_auth = True

    def __init__(self, leases: LeaseService) -> None:
        self._leases = leases

    def handle(self, context: PeerContext, message: LeaseRequest) -> GenericError | LeaseResponse | Deferred[LeaseResponse]:
        """Grant or refuse a member's lease."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members have leases")
        return check_sender(context.link, message.node_id) or self._leases.request(message.node_id, message.boot, message.applied)


@implementer(IMessageHandler)
class PauseHandler:
    """Handles QuorumPause."""

    message_type = QuorumPause.TYPE
    requires_auth = True

    def __init__(self, pause: HandoverPause) -> None:
        self._pause = pause

    def handle(self, context: PeerContext, message: QuorumPause) -> GenericError | Deferred[QuorumPaused]:
        """Pause on behalf of a member."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members change primaries")
        return self._pause.pause(context.node_id)


def quorum_handlers(stores: QuorumStores, leases: LeaseService) -> list[Any]:
    """Return all quorum handlers of a node."""
    return [
        QuorumHandler(stores, QuorumCompare.TYPE, "compare"),
        WriteHandler(stores),
        QuorumHandler(stores, QuorumPull.TYPE, "pull"),
        QuorumHandler(stores, QuorumLevel.TYPE, "level", responds=False),
        LeaseHandler(leases),
        PauseHandler(stores.pause),
        OneWayHandler(QuorumResume, lambda link, message: stores.pause.resume(link.node_id, message.view)),
    ]
