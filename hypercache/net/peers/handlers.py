"""What members tell and nobody answers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire import Message


@implementer(IMessageHandler)
class ToldHandler:
    """Gives each taker one type of message, with the link that it came over; who is no member has nothing to say."""

    requires_auth = True

    def __init__(self, told: type[Message], *takers: Callable[[Any, Any], None]) -> None:
        self.message_type = told.TYPE
        self._takers = takers

    def handle(self, context: PeerContext, message: Any) -> None:
        """Take it."""
        if context.member:
            for take in self._takers:
                take(context.link, message)
