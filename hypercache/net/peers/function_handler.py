"""Adapter for message handlers written by users: those of plug-ins, and those given to `hypercache.listen`."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, ensureDeferred
from zope.interface import implementer

from hypercache.interfaces import IMessageHandler

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire import Message


@implementer(IMessageHandler)
class FunctionHandler:
    """Handles one message type with a function that returns the response, a Deferred or a coroutine."""

    def __init__(self, message_type: int, handle: Callable[[PeerContext, Any], Any], *, requires_auth: bool = True) -> None:
        self.message_type = message_type
        self.requires_auth = requires_auth
        self._handle = handle

    def handle(self, context: PeerContext, message: Message) -> Any:
        """Return the response, or a plain Deferred: for speed, the dispatcher recognises no subclass and no coroutine."""
        response = self._handle(context, message)
        if inspect.iscoroutine(response):
            return ensureDeferred(response)
        if isinstance(response, Deferred) and type(response) is not Deferred:
            plain: Deferred[Any] = Deferred()
            response.chainDeferred(plain)
            return plain
        return response
