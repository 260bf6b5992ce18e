"""In-memory pipe between two stream multiplexers, without a link."""

from collections import defaultdict, deque
from typing import TYPE_CHECKING, Any

from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers._limits import STREAM_TURN_BYTES
from hypercache.net.streams.multiplexer import Stream, Streams
from hypercache.wire import Extension
from hypercache.wire.extension import decode_extended, encode_extension
from hypercache.wire.messages import SCHEMA, InstallSnapshot, StreamReset, WindowUpdate

if TYPE_CHECKING:
    from collections.abc import Callable

MOST = 8
TYPE = InstallSnapshot.TYPE


def payload(stream_id: int, body: bytes) -> bytes:
    return encode_extension(Extension(stream=stream_id), body)


class Side:
    """One side of the pipe: its streams, outgoing frames and received messages by stream ID."""

    def __init__(self, *, dialled: bool, most: int = MOST) -> None:
        self.metrics = MessageMetrics(SCHEMA)
        self.urgent: deque[Any] = deque()
        self.wire: deque[Any] = deque()
        self.stirred = 0
        self.streams = Streams(
            dialled=dialled, most=most, metrics=self.metrics, send_urgent=self.urgent.append, schedule_flush=self._stir
        )
        self.parity = 1 if dialled else 0
        self.other: Side
        self.got: defaultdict[int, list[bytes]] = defaultdict(list)
        self.held: list[tuple[Stream, int]] = []
        self.met: dict[int, Stream] = {}
        self.updates = 0
        # Selects the streams whose messages are buffered instead of consumed immediately.
        self.holds: Callable[[int], bool] = lambda stream_id: False

    def _stir(self) -> None:
        self.stirred += 1

    def open(self) -> Stream:
        stream = self.streams.open()
        self.met[stream.stream_id] = stream
        return stream

    def put(self, stream: Stream, body: bytes) -> None:
        stream.put(TYPE, payload(stream.stream_id, body))

    def pump(self, most_bytes: int = STREAM_TURN_BYTES) -> list[tuple[int, bytes]]:
        """Move sendable frames to the wire, urgent frames first."""
        self.wire += self.urgent
        self.urgent.clear()
        frames = self.streams.take(most_bytes)
        self.wire += frames
        return frames

    def deliver(self) -> None:
        """Have the other side handle one frame."""
        frame = self.wire.popleft()
        if isinstance(frame, tuple):
            message_type, data = frame
            extension, body = decode_extended(data, 1 << 30)
            if message_type == StreamReset.TYPE:
                frame = StreamReset.decode_payload(body)
            else:
                self.other.take(extension.stream, len(data), body)
                return
        else:
            # Check that the message survives encoding.
            frame = type(frame).decode_payload(frame.encode_payload())
        if isinstance(frame, WindowUpdate):
            self.other.updates += 1
            self.other.streams.credited(frame)
        else:
            self.other.streams.reset_received(frame)

    def take(self, stream_id: int, size: int, body: bytes) -> None:
        stream = self.streams.arrived(stream_id, size)
        if stream is None:
            return
        self.met[stream_id] = stream
        self.got[stream_id].append(body)
        message: Any = body
        if stream.received(message, size):
            return
        if self.holds(stream_id):
            self.held.append((stream, size))
        else:
            stream.consumed(size)

    def handle_buffered(self) -> None:
        while self.held:
            stream, size = self.held.pop()
            stream.consumed(size)


def pair(most: int = MOST) -> tuple[Side, Side]:
    dialler, listener = Side(dialled=True, most=most), Side(dialled=False, most=most)
    dialler.other, listener.other = listener, dialler
    return dialler, listener


def settle(*sides: Side) -> None:
    """Exchange frames until all sides are idle."""
    moved = True
    while moved:
        moved = False
        for side in sides:
            side.pump()
            while side.wire:
                side.deliver()
                moved = True


def resets(side: Side) -> list[tuple[int, int]]:
    """Return (stream, code) of the StreamResets queued in the urgent lane."""
    return [(each.stream, each.code) for each in side.urgent if isinstance(each, StreamReset)]


class Producer:
    """`IPushProducer` that records its calls and fills its stream when resumed."""

    def __init__(self, fill: Callable[[], None] = lambda: None) -> None:
        self.calls: list[str] = []
        self._fill = fill

    def pauseProducing(self) -> None:
        self.calls.append("pause")

    def resumeProducing(self) -> None:
        self.calls.append("resume")
        self._fill()

    def stopProducing(self) -> None:
        self.calls.append("stop")
