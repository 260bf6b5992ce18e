"""Pipelined connection to a RESP server. Replies are matched to requests in order."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

import hiredis
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure

from hypercache.client._limits import CLIENT_REQUESTS_MAX_COUNT, CLIENT_UNREAD_MAX_BYTES
from hypercache.errors import BusyError, CommandError, LinkLostError
from hypercache.listeners import Listeners

if TYPE_CHECKING:
    from hypercache.client.servers import Address

Argument = bytes | str | int | float
pack: Callable[[Iterable[Argument]], bytes] = hiredis.pack_command  # type: ignore[assignment]
"""Encodes a command."""

_INCOMPLETE: Final = object()
_NEVER: Final = 1 << 62


class Request(Deferred[Any]):
    """An in-flight command, as a Deferred that fires with the reply."""

    created_tick = _NEVER  # the tick at which the request was created; used by `Connection.expire`

    def on_error_reply(self, error: CommandError) -> None:
        """Handle an error reply."""
        self.errback(error)

    def on_connection_lost(self, error: LinkLostError) -> None:
        """Handle the loss of the connection before the reply arrived."""
        self.errback(error)


class IgnoredRequest(Request):
    """A request whose reply is discarded."""

    called = True

    def callback(self, result: Any) -> None:
        """Discard the reply."""

    def on_error_reply(self, error: CommandError) -> None:
        """Discard the error."""

    def on_connection_lost(self, error: LinkLostError) -> None:
        """Ignore the loss."""


_ABANDONED: Final = IgnoredRequest()


class Connection(Protocol):
    """Client side of a RESP connection.

    Args:
        call_soon: schedules a call for the end of this reactor iteration, so that its requests are sent in one write.
        explain: formats the reason for a lost connection.
    """

    transport: Any

    def __init__(
        self, *, call_soon: Callable[[Callable[[], None]], object] | None = None, explain: Callable[[Failure], str] | None = None
    ) -> None:
        self._reader = hiredis.Reader(replyError=CommandError, notEnoughData=_INCOMPLETE)
        self._pending: deque[Request] = deque()
        self._is_open = False
        self._is_closed = False
        self._is_paused = False
        self._unread_bytes = 0
        self._has_received = False
        self._is_reading = False
        self._outgoing: list[bytes] = []
        self._closing: Deferred[None] | None = None
        self.address: Address = "", 0  # the address that was dialled
        self.silent_ticks = 0  # consecutive ticks with pending requests but no data received
        self.call_soon = call_soon or _call_now
        self.explain = explain or Failure.getErrorMessage
        # Called with RESP3 push messages: pub/sub messages and key invalidations.
        self.on_push: Listeners[[list[Any]]] = Listeners()
        # Called on disconnect, before pending requests fail, so that their retries pick another connection.
        self.lost: Listeners[[LinkLostError]] = Listeners()

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def is_open(self) -> bool:
        """Whether the connection accepts requests."""
        return self._is_open

    @property
    def is_idle(self) -> bool:
        """Whether the connection can be closed without loss: no request is pending, or the server is unresponsive."""
        return not self._pending or self.silent_ticks > 1

    def connectionMade(self) -> None:
        """Start accepting requests."""
        self._is_open = True
        if hasattr(self.transport, "setTcpNoDelay"):
            self.transport.setTcpNoDelay(True)
            self.transport.setTcpKeepAlive(True)
        # Register as a producer to be notified when the server stops reading.
        self.transport.registerProducer(self, True)

    def request(self, *arguments: Argument) -> Deferred[Any]:
        """Send a command. The Deferred fires with the reply: bytes, number, list, dict or None.

        It fails with `CommandError` on an error reply, with `LinkLostError` if the connection is lost first (the command may have
        run), and with `BusyError` if too many requests are pending (nothing was sent). A cancelled request may still run.
        """
        request = Request()
        self.send(request, pack(arguments))
        return request

    def send(self, request: Request, packed: bytes, before: Sequence[Request] = ()) -> None:
        """Send an encoded command. ``request`` receives the reply or the failure.

        ``packed`` may contain several commands; ``before`` then receives the replies to all but the last.
        """
        pending = self._pending
        if not self._is_open:
            request.on_connection_lost(LinkLostError("there is no connection"))
            return
        if len(pending) >= CLIENT_REQUESTS_MAX_COUNT:
            request.errback(BusyError(f"{CLIENT_REQUESTS_MAX_COUNT:,} requests are already waiting for replies"))
            return
        if self._is_paused:
            self._unread_bytes += len(packed)
            if self._unread_bytes > CLIENT_UNREAD_MAX_BYTES:
                self._unread_bytes -= len(packed)
                request.errback(BusyError(f"the server has not read {self._unread_bytes:,} bytes of requests yet"))
                return
        if before:
            pending.extend(before)
        pending.append(request)
        self._outgoing.append(packed)
        if not self._is_reading and len(self._outgoing) == 1:
            self.call_soon(self._flush)

    def dataReceived(self, data: bytes) -> None:
        """Deliver complete replies, then flush the requests that their callbacks issued."""
        self._has_received = True
        self._reader.feed(data)
        self._is_reading = True
        try:
            self._read()
        except hiredis.ProtocolError as error:
            self._end(LinkLostError(f"the server does not speak RESP: {error}"))
            self.transport.abortConnection()
        finally:
            self._is_reading = False
            if self._outgoing:
                self._flush()

    def _read(self) -> None:
        gets = self._reader.gets
        while True:
            reply = gets()
            if reply is _INCOMPLETE:
                return
            kind = type(reply)
            if kind is hiredis.PushNotification:
                self.on_push(reply)
            elif self._pending:
                request = self._pending.popleft()
                if kind is CommandError:
                    request.on_error_reply(reply)
                else:
                    request.callback(reply)

    def _flush(self) -> None:
        """Write the buffered requests to the transport."""
        outgoing, self._outgoing = self._outgoing, []
        self.transport.write(outgoing[0] if len(outgoing) == 1 else b"".join(outgoing))

    def expire(self, tick: int, error: Callable[[], Exception]) -> None:
        """Count one tick, and fail the requests created at or before ``tick``. Their replies will be discarded."""
        pending = self._pending
        self.silent_ticks = self.silent_ticks + 1 if pending and not self._has_received else 0
        self._has_received = False
        expired = [(index, request) for index, request in enumerate(pending) if request.created_tick <= tick]
        for index, _ in expired:
            pending[index] = _ABANDONED
        for _, request in expired:
            if not request.called:
                request.errback(error())

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Fail all pending requests."""
        self._end(LinkLostError(f"the connection was lost: {self.explain(reason)}"))
        self._is_closed = True
        if self._closing is not None:
            self._closing.callback(None)

    def pauseProducing(self) -> None:
        """Start counting unsent bytes: the transport's buffer is full."""
        self._is_paused = True

    def resumeProducing(self) -> None:
        """Stop counting unsent bytes: the buffer has drained."""
        self._is_paused = False
        self._unread_bytes = 0

    def stopProducing(self) -> None:
        """Do nothing: `connectionLost` cleans up."""

    def close(self) -> Deferred[None]:
        """Abort the connection. The Deferred fires when it is closed."""
        if self._closing is None:
            self._closing = Deferred()
            if self._is_closed:
                self._closing.callback(None)
            else:
                self.transport.abortConnection()
        return self._closing

    def _end(self, error: LinkLostError) -> None:
        if not self._is_open:
            return
        self._is_open = False
        self.lost(error)
        pending, self._pending = self._pending, deque()
        for request in pending:
            request.on_connection_lost(error)


def _call_now(function: Callable[[], None]) -> None:
    function()
