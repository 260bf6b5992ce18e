"""One endpoint of a stream: its send queue and credit-based flow control.

Flow control cannot deadlock. A message of any size may be sent while any credit is left; the credit then goes negative, which the
receiver allows. The receiver returns credit when half the window has been handled, or after every handled message while the window
is exhausted. A sender therefore blocks only if the receiver holds a full window of unhandled messages, or a reassembled one.

The streams of plug-ins may be many, and their readers slow. Their senders use only a part of the window, and their receivers return
credit after half of the smallest such part.
"""

from collections import deque
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.errors import BusyError, LinkLostError
from hypercache.net.streams._limits import (
    CUSTOM_OUTBOX_MAX_BYTES,
    CUSTOM_OUTBOX_MAX_COUNT,
    CUSTOM_WINDOW_MIN_BYTES,
    CUSTOM_WINDOWS_SHARED_BYTES,
    STREAM_OUTBOX_MAX_COUNT,
    STREAM_WINDOW_BYTES,
    STREAM_WINDOW_COUNT,
)
from hypercache.wire.messages import WindowUpdate
from hypercache.wire.parts import FragmentedItem

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.streams.multiplexer import Streams
    from hypercache.wire import Message

FINISHED: Final = 0
"""StreamReset code: the sender has sent everything."""
CANCELLED: Final = 1
"""StreamReset code: the sender aborts the stream."""
REFUSED: Final = 2
"""StreamReset code: too many streams are open."""
OVERRUN: Final = 3
"""StreamReset code: the peer exceeded its window."""
LOST: Final = 4
"""The link is lost. This code is never sent."""
OVERLOADED: Final = 5
"""StreamReset code: the streams together buffer too much, and this one buffers much."""

_CREDIT_MAX: Final = 1 << 31
_U32_MAX: Final = (1 << 32) - 1

_log = Logger()
_reads: Final = count(1)


class Stream:
    """One endpoint of a stream, created by `hypercache.net.streams.multiplexer.Streams`.

    Attributes:
        stream_id: the stream's id.
        opened_here: whether this side opened the stream.
        known: the peer knows of the stream, because a message was sent or received.
        finished: no more messages can be queued.
        closed: the closing StreamReset has been sent, after all queued messages.
        ended: the code with which the peer closed its half; None while that is open.
        reason: why either side has aborted the stream; empty if none has.
        is_custom: it belongs to a `hypercache.MessageStream`.
        given_up: the stream was aborted. Queued and arriving messages are dropped.
        on_end: called with `FINISHED` when the peer has sent everything, or with another code if the stream is aborted, except by
            this side's own `reset`. If it is None and the peer opened the stream, this half closes automatically once the peer has
            finished and all messages are handled.
        on_message: if set, ``on_message(message, consumed)`` receives the messages instead of the handlers of their types. It must
            call ``consumed`` once, when the message is handled.
        queued: the stream is scheduled to send.
        read_at: orders all streams by the last time that one of their messages was read; 0 if none has been.
        served: the bytes sent, in the virtual time of the fair scheduler.
    """

    __slots__ = (
        "_bytes_credit",
        "_count_credit",
        "_in_flight_bytes",
        "_opening_bytes",
        "_outbox",
        "_outbox_bytes",
        "_producer",
        "_producer_paused",
        "_streams",
        "_unhandled_bytes",
        "_unhandled_count",
        "_unreturned_bytes",
        "_unreturned_count",
        "_withheld_bytes",
        "closed",
        "ended",
        "finished",
        "given_up",
        "is_custom",
        "known",
        "on_end",
        "on_message",
        "opened_here",
        "queued",
        "read_at",
        "reason",
        "served",
        "stream_id",
    )

    def __init__(self, streams: Streams, stream_id: int, *, opened_here: bool) -> None:
        self.stream_id = stream_id
        self.opened_here = opened_here
        self.known = not opened_here
        self.finished = False
        self.closed = False
        self.ended: int | None = None
        self.given_up = self.is_custom = False
        self.reason = ""
        self.on_end: Callable[[int], None] | None = None
        self.on_message: Callable[[Message, Callable[[], None]], None] | None = None
        self.queued = False
        self.served = self.read_at = 0
        self._streams = streams
        self._outbox: deque[tuple[int, bytes | FragmentedItem]] = deque()
        self._outbox_bytes = 0
        self._count_credit = STREAM_WINDOW_COUNT
        self._bytes_credit = STREAM_WINDOW_BYTES
        # Messages received but not handled, and messages handled whose credit has not been returned yet.
        self._unhandled_count = 0
        self._unhandled_bytes = 0
        self._unreturned_count = 0
        self._unreturned_bytes = 0
        self._in_flight_bytes = 0  # this stream's part of `Streams.custom_bytes`
        self._withheld_bytes = 0  # the size of a reassembled message, until it is handled
        self._opening_bytes = 0  # the size of the peer's first message, which its handler keeps
        self._producer: Any = None
        self._producer_paused = False

    # Sending

    @property
    def full(self) -> bool:
        """Whether the send queue is full, so that `put` would raise."""
        if self.is_custom:
            return len(self._outbox) >= CUSTOM_OUTBOX_MAX_COUNT or self._outbox_bytes >= CUSTOM_OUTBOX_MAX_BYTES
        return len(self._outbox) >= STREAM_OUTBOX_MAX_COUNT or self._outbox_bytes >= STREAM_WINDOW_BYTES

    def put(self, message_type: int, payload: bytes | FragmentedItem) -> None:
        """Queue a version 0x02 message. ``payload`` is the extension, with this stream's id, followed by the body.

        Raises:
            BusyError: `STREAM_OUTBOX_MAX_COUNT` messages or `STREAM_WINDOW_BYTES` are already waiting for credit.
            LinkLostError: the stream has ended.
        """
        if self.finished:
            raise LinkLostError(f"stream {self.stream_id} has ended")
        if self.full:
            self._streams.metrics.refused_stream_messages += 1
            raise BusyError(f"stream {self.stream_id} is full: the peer gives no credit")
        self._outbox.append((message_type, payload))
        self._outbox_bytes += len(payload)
        self._streams.wake(self)
        self.update_producer()

    def register_producer(self, producer: Any) -> None:
        """Register an `IPushProducer`. It is paused when the queue is full, resumed when empty, and stopped on abort."""
        if self.finished:
            producer.stopProducing()
            return
        self._producer = producer
        self._producer_paused = False
        self.update_producer()

    def unregister_producer(self) -> None:
        """Unregister the producer."""
        self._producer = None

    def finish(self) -> None:
        """Close this half once all queued messages are sent."""
        if self.finished:
            return
        self.finished = True
        self._producer = None
        if self.known or self._outbox:
            self._streams.wake(self)
        else:
            # The peer has never seen the stream, so it would never close its half.
            self._streams.drop(self)
            self.ended = FINISHED
            self.notify_end(FINISHED)

    def reset(self, code: int = CANCELLED, reason: str = "") -> None:
        """Abort both halves. Queued and arriving messages are dropped.

        ``code`` is sent to the peer and must not be `FINISHED`.
        """
        assert code != FINISHED
        if self.given_up:
            return
        self.given_up, self.reason = True, self.reason or reason
        self._abort()
        self._streams.give_up(self, code, reason)

    @property
    def queued_bytes(self) -> int:
        """The size of the messages in the send queue."""
        return self._outbox_bytes

    @property
    def used_bytes(self) -> int:
        """The estimated memory of a plug-in's stream. A paused sender holds a further message until the queue is empty."""
        sending_bytes = self._outbox_bytes * (2 if self._producer_paused else 1)
        return sending_bytes + self._unhandled_bytes + self._withheld_bytes + self._opening_bytes

    def abort_for_memory(self) -> None:
        """Abort both halves, and tell this side's user too."""
        if not self.given_up:
            self._streams.metrics.refused_stream_messages += 1
            self.reset(OVERLOADED, "it is not read, and a node is near its memory.limit")
            self.notify_end(OVERLOADED)

    def lost(self) -> None:
        """Abort the stream, because the link is lost."""
        notify = not self.given_up
        self.given_up = self.closed = True
        self.ended = LOST
        self._abort()
        if notify:
            self.notify_end(LOST)

    # Called by the multiplexer and the dispatcher

    @property
    def can_send(self) -> bool:
        """Whether a message is queued and there is credit to send it."""
        if self._in_flight_bytes >= CUSTOM_WINDOW_MIN_BYTES and self._streams.custom_bytes >= CUSTOM_WINDOWS_SHARED_BYTES:
            return False
        return bool(self._outbox) and self._count_credit > 0 and self._bytes_credit > 0

    @property
    def is_drained(self) -> bool:
        """Whether the stream is finished and its queue is empty, so that the closing StreamReset is due."""
        return self.finished and not self._outbox and not self.closed

    def next_frame(self) -> tuple[int, bytes]:
        """Remove and return the next frame. Requires `can_send`."""
        message_type, queued = self._outbox[0]
        if isinstance(queued, FragmentedItem):
            payload = queued.pop()
            is_last = queued.next is None
        else:
            payload, is_last = queued, True
        if is_last:
            self._outbox.popleft()
            self._outbox_bytes -= len(queued)
        self._count_credit -= 1
        self._bytes_credit -= len(payload)
        if self.is_custom:
            self._count_in_flight(len(payload))
        self.known = True
        return message_type, payload

    def update_producer(self) -> None:
        """Pause the producer if the queue is full, and resume it once the queue is empty."""
        producer = self._producer
        if producer is None:
            return
        if self._producer_paused:
            if not self._outbox:
                self._producer_paused = False
                self._call(producer.resumeProducing)
        elif self.full:
            self._producer_paused = True
            self._call(producer.pauseProducing)

    def credited(self, update: WindowUpdate) -> None:
        """Add the credit from a WindowUpdate."""
        self._count_credit = min(self._count_credit + update.messages, _CREDIT_MAX)
        self._bytes_credit = min(self._bytes_credit + update.bytes, _CREDIT_MAX)
        self._count_in_flight(-min(update.bytes, self._in_flight_bytes))
        self.read_at = next(_reads)
        self._streams.wake(self)

    def _count_in_flight(self, change: int) -> None:
        self._in_flight_bytes += change
        self._streams.custom_bytes += change

    @property
    def held_bytes(self) -> int:
        """The received bytes that are not handled yet."""
        return self._unhandled_bytes

    def deliver(self, size: int) -> bool:
        """Account for a received message. Return whether it was within the peer's window.

        Args:
            size: the payload size as the peer counts it: decompressed, with the extension, without a signature.
        """
        if self._window_exhausted:
            return False
        self.known = True
        if not (self.opened_here or self._opening_bytes):
            self._opening_bytes = size
        self._unhandled_count += 1
        self._unhandled_bytes += size
        self._streams.held_bytes += size
        if self._unreturned_count and self._window_exhausted:
            self._return_credit()
        return True

    def withhold_credit(self, size: int) -> None:
        """Return no credit until all messages are handled, because a reassembled one is far larger than the credit it holds."""
        self._withheld_bytes += size
        if not self.is_custom:
            self._opening_bytes = size

    def received(self, message: Message, size: int) -> bool:
        """Pass a delivered message to `on_message`. Return False if that is unset, so that the type's handler must get it."""
        if self.on_message is None:
            return False
        try:
            self.on_message(message, partial(self.consumed, size))
        except Exception:  # noqa: BLE001 - a failing callback must not affect the link's other streams
            _log.failure("handling a message of stream {id} failed", id=self.stream_id)
            self.reset(CANCELLED, "its receiver failed")
            self.notify_end(CANCELLED)
        return True

    def consumed(self, size: int, *, is_fragment: bool = False) -> None:
        """Account for a handled message, and return credit to the peer if that is due.

        ``size`` is the value that was passed to `deliver`. The credit of a custom message's fragment is always due.
        """
        if not self._unhandled_count:
            return
        self._unhandled_count -= 1
        self._unhandled_bytes -= size
        self._streams.held_bytes -= size
        self._unreturned_count += 1
        self._unreturned_bytes += size
        if not self._unhandled_count:
            self._withheld_bytes = 0
        window_bytes = CUSTOM_WINDOW_MIN_BYTES if self.is_custom else STREAM_WINDOW_BYTES
        half = self._unreturned_count * 2 >= STREAM_WINDOW_COUNT or self._unreturned_bytes * 2 >= window_bytes
        if half or is_fragment or self._window_exhausted:
            self._return_credit()
        if self.ended == FINISHED:
            self._auto_finish()

    def release_held(self) -> None:
        """Stop accounting for the unhandled messages in both directions, because the stream is closed."""
        self._count_in_flight(-self._in_flight_bytes)
        self._streams.held_bytes -= self._unhandled_bytes
        self._unhandled_count = self._unhandled_bytes = self._unreturned_count = self._unreturned_bytes = 0

    def peer_finished(self) -> None:
        """Handle the peer's normal close of its half."""
        if self.given_up:
            return
        if self.on_end is not None:
            self.notify_end(FINISHED)
        else:
            self._auto_finish()

    def notify_end(self, code: int) -> None:
        """Call `on_end`, if it is set."""
        if self.on_end is not None:
            self._call(self.on_end, code)

    @property
    def _window_exhausted(self) -> bool:
        """Whether the peer has no credit left, as far as this side can tell."""
        return (
            self._unhandled_count + self._unreturned_count >= STREAM_WINDOW_COUNT
            or self._unhandled_bytes + self._unreturned_bytes >= STREAM_WINDOW_BYTES
        )

    def _return_credit(self) -> None:
        if self._withheld_bytes:
            return
        if self.is_custom:
            self.read_at = next(_reads)
        messages, self._unreturned_count = self._unreturned_count, 0
        size, self._unreturned_bytes = self._unreturned_bytes, 0
        if self.ended is not None or self.given_up:
            return
        # One large message can push the total beyond the 32-bit field.
        while size > _U32_MAX:
            self._streams.send_urgent(WindowUpdate(self.stream_id, 0, _U32_MAX))
            size -= _U32_MAX
        self._streams.send_urgent(WindowUpdate(self.stream_id, messages, size))

    def _auto_finish(self) -> None:
        if not self.opened_here and self.on_end is None and not self._unhandled_count:
            self.finish()

    def _abort(self) -> None:
        self.finished = True
        self._outbox.clear()
        self._outbox_bytes = 0
        self.release_held()
        producer, self._producer = self._producer, None
        if producer is not None:
            self._call(producer.stopProducing)

    def _call(self, function: Callable[..., object], *arguments: object) -> None:
        try:
            function(*arguments)
        except Exception:  # noqa: BLE001 - a failing callback must not affect the link's other streams
            _log.failure("a callback of stream {id} failed", id=self.stream_id)
