"""Per-link write queue with batching, priorities and back pressure.

The frames produced by one read or one reactor iteration are sent in one write. Acks that are not time-critical go out with the next
write, or after `ANSWERS_DELAY_SECONDS`, because a separate write and peer wake-up would cost more than the acks.

A write has urgent frames (Raft, heartbeats, link control), then ordinary frames in order, then a quota from each plug-in's lane and
from the streams. Frames stay in this queue while the transport's buffer is full, so an urgent frame waits only for data that the
transport already has: at most one batch and those quotas.

If the queue grows, reading pauses at `PEER_OUTPUT_PAUSE_BYTES` and the link is aborted at `PEER_OUTPUT_MAX_BYTES`. Lanes and
streams have their own limits.
"""

from collections import deque
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.interfaces import IPushProducer
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.core._compiled import join_frames
from hypercache.core.checksum import crc32
from hypercache.limits import (
    ANSWERS_DELAY_SECONDS,
    BATCH_MAX_BYTES,
    BATCH_MAX_COUNT,
    HEADER_BYTES,
    PEER_OUTPUT_PAUSE_BYTES,
    STALL_SECONDS,
)
from hypercache.net.peers._limits import LINK_LINGER_SECONDS, PEER_OUTPUT_MAX_BYTES, STREAM_TURN_BYTES
from hypercache.wire.header import EXTENDED_VERSION, HEADER, MAGIC, MAGIC_NUMBER

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers._lanes import Lanes
    from hypercache.net.peers._response_gate import ResponseGate
    from hypercache.net.streams.multiplexer import Streams


_log = Logger()
_pack = HEADER.pack
_EXTENDED_PREFIX = MAGIC + bytes((EXTENDED_VERSION,))


class BatchLimits(msgspec.Struct, frozen=True):
    """Thresholds at which a batch of frames is written.

    Attributes:
        frames: the maximum number of frames.
        bytes: the maximum payload bytes.
        delay: the maximum wait in seconds. 0 means the end of the reactor iteration, which always applies to urgent frames.
    """

    frames: int = BATCH_MAX_COUNT
    bytes: int = BATCH_MAX_BYTES
    delay: float = 0.0


def encode_frames(frames: list[Any]) -> bytes:
    """Concatenate frames. Bytes are copied unchanged, and (type, payload) tuples are encoded as version 0x02."""
    if (joined := join_frames(frames)) is not None:
        return joined
    chunks: list[bytes] = []
    add = chunks.append
    for frame in frames:
        if frame.__class__ is bytes:
            add(frame)
        else:
            message_type, payload = frame
            add(_pack(MAGIC_NUMBER, EXTENDED_VERSION, message_type, len(payload), crc32(payload)))
            add(payload)
    return chunks[0] if len(chunks) == 1 else b"".join(chunks)


def frames_in(data: bytes) -> list[tuple[int, bytes]]:
    """Split encoded frames into (type, payload) tuples."""
    found: list[tuple[int, bytes]] = []
    pos = 0
    while pos < len(data):
        _, _, message_type, length, _ = HEADER.unpack_from(data, pos)
        pos += HEADER_BYTES + length
        found.append((message_type, data[pos - length : pos]))
    return found


def split_encoded(entries: list[Any]) -> list[Any]:
    """Return entries of a write queue with the pre-encoded version 0x02 frames converted to (type, payload) tuples."""
    for entry in entries:
        if entry.__class__ is bytes:
            return [frame for each in entries for frame in (frames_in(each) if _is_encoded(each) else (each,))]
    return entries


@implementer(IPushProducer)
class WriteQueue:
    """The write queue of one link. Entries are encoded frames (bytes) or version 0x02 (type, payload) tuples.

    Args:
        address: the peer's address, for the log.
        on_writable: called when the transport fills up or drains, when more frames are queued while it is full, and after a write
            from a large backlog.
        on_cut: called when the link is aborted because the peer is not reading.
        limits: the batch thresholds.
        responses: takes over the responses that must wait for the store log.

    Attributes:
        frames: the frames of the current read or reactor iteration. The list is never replaced. Code that appends to it directly
            must call `settle` afterwards.
        batching: a read is in progress, and `end_read` will be called when it ends.
        patient: how many of `frames` are acks that may be delayed.
        writable: the transport accepts more data.
        moved: reactor time at which the transport last drained a full buffer, which shows that the peer is reading.
        waiting_bytes: the bytes waiting for the transport, excluding lanes and streams.
        encode: converts a list of frames to bytes.
        lanes: the queued frames of plug-ins; None until the link has them.
        streams: the multiplexer, whose frames have the lowest priority; None until the link has one.
    """

    __slots__ = (
        "_ack_timer",
        "_address",
        "_backlog",
        "_batch_bytes",
        "_clock",
        "_closing",
        "_has_iteration_end",
        "_limits",
        "_linger",
        "_on_overflow",
        "_on_writable",
        "_open",
        "_reported_full",
        "_scheduled",
        "_seal",
        "_sent_at",
        "_silent_at",
        "_transport",
        "_urgent",
        "_urgent_bytes",
        "_writing",
        "batching",
        "encode",
        "frames",
        "lanes",
        "moved",
        "patient",
        "responses",
        "streams",
        "waiting_bytes",
        "writable",
    )

    def __init__(
        self,
        transport: Any,
        *,
        clock: IReactorTime,
        address: str,
        on_writable: Callable[[], None],
        on_cut: Callable[[], None],
        limits: BatchLimits,
        responses: ResponseGate,
    ) -> None:
        self.responses = responses
        self.frames: list[Any] = []
        self.batching = False
        self.patient = 0
        self.writable = True
        self.moved = 0.0
        # The reactor times of the last write, and of the last one that followed none for `STALL_SECONDS`.
        self._sent_at = self._silent_at = 0.0
        self.waiting_bytes = 0
        self.encode: Callable[[list[Any]], bytes] = encode_frames
        self.lanes: Lanes | None = None
        self.streams: Streams | None = None
        # Frames that could not be written immediately. They are older than `frames`.
        self._backlog: deque[Any] = deque()
        self._urgent: list[Any] = []
        self._urgent_bytes = 0
        # Bytes added to `frames` since the last write.
        self._batch_bytes = 0
        self._transport = transport
        self._seal: Callable[[bytes], bytes] | None = None
        self._clock = clock
        self._address = address
        self._on_writable = on_writable
        self._on_overflow = on_cut
        self._limits = limits
        # Whether the reactor runs ``callLater(0)`` calls at the end of the same iteration.
        self._has_iteration_end: bool = getattr(clock, "ends_turns", False)
        self._scheduled: Any = None
        # Timer that flushes delayed acks if no other write happens first.
        self._ack_timer: Any = None
        self._open = True
        self._writing = False
        self._closing = False
        self._reported_full = False
        self._linger: Any = None
        transport.registerProducer(self, True)

    @property
    def is_backlogged(self) -> bool:
        """Whether the backlog is so large that the link should stop reading."""
        return self.waiting_bytes > PEER_OUTPUT_PAUSE_BYTES

    def put(self, frame: Any) -> None:
        """Queue a frame, or several as bytes. Frames for a closed connection are dropped."""
        if not self._open:
            return
        frames = self.frames
        frames.append(frame)
        if self.batching:
            return
        self._batch_bytes += len(frame) if frame.__class__ is bytes else len(frame[1])
        if self._batch_bytes >= self._limits.bytes or len(frames) >= self._limits.frames:
            self.settle()
        elif self._scheduled is None:
            self._scheduled = self._clock.callLater(self._limits.delay, self._on_flush_timer)

    def lanes_changed(self) -> None:
        """Write or schedule the frame that was just added to a lane, as `put` does for its own."""
        if self.lanes is None or self.batching:
            return
        if self.lanes.queued_bytes >= self._limits.bytes and not self._writing:
            self.settle()
        elif self._scheduled is None and self._open:
            self._scheduled = self._clock.callLater(self._limits.delay, self._on_flush_timer)

    def put_encoded(self, frames: bytes, *, at_once: bool) -> None:
        """Queue encoded version 0x02 frames, usually from the compiled core.

        Args:
            frames: the encoded frames.
            at_once: flush the queue now, instead of at the end of this reactor iteration.
        """
        if not self._open:
            return
        is_idle = self.writable and not (self.frames or self._urgent or self._backlog or self._writing)
        if at_once and is_idle and self.encode is encode_frames and self.responses.is_open:
            self._send(frames)
            return
        self.frames.append(frames)
        if at_once:
            self.settle()
        else:
            self.schedule_flush()

    def put_urgent(self, frame: Any) -> None:
        """Queue a frame ahead of all others. It is written at the end of this reactor iteration."""
        if not self._open:
            return
        size = len(frame) if frame.__class__ is bytes else len(frame[1])
        self._urgent.append(frame)
        self._urgent_bytes += size
        self.waiting_bytes += size
        self.schedule_flush()

    def schedule_flush(self) -> None:
        """Schedule a flush, including the streams' quota, for the end of this reactor iteration."""
        if self.batching or not self._open:
            return
        if self._scheduled is None:
            self._scheduled = self._clock.callLater(0, self._on_flush_timer)
        elif self._limits.delay:
            self._scheduled.reset(0)

    def end_read(self) -> None:
        """Flush the output of a read: at the end of the iteration if the reactor supports that, otherwise now."""
        frames, streams, lanes = self.frames, self.streams, self.lanes
        has_quota = (streams is not None and streams.ready) or (lanes is not None and lanes.queued_bytes)
        if not self._has_iteration_end:
            self.settle()
        elif len(frames) > self.patient or self._urgent or self._backlog or has_quota:
            self.schedule_flush()
        elif frames and self._ack_timer is None and self._open:
            self._ack_timer = self._clock.callLater(ANSWERS_DELAY_SECONDS, self._on_ack_timer)

    def settle(self) -> None:
        """Write the queued frames, or keep them if the transport is full. Abort the link if the backlog exceeds its limit."""
        if not self._open:
            self._clear()
        elif self.writable:
            self._flush()
        elif self.frames or self._urgent:
            self._backlog_frames()

    def write_direct(self, write: Callable[[list[Any]], None], frames: list[Any]) -> None:
        """Have ``write`` pass frames through the layers and write them. The queue must be empty.

        Frames that are queued meanwhile wait, because frames must be written in the order in which they leave the layers.
        """
        if not self._open:
            return
        if self._writing:
            self.frames += frames
            return
        self._writing = True
        try:
            write(self._without_held(frames))
        except Exception:  # noqa: BLE001 - a layer failed, and the link cannot continue without these frames
            self._encoding_failed()
        finally:
            self._writing = False
        if self.frames or self._urgent or self._closing or not self.writable:
            self._flush()

    def write_now(self, data: bytes) -> None:
        """Write data that has already passed through the layers, bypassing the queue."""
        if self._open:
            self._send(data)

    def hold_responses(self, precedes_stall: Callable[[int], bool] | None) -> None:
        """Set `ResponseGate.precedes_stall`. It counts as a waiting byte, so that the compiled core does not bypass this queue."""
        if self._open:
            self.waiting_bytes += (precedes_stall is not None) - (self.responses.precedes_stall is not None)
            self.responses.precedes_stall = precedes_stall

    def _without_held(self, batch: list[Any]) -> list[Any]:
        if self.responses.is_open:
            return batch
        frames = split_encoded(batch)
        passing = [each for each in frames if each.__class__ is bytes or not self.responses.holds(*each)]
        return batch if len(passing) == len(frames) else passing

    def seal_by(self, seal: Callable[[bytes], bytes]) -> None:
        """Flush the handshake frames, then pass every later write through ``seal``."""
        self.settle()
        self._seal = seal

    def was_silent(self, since: float) -> bool:
        """Return whether the last write was more than `STALL_SECONDS` old at some time since a reactor time."""
        now: float = self._clock.seconds()
        return self._silent_at >= since or now - self._sent_at > STALL_SECONDS

    def _send(self, data: bytes) -> None:
        now = self._clock.seconds()
        if now - self._sent_at > STALL_SECONDS:
            self._silent_at = now
        self._sent_at = now
        self._transport.write(data if self._seal is None else self._seal(data))

    def close(self) -> None:
        """Flush and close the connection. Abort it after `LINK_LINGER_SECONDS` if the peer does not read."""
        if not self._open:
            return
        if self._writing:
            # Close after the current write.
            self._closing = True
            return
        self._flush(everything=True)
        if not self._open:
            return
        self._open = False
        self._linger = self._clock.callLater(LINK_LINGER_SECONDS, self._transport.abortConnection)
        # Unregister first: a transport does not close while it has a producer.
        self._transport.unregisterProducer()
        self._transport.loseConnection()

    def abort(self) -> None:
        """Drop the queue and close the connection immediately."""
        self._open = False
        self._clear()
        self._transport.abortConnection()

    def lost(self) -> None:
        """Drop the queue and cancel the timers, because the connection is lost."""
        self._open = False
        self._clear()
        for timer in (self._linger, self._scheduled, self._ack_timer):
            if timer is not None and timer.active():
                timer.cancel()

    def _clear(self) -> None:
        self.frames.clear()
        self._urgent.clear()
        self._backlog.clear()
        if self.lanes is not None:
            self.lanes.clear()
        self.waiting_bytes = self._urgent_bytes = self._batch_bytes = self.patient = 0

    def _on_flush_timer(self) -> None:
        self._scheduled = None
        self.responses.gate.open()
        self.settle()

    def _on_ack_timer(self) -> None:
        self._ack_timer = None
        if self.frames:
            self.settle()

    def _backlog_frames(self) -> None:
        """Move the frames to the backlog and enforce its limits."""
        self._move_to_backlog()
        self._reported_full = True
        self._on_writable()
        if self.waiting_bytes > PEER_OUTPUT_MAX_BYTES:
            self.cut()

    def cut(self) -> None:
        """Abort the link because of its backlog."""
        if self._open:
            _log.warn(
                "aborting the link to {address}: the peer does not read, and {count} bytes are pending",
                address=self._address,
                count=self.waiting_bytes,
            )
            self._on_overflow()
            self.abort()

    def _move_to_backlog(self) -> None:
        # Split pre-encoded frames into tuples, so that urgent frames can overtake them.
        frames = split_encoded(self.frames)
        self.waiting_bytes += _size(frames)
        self._backlog += frames
        self.frames.clear()
        self._batch_bytes = self.patient = 0

    def _flush(self, *, everything: bool = False, with_lanes: bool = True) -> None:
        """Write batches until the queue is empty or the transport is full.

        The same loop also writes frames that callbacks or `encode` queue in the meantime.
        """
        if self._writing:
            return
        self._writing = True
        if self.waiting_bytes > PEER_OUTPUT_PAUSE_BYTES:
            # The link may have stopped reading, although the transport was never full.
            self._reported_full = True
        streams, lanes = self.streams, self.lanes if with_lanes else None
        try:
            while self._open and (self.writable or everything):
                batch = self._without_held(self._take()) if self.frames or self._backlog else []
                if self._urgent:
                    # On a link with urgent frames, leading bytes entries are handshake frames and must stay first.
                    first = 0
                    while first < len(batch) and batch[first].__class__ is bytes:
                        first += 1
                    batch[first:first] = self._urgent
                    self._urgent.clear()
                    self.waiting_bytes -= self._urgent_bytes
                    self._urgent_bytes = 0
                if lanes is not None and lanes.queued_bytes:
                    batch += lanes.take(self._limits.bytes)
                if streams is not None and streams.ready:
                    batch += streams.take(STREAM_TURN_BYTES, refill=not everything)
                if not (batch or self._backlog):
                    break
                self._write(batch)
                if streams is not None and streams.ready and not everything:
                    # Send the next quota in the next iteration, so that other traffic can interleave.
                    self.schedule_flush()
                    break
        finally:
            self._writing = False
        if self._closing:
            self._closing = False
            self.close()
        elif self._open and (self._reported_full or not self.writable):
            self._reported_full = not self.writable
            self._on_writable()

    def _take(self) -> list[Any]:
        """Remove and return the frames for one write, up to the batch limits."""
        frames, waiting, limits = self.frames, self._backlog, self._limits
        count = len(frames)
        if not waiting and (count == 1 or (count <= limits.frames and _size(frames) <= limits.bytes)):
            batch = frames[:]
            frames.clear()
            self._batch_bytes = self.patient = 0
            return batch
        if frames:
            self._move_to_backlog()
        batch = []
        size = 0
        while waiting and size < limits.bytes and len(batch) < limits.frames:
            frame = waiting.popleft()
            size += len(frame) if frame.__class__ is bytes else len(frame[1])
            batch.append(frame)
        self.waiting_bytes -= size
        return batch

    def _write(self, batch: list[Any]) -> None:
        try:
            data = self.encode(batch)
        except Exception:  # noqa: BLE001 - a layer failed, and the link cannot continue without these frames
            self._encoding_failed()
            return
        if data and self._open:
            self._send(data)

    def _encoding_failed(self) -> None:
        _log.failure("aborting the link to {address}: its frames cannot be encoded", address=self._address)
        self.abort()

    # IPushProducer, called by the transport

    def pauseProducing(self) -> None:
        """Stop writing, because the transport's buffer is full."""
        self.writable = False
        if not self._writing and not self._reported_full:
            self._reported_full = True
            self._on_writable()

    def resumeProducing(self) -> None:
        """Resume writing, because the transport's buffer is empty."""
        self.writable = True
        self.moved = self._clock.seconds()
        if self.batching:
            return
        # The lanes would fill the transport again before the link's producers have had their turn.
        self._flush(with_lanes=False)
        if self.lanes is not None and self.lanes.queued_bytes:
            self.schedule_flush()

    def stopProducing(self) -> None:
        """Do nothing; `lost` cleans up when the connection closes."""


def _is_encoded(frame: Any) -> bool:
    """Return whether an entry is pre-encoded version 0x02 frames. Handshake frames are version 0x01."""
    return frame.__class__ is bytes and frame.startswith(_EXTENDED_PREFIX)


def _size(frames: list[Any]) -> int:
    """Return the total size of frames, not counting the headers that tuples still lack."""
    return sum([len(frame) if frame.__class__ is bytes else len(frame[1]) for frame in frames])
