"""Messages that exceed a frame, on their way over one link in parts (`hypercache.wire.parts`).

They leave one after the other on a stream of their own, as fast as the peer takes them: nothing else waits for them. A link that is
lost takes with it what was not whole; whoever sent it hears that as of any request, and sends it again.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from twisted.internet.interfaces import IPushProducer
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.errors import BusyError, MalformedMessageError
from hypercache.limits import (
    FRAME_TIMEOUT_SECONDS_PER_MIB,
    MIB,
    TRANSFER_PART_BYTES,
    TRANSFERS_HELD_MAX_BYTES,
    TRANSFERS_MAX_COUNT,
)
from hypercache.net.streams.stream import FINISHED, LOST
from hypercache.wire import ErrorCode
from hypercache.wire.events import Extended
from hypercache.wire.extension import exchange_of, reply_exchange_of, reply_head
from hypercache.wire.header import LONG_TYPES
from hypercache.wire.messages import GenericError
from hypercache.wire.parts import PART_HEAD_MAX_BYTES, Assembly, Payload, Pieces, cut

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.peers.sender import SendingLink
    from hypercache.net.streams.stream import Stream
    from hypercache.wire import Message
    from hypercache.wire.events import PartArrived

_log = Logger()


def transfer_seconds(size: int) -> float:
    """Return how much longer than another message one of ``size`` bytes may take."""
    return size / MIB * FRAME_TIMEOUT_SECONDS_PER_MIB


@implementer(IPushProducer)
class Departures:
    """The long messages that this side of a link sends.

    Attributes:
        waiting_bytes: how much of them is not on its way yet.
    """

    __slots__ = ("_link", "_number", "_parts", "_queue", "_stream", "waiting_bytes")

    def __init__(self, link: SendingLink) -> None:
        self.waiting_bytes = 0
        self._link = link
        self._queue: deque[tuple[int, Pieces]] = deque()
        # Of the first in the queue: the parts that are not sent.
        self._parts: Iterator[bytes] | None = None
        self._stream: Stream | None = None
        self._number = 0

    def put(self, message_type: int, payload: Payload) -> None:
        """Send a payload that exceeds a frame. It includes its extension.

        Raises:
            BusyError: no stream is to be had.
            LinkLostError: the link is gone.
        """
        if self._stream is None:
            stream = self._stream = self._link.streams.open()
            stream.on_end = lambda code: self._ended(stream, code)
            stream.register_producer(self)
        self._queue.append((message_type, payload if isinstance(payload, Pieces) else Pieces(payload)))
        self.waiting_bytes += len(payload)
        self._go_on()

    def _go_on(self) -> None:
        """Send as many parts as the stream has room for."""
        stream = self._stream
        while stream is not None and stream is self._stream and not stream.full:
            if not self._queue:
                self._stream = None
                stream.unregister_producer()
                stream.finish()
                return
            message_type, payload = self._queue[0]
            if self._parts is None:
                self._number += 1
                size = min(TRANSFER_PART_BYTES, self._link.longest[message_type] - PART_HEAD_MAX_BYTES)
                self._parts = cut(payload, self._number, stream.stream_id, size)
            number = exchange_of(payload.pieces[0])
            # The peer may have refused it at its first part, and nobody may wait for it any more.
            part = next(self._parts, None) if number is None or self._link.exchanges.expects(number) else None
            if part is None:
                self._next()
            else:
                stream.put(message_type, part)

    def _next(self) -> tuple[int, Pieces]:
        """Be done with the first in the queue, and return it."""
        self._parts = None
        message_type, payload = self._queue.popleft()
        self.waiting_bytes -= len(payload)
        return message_type, payload

    def _ended(self, stream: Stream, code: int) -> None:
        """Tell who waits that nothing of theirs has arrived whole: the peer has given the stream up."""
        if stream is not self._stream:
            return
        self._stream = None
        while self._queue:
            _, payload = self._next()
            if code in (FINISHED, LOST):
                # With the link all that was asked over it fails.
                continue
            number = exchange_of(payload.pieces[0])
            if number is not None:
                self._link.exchanges.refuse(number, BusyError("the peer does not take so much now"))
            elif (answered := reply_exchange_of(payload.pieces[0])) is not None:
                # No code that says "not done": what was asked may have been done.
                error = GenericError(ErrorCode.MESSAGE_TOO_LARGE, 0, "the answer is too long to be taken now")
                self._link.put_frame(GenericError.TYPE, reply_head(answered) + error.encode_payload())

    # IPushProducer, towards the stream

    def resumeProducing(self) -> None:
        """Go on: the stream has room."""
        self._go_on()

    def pauseProducing(self) -> None:
        """Hold back: the stream is full, which it says itself."""

    def stopProducing(self) -> None:
        """Nothing more can be sent: the stream's end says so."""


class HeldParts:
    """What all links hold of messages that are not whole yet.

    Args:
        limit: how much that may be, in bytes; a message that is alone is always taken.

    Attributes:
        held: how much room they need, in bytes: of each its whole length.
    """

    __slots__ = ("held", "limit")

    def __init__(self, limit: int = TRANSFERS_HELD_MAX_BYTES) -> None:
        self.limit = limit
        self.held = 0


class Arrivals:
    """The long messages that the other side of a link sends."""

    __slots__ = ("_begun", "_link")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        # By stream: what has begun to arrive, and until when it must be whole, by the reactor's clock.
        self._begun: dict[int, tuple[Assembly, float]] = {}

    def take(self, event: PartArrived) -> Extended | None:
        """Take a part; return the message once it is whole.

        Raises:
            MalformedMessageError: it is none that could come here.
            BusyError: the message does not find room; the peer must hear of that.
        """
        extension = event.extension
        more = extension.more
        assert more is not None
        assert more.part is not None
        stream_id = extension.stream
        refused = more.part.offset == 0 and not self._begin(event)
        found = self._begun.get(stream_id)
        if found is None:
            # Of a message that was dropped since it took too long.
            return None
        assembly, deadline = found
        body = assembly.add(event.type, more.part, event.body)
        if assembly.extension.reply and assembly.extension.exchange is not None:
            self._link.exchanges.prolong(assembly.extension.exchange, deadline)
        if body is not None:
            self._drop(stream_id)
        if refused:
            raise BusyError("too many messages arrive in parts")
        if body is None or not assembly.wanted:
            return None
        cls = self._link.factory.router.schema.by_type(event.type)
        assert cls is not None
        message: Message = cls.decode_pieces(body)
        return Extended(message, assembly.extension, assembly.total)

    def _begin(self, event: PartArrived) -> bool:
        """Expect a message; return whether there is room for it."""
        stream_id = event.extension.stream
        # One that was not whole was broken off.
        self._drop(stream_id)
        if event.type not in LONG_TYPES or not self._link.member:
            raise MalformedMessageError("only members send in parts, and only what may be long")
        assembly = Assembly(event.type, event.extension)
        link = self._link
        room = link.factory.parts
        if len(self._begun) >= TRANSFERS_MAX_COUNT:
            self._forget_ended()
        now = link.factory.clock.seconds()
        self._begun[stream_id] = assembly, now + link.factory.settings.frame_timeout + transfer_seconds(assembly.total)
        if len(self._begun) > TRANSFERS_MAX_COUNT or (room.held and room.held + assembly.total > room.limit):
            assembly.wanted = False
        else:
            room.held += assembly.total
        return assembly.wanted

    def check_time(self, now: float) -> None:
        """Drop what is not whole in time."""
        late = [stream_id for stream_id, (_, deadline) in self._begun.items() if now > deadline]
        for stream_id in late:
            _log.warn("a message from {address} took too long, and is dropped", address=self._link.address)
            self._drop(stream_id)

    def lost(self) -> None:
        """Drop everything: the link is gone."""
        for stream_id in list(self._begun):
            self._drop(stream_id)

    def _forget_ended(self) -> None:
        """Drop what was begun on streams that are over."""
        for stream_id in [each for each in self._begun if each and not self._link.streams.is_open(each)]:
            self._drop(stream_id)

    def _drop(self, stream_id: int) -> None:
        found = self._begun.pop(stream_id, None)
        if found is not None and found[0].wanted:
            self._link.factory.parts.held -= found[0].total
