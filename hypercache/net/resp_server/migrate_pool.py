"""Connection pool for MIGRATE. Connections stay open briefly, because the next keys usually go to the same target."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.endpoints import HostnameEndpoint
from twisted.internet.interfaces import IPullProducer
from twisted.internet.protocol import Factory, connectionDone
from twisted.protocols.basic import LineOnlyReceiver
from zope.interface import implementer

from hypercache.resp.replies import bulks

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.resp.commands.keys.migrate import Target

    Done = Callable[[list[bytes], str], None]

_CHUNK_BYTES: Final = 64 * 1024
_IDLE_SECONDS: Final = 10.0
_POOL_MAX_COUNT: Final = 64
_CONNECTING: Final = "connecting to the client"
"""Redis' wording; "the client" means the target."""

_READING: Final = "reading to target instance"
_WRITING: Final = "writing to target instance"


@implementer(IPullProducer)
class _Connection(LineOnlyReceiver):
    """A connection to a target. Commands are written as the socket drains, and each gets a one-line reply."""

    MAX_LENGTH = 1 << 20
    transport: Any

    def __init__(self, clock: IReactorTime, closed: Callable[[_Connection], None]) -> None:
        self._clock = clock
        self._closed = closed
        self._unsent: memoryview | None = None
        self._lines: list[bytes] = []
        self._expected = 0
        self._timeout = 0.0
        self._timer: Any = None
        self._done: Callable[[list[bytes], str, bool], None] | None = None

    def ask(self, data: bytes, count: int, timeout: float, done: Callable[[list[bytes], str, bool], None]) -> None:
        """Send commands. ``done`` receives the reply lines, the error text, and whether the error was a timeout."""
        self._unsent, self._lines, self._expected, self._timeout, self._done = memoryview(data), [], count, timeout, done
        self._wait(timeout)
        self.transport.registerProducer(self, streaming=False)

    def rest(self) -> None:
        """Keep the connection open for `_IDLE_SECONDS`."""
        self._wait(_IDLE_SECONDS)

    def _wait(self, seconds: float) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = self._clock.callLater(seconds, self._on_timeout)

    def _on_timeout(self) -> None:
        self._end(_WRITING if self._unsent else _READING, late=True)
        self.transport.abortConnection()

    def _end(self, error: str = "", *, late: bool = False) -> None:
        done, self._done = self._done, None
        if done is not None:
            done(self._lines, error, late)

    def resumeProducing(self) -> None:
        """Write the next chunk."""
        if self._unsent:
            self._wait(self._timeout)
            chunk, self._unsent = self._unsent[:_CHUNK_BYTES], self._unsent[_CHUNK_BYTES:]
            self.transport.write(bytes(chunk))
        if not self._unsent:
            self._unsent = None  # an empty view still holds all data
            self.transport.unregisterProducer()

    def stopProducing(self) -> None:
        """Drop the unsent data; `connectionLost` reports the error."""
        self._unsent = None

    def lineReceived(self, line: bytes) -> None:
        """Collect the reply to one command."""
        if self._done is None:
            # Unsolicited data from the target.
            self.transport.abortConnection()
            return
        self._lines.append(line)
        if len(self._lines) == self._expected:
            self._end()
        else:
            self._wait(self._timeout)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Fail the pending request, if any."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None  # one that has fired still refers to this connection
        self._closed(self)
        self._end(_READING)


def _pool_key(target: Target) -> tuple[str, int, tuple[bytes, ...]]:
    return target.host, target.port, target.login


class TargetConnections:
    """Pool of connections to MIGRATE targets, keyed by host, port and login."""

    def __init__(self, reactor: IReactor) -> None:
        self._reactor = reactor
        self._idle: dict[_Connection, tuple[str, int, tuple[bytes, ...]]] = {}

    def __len__(self) -> int:
        return len(self._idle)

    def send(self, target: Target, requests: list[list[bytes]], done: Done) -> None:
        """Send commands that each get a one-line reply (`hypercache.resp.commands.keys.migrate.MigrationPool.send`)."""
        data = b"".join(map(bulks, requests))
        pooled = next((connection for connection, key in self._idle.items() if key == _pool_key(target)), None)
        if pooled is not None:
            del self._idle[pooled]
            self._ask(pooled, target, data, len(requests), done, kept=True)
        elif 0 < target.port < 1 << 16:
            self._connect(target, data, len(requests), done)
        else:
            self._reactor.callLater(0, done, [], _CONNECTING)

    def _ask(self, connection: _Connection, target: Target, data: bytes, count: int, done: Done, *, kept: bool) -> None:
        def on_replies(lines: list[bytes], error: str, late: bool) -> None:
            if error and kept and not lines and not late:
                # The target closed the pooled connection while it was idle.
                self._connect(target, data, count, done)
                return
            if not error:
                self._keep(connection, _pool_key(target))
            done(lines, error)

        connection.ask(data, count, target.timeout_seconds, on_replies)

    def _connect(self, target: Target, data: bytes, count: int, done: Done) -> None:
        factory = Factory.forProtocol(lambda: _Connection(self._reactor, self._forget))
        factory.noisy = False
        endpoint = HostnameEndpoint(self._reactor, target.host, target.port, timeout=target.timeout_seconds)
        endpoint.connect(factory).addCallbacks(
            lambda connection: self._ask(connection, target, data, count, done, kept=False), lambda _: done([], _CONNECTING)
        )

    def _keep(self, connection: _Connection, pool_key: tuple[str, int, tuple[bytes, ...]]) -> None:
        if len(self._idle) == _POOL_MAX_COUNT:
            connection.transport.loseConnection()
            return
        connection.rest()
        self._idle[connection] = pool_key

    def _forget(self, connection: _Connection) -> None:
        self._idle.pop(connection, None)
