"""Order and batching of a link's responses (wire-protocol.md, section 2)."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.limits import PENDING_ANSWERS_MAX_COUNT
from hypercache.net.peers.factory import PeerContext
from hypercache.wire.header import HEADER, MAGIC_NUMBER, frame
from hypercache.wire.messages import Heartbeat, HeartbeatResponse
from tests.net.peers.stubs import DONE, Handler, beat, codes, linked, noise, peer_factory, write

BAD_CHECKSUM = beat(1)[:-1] + b"\1"


def test_responses_to_one_read_are_sent_in_one_write() -> None:
    link, wire = linked(peer_factory(clock=Clock()))
    link.dataReceived(b"".join(beat(n) + write(b"v") for n in range(50)))
    assert len(wire.writes) == 1
    assert len(wire.events()) == 100


def test_byte_by_byte_input_gets_the_same_responses() -> None:
    link, wire = linked(peer_factory(clock=Clock()))
    for byte in beat(1) + noise(30) + write(b"v"):
        link.dataReceived(bytes([byte]))
    assert wire.events() == [HeartbeatResponse(1, 0), DONE]


def test_messages_sent_outside_a_read_are_batched_per_iteration() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    link.become_base()
    for number in range(10):
        link.send(Heartbeat(1, number, 3))
    link.request_batch(0x20, 0x21, 1, [write(b"a"), write(b"b")], lambda number, answer: None)
    assert not wire.writes
    clock.advance(0)
    assert len(wire.writes) == 1
    assert len(wire.events()) == 12


def test_responses_follow_request_order_across_handlers() -> None:
    first: Deferred[Any] = Deferred()
    third: Deferred[Any] = Deferred()
    waits = [first, None, third]
    clock = Clock()
    factory = peer_factory(Handler(0x32, lambda c, m: waits[m.timestamp] or HeartbeatResponse(m.timestamp, 0)), clock=clock)
    link, wire = linked(factory)
    link.dataReceived(beat(0) + beat(1) + write(b"v") + frame(1, 0x99, b"") + beat(2) + write(b"w"))
    third.callback(HeartbeatResponse(2, 0))
    clock.advance(0)
    assert not wire.writes
    first.callback(HeartbeatResponse(0, 0))
    clock.advance(0)
    events = wire.events()
    assert [getattr(event, "timestamp", None) for event in events] == [0, 1, None, None, 2, None]
    assert codes(events) == [0, 0, 0, 1, 0, 0]


def test_cached_response_keeps_request_order() -> None:
    later: Deferred[Any] = Deferred()
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: later), clock=clock))
    link.dataReceived(write(b"v") + beat(1) + write(b"v"))
    assert wire.events() == [DONE]
    later.callback(HeartbeatResponse(1, 0))
    clock.advance(0)
    assert wire.events() == [HeartbeatResponse(1, 0), DONE]


def test_request_without_a_response_does_not_block_later_ones() -> None:
    later: Deferred[Any] = Deferred()
    answers = [None, later, HeartbeatResponse(2, 0)]
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: answers[m.timestamp]), clock=clock))
    link.dataReceived(beat(0) + beat(1) + beat(2))
    later.callback(None)
    clock.advance(0)
    assert wire.events() == [HeartbeatResponse(2, 0)]


def test_framing_errors_are_sent_immediately() -> None:
    later: Deferred[Any] = Deferred()
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: later), clock=clock))
    too_large = HEADER.pack(MAGIC_NUMBER, 1, 0x32, 1 << 31, 0)
    link.dataReceived(beat(0) + frame(7, 0x32, b"x") + BAD_CHECKSUM + too_large)
    link.dataReceived(write(b"v"))
    assert codes(wire.events()) == [2, 3, 4]
    later.callback(HeartbeatResponse(0, 0))
    clock.advance(0)
    assert wire.events() == [HeartbeatResponse(0, 0), DONE]


def test_errors_carry_their_numbers() -> None:
    link, wire = linked(peer_factory(clock=Clock()))
    link.dataReceived(frame(1, 0x99, b"") + frame(7, 0x32, b"x") + HEADER.pack(MAGIC_NUMBER, 1, 0x32, 70_000, 0))
    assert [(event.error_code, event.extra_data) for event in wire.events()] == [(1, 0x99), (2, 2), (4, 65536)]  # type: ignore[union-attr]


def test_reading_pauses_while_too_many_responses_are_pending() -> None:
    waits: list[Deferred[Any]] = []

    def handle(context: PeerContext, message: Heartbeat) -> Deferred[Any]:
        waits.append(Deferred())
        return waits[-1]

    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, handle), clock=clock))
    link.dataReceived(b"".join(beat(n) for n in range(PENDING_ANSWERS_MAX_COUNT - 1)))
    assert wire.producerState == "producing"
    link.dataReceived(beat(0))
    assert wire.producerState == "paused"
    # Time with reading paused does not count as peer silence.
    clock.advance(60)
    assert link.silence(clock.seconds()) == 0
    for place, each in enumerate(waits):
        each.callback(HeartbeatResponse(place, 0))
    assert wire.producerState == "producing"
    assert link.silence(clock.seconds()) == 0
    clock.advance(3)
    assert link.silence(clock.seconds()) == 3
    assert [event.timestamp for event in wire.events()] == list(range(PENDING_ANSWERS_MAX_COUNT))  # type: ignore[union-attr]
