"""Releases a port that a node opened by default when another node on the same machine is configured to use it.

By default a node opens its port for Redis Cluster clients at a fixed offset from its client port. That must not keep a second node
from starting. So the first node also listens on an abstract Unix socket named after the address. A node that finds the address in
use connects to that socket; the first node closes the port and then the connection.
"""

import os
import socket
import struct
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from twisted.internet import defer, unix
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import ClientFactory, Factory, Protocol

from hypercache.net._limits import PORT_RELEASE_SECONDS
from hypercache.net.addresses import ANYWHERE

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from twisted.internet.interfaces import IConnector
    from twisted.python.failure import Failure

    from hypercache.net.reactor.interfaces import IReactor

_LOOPBACK: Final = ("127.0.0.1", "::1")
_CREDENTIALS: Final = struct.Struct("iII")  # struct ucred: pid, uid, gid


def offer_port(reactor: IReactor, host: str, port: int, release: Callable[[], Coroutine[Any, Any, None]]) -> Any:
    """Run ``release`` when another process of this user asks for the address. Returns the listening port, None on failure."""
    factory = Factory.forProtocol(lambda: _Offer(release))
    factory.noisy = False
    # Not `listenUNIX`: a socket on Twisted's own reactor would shorten the iterations of the compiled event loop.
    listening = unix.Port(_socket_name(host, port), factory, reactor=reactor)
    try:
        listening.startListening()
    except CannotListenError:
        return None
    return listening


async def request_port(reactor: IReactor, host: str, port: int) -> None:
    """Ask the nodes that offer an address that overlaps this one to release it, and wait until they have."""
    hosts = {host, *ANYWHERE, *(_LOOPBACK if host in ("", "localhost", *ANYWHERE) else ())}
    for each in sorted(hosts):
        request = _Request()
        connector = reactor.connectUNIX(_socket_name(each, port), request)  # type: ignore[arg-type]
        with suppress(defer.TimeoutError):
            await request.done.addTimeout(PORT_RELEASE_SECONDS, reactor)
        connector.disconnect()


def _socket_name(host: str, port: int) -> bytes:
    return f"\0hypercache port {host} {port}".encode()


class _Offer(Protocol):
    def __init__(self, release: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._release = release

    def connectionMade(self) -> None:
        transport: Any = self.transport
        _, uid, _ = _CREDENTIALS.unpack(transport.socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
        if uid in (0, os.geteuid()):
            ensureDeferred(self._release()).addCallback(lambda _: transport.loseConnection())
        else:
            transport.loseConnection()


class _Request(ClientFactory[Protocol]):
    noisy = False
    protocol = Protocol

    def __init__(self) -> None:
        self.done: Deferred[None] = Deferred()

    def clientConnectionLost(self, connector: IConnector, reason: Failure) -> None:
        if not self.done.called:
            self.done.callback(None)

    clientConnectionFailed = clientConnectionLost
