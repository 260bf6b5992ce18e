"""TCP connections that write to the socket immediately, which saves a reactor iteration and two system calls."""

from collections.abc import Callable
from functools import cached_property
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
    from twisted.python.failure import Failure

    from hypercache.core._compiled import OutputGate
    from hypercache.net.reactor.interfaces import IReactor


class DirectSend(tcp.Connection):
    """A TCP connection that tries a direct ``send`` before it queues data. Its output passes the reactor's `OutputGate`.

    Attributes:
        is_drained: whether Twisted has nothing queued, so that data may be written to the socket directly. It follows the public
            `startWriting` and `stopWriting`, because Twisted's buffers are private.
        is_opening: whether it was accepted, and its first read or its TLS handshake is still to come. Those are expensive.
        on_input_end: called at an EOF, a reset or a TLS close_notify. The connection stays open if it returns True.
        on_write_error: if it returns True, the output is discarded, and the input that has arrived can still be read.
    """

    is_drained = True
    is_opening = False
    on_input_end: Callable[[], bool] | None = None
    on_write_error: Callable[[], bool] | None = None
    _always_queues = False

    @cached_property
    def _gate(self) -> OutputGate | None:
        event_loop = event_loop_of(self)
        return None if event_loop is None else event_loop.gate

    def startWriting(self) -> None:
        """Wait for the socket to become writable: data is queued, or the connection is closing."""
        self.is_drained = False
        super().startWriting()

    def stopWriting(self) -> None:
        """Stop waiting for the socket to become writable."""
        self.is_drained = not self._always_queues
        super().stopWriting()

    def abortConnection(self) -> None:
        """Close at once. Queued data is dropped, so no later write may reach the socket."""
        self._stop_direct_sends()
        super().abortConnection()

    def divert(self, write: Callable[[bytes], None]) -> None:
        """Pass all later output to ``write`` instead of the socket."""
        self._stop_direct_sends()
        self.write = write  # type: ignore[method-assign, assignment]

    def _stop_direct_sends(self) -> None:
        self._always_queues, self.is_drained = True, False

    def write(self, data: bytes) -> None:
        """Send directly if nothing is queued, and queue any bytes that the kernel does not accept."""
        # A pull producer is resumed only when the queue drains, so its data must go through the queue.
        direct = self.producer is None or self.streamingProducer
        if data and self.connected and direct and self.is_drained and not self.TLS and not self.disconnecting:
            if self._gate is not None and self._gate.is_closed():
                self._gate.call_when_open(self._send_queued)
                super().write(data)
                return
            try:
                sent = self.socket.send(data)
            except OSError:
                # Twisted's write path will get the same error and handle it.
                sent = 0
            if sent == len(data):
                return
            if sent:
                data = data[sent:]
        super().write(data)

    def doWrite(self) -> Any:
        """Send queued data. The reactor calls this between commands, so the log may be written first."""
        if self._gate is not None:
            self._gate.open()
        return super().doWrite()

    def writeSomeData(self, data: bytes) -> int | ConnectionLost:
        """Send queued data. Return how much is done with, or the error that closes the connection."""
        sent = super().writeSomeData(data)
        if isinstance(sent, ConnectionLost) and self.on_write_error is not None and self.on_write_error():
            return len(data)
        return sent

    def _send_queued(self) -> None:
        """Send what has waited for the gate, ahead of later output to other sockets. The reactor does anything more than that."""
        if self.connected and not (self.disconnecting or self.producerPaused or self._always_queues or self.is_drained):
            super().doWrite()

    def doRead(self) -> ConnectionDone | ConnectionLost | None:  # type: ignore[override]
        """Read from the socket once. Return the reason if the connection has ended."""
        try:
            data = self.socket.recv(self.bufferSize)
        except BlockingIOError:
            return None
        except OSError:
            return self._read_error
        if not data:
            return CONNECTION_DONE
        self.is_opening = False
        self.protocol.dataReceived(data)
        return None

    @property
    def _read_error(self) -> ConnectionDone | ConnectionLost:
        """The kernel reports a reset after the input that has preceded it, so for `on_input_end` it is an EOF."""
        return CONNECTION_LOST if self.on_input_end is None else CONNECTION_DONE

    def end_input(self) -> bool:
        """Report that the peer sends nothing more. Return whether the connection stays open."""
        return bool(self.connected) and self.on_input_end is not None and self.on_input_end()

    def readConnectionLost(self, reason: Failure) -> None:
        """Handle an EOF."""
        if not self.end_input():
            super().readConnectionLost(reason)

    def writeSequence(self, pieces: Iterable[bytes]) -> None:
        """Join the chunks and `write` them."""
        self.write(b"".join(pieces))


def event_loop_of(transport: Any) -> Any:
    """Return the compiled event loop that can read and write a transport's socket; None if there is none."""
    return getattr(transport.reactor, "event_loop", None) if isinstance(transport, DirectSend) else None


def socket_under(transport: Any) -> DirectSend | None:
    """Return the socket below a transport's wrappers, such as TLS; None if it has none."""
    if transport is None or isinstance(transport, DirectSend):
        return transport
    return socket_under(getattr(transport, "transport", None))


class DirectClient(DirectSend, tcp.Client):
    """The client side of a `DirectSend` connection."""


class DirectConnector(tcp.Connector):
    """Connector that creates a `DirectClient`."""

    def _makeTransport(self) -> DirectClient:
        return DirectClient(self.host, self.port, self.bindAddress, self, self.reactor)


class Direct:
    """Reactor proxy whose outgoing TCP connections use `DirectSend`. Other calls go to the wrapped reactor."""

    def __init__(self, reactor: PosixReactorBase) -> None:
        self._reactor = reactor
        # Endpoints check which interfaces the reactor provides.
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
        """Connect with a `DirectClient` transport."""
        connector = DirectConnector(host, port, factory, timeout, bindAddress, self._reactor)
        connector.connect()
        return connector


def direct(reactor: IReactor) -> Any:
    """Wrap a reactor in `Direct` if it uses OS sockets; return any other reactor unchanged."""
    return Direct(reactor) if isinstance(reactor, PosixReactorBase) else reactor
