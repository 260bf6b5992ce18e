"""Passes client connections from the supervisor, which accepts them, to the workers.

SO_REUSEPORT would spread few connections unevenly, send some to workers that are starting or frozen, and exclude Unix sockets.
"""

import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReadDescriptor
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.limits import WORKERS_MAX_COUNT
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.reactor.epoll import DirectServer, DirectUnixServer
from hypercache.roles.workers._limits import WORKER_ACCEPT_RETRY_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.interfaces import IDelayedCall
    from twisted.python.failure import Failure

    from hypercache.net.reactor.interfaces import IReactor

_log = Logger()
_BATCH_COUNT: Final = 32
"""The maximum number of connections that are accepted or received per iteration."""
_ID_BYTES: Final = 8
_SO_PEERNAME: Final = 28


def address_of(host: str, port: int) -> IPv4Address | IPv6Address | UNIXAddress:
    """Return a TCP address, or for port 0 the address of the Unix socket ``host``."""
    if not port:
        return UNIXAddress(host or None)
    return (IPv6Address if ":" in host else IPv4Address)("TCP", host, port)


def _peer_of(connection: socket.socket) -> Any:
    """Like ``getpeername``, but also after a reset. The commands that have arrived before it must still run."""
    with suppress(OSError):
        return connection.getpeername()
    # struct sockaddr_in or sockaddr_in6
    size, host = (16, slice(4, 8)) if connection.family == socket.AF_INET else (28, slice(8, 24))
    address = connection.getsockopt(socket.SOL_SOCKET, _SO_PEERNAME, size)
    return socket.inet_ntop(connection.family, address[host]), int.from_bytes(address[2:4])


def serve_socket(connection: socket.socket, build: Callable[[Any], Any], reactor: IReactor) -> None:
    """Connect a socket to the protocol that ``build`` returns for the peer's address. Raises OSError if that is unknown."""
    connection.setblocking(False)
    peer, is_unix = _peer_of(connection), connection.family == socket.AF_UNIX
    protocol = build(address_of(peer, 0) if is_unix else address_of(*peer[:2]))
    kind: Any = DirectUnixServer if is_unix else DirectServer
    transport = kind(connection, protocol, peer, None, connection.fileno(), reactor)
    transport.repstr = f"<{type(protocol).__name__} #{connection.fileno()}>"
    protocol.makeConnection(transport)


class Recipient(Protocol):
    """A worker that can receive connections."""

    number: int

    @property
    def handover(self) -> socket.socket | None:
        """The supervisor's end of the socket pair for connections."""


@implementer(IReadDescriptor)
class Dispatcher:
    """Accepts connections, and gives them to the ``recipients`` in turn. While none takes any, they wait in the listen backlog.

    It also assigns the client ids, from ``base_id`` on. So they increase as in Redis, also across a worker's restart.
    """

    def __init__(
        self, listener: socket.socket, recipients: Callable[[], Sequence[Recipient]], reactor: IReactor, base_id: int = 0
    ) -> None:
        self._listener = listener
        self._base_id = base_id
        self._recipients = recipients
        self._reactor = reactor
        self._passed = 0
        self._waiting: socket.socket | None = None
        self._retry: IDelayedCall | None = None
        self._failures = LogLimiter(_log, reactor, "failures to accept a client")

    def start(self) -> None:
        """Begin to accept connections."""
        self._reactor.addReader(self)
        self.doRead()

    def stop(self) -> None:
        """Stop accepting. The caller closes the listening socket."""
        self._reactor.removeReader(self)
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        if self._waiting is not None:
            self._waiting.close()

    def doRead(self) -> None:
        """Pass on a batch of connections."""
        for _ in range(_BATCH_COUNT):
            try:
                self._waiting = self._waiting or self._listener.accept()[0]
            except BlockingIOError:
                return
            except OSError as error:
                self._failures.warn("cannot accept a client: {reason}", reason=error.strerror)
            if self._waiting is None or not self._pass(self._waiting):
                self._reactor.removeReader(self)
                self._retry = self._reactor.callLater(WORKER_ACCEPT_RETRY_SECONDS, self.start)
                return
            self._waiting.close()
            self._waiting = None

    def _pass(self, connection: socket.socket) -> bool:
        recipients = self._recipients()
        for turn in range(self._passed, self._passed + len(recipients)):
            worker = recipients[turn % len(recipients)]
            client_id = self._base_id + self._passed * WORKERS_MAX_COUNT + worker.number
            # The call fails if the worker has just exited, or if its queue is full.
            with suppress(OSError):
                if worker.handover is not None:
                    socket.send_fds(worker.handover, [client_id.to_bytes(_ID_BYTES)], [connection.fileno()])
                    self._passed += 1
                    return True
        return False

    def fileno(self) -> int:
        """Return the listening descriptor."""
        return self._listener.fileno()

    def connectionLost(self, reason: Failure) -> None:
        """Do nothing: the listening socket belongs to its port."""

    def logPrefix(self) -> str:
        """Return the prefix for log lines."""
        return "resp"


@implementer(IReadDescriptor)
class ReceivingPort:
    """A worker's client port: the endpoint and the listening port for the connections that arrive over ``handover``.

    ``address`` is where the supervisor listens.
    """

    transport = DirectServer
    factory: Any  # set by `listen`

    def __init__(self, handover: socket.socket, address: object, reactor: IReactor) -> None:
        self.reactor = reactor
        self.client_id = 0  # that of the connection which is being set up
        self._handover = handover
        self._address = address
        self._failures = LogLimiter(_log, reactor, "clients closed at the open file limit")

    def listen(self, factory: Any) -> Deferred[ReceivingPort]:
        """Begin to serve connections."""
        self.factory = factory
        factory.doStart()
        self._handover.setblocking(False)
        self.reactor.addReader(self)
        return succeed(self)

    def stopListening(self) -> None:
        """Stop serving new connections. Those that are still queued are closed."""
        self.reactor.removeReader(self)
        self._handover.close()
        self.factory.doStop()

    def getHost(self) -> object:
        """Return the address of the proxy's client port."""
        return self._address

    def doRead(self) -> None:
        """Serve a batch of connections."""
        for _ in range(_BATCH_COUNT):
            try:
                data, descriptors, _, _ = socket.recv_fds(self._handover, _ID_BYTES, 1)
            except BlockingIOError:
                break
            if not data:
                # The supervisor has exited.
                self.reactor.removeReader(self)
                break
            if not descriptors:
                self._failures.warn("a client was closed: too many files are open")
                continue
            self.client_id, connection = int.from_bytes(data), socket.socket(fileno=descriptors[0])
            connection.set_inheritable(False)
            try:
                serve_socket(connection, self.factory.buildProtocol, self.reactor)
            except OSError:
                connection.close()
            except Exception:  # noqa: BLE001 - one connection's error must not close the port
                _log.failure("a connection failed")

    def fileno(self) -> int:
        """Return the descriptor over which connections arrive."""
        return self._handover.fileno()

    def connectionLost(self, reason: Failure) -> None:
        """Do nothing: the worker stops when its channel closes."""

    def logPrefix(self) -> str:
        """Return the prefix for log lines."""
        return "resp"
