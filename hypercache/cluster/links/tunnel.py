"""Byte stream between two nodes, relayed by a third: the transport of a link whose direct connection is dead.

The link on top of it does its handshake, authentication and encryption as over TCP, so the relay is trusted only with delivery.
Flow control is end to end: at most `TUNNEL_WINDOW_BYTES` are unacknowledged in each direction, which also limits what the relay
buffers. Nothing is retransmitted. Each chunk carries its offset, and a gap closes the tunnel.
"""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.python.failure import Failure

from hypercache.cluster._limits import TUNNEL_WINDOW_BYTES
from hypercache.wire.codes import RelayKind

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.net.addresses import RelayedAddress

_ACK_BYTES: Final = TUNNEL_WINDOW_BYTES // 4


class Tunnel:
    """One end of a tunnel, with the methods of a Twisted transport that links and TLS use.

    ``send`` takes a kind, an offset and data, and sends a Relay message to the peer. ``closed`` is called once, on close.
    """

    def __init__(
        self,
        address: RelayedAddress,
        clock: IReactorTime,
        send: Callable[[RelayKind, int, bytes], None],
        closed: Callable[[], None],
    ) -> None:
        self.protocol: Any = None
        self.disconnecting = False  # `loseConnection` was called
        self._address = address
        self._clock = clock
        self._send = send
        self._closed = closed
        self._open = True
        # Outgoing: bytes that do not fit the window, and the offsets sent and acknowledged.
        self._unsent = bytearray()
        self._sent = self._acked = 0
        self._producer: Any = None
        self._producer_paused = False
        # Incoming: bytes that the protocol has not read, and the offsets received and acknowledged.
        self._unread: deque[bytes] = deque()
        self._received = self._reported = 0
        self._reading = True
        self._delivery: IDelayedCall | None = None

    # The transport

    def getPeer(self) -> RelayedAddress:
        """Return the address of the relay."""
        return self._address

    def write(self, data: bytes) -> None:
        """Send bytes; pause the producer while the window is full."""
        if not self._open:
            return
        self._unsent += data
        self._flush()
        if self._unsent and self._producer is not None and not self._producer_paused:
            self._producer_paused = True
            self._producer.pauseProducing()

    def loseConnection(self) -> None:
        """Close the tunnel once all written bytes are sent."""
        self.disconnecting = True
        self._flush()

    def abortConnection(self) -> None:
        """Close the tunnel at once."""
        self._close(ConnectionLost())

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register a push producer, which is paused while the window is full."""
        self._producer, self._producer_paused = producer, False

    def unregisterProducer(self) -> None:
        """Unregister the producer."""
        self._producer = None

    def pauseProducing(self) -> None:
        """Stop delivering and acknowledging, so that the sender stops when its window is full."""
        self._reading = False

    def resumeProducing(self) -> None:
        """Resume delivery."""
        self._reading = True
        self._deliver_soon()

    # Messages from the peer

    def data_received(self, offset: int, data: bytes) -> None:
        """Buffer a chunk of the stream. Abort on a gap, or if the sender exceeds its window."""
        if offset != self._received or offset + len(data) > self._reported + TUNNEL_WINDOW_BYTES:
            self.abortConnection()
            return
        self._received += len(data)
        self._unread.append(data)
        self._deliver_soon()

    def acknowledged(self, offset: int) -> None:
        """Advance the window: the peer has read the stream up to ``offset``."""
        if not self._acked <= offset <= self._sent:
            self.abortConnection()
            return
        self._acked = offset
        self._flush()
        if self._open and not self._unsent and self._producer is not None and self._producer_paused:
            self._producer_paused = False
            self._producer.resumeProducing()

    def peer_closed(self) -> None:
        """Close the tunnel after delivering the bytes already received."""
        self._close(ConnectionDone(), notify=False)

    # Internals

    def _flush(self) -> None:
        if not self._open:
            return
        data = bytes(self._unsent[: self._acked + TUNNEL_WINDOW_BYTES - self._sent])
        if data:
            del self._unsent[: len(data)]
            offset, self._sent = self._sent, self._sent + len(data)
            self._send(RelayKind.DATA, offset, data)
        if self.disconnecting and not self._unsent:
            self._close(ConnectionDone())

    def _deliver_soon(self) -> None:
        # Not at once: the relay's link is in the middle of dispatching its own frames.
        if self._delivery is None:
            self._delivery = self._clock.callLater(0, self._deliver)

    def _deliver(self) -> None:
        self._delivery = None
        if not (self._reading and self._unread):
            return
        data = b"".join(self._unread)
        self._unread.clear()
        if self._open and self._received - self._reported >= _ACK_BYTES:
            self._reported = self._received
            self._send(RelayKind.ACK, self._reported, b"")
        self.protocol.dataReceived(data)

    def _close(self, reason: Exception, *, notify: bool = True) -> None:
        if not self._open:
            return
        self._open = False
        self._unsent.clear()
        self._closed()
        if notify:
            self._unread.clear()
            self._send(RelayKind.CLOSE, 0, b"")
        self._clock.callLater(0, self._end, reason)

    def _end(self, reason: Exception) -> None:
        self._deliver()
        self._unread.clear()
        self.protocol.connectionLost(Failure(reason))
