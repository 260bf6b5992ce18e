"""What others ask a node about members, and tell it; whoever says who it is must be that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.net.peers.sender_check import check_sender
from hypercache.wire import ErrorCode, Message, Status
from hypercache.wire.messages import HashRingQuery, HashRingUpdate, NodeJoinRequest, NodeLeaveRequest, NodeLeaveResponse, PlanReport

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster.admission import Admission
    from hypercache.cluster.membership import Membership
    from hypercache.net.peers.factory import PeerContext


@implementer(IMessageHandler)
class NamedHandler:
    """Has a function answer one type of message, which names its sender (``node_id``)."""

    requires_auth = True

    def __init__(self, message: type[Message], answer: Callable[[PeerContext, Any], Any]) -> None:
        self.message_type = message.TYPE
        self._answer = answer

    def handle(self, context: PeerContext, message: Any) -> Any:
        """Answer it, unless it is another's name."""
        return check_sender(context.link, message.node_id) or self._answer(context, message)


def membership_handlers(membership: Membership) -> list[object]:
    """Return what answers those who want to be members, and who asks for or tells the ring."""
    return [
        NamedHandler(NodeJoinRequest, lambda context, message: membership.join_requested(context.link, message)),
        NamedHandler(HashRingQuery, lambda *_: membership.ring()),
        OneWayHandler(HashRingUpdate, membership.ring_updated),
    ]


def plan_handler(reported: Callable[[int, PlanReport], None]) -> NamedHandler:
    """Return what takes how far members are with a plan."""
    return NamedHandler(PlanReport, lambda context, message: reported(context.node_id, message) if context.member else None)


def leave_handler(admission: Admission) -> NamedHandler:
    """Return what has nodes leave the cluster for good, as members ask."""

    def leave(context: PeerContext, message: NodeLeaveRequest) -> Any:
        return admission.leave(message.leaving) if context.member else NodeLeaveResponse(Status.ERROR, ErrorCode.NOT_AUTHORIZED)

    return NamedHandler(NodeLeaveRequest, leave)
