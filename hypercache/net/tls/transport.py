"""The TLS transport, which wraps any protocol, and the limit on unfinished handshakes."""

import weakref
from collections import OrderedDict
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Any, Final

from OpenSSL.SSL import Error, WantReadError, ZeroReturnError
from twisted.internet.interfaces import IHandshakeListener
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import providedBy
from zope.interface.declarations import Provides

from hypercache.limits import TLS_WRITE_BYTES
from hypercache.net.reactor.direct_send import DirectSend, event_loop_of, socket_under
from hypercache.net.tls.binding import load_binding, raise_read_error
from hypercache.net.tls.errors import CLOSED_IN_HANDSHAKE, TLSRefusedError, explain, plain_text

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.core._compiled import TLSRecords

_RECORD_BYTES: Final = 1 << 14
_BIO_PIECE_BYTES: Final = 2 * _RECORD_BYTES


@cache
def _keep_declarations(wrapper: Any, provided: Any) -> list[object]:
    """Keep alive the interface declarations that Twisted gives each wrapper of a transport.

    zope.interface caches them only weakly, so they would be built again for each connection.
    """
    return [Provides(wrapper, *interfaces) for interfaces in (*zip(provided), (provided,))]


class TLSTransport(TLSMemoryBIOProtocol):
    """TLS between a socket and the wrapped protocol. It overrides private methods (`hypercache.net.reactor.twisted_internals`).

    All records of one read reach the protocol in one `dataReceived` call, and each write is sent immediately. Twisted's class makes
    one call per 16 KiB record, or waits for the next reactor iteration.

    The compiled core encrypts and decrypts the records from the end of the handshake until the shutdown. If the wrapped protocol
    has a compiled side, the event loop serves the socket without calling this class (`direct_socket`).

    A wrapped protocol that provides `IHandshakeListener` times out its own handshake and logs its own failures. For all other
    protocols this class does both.
    """

    factory: TLSFactory
    transport: Any
    _first_read = True
    _is_established = False
    _is_ending = False
    _has_buffered_writes = False
    _unread: bytes | memoryview = b""  # the part of the current read that OpenSSL does not have yet

    def __init__(self, factory: TLSFactory, wrapped: Any, connect_wrapped: bool = True) -> None:
        super().__init__(factory, wrapped, connect_wrapped)
        self._self_managed = IHandshakeListener.providedBy(wrapped)

    @cached_property
    def records(self) -> TLSRecords:
        """The compiled side of the connection."""
        return self.factory.binding.records(self.getHandle())

    @property
    def is_drained(self) -> bool:
        """Whether nothing is queued, so that the core may write to the socket."""
        return self.records.is_open and self.transport.is_drained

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
        wrapper: Any = type(self)
        _keep_declarations(wrapper, providedBy(transport))
        super().makeConnection(transport)
        if not self._self_managed:
            self.factory.handshakes.begin(self)

    def dataReceived(self, data: bytes) -> None:
        """Decrypt received bytes and deliver them."""
        records = self.records
        if records.is_open:
            if plaintext := records.read(data):
                self.wrappedProtocol.dataReceived(plaintext)
        elif self._is_established:
            # OpenSSL gets the bytes in pieces, because its memory BIO never shrinks.
            if len(data) > _BIO_PIECE_BYTES:
                data, self._unread = data[:_BIO_PIECE_BYTES], memoryview(data)[_BIO_PIECE_BYTES:]
            super().dataReceived(data)
        else:
            self._receive_handshake(data)

    def _receive_handshake(self, data: bytes) -> None:
        """Continue the handshake. Reject the connection if its first bytes are not TLS."""
        if self._first_read:
            self._first_read = False
            plain = plain_text(data, dialled=self.factory.dialled)
            if plain is not None:
                self.refuse(plain)
                return
        super().dataReceived(data)
        if self._handshakeDone:
            self._is_established = True
            self.factory.handshakes.end(self)
            if not self._lostTLSConnection:
                # A peer that has started to send early is still waiting for the last handshake message.
                self._flushSendBIO()
        elif isinstance(self.transport, DirectSend):
            self.transport.is_opening = not self.factory.dialled

    def _checkHandshakeStatus(self) -> None:
        # A server has nothing to do before the client's first message.
        if self.factory.dialled or not self._first_read:
            super()._checkHandshakeStatus()

    def refuse(self, text: str) -> None:
        """Abort the connection, with ``text`` as the reason."""
        self.failVerification(Failure(TLSRefusedError(text)))

    def connectionLost(self, reason: Failure) -> None:  # type: ignore[override]
        """Release the compiled side, and report the reason if TLS caused the loss."""
        self._end_records()
        # Twisted stores this transport there. The cycle would keep OpenSSL's buffers until a garbage collection.
        self.getHandle().set_app_data(None)
        factory = self.factory
        if factory.dialled and not self._handshakeDone and self._reason is None and not self._aborted:
            self._reason = Failure(TLSRefusedError(CLOSED_IN_HANDSHAKE))
        factory.handshakes.end(self)
        if not self._self_managed:
            text = explain(self._reason or reason)
            if text is not None:
                factory.report(self.getPeer(), text, self.getHandle().get_servername())
        super().connectionLost(reason)

    def finish_read(self, plaintext: bytes, result: int) -> None:
        """Finish a read in which the core met a close, an error, or a message that needs a response.

        Args:
            plaintext: what the core decrypted before that.
            result: what SSL_read returned last.
        """
        self._read_records([plaintext] if plaintext else [], result)
        if plaintext and not self._lostTLSConnection:
            self._flushSendBIO()

    def _flushReceiveBIO(self) -> None:
        """Deliver all decrypted data in one `dataReceived` call."""
        self._read_records([], 1)

    def _read_records(self, chunks: list[bytes], result: int) -> None:
        """Continue a read that has produced ``chunks`` so far, and whose last SSL_read returned ``result``."""
        connection = self.getHandle()
        is_closed = False
        unread, self._unread = self._unread, b""
        try:
            raise_read_error(connection, result)
            while not self._lostTLSConnection:
                try:
                    chunks.append(connection.recv(_RECORD_BYTES))
                except WantReadError:
                    if not unread:
                        break
                    connection.bio_write(unread[:_BIO_PIECE_BYTES])
                    unread = unread[_BIO_PIECE_BYTES:]
        except WantReadError:
            pass
        except ZeroReturnError:
            is_closed = True
        except Error:
            # Record the failure before delivering the data: replies can no longer be sent, and trying would hide the cause.
            self._tlsShutdownFinished(Failure())
        self._before_delivery()
        if chunks and not self._aborted:
            self.wrappedProtocol.dataReceived(chunks[0] if len(chunks) == 1 else b"".join(chunks))
        if is_closed:
            _handle_close_notify(self)
        elif not chunks:
            # The read held only TLS messages (handshake end, tickets, key updates), which may need a response. If it also held
            # data, that response goes out with the next write; skipping the check saves 10% of a small read.
            self._flushSendBIO()

    def _before_delivery(self) -> None:
        if self.records.is_open:
            # The protocol returns to the event loop if its replies fit in the socket.
            self._leave_event_loop()
        elif not (self._is_ending or self._has_buffered_writes):
            self.records.open(self, self.transport)

    def _leave_event_loop(self) -> None:
        """Make the event loop send the replies that it has buffered, and pass the socket's events to Python."""
        event_loop = event_loop_of(self.transport)
        if event_loop is not None and self.transport.connected:
            event_loop.close(self.transport.fileno())

    def _write(self, data: bytes) -> None:
        taken = self.records.write(data)
        if taken < len(data):
            self._write_in_python(data[taken:])

    def _write_in_python(self, data: bytes) -> None:
        """Encrypt and send data in steps of `TLS_WRITE_BYTES`, which limits memory use."""
        if self._lostTLSConnection:
            return
        connection = self.getHandle()
        size = len(data)
        view: Any = data if size <= _RECORD_BYTES else memoryview(data)
        done = 0
        try:
            while done < size:
                end = min(size, done + TLS_WRITE_BYTES)
                records: list[bytes] = []
                try:
                    while done < end:
                        # OpenSSL accepts one record per call. Each is taken out at once, because the memory BIO never shrinks.
                        done += connection.send(view[done:end])
                        records.append(connection.bio_read(_BIO_PIECE_BYTES))
                finally:
                    if records:
                        self.transport.write(b"".join(records))
                if len(records[-1]) == _BIO_PIECE_BYTES:
                    # Handshake data preceded these records, so more may be pending.
                    self._flushSendBIO()
        except WantReadError:
            # The handshake is not complete.
            self._bufferedWrite(bytes(view[done:]))
        except Error:
            self._tlsShutdownFinished(Failure())

    def _bufferedWrite(self, octets: bytes) -> None:
        # Later writes must not overtake this one.
        self._has_buffered_writes = True
        self.records.close()
        super()._bufferedWrite(octets)
        self._leave_event_loop()

    def _unbufferPendingWrites(self) -> None:
        self._has_buffered_writes = False
        super()._unbufferPendingWrites()

    def _shutdownTLS(self) -> None:
        self._leave_event_loop()
        self._end_records()
        super()._shutdownTLS()

    def _tlsShutdownFinished(self, reason: Failure | None) -> None:
        self._end_records()
        super()._tlsShutdownFinished(reason)

    def _end_records(self) -> None:
        self._is_ending = True
        self.records.close()


def _handle_close_notify(transport: Any) -> None:
    """End TLS and the connection, unless the protocol has more to send (`DirectSend.on_input_end`)."""
    socket = socket_under(transport)
    if socket is None or not socket.end_input():
        transport._shutdownTLS()
        transport._tlsShutdownFinished(None)


def allow_half_close(transport: Any) -> None:
    """Make Twisted's own TLS transport, which an ``ssl:`` endpoint has, handle a close_notify as `TLSTransport` does."""
    if isinstance(transport, TLSMemoryBIOProtocol) and not isinstance(transport, TLSTransport):
        vars(transport)["_flushReceiveBIO"] = partial(_read_twisted_records, weakref.ref(transport))


def _read_twisted_records(reference: Callable[[], Any]) -> None:
    transport = reference()
    while not transport._lostTLSConnection:
        try:
            data = transport.getHandle().recv(_RECORD_BYTES)
        except WantReadError:
            break
        except ZeroReturnError:
            _handle_close_notify(transport)
            break
        except Error:
            transport._tlsShutdownFinished(Failure())
        else:
            if not transport._aborted:
                transport.wrappedProtocol.dataReceived(data)
    transport._flushSendBIO()


def direct_socket(transport: Any) -> tuple[DirectSend | None, TLSRecords | None]:
    """Return the socket that the core may read and write in place of a transport, and its TLS records if it has TLS.

    Both are None if any other wrapper is involved, because its code must see the data.
    """
    if isinstance(transport, DirectSend):
        return transport, None
    if isinstance(transport, TLSTransport) and isinstance(transport.transport, DirectSend):
        return transport.transport, transport.records
    return None, None


class Handshakes:
    """Limits the number and the duration of a port's unfinished TLS handshakes.

    Args:
        limit: the maximum number. Above it, the oldest handshake is aborted.
        seconds: the handshake timeout.

    Attributes:
        dropped: the number of handshakes aborted because of the maximum.
    """

    def __init__(self, clock: IReactorTime, limit: int, seconds: float) -> None:
        self._clock = clock
        self._limit = limit
        self._seconds = seconds
        self._open: OrderedDict[TLSTransport, Any] = OrderedDict()
        self.dropped = 0

    def __len__(self) -> int:
        return len(self._open)

    def begin(self, transport: TLSTransport) -> None:
        """Start tracking a connection's handshake."""
        self._open[transport] = self._clock.callLater(self._seconds, self._on_timeout, transport)
        if len(self._open) > self._limit:
            oldest, timer = self._open.popitem(last=False)
            timer.cancel()
            self.dropped += 1
            oldest.refuse(f"more than {self._limit} TLS handshakes are in progress, and this is the oldest")

    def end(self, transport: TLSTransport) -> None:
        """Stop tracking a connection."""
        timer = self._open.pop(transport, None)
        if timer is not None and timer.active():
            timer.cancel()

    def _on_timeout(self, transport: TLSTransport) -> None:
        del self._open[transport]
        transport.refuse(f"it did not finish its TLS handshake within {self._seconds:g} s")


class TLSFactory(TLSMemoryBIOFactory):
    """Wrapping factory that adds TLS to a port's connections.

    Args:
        creator: creates the OpenSSL connection objects.
        wrapped: the factory of the application protocol.
        handshakes: limits the handshakes of protocols that do not limit their own.
        report: called with the peer's address, the reason and the SNI when TLS fails for such a protocol.

    Attributes:
        binding: the compiled core's access to OpenSSL.

    Raises:
        ConfigurationError: the core cannot use the installed pyOpenSSL.
    """

    protocol = TLSTransport
    noisy = False
    accepted_max_count = 6  # per iteration. More would only wait for their handshakes, with their timeouts running

    def __init__(
        self,
        creator: Any,
        wrapped: Any,
        *,
        dialled: bool,
        clock: IReactorTime,
        handshakes: Handshakes,
        report: Callable[[Any, str, bytes | None], None],
    ) -> None:
        super().__init__(creator, dialled, wrapped, clock)
        self.binding = load_binding()
        self.dialled = dialled
        self.handshakes = handshakes
        self.report = report

    def buildProtocol(self, addr: Any) -> Any:
        """Return the TLS wrapper for a connection; None if the wrapped factory rejects it."""
        wrapped = self.wrappedFactory.buildProtocol(addr)
        return self.protocol(self, wrapped) if wrapped is not None else None
