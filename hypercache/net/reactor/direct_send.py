"""TCP connections that send at once, where a reactor would have them wait for its next turn with two system calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet import tcp
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.main import CONNECTION_DONE, CONNECTION_LOST
from twisted.internet.posixbase import PosixReactorBase
from zope.interface import directlyProvides, providedBy

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.internet.interfaces import IConnector
    from twisted.internet.protocol import ClientFactory


class DirectSend(tcp.Connection):
    """A TCP connection whose first send is direct.

    Attributes:
        is_drained: whether Twisted has nothing queued, so that data may be written to the socket itself. It follows the public
            `startWriting` and `stopWriting`, because Twisted's buffers are private.
    """

    is_drained = True
    _always_queues = False

    def startWriting(self) -> None:
        """Wait for the socket to become writable: data is queued, or the connection is closing."""
        self.is_drained = False
        super().startWriting()

    def stopWriting(self) -> None:
        """Stop waiting for that."""
        self.is_drained = not self._always_queues
        super().stopWriting()

    def abortConnection(self) -> None:
        """Close at once. Queued data is dropped, so no later write may reach the socket."""
        self._stop_direct_sends()
        super().abortConnection()

    def _stop_direct_sends(self) -> None:
        self._always_queues, self.is_drained = True, False

    def write(self, data: bytes) -> None:
        """Send at once where nothing is queued, queue what the kernel does not take."""
        # A pull producer is asked for more when the queue has emptied, so it must pass through the queue.
        direct = self.producer is None or self.streamingProducer
        if data and self.connected and direct and self.is_drained and not self.TLS and not self.disconnecting:
            try:
                sent = self.socket.send(data)
            except OSError:
                # The ordinary path meets the same error and knows what to do about it.
                sent = 0
            if sent == len(data):
                return
            if sent:
                data = data[sent:]
        super().write(data)

    def doRead(self) -> ConnectionDone | ConnectionLost | None:  # type: ignore[override]
        """Read what is there, once; return why the connection ends, if it does."""
        try:
            data = self.socket.recv(self.bufferSize)
        except BlockingIOError:
            return None
        except OSError:
            return CONNECTION_LOST
        if not data:
            return CONNECTION_DONE
        self.protocol.dataReceived(data)
        return None

    def writeSequence(self, pieces: Iterable[bytes]) -> None:
        """Do as `write` with all pieces at once."""
        self.write(b"".join(pieces))


class DirectClient(DirectSend, tcp.Client):
    """A client's side of such a connection."""


class DirectConnector(tcp.Connector):
    """Makes a `DirectClient`."""

    def _makeTransport(self) -> DirectClient:
        return DirectClient(self.host, self.port, self.bindAddress, self, self.reactor)


class Direct:
    """Stands in for a reactor when connections are made; what it has no part in goes to the real one."""

    def __init__(self, reactor: PosixReactorBase) -> None:
        self._reactor = reactor
        # Endpoints choose their ways by what a reactor provides.
        directlyProvides(self, providedBy(reactor))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def connectTCP(
        self,
        host: str,
        port: int,
        factory: ClientFactory[Any],
        timeout: float = 30,
        bindAddress: Any = None,  # noqa: N803 - IReactorTCP's name
    ) -> IConnector:
        """Connect as the real reactor does, with a connection that sends at once."""
        connector = DirectConnector(host, port, factory, timeout, bindAddress, self._reactor)
        connector.connect()
        return connector


def direct(reactor: Any) -> Any:
    """Return what connects so, where the reactor's connections are sockets of the system; else the reactor itself."""
    return Direct(reactor) if isinstance(reactor, PosixReactorBase) else reactor
