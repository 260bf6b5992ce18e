"""Handler for one-way messages between members."""

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.core.handlers import ImmediateFastPath
from hypercache.interfaces import IMessageHandler

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Message


@implementer(IMessageHandler)
class OneWayHandler(ImmediateFastPath):
    """Passes each message of one type, with its link, to callbacks. Messages from non-members are ignored."""

    requires_auth = True

    def __init__(self, message_class: type[Message], *callbacks: Callable[[Any, Any], None]) -> None:
        self.message_type = message_class.TYPE
        self._callbacks = callbacks

    def handle(self, context: PeerContext, message: Any) -> None:
        """Call the callbacks if the sender is a member."""
        if context.member:
            self.handle_at_once(context.link, message)

    def handle_at_once(self, link: PeerLink, message: Any) -> None:
        """Call the callbacks with a member's message."""
        for callback in self._callbacks:
            callback(link, message)
