"""TLS transport wrapper that batches records per read and per write, and limits unfinished handshakes."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Any, Final

from OpenSSL.SSL import Error, WantReadError, ZeroReturnError
from twisted.internet.interfaces import IHandshakeListener
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure

from hypercache.limits import TLS_WRITE_BYTES
from hypercache.net.reactor.twisted_internals import missing_tls_internals
from hypercache.net.tls.errors import TLSRefusedError, explain, plain_text

if TYPE_CHECKING:
    from collections.abc import Callable

_RECORD_BYTES: Final = 1 << 14
# Upper limit for the TLS overhead per record (RFC 8446, 5.2; RFC 5246, 6.2.3).
_RECORD_OVERHEAD_BYTES: Final = 512


class BasicTLSTransport(TLSMemoryBIOProtocol):
    """TLS between a socket and the wrapped protocol. It uses only Twisted's public interface.

    A wrapped protocol that provides `IHandshakeListener` times out its own handshake and logs its own failures. For all other
    protocols this class does both.
    """

    factory: TLSFactory
    transport: Any
    _first_read = True
    _is_established = False
    _refusal: Failure | None = None

    def __init__(self, factory: TLSFactory, wrapped: Any, connect_wrapped: bool = True) -> None:
        super().__init__(factory, wrapped, connect_wrapped)
        self._self_managed = IHandshakeListener.providedBy(wrapped)

    @property
    def bufferSize(self) -> int:
        """The size of one socket read, in bytes."""
        size: int = self.transport.bufferSize
        return size

    @bufferSize.setter
    def bufferSize(self, size: int) -> None:
        self.transport.bufferSize = size

    def makeConnection(self, transport: Any) -> None:
        """Start the handshake and its timeout."""
        super().makeConnection(transport)
        if not self._self_managed:
            self.factory.handshakes.begin(self)

    def dataReceived(self, data: bytes) -> None:
        """Decrypt received bytes. Reject the connection if its first bytes are not TLS."""
        if self._is_established:
            super().dataReceived(data)
            return
        if self._first_read:
            self._first_read = False
            plain = plain_text(data, dialled=self.factory.dialled)
            if plain is not None:
                self.refuse(plain)
                return
        super().dataReceived(data)
        if self._has_finished_handshake():
            self._is_established = True
            self._on_established()

    def _has_finished_handshake(self) -> bool:
        connection = self.getHandle()
        return bool(connection.get_finished() and connection.get_peer_finished())

    def _on_established(self) -> None:
        self.factory.handshakes.end(self)

    def refuse(self, text: str) -> None:
        """Abort the connection, with ``text`` as the reason."""
        self._refusal = Failure(TLSRefusedError(text))
        self.failVerification(self._refusal)

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Report the reason if TLS caused the loss."""
        factory = self.factory
        factory.handshakes.end(self)
        if not self._self_managed:
            text = explain(self._cause(reason))
            if text is not None:
                factory.report(self.getPeer(), text)
        super().connectionLost(reason)

    def _cause(self, reason: Failure) -> Failure:
        """Return the TLS-level reason for the loss if there is one, otherwise the socket's."""
        return self._refusal or reason


class TLSTransport(BasicTLSTransport):
    """Faster variant that overrides private Twisted methods (listed in `hypercache.net.reactor.twisted_internals`).

    All records of one read reach the protocol in one `dataReceived` call, and each write is sent immediately. Twisted's class makes
    one call per 16 KiB record, or waits for the next reactor iteration.
    """

    def _has_finished_handshake(self) -> bool:
        return self._handshakeDone

    def _on_established(self) -> None:
        super()._on_established()
        if not self._lostTLSConnection:
            # A peer that has started to send early is still waiting for the last handshake message.
            self._flushSendBIO()

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Name the likely cause if a server hangs up during the handshake."""
        if self.factory.dialled and not self._handshakeDone and self._reason is None and not self._aborted:
            self._reason = Failure(TLSRefusedError("it closed the connection during the TLS handshake; is its port one for TLS?"))
        super().connectionLost(reason)

    def _cause(self, reason: Failure) -> Failure:
        return self._reason or reason

    def _flushReceiveBIO(self) -> None:
        """Deliver all decrypted data in one `dataReceived` call."""
        connection = self.getHandle()
        chunks = []
        ended = False
        end = None
        while not self._lostTLSConnection:
            try:
                chunks.append(connection.recv(_RECORD_BYTES))
            except WantReadError:
                break
            except ZeroReturnError:
                ended = True
                break
            except Error:
                ended = True
                end = Failure()
                break
        if end is not None:
            # Record the failure before delivering the data: replies can no longer be sent, and trying would hide the cause.
            self._tlsShutdownFinished(end)
        if chunks and not self._aborted:
            self.wrappedProtocol.dataReceived(chunks[0] if len(chunks) == 1 else b"".join(chunks))
        if ended and end is None:
            self._shutdownTLS()
            self._tlsShutdownFinished(None)
        elif not chunks:
            # The read held only TLS messages (handshake end, tickets, key updates), which may need a response. If it also held
            # data, that response goes out with the next write; skipping the check saves 10% of a small read.
            self._flushSendBIO()

    def _write(self, data: bytes) -> None:
        """Encrypt and send data in steps of `TLS_WRITE_BYTES`, which limits memory use."""
        if self._lostTLSConnection:
            return
        connection = self.getHandle()
        size = len(data)
        view: Any = data if size <= _RECORD_BYTES else memoryview(data)
        done = 0
        try:
            while done < size:
                start, end = done, min(size, done + TLS_WRITE_BYTES)
                while done < end:
                    # OpenSSL accepts one record per call.
                    done += connection.send(view[done:end])
                self._send_records(connection, end - start)
        except WantReadError:
            # The handshake is not complete.
            self._bufferedWrite(bytes(view[done:]))
        except Error:
            self._tlsShutdownFinished(Failure())

    def _send_records(self, connection: Any, size: int) -> None:
        """Send the records that encrypt ``size`` bytes."""
        limit = size + (size // _RECORD_BYTES + 4) * _RECORD_OVERHEAD_BYTES
        records = connection.bio_read(limit)
        self.transport.write(records)
        if len(records) == limit:
            # Handshake data preceded these records, so more may be pending.
            self._flushSendBIO()


class Handshakes:
    """Limits the number and the duration of a port's unfinished TLS handshakes.

    Args:
        limit: the maximum number. Above it, the oldest handshake is aborted.
        seconds: the handshake timeout.

    Attributes:
        dropped: the number of handshakes aborted because of the maximum.
    """

    def __init__(self, clock: Any, limit: int, seconds: float) -> None:
        self._clock = clock
        self._limit = limit
        self._seconds = seconds
        self._open: OrderedDict[BasicTLSTransport, Any] = OrderedDict()
        self.dropped = 0

    def __len__(self) -> int:
        return len(self._open)

    def begin(self, transport: BasicTLSTransport) -> None:
        """Start tracking a connection's handshake."""
        self._open[transport] = self._clock.callLater(self._seconds, self._on_timeout, transport)
        if len(self._open) > self._limit:
            oldest, timer = self._open.popitem(last=False)
            timer.cancel()
            self.dropped += 1
            oldest.refuse(f"more than {self._limit} TLS handshakes are in progress, and this is the oldest")

    def end(self, transport: BasicTLSTransport) -> None:
        """Stop tracking a connection."""
        timer = self._open.pop(transport, None)
        if timer is not None and timer.active():
            timer.cancel()

    def _on_timeout(self, transport: BasicTLSTransport) -> None:
        del self._open[transport]
        transport.refuse(f"it did not finish its TLS handshake within {self._seconds:g} s")


class TLSFactory(TLSMemoryBIOFactory):
    """Wrapping factory that adds TLS to a port's connections.

    Args:
        creator: creates the OpenSSL connection objects.
        wrapped: the factory of the application protocol.
        handshakes: limits the handshakes of protocols that do not limit their own.
        report: called with the peer's address and the reason when TLS fails for such a protocol.
    """

    protocol: type[BasicTLSTransport] = TLSTransport
    noisy = False

    def __init__(
        self,
        creator: Any,
        wrapped: Any,
        *,
        dialled: bool,
        clock: Any,
        handshakes: Handshakes,
        report: Callable[[Any, str], None],
    ) -> None:
        super().__init__(creator, dialled, wrapped, clock)
        if missing_tls_internals():
            self.protocol = BasicTLSTransport
        self.dialled = dialled
        self.handshakes = handshakes
        self.report = report

    def buildProtocol(self, addr: Any) -> Any:
        """Return the TLS wrapper for a connection; None if the wrapped factory rejects it."""
        wrapped = self.wrappedFactory.buildProtocol(addr)
        return self.protocol(self, wrapped) if wrapped is not None else None
