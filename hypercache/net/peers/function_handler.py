"""Adapter for message handlers written by users: those of plug-ins, and those given to `hypercache.listen`."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, ensureDeferred
from zope.interface import implementer

from hypercache.errors import HandlerError
from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.handler_errors import response_for

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire import Message


@implementer(IMessageHandler)
class FunctionHandler:
    """Handles one message type with a function that returns the response, a Deferred or a coroutine.

    A `HandlerError` becomes the response. The dispatcher logs any other exception, and hides it from the peer.
    """

    def __init__(self, message_type: int, handle: Callable[[PeerContext, Any], Any], *, requires_auth: bool = True) -> None:
        self.message_type = message_type
        self.requires_auth = requires_auth
        self._handle = handle

    def handle(self, context: PeerContext, message: Message) -> Any:
        """Return the response, or a plain Deferred: for speed, the dispatcher recognises no subclass and no coroutine."""
        try:
            response = self._handle(context, message)
        except HandlerError as error:
            return response_for(error, message, extended=context.link.extended)
        if inspect.iscoroutine(response):
            response = ensureDeferred(response)
        elif not isinstance(response, Deferred):
            return response
        elif type(response) is not Deferred:
            plain: Deferred[Any] = Deferred()
            response.chainDeferred(plain)
            response = plain
        return response.addErrback(_respond_with_error, context, message)


def _respond_with_error(failure: Failure, context: PeerContext, message: Message) -> Message | Failure:
    error = failure.value
    return response_for(error, message, extended=context.link.extended) if isinstance(error, HandlerError) else failure
