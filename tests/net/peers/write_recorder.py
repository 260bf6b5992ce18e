"""Test harness that records the output of a `WriteQueue` on a buffering transport."""

from typing import Any

from twisted.internet.task import Clock

from hypercache.core._compiled import OutputGate
from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers._response_gate import ResponseGate
from hypercache.net.peers.write_queue import BatchLimits, WriteQueue
from hypercache.net.streams.multiplexer import Stream, Streams
from hypercache.wire import Decoder
from hypercache.wire.messages import SCHEMA, Heartbeat, InstallSnapshot, StreamReset

TYPE = Heartbeat.TYPE
BULK = InstallSnapshot.TYPE
BUFFER_BYTES = 64 * 1024


class Transport:
    """Transport that buffers like Twisted's: pauses its producer above 64 KiB and resumes it when empty."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self.buffered = 0
        self.stuck = False
        self.producer: Any = None
        self.calls: list[str] = []

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        assert streaming
        self.producer = producer

    def unregisterProducer(self) -> None:
        self.calls.append("unregister")
        self.producer = None

    def write(self, data: bytes) -> None:
        assert data
        assert "lose" not in self.calls, "nothing is written behind the end"
        self.writes.append(data)
        if self.stuck:
            self.buffered += len(data)
            if self.buffered > BUFFER_BYTES and self.producer is not None:
                self.producer.pauseProducing()

    def drain(self) -> None:
        """Simulate the peer reading all buffered data."""
        was_full = self.buffered > BUFFER_BYTES
        self.buffered = 0
        if was_full and self.producer is not None:
            self.producer.resumeProducing()

    def loseConnection(self) -> None:
        self.calls.append("lose")

    def abortConnection(self) -> None:
        self.calls.append("abort")


class Written:
    """A `WriteQueue` with its clock, transport and streams."""

    def __init__(self, limits: BatchLimits | None = None, *, ends_turns: bool = False) -> None:
        self.clock = Clock()
        if ends_turns:
            self.clock.ends_turns = True  # type: ignore[attr-defined]
        self.transport = Transport()
        self.rooms: list[bool] = []
        self.cuts = 0
        self.out = WriteQueue(
            self.transport,
            clock=self.clock,
            address="there",
            on_writable=lambda: self.rooms.append(self.out.writable),
            on_cut=self._cut,
            limits=limits or BatchLimits(),
            responses=ResponseGate(None, OutputGate()),
        )
        self.metrics = MessageMetrics(SCHEMA)
        self.streams = Streams(
            dialled=True, most=16, metrics=self.metrics, send_urgent=self._send_urgent, schedule_flush=self.out.schedule_flush
        )
        self.out.streams = self.streams

    def _cut(self) -> None:
        self.cuts += 1

    def _send_urgent(self, message: Any) -> None:
        self.out.put_urgent((message.TYPE, b"\0" + message.encode_payload()))

    def turn(self) -> None:
        self.clock.advance(0)

    def sent(self) -> list[bytes]:
        """Return the payloads written since the last call, except StreamReset frames."""
        decoder = Decoder()
        decoder.extended = True
        # The test payloads match no message layout.
        decoder.raw_version = 2
        frames: list[Any] = decoder.feed(b"".join(self.transport.writes))
        self.transport.writes.clear()
        return [frame[1] for frame in frames if frame[0] != StreamReset.TYPE]

    def open(self, tag: bytes, messages: int, size: int) -> Stream:
        """Return a new stream with messages to send, numbered from 0."""
        stream = self.streams.open()
        for number in range(messages):
            stream.put(BULK, named(tag, number, size))
        return stream


def named(tag: bytes, number: int, size: int = 0) -> bytes:
    return tag + number.to_bytes(4, "big") + bytes(size)


def numbers(payloads: list[bytes], tag: bytes) -> list[int]:
    return [int.from_bytes(each[1:5], "big") for each in payloads if each[:1] == tag]


def a(number: int, size: int = 0) -> tuple[int, bytes]:
    return TYPE, named(b"a", number, size)


def urgent(number: int, size: int = 0) -> tuple[int, bytes]:
    return TYPE, named(b"u", number, size)
