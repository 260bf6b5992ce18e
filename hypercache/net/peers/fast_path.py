"""Python side of the compiled receive path of a link (`hypercache/core/peers/receiver.pxi`).

The compiled core handles common frames from cluster members. It passes all other frames, in order, to `PeerLink.receive`, or to
`PeerLink.receive_frames` if they have passed through frame layers.
"""

import time
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.core._compiled import PeerConnection
from hypercache.limits import HEADER_BYTES, PENDING_ANSWERS_MAX_COUNT
from hypercache.net.peers.lifecycle import LinkState
from hypercache.net.peers.pending_requests import RequestBatch, report_sink
from hypercache.net.reactor.direct_send import event_loop_of
from hypercache.net.tls.transport import direct_socket
from hypercache.wire import Extension
from hypercache.wire.messages import DONE, GIVEN_UP, CommandReply

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.peers.responder import Responder

_log = Logger()


class FastPath:
    """The interface through which the compiled core accesses a link.

    Attributes:
        peer: the link.
        responder: sends the link's responses.
        conn: the compiled connection, which decodes frames and encodes some.
        tls: the compiled side of the link's TLS connection; None without TLS.
    """

    REPLY: Final = CommandReply
    TAKEN: Final = DONE
    GIVEN_UP: Final = GIVEN_UP
    RUN: Final = RequestBatch

    __slots__ = ("_decoder", "_event_loop", "_factory", "conn", "peer", "responder", "tls")

    sink_failed = staticmethod(report_sink)

    def __init__(self, link: PeerLink, responder: Responder) -> None:
        self.peer = link
        self._factory = link.factory
        self._decoder = link.decoder
        self.responder = responder
        socket, self.tls = direct_socket(link.transport)
        self.conn = PeerConnection(self)
        # The compiled event loop, which can also read the socket. None if there is none or the transport is wrapped.
        self._event_loop: Any = event_loop_of(socket) if link.factory.wall is time.time else None

    def feed(self, data: bytes) -> None:
        """Handle received bytes, and let the compiled event loop do the next reads if possible."""
        if self._event_loop is not None and self.peer.reading:
            # Register first: handling the data may pause reading, which undoes the registration.
            self._event_loop.open_peer(self.peer.transport.fileno(), self.conn)
        self.conn.feed(data, int(self._factory.wall() * 1000))

    def failed(self, error: BaseException) -> None:
        """Log an unexpected exception and abort this link, so that other links are unaffected."""
        _log.failure("the link to {address} failed", Failure(error), address=self.peer.address)
        self.peer.transport.abortConnection()

    def is_receiving(self) -> bool:
        """Return whether the compiled core may handle frames now."""
        link = self.peer
        return link.member and link.state is LinkState.CONNECTED and not (link.ended or self._decoder.pending_bytes)

    def lacking(self) -> int:
        """Return how many bytes the Python decoder needs to complete its partial frame or header; 0 if it has none."""
        buffered = self._decoder.pending_bytes
        return buffered and (self._decoder.awaited_bytes or HEADER_BYTES) - buffered

    def changed(self) -> None:
        """Run the `after_read` hook, which sends out the changes that a message made."""
        self._factory.after_read()

    def answer(self, answer: Any, message_type: int, exchange: int) -> None:
        """Send a handler's result as the response. None means that the handler raised an exception."""
        extension = Extension(exchange)
        if answer is None:
            answer = self.responder.internal_error(message_type, extension=extension)
        if not isinstance(answer, Deferred):
            self.responder.reply(answer, message_type, extension)
            return
        self.responder.reply_later(answer, message_type, extension, None)
        if self.responder.pending >= PENDING_ANSWERS_MAX_COUNT:
            self.peer.update_reading()
