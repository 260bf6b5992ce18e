"""The handler for the requests that members make in catch-up, repair and takeover."""

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire import Message


@implementer(IMessageHandler)
class SyncHandler:
    """Handles one message type. Only members are served, since only they share keys with this node."""

    requires_auth = True

    def __init__(self, request: type[Message], respond: Callable[[PeerContext, Any], Any]) -> None:
        self.message_type, self.decoded_as = request.TYPE, request
        self._respond = respond

    def handle(self, context: PeerContext, message: Message) -> Any:
        """Handle a member's message."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members are synced")
        return self._respond(context, message)


def ring_version_of(context: PeerContext) -> int | None:
    """Return the ring version that a request carries, if any."""
    extension = context.extension
    return extension.more.view if extension is not None and extension.more is not None else None
