"""Handler for Heartbeat messages."""

from typing import TYPE_CHECKING, Final

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.sender_check import check_sender
from hypercache.wire import Status
from hypercache.wire.messages import Heartbeat, HeartbeatResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire.messages import GenericError

_NS_PER_MS: Final = 1_000_000


def _ignore_clock(node_id: int, now_ms: int) -> None:
    """Ignore the peer's clock; the default callback."""


@implementer(IMessageHandler)
class HeartbeatHandler:
    """Responds to Heartbeat. ``on_peer_clock`` is called with the sender's node id and its time in Unix milliseconds.

    ``promise`` answers a heartbeat that has a voter epoch (`hypercache.cluster.control.old_fences.grants_promise`).
    """

    message_type = Heartbeat.TYPE
    requires_auth = True

    def __init__(
        self,
        on_peer_clock: Callable[[int, int], None] = _ignore_clock,
        promise: Callable[[int, int], bool] = lambda *_: True,
    ) -> None:
        self._promise = promise
        self._on_peer_clock = on_peer_clock

    def handle(self, context: PeerContext, message: Heartbeat) -> HeartbeatResponse | GenericError:
        """Echo the heartbeat's timestamp."""
        if not context.link.is_trusted or (not message.node_id and context.link.extended and not context.member):
            # A program that has called `hypercache.connect` is no node, and only keeps its link open.
            return HeartbeatResponse(message.timestamp, Status.SUCCESS)
        refusal = check_sender(context.link, message.node_id)
        if refusal is not None:
            return refusal
        # A late heartbeat may have waited in the socket, and the peer's clock would seem to be behind by that long.
        if not context.link.is_late:
            self._on_peer_clock(message.node_id, message.timestamp // _NS_PER_MS)
        more = None if context.extension is None else context.extension.more
        is_promised = more is None or more.view is None or self._promise(message.node_id, more.view)
        return HeartbeatResponse(message.timestamp, Status.SUCCESS if is_promised else Status.RETRY_LATER)
