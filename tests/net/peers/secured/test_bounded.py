"""Resource limits against abusive peers, in memory: CPU and memory stay bounded and other peers are served."""

import struct
import tracemalloc
from compression import zstd
from typing import TYPE_CHECKING

import psutil
import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hypercache.limits import MIB, PENDING_ANSWERS_MAX_COUNT
from hypercache.net.layers.compression import CompressionFactory
from hypercache.net.peers.protocol import PeerLink
from hypercache.net.streams._limits import STREAM_OUTBOX_MAX_COUNT, STREAM_WINDOW_COUNT
from hypercache.wire import Capability, Extension, encode_extended
from hypercache.wire.compression import Codec
from hypercache.wire.events import Extended
from hypercache.wire.extension import COMPRESSED
from hypercache.wire.header import EXTENDED_VERSION, frame
from hypercache.wire.messages import (
    GenericError,
    Heartbeat,
    HeartbeatResponse,
    Hello,
    ReplicateData,
)
from tests.net.peers.stubs import MAX_FRAME, Handler, Terms, Wire, linked, peer_factory

if TYPE_CHECKING:
    from hypercache.net.peers.factory import PeerFactory

GONE = Failure(ConnectionLost())
ALL = Capability.STAMPS | Capability.MULTIPLEXING | Capability.TRACING | Capability.COMPRESSION


def extended(factory: PeerFactory, capabilities: Capability = ALL) -> tuple[PeerLink, Wire]:
    link, wire = linked(factory)
    link.establish(capabilities, None, MAX_FRAME)
    return link, wire


def is_served(link: PeerLink, wire: Wire) -> bool:
    wire.events()
    link.dataReceived(encode_extended(Heartbeat(1, 7, 3), Extension(9)))
    return any(isinstance(event, Extended) and event.message == HeartbeatResponse(7, 0) for event in wire.events())


def errors(wire: Wire) -> list[int]:
    messages = [event.message if isinstance(event, Extended) else event for event in wire.events()]
    return [message.error_code for message in messages if isinstance(message, GenericError)]


class DyingWire(Wire):
    """Transport that reports the connection lost as soon as it is aborted."""

    link: PeerLink

    def abortConnection(self) -> None:
        super().abortConnection()
        self.link.connectionLost(GONE)


@pytest.mark.medium
@pytest.mark.parametrize(
    "count", [2_000, pytest.param(20_000, marks=pytest.mark.trial), pytest.param(100_000, marks=pytest.mark.long)]
)
def test_oldest_half_open_handshakes_are_dropped_and_active_peers_are_served(count: int) -> None:
    factory = peer_factory(clock=Clock(), terms=Terms(required=True), handshakes_max=100)
    other, other_wire = extended(factory)
    process = psutil.Process()
    for number in range(count):
        if number == count // 2:
            before = process.memory_info().rss
        link, wire = PeerLink(factory, dialled=False), DyingWire()
        wire.link = link
        link.makeConnection(wire)
    assert process.memory_info().rss - before < 16 * MIB
    assert len(factory.links) == 101
    assert factory.metrics.handshakes_dropped == count - 100
    assert is_served(other, other_wire)
    hello = Hello(1, 2, 0, 7, 1, 0, 1, 0, bytes(32), MAX_FRAME, 0, "", "n", "", "")
    link.dataReceived(hello.encode_frame())
    assert wire.writes


@pytest.mark.parametrize("announced", [64 * MIB, (1 << 32) - 1, 5000])
def test_compression_bomb_closes_the_link_without_allocating(announced: int) -> None:
    factory = peer_factory(clock=Clock(), layers=[CompressionFactory(Codec.ZSTD)])
    other, other_wire = extended(factory)
    link, wire = extended(factory)
    body = zstd.compress(bytes(64 * MIB))
    payload = bytes([COMPRESSED]) + struct.pack(">BI", Codec.ZSTD, announced) + body
    bomb = frame(EXTENDED_VERSION, 0x20, payload)
    tracemalloc.start()
    link.dataReceived(bomb)
    assert tracemalloc.get_traced_memory()[1] < 2 * MIB
    tracemalloc.stop()
    assert errors(wire) == [0x0100]
    assert wire.disconnecting
    assert is_served(other, other_wire)


def test_compressed_frame_without_negotiation_closes_the_link() -> None:
    link, wire = extended(peer_factory(clock=Clock()))
    link.dataReceived(encode_extended(ReplicateData(1, 0, "", b"k", bytes(5000)), Extension(1, codec=Codec.ZSTD)))
    assert errors(wire) == [0x0100]
    assert wire.disconnecting


@pytest.mark.slow
def test_open_streams_are_limited() -> None:
    factory = peer_factory(Handler(0x20, lambda context, message: None), clock=Clock(), streams_max=64)
    link, wire = extended(factory)
    process = psutil.Process()
    before = process.memory_info().rss
    body = ReplicateData(1, 0, "", b"k", b"v")
    for stream_id in range(1, 65_536):
        link.dataReceived(encode_extended(body, Extension(stream=stream_id)))
    assert len(link.streams) <= 64
    assert process.memory_info().rss - before < 32 * MIB
    assert is_served(link, wire)


def test_stream_without_credit_has_a_bounded_queue_and_blocks_no_other_stream() -> None:
    clock = Clock()
    link, wire = extended(peer_factory(clock=clock))
    stalled, other = link.open_stream(), link.open_stream()
    message = ReplicateData(1, 0, "", b"k", b"v")
    sent = 0
    while not stalled.full:
        link.send_on(stalled, message)
        clock.advance(0)
        sent += 1
    assert sent == STREAM_WINDOW_COUNT + STREAM_OUTBOX_MAX_COUNT
    wire.events()
    link.send_on(other, message)
    clock.advance(0)
    (event,) = wire.events()
    assert isinstance(event, Extended)
    assert event.extension.stream == other.stream_id
    assert is_served(link, wire)


def test_too_many_pending_responses_pause_only_that_peer() -> None:
    factory = peer_factory(Handler(0x20, lambda context, message: Deferred()), clock=Clock())
    link, wire = extended(factory)
    other, other_wire = extended(factory)
    for number in range(PENDING_ANSWERS_MAX_COUNT):
        link.dataReceived(encode_extended(ReplicateData(1, 0, "", b"k", b"v"), Extension(number)))
    assert wire.producerState == "paused"
    assert other_wire.producerState == "producing"
    assert is_served(other, other_wire)
