"""Frames that compiled code takes off a link, and what it asks of the link meanwhile (`hypercache/core/links.pxi`).

It takes them of members and of base peers, while nothing works on the link's frames, and leaves the others in their places to
`PeerLink.receive`, which does the same with all.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.core import COMPILED
from hypercache.limits import HEADER_BYTES, PENDING_ANSWERS_MAX_COUNT
from hypercache.net.direct_send import DirectSend
from hypercache.net.lifecycle import LinkState
from hypercache.replication.apply import DONE
from hypercache.wire import Extension
from hypercache.wire.messages import CommandReply

if TYPE_CHECKING:
    from hypercache.net.answering import Answering
    from hypercache.net.link import PeerLink

_log = Logger()


class Taking:
    """The side of a link that compiled code sees.

    Attributes:
        peer: the link.
        exchanges, outgoing, receive, note_unfinished: the link's.
        handler_for: the router's.
        line: takes the frames.
    """

    REPLY: Final = CommandReply
    TAKEN: Final = DONE

    __slots__ = (
        "_answering",
        "_decoder",
        "_door",
        "_factory",
        "_link",
        "exchanges",
        "handler_for",
        "line",
        "note_unfinished",
        "outgoing",
        "peer",
        "receive",
    )

    def __init__(self, link: PeerLink, answering: Answering) -> None:
        from hypercache.core._compiled import PeerLine

        self._link = self.peer = link
        self._factory = link.factory
        self._decoder = link.decoder
        self._answering = answering
        self.exchanges = link.exchanges
        self.outgoing = link.outgoing
        self.receive = link.receive
        self.handler_for = link.factory.router.handler_for
        self.note_unfinished = link.note_unfinished
        self.line: Any = PeerLine(self, link.decoder.limits, link.extended, link.dataReceived if link.is_sealed else None)
        transport = link.transport
        is_socket = isinstance(transport, DirectSend) and link.factory.wall is time.time
        # What reads the socket in compiled code, too; None where there is none, or anything stands before it.
        self._door: Any = getattr(transport.reactor, "door", None) if is_socket else None

    def feed(self, data: bytes) -> None:
        """See to what was read; what comes next is read in compiled code, where that may be."""
        if self._door is not None:
            # Before anything is done that ends the reading: that takes this back.
            self._door.open_peer(self._link.transport.fileno(), self.line)
        self.line.feed(data, int(self._factory.wall() * 1000))

    def failed(self, error: Exception) -> None:
        """End the link for a bug, which must not take the others along."""
        _log.failure("the link to {address} failed", Failure(error), address=self._link.address)
        self._link.transport.abortConnection()

    def hears(self) -> bool:
        """Take note that something was read; return whether its frames may be taken."""
        link = self._link
        link.last_heard = self.exchanges.now = self._factory.clock.seconds()
        # A base peer's answers leave in their order, and its faults count until a sound frame is decoded.
        may = link.member if link.extended else not (self._answering.pending or self._decoder.has_faults)
        return may and link.state is LinkState.CONNECTED and not (link.ended or self._decoder.pending_bytes)

    def lacking(self) -> int:
        """Return how many bytes are missing of a frame that was begun elsewhere, or of its header; 0 where none was."""
        held = self._decoder.pending_bytes
        return held and (self._decoder.awaited_bytes or HEADER_BYTES) - held

    def took(self, message_type: int, count: int, seconds: float) -> None:
        """Count messages of a type, each of which took so long."""
        self._factory.metrics.meter(message_type).handled(count, count * seconds)

    def changed(self) -> None:
        """Have told what a message has changed, if somebody wants to hear of it."""
        self._factory.after_read()

    def desk_for(self, message_type: int, store: bytes, resp: int) -> Any:
        """Return what runs commands for a store, in a version of the protocol; None where the message is for `receive`."""
        handler = self._factory.router.handler_for(message_type)
        return handler.desk_for(self._link, store, resp) if hasattr(handler, "desk_for") else None

    def sent(self, message_type: int, count: int) -> None:
        """Count answers of a type."""
        self._factory.metrics.meter(message_type).sent += count

    def answer(self, answer: Any, message_type: int, exchange: int) -> None:
        """Answer a request with what its handler has returned; None where it has raised something."""
        extension = Extension(exchange)
        if answer is None:
            answer = self._answering.internal_error(message_type, extension=extension)
        if not isinstance(answer, Deferred):
            self._answering.reply(answer, message_type, extension)
            return
        self._answering.reply_later(answer, message_type, extension, None)
        if self._answering.pending >= PENDING_ANSWERS_MAX_COUNT:
            self._link.steer_reading()


def taking_for(link: PeerLink, answering: Answering) -> Taking | None:
    """Return what has frames of a link taken in compiled code; None where there is none."""
    return Taking(link, answering) if COMPILED else None
