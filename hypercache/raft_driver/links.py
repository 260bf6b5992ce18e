"""Raft transport over peer links: sends the core's messages and matches responses to requests."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from zope.interface import implementer

from hypercache.core.handlers import RaftFastPath
from hypercache.errors import BusyError, HyperCacheError, MalformedMessageError, MessageTooLargeError, RequestError
from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.sender_check import check_sender
from hypercache.raft.reads import NOT_LEADER
from hypercache.raft_driver._limits import RAFT_ANSWERS_MAX_COUNT
from hypercache.wire import ErrorCode, Message, Status
from hypercache.wire.messages import (
    AppendEntries,
    GenericError,
    InstallSnapshot,
    PreVoteRequest,
    Propose,
    ProposeResponse,
    ReadIndex,
    TimeoutNow,
    VoteRequest,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.raft import Outbound

SENDERS: Final[dict[Any, str]] = {
    VoteRequest: "candidate_id",
    PreVoteRequest: "candidate_id",
    AppendEntries: "leader_id",
    InstallSnapshot: "leader_id",
    TimeoutNow: "leader_id",
    Propose: "client_id",
    ReadIndex: "",
}
"""Raft's request types, each with the field that must equal the peer's id; empty if there is no such field."""

_NO_ANSWERS: Final = (RequestError, GenericError)


class Links:
    """The `Transport` of a `Consensus` over the members' links. Requests time out after ``timeout`` seconds."""

    def __init__(
        self, link_to: Callable[[int], PeerLink | None], step: Callable[[int, Message, int], None], timeout: float
    ) -> None:
        self._link_to = link_to
        self._step = step
        self._timeout = timeout
        self._numbers = 0
        # Peer requests that the core has not answered yet, each with its link.
        self._pending_requests: dict[int, tuple[Deferred[Message], PeerLink]] = {}
        # Links that buffer their output until `flush`: Python links, and connections of the compiled core.
        self._written: list[PeerLink] = []
        self._connections: list[Any] = []
        self._stopped = False

    def send(self, outbound: Outbound) -> None:
        """Send a message from the core; it may be lost (`hypercache.raft_driver.contracts.Transport`)."""
        message = outbound.message
        if outbound.reply:
            pending = self._pending_requests.pop(outbound.exchange, None)
            if pending is not None:
                response, source = pending
                # Python sends the first message of a type, and generates its layout.
                if response.__class__ is Deferred or message.LAYOUT is None:
                    self._gather(source)
                else:
                    self._connections.append(source.conn)
                response.callback(message)
            return
        link = self._link_to(outbound.to)
        if link is None or not link.extended:
            return
        sink = partial(self._answered, outbound.to, outbound.exchange)
        if link.conn is not None and link.conn.gather(message, sink, self._timeout):
            self._connections.append(link.conn)
            return
        self._gather(link)
        try:
            if message.ANSWER < 0:
                link.send(message)
            else:
                link.ask(message, sink, timeout=self._timeout)
        except RequestError, MessageTooLargeError:
            # The core treats the message as lost.
            pass

    def flush(self) -> None:
        """Write the buffered messages. A link that is processing a read writes them with that read's responses."""
        while self._connections:
            self._connections.pop(0).flush()
        while self._written:
            outgoing = self._written.pop(0).outgoing
            outgoing.batching = False
            outgoing.settle()

    def _gather(self, link: PeerLink) -> None:
        """Buffer a link's output until `flush`. If the link is processing a read, it already buffers until the read ends."""
        outgoing = link.outgoing
        if not outgoing.batching:
            outgoing.batching = True
            self._written.append(link)

    def stop(self) -> None:
        """Answer pending and future requests with SHUTTING_DOWN, so that peers do not time out and links close gracefully."""
        self._stopped = True
        pending, self._pending_requests = self._pending_requests, {}
        for response, _ in pending.values():
            response.callback(_shutting_down())

    def _answered(self, peer: int, exchange: int, number: int, response: Message | RequestError) -> None:
        if isinstance(response, _NO_ANSWERS):
            return
        try:
            self._step(peer, response, exchange)
        except MalformedMessageError as error:
            self._cut(peer, error)

    def _cut(self, peer: int, error: HyperCacheError) -> None:
        link = self._link_to(peer)
        if link is not None:
            link.cut(f"it sent an invalid response: {error}")

    def receive(self, link: PeerLink, message: Message, promise: Any = None) -> Deferred[Message] | None:
        """Handle a request from a link's peer.

        Returns a Deferred of the response, or the ``promise`` that the compiled core passed instead; None for a one-way message.
        Raises BusyError if too many requests are pending, and MalformedMessageError for a message that no correct member sends.
        """
        if message.ANSWER < 0:
            self._step(link.node_id, message, 0)
            return None
        response: Deferred[Message] = promise or Deferred()
        if self._stopped:
            response.callback(_shutting_down())
            return response
        if len(self._pending_requests) >= RAFT_ANSWERS_MAX_COUNT:
            # The oldest entries are requests that the core will never answer, such as those of a past term.
            raise BusyError("too many Raft requests are pending")
        self._numbers += 1
        number = self._numbers
        self._pending_requests[number] = response, link
        try:
            self._step(link.node_id, message, number)
        except MalformedMessageError:
            self._pending_requests.pop(number, None)
            raise
        return response


def _shutting_down() -> GenericError:
    return GenericError(ErrorCode.SHUTTING_DOWN, 0, "this node is shutting down")


@implementer(IMessageHandler)
class RaftHandler(RaftFastPath):
    """Passes one type of Raft request to the core."""

    requires_auth = True

    def __init__(self, request: type[Any], links: Links) -> None:
        self.message_type = request.TYPE
        self._sender = SENDERS[request]
        self._links = links

    def handle(self, context: PeerContext, message: Any) -> Deferred[Message] | Message | None:
        """Return the core's response, usually as a Deferred."""
        return self.take(context.link, message, None)

    def take(self, link: PeerLink, message: Any, promise: Any) -> Deferred[Message] | Message | None:
        """Handle a request. The compiled core calls this directly with its own promise (`hypercache/core/peers/raft.pxi`)."""
        refusal = check_sender(link, getattr(message, self._sender)) if self._sender else None
        if refusal is not None:
            return refusal
        if link.is_late and isinstance(message, Propose):
            # As from a node that does not lead: the proposer sends it again, unless it has given it up.
            return ProposeResponse(Status.ERROR, NOT_LEADER, message.client_id, message.sequence, 0, 0, 0)
        try:
            return self._links.receive(link, message, promise)
        except BusyError as error:
            return GenericError(ErrorCode.RATE_LIMITED, 0, str(error))
        except MalformedMessageError as error:
            link.factory.clock.callLater(0, link.lose, f"it sent an invalid Raft message: {error}")
            return GenericError(ErrorCode.MALFORMED_MESSAGE, 0, str(error))
