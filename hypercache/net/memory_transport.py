"""Connects two protocols within the process, without a socket."""

from typing import TYPE_CHECKING, Any

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

if TYPE_CHECKING:
    from twisted.internet.interfaces import IAddress, IReactorTime
    from twisted.internet.protocol import Protocol


def connect_in_memory(client: Protocol, server: Protocol, address: IAddress, clock: IReactorTime) -> None:
    """Connect two protocols, both at ``address``. There is no flow control, so they must limit their writes."""
    near, far = _MemoryTransport(server, address, clock), _MemoryTransport(client, address, clock)
    near.other, far.other = far, near
    server.makeConnection(far)
    client.makeConnection(near)


class _MemoryTransport:
    """One end of the connection. It delivers in a later iteration, because a protocol cannot receive while it writes."""

    other: _MemoryTransport

    def __init__(self, receiver: Protocol, address: IAddress, clock: IReactorTime) -> None:
        self._receiver: Protocol | None = receiver
        self._address = address
        self._clock = clock
        self._unsent: list[bytes] = []

    def write(self, data: bytes) -> None:
        if not self._unsent:
            self._clock.callLater(0, self._deliver)
        self._unsent.append(data)

    def _deliver(self) -> None:
        unsent, self._unsent = self._unsent, []
        if not unsent or self._receiver is None:
            return
        try:
            self._receiver.dataReceived(b"".join(unsent))
        except Exception:
            # As the reactor does for a socket. The other side would wait forever.
            self.loseConnection()
            raise

    def loseConnection(self) -> None:
        self._clock.callLater(0, self._close)
        self._clock.callLater(0, self.other._close)

    abortConnection = loseConnection

    def _close(self) -> None:
        self._deliver()
        receiver, self._receiver = self._receiver, None
        if receiver is not None:
            receiver.connectionLost(Failure(ConnectionDone()))

    def getPeer(self) -> IAddress:
        return self._address

    getHost = getPeer

    def _ignore(self, *_: Any) -> None:
        pass

    registerProducer = unregisterProducer = pauseProducing = resumeProducing = _ignore
