"""`MessageStream`, the interface of a stream for coroutines."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Self

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from hypercache.errors import LinkLostError, RequestError, StreamError
from hypercache.net.peers.handler_errors import exception_for
from hypercache.net.streams._limits import CUSTOM_STREAMS_KEPT_BYTES
from hypercache.net.streams._stalled import abort_stalled, custom_streams
from hypercache.net.streams.stream import CANCELLED, FINISHED, LOST, OVERLOADED
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.streams.stream import Stream
    from hypercache.wire import Message


@implementer(IPushProducer)
class MessageStream[ReadT: Message = Any, SentT: Message = Any]:
    """One end of a stream: messages in both directions, in order and with back pressure.

    The caller gets it from ``link.stream(message)``, and the handler of that message as its first argument. ``async for`` reads the
    other end's messages. The stream ends when the handler returns, and the handler's exception is raised at the caller.

    If the link is lost, the handler is cancelled and the caller gets LinkLostError. So does a caller that has not finished when the
    link closes gracefully.

    Streams do not delay each other or other messages, and are not ordered among them. A link has up to 512 streams, which is half
    of ``cluster.streams_max``.

    Attributes:
        link: the `hypercache.net.peers.protocol.PeerLink` that carries the stream.
    """

    def __init__(self, link: Any, stream: Stream, opening: Message, on_abort: Callable[[], None] = lambda: None) -> None:
        self.link = link
        self._stream = stream
        self._errors = opening.ERRORS
        self._name = f"the {type(opening).__name__} stream"
        self._on_abort = on_abort  # called if the stream is aborted, or the link is lost
        # The unread messages, each with the function that returns its credit. The window limits their number.
        self._unread: deque[tuple[Any, Callable[[], None]]] = deque()
        self._is_complete = self._has_sent_last = self._is_discarding = False
        self._error: Exception | None = None
        self._readers: list[Deferred[None]] = []
        self._senders: list[Deferred[None]] = []
        stream.on_message, stream.on_end = self._received, self._ended
        stream.is_custom = True
        stream.register_producer(self)

    async def send(self, message: SentT) -> None:
        """Send a message, after waiting while the other end is behind.

        The reader may be behind by about 130 messages or 4 MiB, or by 128 KiB if the link's streams are behind by 32 MiB together.
        Each stream can always send one more message. If such unread messages reach 256 MiB, the stream with the most is aborted.
        A node near its ``memory.limit`` aborts the streams that hold much and have not been read for longest.

        Raises:
            RequestError: the stream has ended or is aborted; for an exception of the handler, as for a request.
            MessageTooLargeError: the message exceeds the peer's limit. The stream stays open.
        """
        if (self._senders or self._stream.full) and not self._stream.finished:
            await self._wait_in(self._senders)
        if self._error is not None or self._stream.finished:
            raise self._error or StreamError(f"{self._name} has ended")
        before = self._stream.queued_bytes
        self.link.send_on(self._stream, message)
        self._has_sent_last = True
        self._make_room(self._stream.queued_bytes - before)

    def _make_room(self, size: int) -> None:
        """Abort other streams if memory is short. One read can start hundreds of handlers before the next periodic check."""
        factory = self.link.factory
        if not factory.memory.allows_another(size):
            others = [each for each in custom_streams(factory) if each is not self._stream]
            abort_stalled(others, min(2 * size, sum([each.used_bytes for each in others]) - CUSTOM_STREAMS_KEPT_BYTES))

    def finish(self) -> None:
        """Send nothing more, so that the handler's ``async for`` ends. In a handler, which finishes by returning, do nothing."""
        if self._stream.opened_here:
            self._stream.finish()
            _wake(self._senders)

    def abort(self, reason: str = "it is no longer needed") -> None:
        """End both directions now, and drop the messages that are under way.

        The caller gets StreamError, and the handler is cancelled.
        """
        self._unread.clear()
        self._has_sent_last = False
        self._stream.reset(CANCELLED, reason)
        if not self._stream.opened_here:
            # Later, because the handler may be the caller.
            self.link.factory.clock.callLater(0, self._on_abort)
        self._fail(StreamError(f"{self._name} was aborted: {reason}"))

    def __aiter__(self) -> Self:
        """Return the stream, which iterates over the messages of the other side."""
        return self

    async def __anext__(self) -> ReadT:
        """Wait for the next message. If the stream has failed, its error is raised after the messages that have arrived."""
        while not self._unread:
            if self._is_complete:
                raise StopAsyncIteration
            if self._error is not None:
                raise self._error
            await self._wait_in(self._readers)
        message: ReadT
        message, consumed = self._unread.popleft()
        self._has_sent_last = False
        consumed()
        return message

    async def __aenter__(self) -> Self:
        """Return the stream."""
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Abort the stream. If the block has sent since it last read, and raised nothing, first wait for the handler to return.

        Call `abort` within the block if the handler never returns.
        """
        try:
            if kind is None and self._has_sent_last:
                self.finish()
                async for _message in self:
                    pass
        finally:
            self.abort()

    async def end_handling(self, error: Any) -> None:
        """End the stream after its handler, with a last message if that has failed. The caller's further messages are dropped."""
        self._is_discarding = True
        while self._unread:
            self._unread.popleft()[1]()
        if error is not None:
            with suppress(RequestError, CancelledError):
                await self.send(error)
        self._stream.finish()
        _wake(self._senders)

    def _wait_in(self, waiters: list[Deferred[None]]) -> Deferred[None]:
        def cancel(waiter: Deferred[None]) -> None:
            if waiter in waiters:
                waiters.remove(waiter)

        waiters.append(self.link.factory.deferred_class(cancel))
        return waiters[-1]

    def _received(self, message: Message, consumed: Callable[[], None]) -> None:
        if isinstance(message, GenericError):
            # The handler's last message.
            consumed()
            self._fail(exception_for(message, self._errors))
        elif self._is_discarding:
            consumed()
        else:
            self._unread.append((message, consumed))
            _wake(self._readers)

    def _ended(self, code: int) -> None:
        if code == FINISHED:
            self._is_complete = self._error is None
            self.finish()
            _wake(self._readers)
            return
        error: Exception = StreamError(f"{self._name} was aborted: {self._stream.reason}")
        if code == LOST:
            error = LinkLostError(f"{self._name} has lost its link to {self.link.address}: {self.link.ending}")
        elif code == OVERLOADED and self._stream.ended != OVERLOADED:
            # This side needs the memory.
            self._unread.clear()
            self._is_complete = False
        self._error = self._error or error
        self._on_abort()
        self._fail(error)

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._stream.finish()
        _wake(self._readers)
        _wake(self._senders)

    # IPushProducer, called by the stream

    def pauseProducing(self) -> None:
        """Do nothing: `send` checks the stream."""

    def resumeProducing(self) -> None:
        """Let the waiting senders go on, in turn."""
        while self._senders and not self._stream.full:
            self._senders.pop(0).callback(None)

    def stopProducing(self) -> None:
        """Do nothing: the stream reports its end with the reason."""


def _wake(waiters: list[Deferred[None]]) -> None:
    woken = waiters[:]
    waiters.clear()
    for waiter in woken:
        if not waiter.called:
            waiter.callback(None)
