"""Answers the two queries by which a forwarded write survives a lost link (docs/internals/routing.md, "Lost links").

The tables belong to links, and a query names the link by its handshake nonce. A node id and a boot number would not do: a member
whose data directory was restored or emptied has the boot number of an earlier process, and counts its requests from 1 again.
"""

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.net.reactor.output_gate import output_gate_of
from hypercache.routing._limits import AWAITED_LISTED_MAX_COUNT, LOST_LINK_SECONDS, LOST_LINKS_MAX_BYTES, LOST_LINKS_MAX_COUNT
from hypercache.wire import ErrorCode
from hypercache.wire.messages import AwaitedQuery, AwaitedRequest, AwaitedRequests, CommandReply, GenericError, OutcomeQuery

if TYPE_CHECKING:
    from hypercache.net.peers._kept_replies import KeptReplies, Outcome
    from hypercache.net.peers.factory import PeerContext, PeerFactory
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.ring import View

_NOT_A_MEMBER: Final = GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members forward commands")
_UNKNOWN: Final = GenericError(ErrorCode.INTERNAL_ERROR, 0, "the outcome of the request is unknown")


@implementer(IMessageHandler)
class OutcomeHandler:
    """Answers OutcomeQuery from the tables of this node's links, which it keeps for a while after their loss."""

    message_type = OutcomeQuery.TYPE
    requires_auth = True

    def __init__(self, factory: PeerFactory) -> None:
        self._factory = factory
        self._lost: dict[bytes, KeptReplies] = {}  # by this node's nonce, oldest first
        factory.lost.subscribe(self._link_lost)

    def handle(self, context: PeerContext, message: OutcomeQuery) -> GenericError | Deferred[Any]:
        """Respond with the outcome of a request, once it has ended."""
        if not context.member:
            return _NOT_A_MEMBER
        table = self._lost.get(message.nonce) or self._close_link(message.nonce)
        if table is None:
            return _UNKNOWN
        response: Deferred[Any] = Deferred()
        table.find(message.number, partial(self._respond_when_logged, response))
        return response

    def _respond_when_logged(self, response: Deferred[Any], outcome: Outcome) -> None:
        gate = output_gate_of(self._factory.clock)
        if outcome and gate.log is not None and (gate.is_closed() or gate.is_cut_off(False)):
            gate.log.wait(lambda error: _respond(response, outcome if error is None else None))
        else:
            _respond(response, outcome)

    def _close_link(self, nonce: bytes) -> KeptReplies | None:
        """Close a link whose loss only the sender has noticed, so that no further request on it runs. Return its table."""
        for link in self._factory.links:
            if _own_nonce(link) == nonce:
                link.cut("the peer has lost it")
                return link.reply_keeper.table
        return None

    def ring_changed(self, old: View, new: View) -> None:
        """Discard the replies if this node has been replaced, because the failover may have discarded their writes."""
        if old.own_id in old.live - new.live:
            for table in (*self._lost.values(), *(link.reply_keeper.table for link in self._factory.links)):
                table.discard_replies()

    def _link_lost(self, link: PeerLink) -> None:
        # The peer may have sent requests on a link whose handshake this node has begun and not finished.
        nonce = _own_nonce(link)
        if nonce is None or not (link.dialled or (link.extended and link.is_trusted)):
            return
        lost = self._lost
        table = lost[nonce] = link.reply_keeper.table
        if len(lost) > LOST_LINKS_MAX_COUNT:
            del lost[next(iter(lost))]
        if table.size:
            self._factory.clock.callLater(LOST_LINK_SECONDS, lost.pop, nonce, None)
            max_bytes = min(LOST_LINKS_MAX_BYTES, self._factory.memory.buffer_bytes)
            while len(lost) > 1 and sum(each.size for each in lost.values()) - table.size > max_bytes:
                del lost[next(iter(lost))]


def _own_nonce(link: PeerLink) -> bytes | None:
    greeting = None if link.negotiation is None else link.negotiation.own_greeting
    return None if greeting is None else greeting.nonce


def _respond(response: Deferred[Any], outcome: Outcome) -> None:
    response.callback(_UNKNOWN if outcome is None else CommandReply(outcome))


@implementer(IMessageHandler)
class AwaitedHandler:
    """Answers AwaitedQuery for the commands that this member has forwarded."""

    message_type = AwaitedQuery.TYPE
    requires_auth = True

    def handle(self, context: PeerContext, message: AwaitedQuery) -> AwaitedRequests | GenericError:
        """Respond with the oldest requests on the link that have no response yet."""
        if not context.member:
            return _NOT_A_MEMBER
        link = context.link
        awaited = (number for number, pending in link.exchanges.numbered.items() if pending.answer_type == CommandReply.TYPE)
        listed = tuple(map(AwaitedRequest, islice(awaited, AWAITED_LISTED_MAX_COUNT)))
        return AwaitedRequests(next(awaited, link.factory.numbers.next & 0xFFFFFFFF), listed)
