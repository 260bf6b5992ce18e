"""Connections to the servers that MIGRATE hands keys to: kept for a while, as the next keys mostly go the same way."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.endpoints import HostnameEndpoint
from twisted.internet.interfaces import IPullProducer
from twisted.internet.protocol import Factory, connectionDone
from twisted.protocols.basic import LineOnlyReceiver
from zope.interface import implementer

from hypercache.resp.replies import bulks

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hypercache.resp.commands.keys.migrate import Target

    Done = Callable[[list[bytes], str], None]

_PIECE_BYTES: Final = 64 * 1024
_IDLE_SECONDS: Final = 10.0
_KEPT_MAX_COUNT: Final = 64
_CONNECTING: Final = "connecting to the client"
"""So Redis says it; it means the target."""

_READING: Final = "reading to target instance"
_WRITING: Final = "writing to target instance"


@implementer(IPullProducer)
class _Connection(LineOnlyReceiver):
    """One connection: commands go out as the socket takes them, and each is answered by a line."""

    MAX_LENGTH = 1 << 20
    transport: Any

    def __init__(self, clock: Any, closed: Callable[[_Connection], None]) -> None:
        self._clock = clock
        self._closed = closed
        self._unsent: memoryview | None = None
        self._lines: list[bytes] = []
        self._expected = 0
        self._patience = 0.0
        self._timer: Any = None
        self._done: Callable[[list[bytes], str, bool], None] | None = None

    def ask(self, data: bytes, count: int, patience: float, done: Callable[[list[bytes], str, bool], None]) -> None:
        """Send commands; ``done`` takes the lines, what went wrong, and whether that was the time."""
        self._unsent, self._lines, self._expected, self._patience, self._done = memoryview(data), [], count, patience, done
        self._wait(patience)
        self.transport.registerProducer(self, streaming=False)

    def rest(self) -> None:
        """Be there for the next commands, for a while."""
        self._wait(_IDLE_SECONDS)

    def _wait(self, seconds: float) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = self._clock.callLater(seconds, self._too_late)

    def _too_late(self) -> None:
        self._end(_WRITING if self._unsent else _READING, late=True)
        self.transport.abortConnection()

    def _end(self, fault: str = "", *, late: bool = False) -> None:
        done, self._done = self._done, None
        if done is not None:
            done(self._lines, fault, late)

    def resumeProducing(self) -> None:
        """Send the next piece."""
        if self._unsent:
            self._wait(self._patience)
            piece, self._unsent = self._unsent[:_PIECE_BYTES], self._unsent[_PIECE_BYTES:]
            self.transport.write(bytes(piece))
        if not self._unsent:
            self.transport.unregisterProducer()

    def stopProducing(self) -> None:
        """Send nothing more: the connection is lost, which says the rest."""
        self._unsent = None

    def lineReceived(self, line: bytes) -> None:
        """Take the answer to one command."""
        if self._done is None:
            # It says what nobody has asked for.
            self.transport.abortConnection()
            return
        self._lines.append(line)
        if len(self._lines) == self._expected:
            self._end()
        else:
            self._wait(self._patience)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Say so to whoever waits."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._closed(self)
        self._end(_READING)


class TargetConnections:
    """Opens connections, and keeps them for who sends there next: by the same host, port and login."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._idle: dict[_Connection, tuple[str, int, tuple[bytes, ...]]] = {}

    def __len__(self) -> int:
        return len(self._idle)

    def send(self, target: Target, requests: list[list[bytes]], done: Done) -> None:
        """Send commands that are answered by one line each (`hypercache.resp.commands.keys.migrate.MigrationPool.send`)."""
        data = b"".join(map(bulks, requests))
        place = (target.host, target.port, target.login)

        def ask(connection: _Connection, *, kept: bool) -> None:
            def answered(lines: list[bytes], fault: str, late: bool) -> None:
                if fault and kept and not lines and not late:
                    # It was closed at the other end while nobody used it.
                    connect()
                    return
                if not fault:
                    self._keep(connection, place)
                done(lines, fault)

            connection.ask(data, len(requests), target.timeout_seconds, answered)

        def connect() -> None:
            factory = Factory.forProtocol(lambda: _Connection(self._reactor, self._forget))
            factory.noisy = False
            endpoint = HostnameEndpoint(self._reactor, target.host, target.port, timeout=target.timeout_seconds)
            endpoint.connect(factory).addCallbacks(lambda connection: ask(connection, kept=False), lambda _: done([], _CONNECTING))

        known = next((connection for connection, at in self._idle.items() if at == place), None)
        if known is not None:
            del self._idle[known]
            ask(known, kept=True)
        elif 0 < target.port < 1 << 16:
            connect()
        else:
            self._reactor.callLater(0, done, [], _CONNECTING)

    def _keep(self, connection: _Connection, place: tuple[str, int, tuple[bytes, ...]]) -> None:
        if len(self._idle) == _KEPT_MAX_COUNT:
            connection.transport.loseConnection()
            return
        connection.rest()
        self._idle[connection] = place

    def _forget(self, connection: _Connection) -> None:
        self._idle.pop(connection, None)
