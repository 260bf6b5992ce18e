"""The result of `hypercache.connect`: a link that replaces its connection whenever that is lost."""

from __future__ import annotations

import time
import weakref
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, overload

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, fail
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.errors import BusyError, MessageTooLargeError, NotConnectedError
from hypercache.framework._limits import RECONNECT_QUEUE_MAX_BYTES
from hypercache.framework.key_requests import KeyRequests
from hypercache.limits import REQUESTS_MAX_COUNT
from hypercache.net.peers.protocol import PeerLink
from hypercache.net.reactor.asyncio_reactor import for_program
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.waiters import Waiters
from hypercache.wire import ErrorCode
from hypercache.wire.extension import PLAIN
from hypercache.wire.messages import Heartbeat
from hypercache.wire.requests import KeyRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hypercache.config import ClusterSettings
    from hypercache.net.dialer import Dialer
    from hypercache.net.streams.message_stream import MessageStream
    from hypercache.wire import Extension, Message
    from hypercache.wire.requests import Request, StreamRequest

_log = Logger()


class ReconnectingLink:
    """A link that reconnects with backoff until `retire` or `lose` closes it.

    Requests that are in flight when the connection is lost fail, except a `hypercache.KeyRequest`. While there is no connection,
    requests and one-way messages wait for the next one, in order. All other attributes are those of the latest connection, a
    `PeerLink`.

    A program may also replace a lost link itself, and must not end up with two. So a link does not reconnect once the program has
    dropped its last reference to it, and after `when_lost` has fired it reconnects only when it is used again.

    The delay between attempts doubles from ``cluster.reconnect_first`` to ``cluster.reconnect_max``. Up to 65,536 messages or 64
    MiB wait meanwhile. Beyond that, `request` fails with BusyError and `send` drops the message. Streams end with LinkLostError,
    and none can be opened without a connection.

    Heartbeats keep an idle connection open. One that has been silent for ``cluster.idle_timeout`` counts as lost, so lower that
    setting to detect a dead host sooner. A link that has sent a `hypercache.KeyRequest` waits only ``cluster.silence``.
    """

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        connector.owner = weakref.ref(self)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Pass for a `PeerLink` in `isinstance`."""
        return PeerLink

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connector.link, name)

    @property
    def is_connected(self) -> bool:
        """Whether a message would be sent now, without waiting for a connection."""
        return self._connector.link.usable

    @overload
    def request[ResponseT: Message](
        self, message: Request[ResponseT], *, timeout: float | None = None, extension: Extension | None = None
    ) -> Deferred[ResponseT]: ...
    @overload
    def request(self, message: Message, *, timeout: float | None = None, extension: Extension | None = None) -> Deferred[Any]: ...
    def request(self, message: Message, *, timeout: float | None = None, extension: Extension | None = None) -> Deferred[Any]:
        """Send a request, as `PeerLink.request` does.

        The time that it waits for a connection counts towards the timeout, by default ``cluster.request_timeout``. If none is made,
        it fails with NotConnectedError. A `hypercache.KeyRequest` is repeated until the timeout, for at most 60 s, and runs once.
        """
        connector = self._connector
        if isinstance(message, KeyRequest):
            return self._request_at_key(message, timeout, extension or PLAIN)
        if not connector.must_wait:
            return connector.link.request(message, timeout=timeout, extension=extension)
        return for_program(connector.clock, self._request(message, timeout, extension))

    def _request_at_key(self, message: Message, timeout: float | None, extension: Extension) -> Deferred[Any]:
        connector = self._connector
        connector.watch_silence()

        def attempt(stamp: int, seconds: float) -> Deferred[Any]:
            return self._request(message, seconds, replace(extension, stamp=stamp))

        timeout = connector.settings.request_timeout if timeout is None else timeout
        return for_program(connector.clock, connector.key_requests.request(attempt, timeout, connector.peer_time_ms()))

    def _request(self, message: Message, timeout: float | None, extension: Extension | None) -> Deferred[Any]:
        connector = self._connector
        if not connector.must_wait:
            return connector.link.request(message, timeout=timeout, extension=extension)
        if timeout is None:
            timeout = connector.settings.request_timeout
        deadline = connector.clock.seconds() + timeout
        try:
            turn = connector.queue(message, timeout)
        except (BusyError, MessageTooLargeError) as error:
            return fail(error)
        return turn.addCallback(
            lambda _: self._connector.link.request(message, timeout=deadline - connector.clock.seconds(), extension=extension)
        )

    def send(self, message: Message, extension: Extension | None = None) -> None:
        """Send a one-way message, as `PeerLink.send` does.

        It waits for a connection for up to ``cluster.request_timeout``. Then, or if too much is waiting, it is dropped and logged.
        """
        connector = self._connector
        if not connector.must_wait:
            connector.link.send(message, extension)
            return
        try:
            turn = connector.queue(message, connector.settings.request_timeout)
        except BusyError as error:
            turn = fail(error)
        turn.addCallback(lambda _: self._connector.link.send(message, extension))
        turn.addErrback(
            lambda failure: connector.link.factory.reports.warn(
                "a one-way {name} was dropped: {reason}", name=type(message).__name__, reason=failure.getErrorMessage()
            )
        )

    @overload
    def stream[DownT: Message, UpT: Message](self, message: StreamRequest[DownT, UpT]) -> MessageStream[DownT, UpT]: ...
    @overload
    def stream(self, message: Message) -> MessageStream: ...
    def stream(self, message: Message) -> MessageStream:
        """Open a stream, as `PeerLink.stream` does."""
        return self._connector.link.stream(message)

    def when_connected(self) -> Deferred[None]:
        """Return a Deferred that fires once there is a connection, or fails with NotConnectedError if the link is closed first."""
        # The callback keeps this object alive, and thereby the attempts to connect.
        return for_program(self._connector.clock, self._connector.wait(float("inf")).addCallback(lambda _, link: None, self))

    def when_lost(self) -> Deferred[None]:
        """Return a Deferred that fires when the current connection is lost; at once if there is none."""
        self._connector.is_loss_reported = True
        return for_program(self._connector.clock, self._connector.link.when_lost())

    def close(self) -> Deferred[None]:
        """Do as `retire`, and return a Deferred that fires when the connection is closed."""
        self.retire("the program has closed it")
        return self.when_lost()

    def retire(self, reason: str, code: int = ErrorCode.SHUTTING_DOWN) -> None:
        """Close the link permanently, after the requests in flight are answered, but within 5 s."""
        self._connector.close(lambda link: link.retire(reason, code))

    def lose(self, reason: str, *, fault: bool = False) -> None:
        """Close the link permanently, without waiting for responses."""
        self._connector.close(lambda link: link.lose(reason, fault=fault))

    def cut(self, reason: str) -> None:
        """Close the link permanently, without even writing what is queued."""
        self._connector.close(lambda link: link.cut(reason))


class Connector:
    """Makes the connections of one `ReconnectingLink`, and queues its messages in between.

    Args:
        open_link: makes one attempt to connect.
        dialer: provides the backoff and the clock.
        reconnects: if False, the first loss closes the link.

    Attributes:
        link: the latest connection, which may be lost. Set by `start`.
        owner: returns the program's link; None once the program has dropped it.
        closed: fires when the link is closed permanently and its connection is lost.
        is_loss_reported: the program has called ``when_lost`` for the latest connection.
    """

    link: PeerLink
    owner: Callable[[], ReconnectingLink | None]

    def __init__(
        self, open_link: Callable[[], Awaitable[PeerLink]], dialer: Dialer, settings: ClusterSettings, *, reconnects: bool
    ) -> None:
        self.clock = dialer.reactor
        self.settings = settings
        self.is_loss_reported = False
        self.closed: Deferred[None] = Deferred()
        self.key_requests = KeyRequests(self.clock, Random())
        self._open_link = open_link
        self._dialer = dialer
        self._reconnects = reconnects
        self._is_closed = False
        self._waiters = Waiters(self.clock)
        self._queued_bytes = 0
        self._attempts: Deferred[None] | None = None  # None unless reconnecting
        self._failures = 0  # failed attempts and short-lived connections in a row
        self._error = ""  # why there is no connection
        self._heartbeats = PeriodicTask(self._send_heartbeat, self.clock)
        self._watches_silence = False

    async def start(self, wait: float) -> None:
        """Make the first connection. Retry for ``wait`` seconds, then raise the error of the last attempt."""
        deadline = self.clock.seconds() + wait
        while True:
            try:
                link = await self._open_link()
            except Exception as error:
                left = deadline - self.clock.seconds()
                if left <= 0 or isinstance(error, CancelledError):
                    raise
            else:
                self._failures = 0
                self._adopt(link)
                return
            await deferLater(self.clock, min(left, self._next_delay()))

    @property
    def must_wait(self) -> bool:
        """Whether a new message has to wait for a connection, or behind others that did."""
        return not self._is_closed and (bool(self._waiters.waiting) or not self.link.usable)

    def peer_time_ms(self) -> int:
        """Return the peer's Unix time, from its clock in the last handshake. The program's own clock may be wrong."""
        return self._peer_time_ms + int((time.monotonic() - self._connected_at) * 1000)

    def watch_silence(self) -> None:
        """From now on, replace a connection to a node that does not respond, because any other one can pass on a KeyRequest."""
        if self._reconnects and not self._watches_silence:
            self._watches_silence = True
            if self.link.connected_now:
                self._heartbeats.stop()
                self._start_heartbeats()

    def queue(self, message: Message, timeout: float) -> Deferred[None]:
        """Like `wait`, for a message, which counts towards the limits of the queue.

        Raises:
            MessageTooLargeError: the message exceeds the limit of the last connection.
            BusyError: the queue is full.
        """
        size = sum(map(len, message.encode_pieces()))
        self.link.check_size(message.TYPE, size)
        if len(self._waiters.waiting) >= REQUESTS_MAX_COUNT or self._queued_bytes >= RECONNECT_QUEUE_MAX_BYTES:
            raise BusyError(f"too many messages are waiting for a connection to {self.link.address}")
        self._queued_bytes += size
        return self.wait(timeout, size)

    def wait(self, timeout: float, size: int = 0) -> Deferred[None]:
        """Return a Deferred that fires in its turn once there is a connection, or fails with NotConnectedError."""
        turn: Deferred[None] = Deferred()
        # A callback of an earlier waiter may add this one, which must not overtake those in between.
        is_next = not self._waiters.waiting
        self._waiters.wait(lambda: self._is_closed or (is_next and self.link.usable), partial(self._end_wait, turn, size), timeout)
        is_next = True
        self.is_loss_reported &= self.link.usable
        if self.link.usable:
            self._waiters.check_soon()
        else:
            self._reconnect()
        return turn

    def _end_wait(self, turn: Deferred[None], size: int) -> None:
        self._queued_bytes -= size
        if turn.called:
            return  # cancelled
        if self._is_closed:
            turn.errback(NotConnectedError(f"the link to {self.link.address} is closed"))
        elif self.link.usable:
            turn.callback(None)
        else:
            turn.errback(NotConnectedError(f"no connection to {self.link.address}: {self._error or self.link.ending}"))

    def close(self, close_link: Callable[[PeerLink], None]) -> None:
        """Stop reconnecting, fail what is waiting, and close the connection with ``close_link``."""
        if self.link.usable:
            self._waiters.check()
        was_closed, self._is_closed = self._is_closed, True
        if self._attempts is not None:
            self._attempts.cancel()
        close_link(self.link)
        self._waiters.stop()
        if not was_closed:
            self.link.when_lost().chainDeferred(self.closed)

    def _adopt(self, link: PeerLink) -> None:
        self.link = link
        self._connected_at = time.monotonic()
        self._peer_time_ms = 0 if link.greeting is None else link.greeting.clock >> 16
        self.is_loss_reported = False
        self._error = ""
        if self._reconnects:
            self._start_heartbeats()
        link.when_lost().addCallback(self._on_lost, self.clock.seconds())
        self._waiters.check()

    def _on_lost(self, _: None, connected_at: float) -> None:
        self._heartbeats.stop()
        if self.clock.seconds() - connected_at >= self.settings.reconnect_max:
            self._failures = 0
        if self._reconnects and self.owner() is not None:
            self._reconnect()
        else:
            self.close(lambda link: None)

    @property
    def _is_wanted(self) -> bool:
        """Whether the program wants a new connection."""
        return not self._is_closed and (bool(self._waiters.waiting) or (not self.is_loss_reported and self.owner() is not None))

    def _reconnect(self) -> None:
        if self._attempts is None and not self.link.connected_now and self._is_wanted:
            _log.info("reconnecting to {address}: {reason}", address=self.link.address, reason=self.link.ending)
            attempts: Deferred[None] = ensureDeferred(self._keep_trying())
            self._attempts = attempts
            attempts.addErrback(lambda failure: failure.trap(CancelledError))

    async def _keep_trying(self) -> None:
        link = None
        while link is None and not self._is_closed:
            await deferLater(self.clock, self._next_delay())
            if not self._is_wanted:
                break
            try:
                link = await self._open_link()
            except Exception as error:  # noqa: BLE001 - any error may be transient
                reason = str(error) or repr(error)
                if reason != self._error and not self._is_closed:
                    self._error = reason
                    self.link.factory.reports.warn(
                        "cannot connect to {address}: {reason}", address=self.link.address, reason=reason
                    )
        self._attempts = None
        if link is not None:
            self._adopt(link)

    def _next_delay(self) -> float:
        self._failures += 1
        return self._dialer.wait_seconds(self._failures - 1)

    def _start_heartbeats(self) -> None:
        interval = self.settings.silence / 5 if self._watches_silence else self.settings.silence
        self._heartbeats.start(min(interval, self.settings.idle_timeout / 3), now=False)

    def _send_heartbeat(self) -> None:
        """Keep an idle connection open, so that `cluster.idle_timeout` closes only those whose peer is gone.

        Any response will do, also the error of a peer without a handler for heartbeats.
        """
        if self.link.usable and self.owner() is not None:
            heartbeat = Heartbeat(0, int(self.link.factory.wall() * 1e9), 0)
            self.link.request(heartbeat, timeout=self.settings.silence).addErrback(self._heartbeat_failed, self.link)

    def _heartbeat_failed(self, _: object, link: PeerLink) -> None:
        if self._watches_silence and link.silence(self.clock.seconds()) >= self.settings.silence:
            link.cut(f"nothing was received for {self.settings.silence:g} seconds")
