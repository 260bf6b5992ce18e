"""Stream multiplexer: concurrent bulk transfers on one link, without head-of-line blocking.

A stream carries messages under credit-based flow control. The sender may have `STREAM_WINDOW_COUNT` messages and
`STREAM_WINDOW_BYTES` outstanding that the receiver has not handled; WindowUpdate grants more credit. The dialling side uses odd
stream ids and the accepting side even ones.

Each side closes its half with one StreamReset: code 0 after it has sent everything, or another code to abort both halves. The id is
free once both sides have done so. Responses do not use streams; they are matched by request number.
"""

from heapq import heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.errors import BusyError, LinkLostError
from hypercache.limits import HEADER_BYTES
from hypercache.net.peers.handler_errors import shortened
from hypercache.net.streams._limits import STREAM_SHARE_BYTES, STREAMS_HELD_MAX_BYTES
from hypercache.net.streams.stream import CANCELLED, FINISHED, LOST, OVERLOADED, OVERRUN, REFUSED, Stream
from hypercache.wire.extension import PLAIN_HEAD
from hypercache.wire.messages import StreamReset, WindowUpdate

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.net.metrics import MessageMetrics
    from hypercache.wire import Message

__all__ = ["CANCELLED", "FINISHED", "LOST", "OVERLOADED", "OVERRUN", "REFUSED", "Stream", "Streams"]

_IDS: Final = 1 << 16
_OPEN_MAX: Final = _IDS // 4
"""Half of one side's ids. An id is thus reused only after other streams were opened and closed after its last frame."""
_REASON_MAX_BYTES: Final = 255

_log = Logger()


class Streams:
    """Multiplexes the streams of one link.

    Scheduling is fair queueing: the stream that has sent the fewest bytes goes next, for `STREAM_SHARE_BYTES` or one frame. A
    stream that was idle or out of credit restarts level with the others, so it cannot save up bandwidth.

    Memory is limited by the number of streams and their windows. If all streams together buffer `STREAMS_HELD_MAX_BYTES`, the one
    that buffers the most is reset; those of plug-ins first.

    Args:
        most: the maximum number of open streams per side.
        send_urgent: sends a link control message ahead of all others.
        schedule_flush: called when there are frames to send. The link must then call `take` soon.

    Attributes:
        metrics: the node's message metrics.
        send_urgent: see the argument.
        held_bytes: the received bytes on all streams that are not handled yet.
        custom_bytes: the bytes that the streams of plug-ins have sent, and whose credit has not returned.
    """

    def __init__(
        self,
        *,
        dialled: bool,
        most: int,
        metrics: MessageMetrics,
        send_urgent: Callable[[Message], None],
        schedule_flush: Callable[[], None],
    ) -> None:
        self.metrics = metrics
        self.send_urgent = send_urgent
        self.held_bytes = self.custom_bytes = 0
        self._schedule_flush = schedule_flush
        self._max_open = min(most, _OPEN_MAX)
        self._parity = 1 if dialled else 0
        self._next = 1 if dialled else 2
        self._open: dict[int, Stream] = {}
        # The number of open streams that the peer opened.
        self._peer_opened = 0
        self._lost = False
        # Heap of (bytes served, tie-breaker, stream) for streams that wait to send. Ended streams are removed lazily.
        self._schedule: list[tuple[int, int, Stream]] = []
        self._tie_breaker = count()
        # The number of live entries in that heap.
        self._queued = 0
        # Virtual time: the `served` of the last scheduled stream before it sent, and the maximum `served` of any stream.
        self._level = 0
        self._highest = 0

    def __len__(self) -> int:
        return len(self._open)

    def __iter__(self) -> Iterator[Stream]:
        return iter(self._open.values())

    @property
    def ready(self) -> bool:
        """Whether any stream has frames to send."""
        return self._queued > 0

    @property
    def has_unseen(self) -> bool:
        """Whether the first message of a stream has yet to be sent."""
        return any(stream.queued and not stream.known for stream in self._open.values())

    def open(self, share: float = 1.0) -> Stream:
        """Open a stream, if fewer than this share of the limit are open.

        Raises:
            BusyError: the stream limit is reached, so the peer would reject it.
            LinkLostError: the link is lost.
        """
        if self._lost:
            raise LinkLostError("the link is lost")
        if (open_count := len(self._open) - self._peer_opened) >= self._max_open * share:
            self.metrics.refused_requests += 1
            hint = "; `async with` closes a stream that is not read to its end" if share < 1 else ""
            raise BusyError(f"{open_count} streams are already open{hint}")
        number = self._next
        while number in self._open:
            number = self._next_id(number)
        self._next = self._next_id(number)
        stream = self._open[number] = Stream(self, number, opened_here=True)
        return stream

    def is_open(self, stream_id: int) -> bool:
        """Return whether messages can still arrive on a stream."""
        stream = self._open.get(stream_id)
        return stream is not None and stream.ended is None and not stream.given_up

    # Receiving

    def arrived(self, stream_id: int, size: int) -> Stream | None:
        """Account for a received message and return its stream; None if the message must be dropped.

        The caller must then call `Stream.received`, or handle the message and call `Stream.consumed`. ``size`` is as for
        `Stream.deliver`.
        """
        stream = self._open.get(stream_id)
        if stream is None:
            stream = self._opened(stream_id)
            if stream is None:
                return None
        if stream.given_up:
            # The peer sent this before it saw the reset.
            return None
        if stream.ended is not None:
            self.metrics.refused_stream_messages += 1
            return None
        while self.held_bytes >= STREAMS_HELD_MAX_BYTES:
            largest = max(stream, *self._open.values(), key=_reset_order)
            self._abort(largest, OVERLOADED, "too much unhandled data; this stream has the most")
            if largest is stream:
                return None
        if not stream.deliver(size):
            self._abort(stream, OVERRUN, "more was sent than the window allows")
            return None
        return stream

    def skipped(self, stream_id: int, size: int, *, is_reported: bool, reason: str = "a message was refused") -> None:
        """Account for a received message that is not handled, because a layer rejected it or its type is unknown.

        Args:
            stream_id: the stream id in the frame.
            size: as for `arrived`.
            is_reported: whether the sender gets an error that identifies the message. If not, the transfer would have an
                undetected gap, so the stream is reset.
            reason: the text of that reset.
        """
        stream = self.arrived(stream_id, size)
        if stream is None:
            return
        stream.consumed(size)
        if not is_reported:
            self._abort(stream, REFUSED, reason)

    def withhold_credit(self, stream_id: int, size: int) -> None:
        """Call `Stream.withhold_credit`, if the stream is open."""
        stream = self._open.get(stream_id)
        if stream is not None:
            stream.withhold_credit(size)

    def credited(self, update: WindowUpdate) -> None:
        """Handle a WindowUpdate. One for a stream that has ended is ignored."""
        stream = self._open.get(update.stream)
        if stream is not None:
            stream.credited(update)

    def reset_received(self, reset: StreamReset) -> None:
        """Handle a StreamReset, which closes the peer's half. An abort closes this half too."""
        stream = self._open.get(reset.stream)
        if stream is None:
            return
        if reset.code == FINISHED:
            if stream.ended is None:
                stream.ended = FINISHED
                self._release_if_closed(stream)
                stream.peer_finished()
            return
        stream.ended = reset.code
        self._release_if_closed(stream)
        if not stream.given_up:
            stream.reason = reset.reason
            stream.reset(reset.code)
            stream.notify_end(reset.code)

    def _opened(self, stream_id: int) -> Stream | None:
        """Create the stream that the peer opens with this message; None if it is not allowed."""
        if stream_id % 2 == self._parity or self._lost:
            # A late message on a stream that this side opened and both sides have closed.
            self.metrics.refused_stream_messages += 1
            return None
        if self._peer_opened >= self._max_open:
            self.metrics.refused_stream_messages += 1
            self.send_urgent(StreamReset(stream_id, REFUSED, f"{self._max_open} streams are already open"))
            return None
        stream = self._open[stream_id] = Stream(self, stream_id, opened_here=False)
        self._peer_opened += 1
        return stream

    def _abort(self, stream: Stream, code: int, reason: str) -> None:
        """Reset a stream because of a message received on it."""
        # Debug level, because a peer can trigger this any number of times.
        _log.debug("stream {id} was aborted: {reason}", id=stream.stream_id, reason=reason)
        self.metrics.refused_stream_messages += 1
        stream.reset(code, reason)
        stream.notify_end(code)

    # Sending

    def wake(self, stream: Stream) -> None:
        """Schedule a stream for sending, if it has anything to send."""
        if not stream.queued and (stream.can_send or stream.is_drained):
            stream.queued = True
            self._queued += 1
            stream.served = max(stream.served, self._level)
            heappush(self._schedule, (stream.served, next(self._tie_breaker), stream))
            self._schedule_flush()

    def take(self, max_bytes: int, *, refill: bool = True) -> list[tuple[int, bytes]]:
        """Remove and return the next frames of the streams that can send.

        A stream's closing StreamReset is emitted here, after its messages, because an urgent frame would overtake them.

        Args:
            max_bytes: the approximate limit. The last stream's share is not truncated.
            refill: whether to resume producers. False while the link closes.
        """
        frames: list[tuple[int, bytes]] = []
        stopped: list[Stream] = []
        sent = 0
        while self._queued and sent < max_bytes:
            served, _, stream = heappop(self._schedule)
            if not stream.queued:
                continue
            self._level = served
            share = served + STREAM_SHARE_BYTES
            while served < share and stream.can_send:
                frame = stream.next_frame()
                frames.append(frame)
                served += HEADER_BYTES + len(frame[1])
            sent += served - self._level
            stream.served = served
            self._highest = max(self._highest, served)
            if stream.can_send:
                heappush(self._schedule, (served, next(self._tie_breaker), stream))
                continue
            self._unqueue(stream)
            stopped.append(stream)
            if stream.is_drained:
                stream.closed = True
                self.metrics.meter(StreamReset.TYPE).sent += 1
                frames.append((StreamReset.TYPE, PLAIN_HEAD + StreamReset(stream.stream_id, FINISHED, "").encode_payload()))
                self._release_if_closed(stream)
        # After the loop, because producers may queue more frames.
        if refill:
            for stream in stopped:
                stream.update_producer()
        return frames

    def _unqueue(self, stream: Stream) -> None:
        if stream.queued:
            stream.queued = False
            self._queued -= 1
            if not self._queued:
                # No stream is waiting, so past usage no longer matters.
                self._level = self._highest
                self._schedule.clear()

    # Ending

    def give_up(self, stream: Stream, code: int, reason: str) -> None:
        """Send a StreamReset that aborts a stream, unless the peer never saw the stream or has already closed it."""
        self._unqueue(stream)
        if self._open.get(stream.stream_id) is not stream:
            return
        if not stream.known:
            self.drop(stream)
            stream.ended = code
            return
        stream.closed = True
        self.send_urgent(StreamReset(stream.stream_id, code, shortened(reason, _REASON_MAX_BYTES)))
        self._release_if_closed(stream)

    def drop(self, stream: Stream) -> None:
        """Remove a stream that the peer has never seen."""
        stream.closed = True
        del self._open[stream.stream_id]
        # A lane may be waiting for a stream, or for the end of this one.
        self._schedule_flush()

    def abort_endless(self, reason: str) -> None:
        """Abort the streams of plug-ins that this side has not finished, because they may never end. They see a lost link."""
        for stream in [each for each in self._open.values() if each.is_custom and each.opened_here and not each.finished]:
            stream.reset(CANCELLED, reason)
            stream.notify_end(LOST)

    def lost(self) -> None:
        """End all streams, because the link is lost."""
        self._lost = True
        streams = list(self._open.values())
        self._open.clear()
        self._peer_opened = self._queued = 0
        self._schedule.clear()
        for stream in streams:
            stream.queued = False
            stream.lost()

    def _next_id(self, number: int) -> int:
        following = number + 2
        return following if following < _IDS else (1 if self._parity else 2)

    def _release_if_closed(self, stream: Stream) -> None:
        """Free a stream's id once both halves are closed."""
        if stream.closed and stream.ended is not None and self._open.get(stream.stream_id) is stream:
            del self._open[stream.stream_id]
            if stream.is_custom:
                # Its reader may never come back, and nothing could reset it any more.
                stream.release_held()
            if not stream.opened_here:
                self._peer_opened -= 1


def _reset_order(stream: Stream) -> tuple[bool, int]:
    return stream.is_custom and stream.held_bytes > 0, stream.held_bytes
