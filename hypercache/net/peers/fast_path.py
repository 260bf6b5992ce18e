"""Frames that compiled code takes off a link, and what it asks of the link meanwhile (`hypercache/core/peers/receiver.pxi`).

It takes them of members and of base peers, while nothing works on the link's frames, and leaves the others in their places to
`PeerLink.receive`, which does the same with all.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.changes.apply import DONE
from hypercache.core import COMPILED
from hypercache.limits import HEADER_BYTES, PENDING_ANSWERS_MAX_COUNT
from hypercache.net.peers.lifecycle import LinkState
from hypercache.net.peers.pending_requests import Run, report_sink
from hypercache.net.reactor.direct_send import DirectSend
from hypercache.wire import Extension
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.peers.responder import Answering

_log = Logger()


class Taking:
    """The side of a link that compiled code sees.

    Attributes:
        peer: the link.
        answering: its answers.
        line: takes the frames, and makes some.
    """

    REPLY: Final = CommandReply
    TAKEN: Final = DONE
    RUN: Final = Run

    __slots__ = ("_decoder", "_door", "_factory", "answering", "line", "peer")

    sink_failed = staticmethod(report_sink)

    def __init__(self, link: PeerLink, answering: Answering) -> None:
        from hypercache.core._compiled import PeerLine

        self.peer = link
        self._factory = link.factory
        self._decoder = link.decoder
        self.answering = answering
        self.line: Any = PeerLine(self)
        transport = link.transport
        is_socket = isinstance(transport, DirectSend) and link.factory.wall is time.time
        # What reads the socket in compiled code, too; None where there is none, or anything stands before it.
        self._door: Any = getattr(transport.reactor, "door", None) if is_socket else None

    def feed(self, data: bytes) -> None:
        """See to what was read; what comes next is read in compiled code, where that may be."""
        if self._door is not None and self.peer.reading:
            # Before anything is done that ends the reading: that takes this back.
            self._door.open_peer(self.peer.transport.fileno(), self.line)
        self.line.feed(data, int(self._factory.wall() * 1000))

    def failed(self, error: BaseException) -> None:
        """End the link for a bug, which must not take the others along."""
        _log.failure("the link to {address} failed", Failure(error), address=self.peer.address)
        self.peer.transport.abortConnection()

    def hears(self) -> bool:
        """Say whether frames may be taken."""
        link = self.peer
        # A base peer's answers leave in their order, and its faults count until a sound frame is decoded.
        may = link.member if link.extended else not (self.answering.pending or self._decoder.has_faults)
        return may and link.state is LinkState.CONNECTED and not (link.ended or self._decoder.pending_bytes)

    def lacking(self) -> int:
        """Return how many bytes are missing of a frame that was begun elsewhere, or of its header; 0 where none was."""
        held = self._decoder.pending_bytes
        return held and (self._decoder.awaited_bytes or HEADER_BYTES) - held

    def changed(self) -> None:
        """Have told what a message has changed, if somebody wants to hear of it."""
        self._factory.after_read()

    def answer(self, answer: Any, message_type: int, exchange: int) -> None:
        """Answer a request with what its handler has returned; None where it has raised something."""
        extension = Extension(exchange)
        if answer is None:
            answer = self.answering.internal_error(message_type, extension=extension)
        if not isinstance(answer, Deferred):
            self.answering.reply(answer, message_type, extension)
            return
        self.answering.reply_later(answer, message_type, extension, None)
        if self.answering.pending >= PENDING_ANSWERS_MAX_COUNT:
            self.peer.steer_reading()


def taking_for(link: PeerLink, answering: Answering) -> Taking | None:
    """Return what has frames of a link taken in compiled code; None where there is none."""
    return Taking(link, answering) if COMPILED else None
