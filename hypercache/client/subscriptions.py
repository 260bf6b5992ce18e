"""Pub/sub subscriptions that survive reconnects."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.client.connection import Connection, Request, pack
from hypercache.client.link import Link
from hypercache.errors import CommandError, LinkLostError, UnreachableError

if TYPE_CHECKING:
    import random

    from twisted.internet.interfaces import IReactorTime


Handler = Callable[[str, bytes], Awaitable[object] | object]
"""Called with the channel and the message; may be a coroutine function."""

_MESSAGES: Final = {b"message": "SUBSCRIBE", b"pmessage": "PSUBSCRIBE"}
_log = Logger()


class Subscriptions:
    """The client's subscriptions, on a dedicated connection.

    ``open_`` connects to a server that receives all messages. ``timeout`` limits that, in seconds.
    """

    def __init__(self, open_: Callable[[], Deferred[Connection]], clock: IReactorTime, rng: random.Random, timeout: float) -> None:
        self._clock = clock
        self._timeout = timeout
        self._link = Link(("", 0), open_, clock, rng, self._on_link_change)
        self._handlers: dict[tuple[str, bytes], list[Handler]] = {}
        self._unconfirmed: dict[tuple[str, bytes], list[Deferred[None]]] = {}

    def add(self, verb: str, channel: bytes, handler: Handler) -> Deferred[None]:
        """Subscribe to a channel (``SUBSCRIBE``) or pattern (``PSUBSCRIBE``). The Deferred fires when the server confirms."""
        topic = verb, channel
        handlers = self._handlers.setdefault(topic, [])
        handlers.append(handler)
        confirmed: Deferred[None] = Deferred()
        if len(handlers) > 1 and topic not in self._unconfirmed and self._link.connection is not None:
            confirmed.callback(None)
            return confirmed
        self._unconfirmed.setdefault(topic, []).append(confirmed)
        if self._link.connection is None:
            self._link.ensure_connected()
        elif len(handlers) == 1:
            self._send(self._link.connection, verb, [channel])

        def give_up(_: object, seconds: float) -> None:
            self.remove(verb, channel, handler)
            cause = self._link.last_error
            raise UnreachableError(f"{verb} found no server within {seconds:g} s{f': {cause}' if cause else ''}")

        return confirmed.addTimeout(self._timeout, self._clock, give_up)

    def remove(self, verb: str, channel: bytes, handler: Handler | None) -> None:
        """Remove one handler, or all if ``handler`` is None. Unsubscribe when the last one is gone."""
        topic = verb, channel
        handlers = self._handlers.get(topic, [])
        handlers[:] = [each for each in handlers if handler is not None and each != handler]
        if topic in self._handlers and not handlers:
            del self._handlers[topic]
            if self._link.connection is not None:
                self._send(self._link.connection, verb.replace("SUB", "UNSUB"), [channel])

    def close(self) -> list[Connection]:
        """Drop all subscriptions and return the open connection, if any."""
        self._handlers.clear()
        return self._link.close()

    def _on_link_change(self, link: Link) -> None:
        connection = link.connection
        if connection is None:
            if self._handlers:
                link.ensure_connected()
            return
        connection.on_push.subscribe(self._on_push)
        for verb in ("SUBSCRIBE", "PSUBSCRIBE"):
            channels = [channel for each, channel in self._handlers if each == verb]
            if channels:
                self._send(connection, verb, channels)

    def _send(self, connection: Connection, verb: str, channels: list[bytes]) -> None:
        """Send a command that only yields push messages, followed by a PING whose reply serves as the confirmation."""
        request = Request()
        connection.send(request, pack((verb, *channels)) + pack(("PING",)))
        request.addCallbacks(
            lambda _: self._complete(verb, channels, None), lambda failure: self._fail(verb, channels, failure.value)
        )

    def _fail(self, verb: str, channels: list[bytes], error: Exception) -> None:
        if isinstance(error, LinkLostError):
            # The next connection subscribes again.
            return
        for channel in channels:
            self._handlers.pop((verb, channel), None)
        self._complete(verb, channels, error)
        if self._link.connection is not None:
            # The error took the place of the PING's reply, which would now be matched to the wrong request.
            self._link.connection.close()

    def _complete(self, verb: str, channels: list[bytes], error: Exception | None) -> None:
        for channel in channels:
            for confirmed in self._unconfirmed.pop((verb, channel), ()):
                if confirmed.called:
                    continue
                if error is None:
                    confirmed.callback(None)
                else:
                    confirmed.errback(error)
        if isinstance(error, CommandError):
            _log.error("{verb} was refused: {reason}", verb=verb, reason=error.line)

    def _on_push(self, message: list[Any]) -> None:
        verb = _MESSAGES.get(message[0])
        if verb is None:
            return
        topic, channel, data = message[1], message[-2], message[-1]
        for handler in tuple(self._handlers.get((verb, topic), ())):
            try:
                done = handler(channel.decode("utf-8", "surrogateescape"), data)
            except Exception:  # noqa: BLE001 - application code
                _log.failure("a handler of {channel} failed", channel=channel)
                continue
            if isinstance(done, Coroutine):
                done = Deferred.fromCoroutine(done)
            if isinstance(done, Deferred):
                done.addErrback(lambda failure: _log.failure("a handler of {channel} failed", failure, channel=channel))
