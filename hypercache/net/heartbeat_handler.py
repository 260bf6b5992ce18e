"""Heartbeat: answered with its own timestamp."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.sender_check import impostor
from hypercache.wire import Status
from hypercache.wire.messages import Heartbeat, HeartbeatResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire.messages import GenericError

_NS_PER_MS: Final = 1_000_000


def _nobody(node_id: int, now_ms: int) -> None:
    """Nobody wants to know what the time is elsewhere."""


@implementer(IMessageHandler)
class HeartbeatHandler:
    """Answers Heartbeat. ``clock_heard`` is called with the sender's id and its time in Unix milliseconds."""

    message_type = Heartbeat.TYPE
    requires_auth = True

    def __init__(self, clock_heard: Callable[[int, int], None] = _nobody) -> None:
        self._clock_heard = clock_heard

    def handle(self, context: PeerContext, message: Heartbeat) -> HeartbeatResponse | GenericError:
        """Return the timestamp that came."""
        refusal = impostor(context.link, message.node_id)
        if refusal is not None:
            return refusal
        self._clock_heard(message.node_id, message.timestamp // _NS_PER_MS)
        return HeartbeatResponse(message.timestamp, Status.SUCCESS)
