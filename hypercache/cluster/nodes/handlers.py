"""Handlers for membership messages. Each checks that the sender's node id matches its link."""

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.net.peers.sender_check import check_sender
from hypercache.wire import ErrorCode, Message, Status
from hypercache.wire.messages import HashRingQuery, HashRingUpdate, NodeJoinRequest, NodeLeaveRequest, NodeLeaveResponse, PlanReport

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster.nodes.admission import Admission
    from hypercache.cluster.nodes.membership import Membership
    from hypercache.net.peers.factory import PeerContext


@implementer(IMessageHandler)
class SenderCheckedHandler:
    """Calls a function for one message type whose ``node_id`` field names the sender."""

    requires_auth = True

    def __init__(self, message: type[Message], respond: Callable[[PeerContext, Any], Any]) -> None:
        self.message_type = message.TYPE
        self._respond = respond

    def handle(self, context: PeerContext, message: Any) -> Any:
        """Handle the message, unless its ``node_id`` does not match the link."""
        return check_sender(context.link, message.node_id) or self._respond(context, message)


def membership_handlers(membership: Membership) -> list[object]:
    """Return the handlers for join requests, ring queries and ring updates."""
    return [
        SenderCheckedHandler(NodeJoinRequest, lambda context, message: membership.join_requested(context.link, message)),
        SenderCheckedHandler(HashRingQuery, lambda *_: membership.ring()),
        OneWayHandler(HashRingUpdate, membership.ring_updated),
    ]


def plan_handler(reported: Callable[[int, PlanReport], None]) -> SenderCheckedHandler:
    """Return the handler for members' rebalancing progress reports."""
    return SenderCheckedHandler(PlanReport, lambda context, message: reported(context.node_id, message) if context.member else None)


def leave_handler(admission: Admission) -> SenderCheckedHandler:
    """Return the handler for leave requests, which only members may send."""

    def leave(context: PeerContext, message: NodeLeaveRequest) -> Any:
        return admission.leave(message.leaving) if context.member else NodeLeaveResponse(Status.ERROR, ErrorCode.NOT_AUTHORIZED)

    return SenderCheckedHandler(NodeLeaveRequest, leave)
