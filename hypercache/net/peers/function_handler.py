"""Adapters for message handlers written by users: those of plug-ins, and those given to `hypercache.listen`."""

import asyncio
from inspect import isasyncgen, isawaitable
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure
from zope.interface import implementer

from hypercache._hook_results import FAILURES
from hypercache.errors import HandlerError, RequestError
from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.handler_errors import response_for
from hypercache.net.reactor.asyncio_reactor import run_coroutine
from hypercache.net.streams.message_stream import MessageStream
from hypercache.wire import Message

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire.message import MessageId


@implementer(IMessageHandler)
class FunctionHandler:
    """Handles one message type with a function that returns the response, a Deferred or a coroutine.

    A `HandlerError` becomes the response. The dispatcher logs any other exception, and hides it from the peer.
    """

    def __init__(
        self,
        message_type: MessageId,
        handle: Callable[[PeerContext, Any], Any],
        clock: object = None,
        *,
        requires_auth: bool = True,
    ) -> None:
        self.message_type = message_type
        self.requires_auth = requires_auth
        self._handle = handle
        self._clock = clock

    def handle(self, context: PeerContext, message: Message) -> Any:
        """Return the response, or a plain Deferred: for speed, the dispatcher recognises no subclass and no coroutine."""
        try:
            response = self._handle(context, message)
        except HandlerError as error:
            return response_for(error, message, extended=context.link.extended)
        if isinstance(response, Message):
            return response
        if type(response) is CoroutineType:
            response = run_coroutine(self._clock, response)
        elif not isinstance(response, Deferred):
            return response
        elif type(response) is not Deferred:
            plain: Deferred[Any] = Deferred(lambda _, inner=response: inner.cancel())  # type: ignore[misc]
            response.chainDeferred(plain)
            response = plain
        return response.addErrback(_respond_with_error, context, message)


@implementer(IMessageHandler)
class StreamHandler:
    """Handles a message that opens a stream, with a function of the `MessageStream` and that message.

    The stream ends when the function returns. If the caller aborts it first, the function is cancelled.
    """

    def __init__(
        self, message_type: MessageId, handle: Callable[[Any, Any], Any], clock: object = None, *, requires_auth: bool = True
    ) -> None:
        self.message_type = message_type
        self.requires_auth = requires_auth
        self._handle = handle
        self._clock = clock

    def handle(self, context: PeerContext, message: Message) -> Message | None:
        """Start the function."""
        if context.stream is None:
            return response_for(
                HandlerError(f"{type(message).__name__} must open a stream"), message, extended=context.link.extended
            )
        stream = MessageStream(context.link, context.stream, message, on_abort=lambda: running.cancel())
        running: Deferred[None] = run_coroutine(self._clock, self._serve(stream, context, message))
        return None

    async def _serve(self, stream: MessageStream, context: PeerContext, message: Message) -> None:
        error: Message | None = None
        try:
            await self._call(stream, message)
        except HandlerError as raised:
            error = response_for(raised, message, extended=True)
        except (*FAILURES, asyncio.CancelledError) as raised:  # a handler bug must not close the link; the peer gets an error
            assert context.stream is not None
            if not (context.stream.given_up and isinstance(raised, RequestError | CancelledError | asyncio.CancelledError)):
                error = context.link.responder.internal_error(message.ID, Failure(), context.extension)
        await stream.end_handling(error)

    async def _call(self, stream: MessageStream, message: Message) -> None:
        result = self._handle(stream, message)
        if isawaitable(result):
            result = await result
        if result is not None:
            mistake = "yield" if isasyncgen(result) else "return"
            raise TypeError(f"the handler of {type(message).__name__} must use `await stream.send`, and not {mistake} messages")


def handler_of(cls: type[Message], handle: Callable[[Any, Any], Any], clock: object = None, *, requires_auth: bool = True) -> Any:
    """Return the `IMessageHandler` that calls a user's function for a class of messages. ``clock`` is the links' reactor."""
    return (StreamHandler if cls.OPENS_STREAM else FunctionHandler)(cls.ID, handle, clock, requires_auth=requires_auth)


def _respond_with_error(failure: Failure, context: PeerContext, message: Message) -> Message | Failure:
    error = failure.value
    return response_for(error, message, extended=context.link.extended) if isinstance(error, HandlerError) else failure
