"""The time that a link gives its peer, and the memory."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.task import Clock

from hypercache.limits import LINK_LINGER_SECONDS, PEER_OUTPUT_MAX_BYTES, PEER_OUTPUT_PAUSE_BYTES
from hypercache.net.peers.factory import ReceiveBudget
from hypercache.wire.header import HEADER, MAGIC_NUMBER
from hypercache.wire.messages import Heartbeat, ReplicateData
from tests.net.peers.stubs import DONE, GONE, Handler, beat, linked, peer_factory, write

if TYPE_CHECKING:
    pass


class Producer:
    """Who sends, and notes whether it may."""

    def __init__(self, told: list[bool]) -> None:
        self._told = told

    def pauseProducing(self) -> None:
        self._told.append(False)

    def resumeProducing(self) -> None:
        self._told.append(True)


def test_an_unfinished_frame_has_ten_seconds_and_one_a_mebibyte() -> None:
    clock = Clock()
    start = HEADER.pack(MAGIC_NUMBER, 1, 0x20, 8 << 20, 0)
    for data, late in ((beat(1)[:20], 10), (start, 18), (start[:7], 10)):
        link, wire = linked(peer_factory(clock=clock))
        link.dataReceived(data)
        clock.pump([1] * late)
        assert not wire.disconnecting, late
        clock.pump([1] * 2)
        assert wire.disconnecting, late


def test_the_time_of_a_frame_counts_from_its_header() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    start = HEADER.pack(MAGIC_NUMBER, 1, 0x20, 8 << 20, 0)
    link.dataReceived(start[:7])
    clock.pump([1] * 8)
    link.dataReceived(start[7:])
    clock.pump([1] * 17)
    assert not wire.disconnecting
    clock.pump([1] * 3)
    assert wire.disconnecting


def test_a_steady_stream_whose_reads_all_end_within_a_frame_is_never_late() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    data = beat(1)
    link.dataReceived(data[:20])
    for _ in range(60):
        clock.advance(1)
        link.dataReceived(data[20:] + data[:20])
    assert not wire.disconnecting
    assert len(wire.events()) == 60


def test_what_waits_to_be_read_when_this_node_was_held_up_is_not_late() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    data = beat(1)
    link.dataReceived(data[:20])
    # The next look at the sockets finds it, behind what was due meanwhile.
    clock.callLater(11, link.dataReceived, data[20:])
    clock.advance(11)
    assert not wire.disconnecting


def test_no_time_is_counted_in_which_nothing_is_read() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    link.dataReceived(beat(1)[:20])
    link.pause_reading()
    clock.pump([1] * 30)
    link.resume_reading()
    clock.pump([1] * 9)
    assert not wire.disconnecting
    clock.pump([1] * 3)
    assert wire.disconnecting


def test_unfinished_frames_of_all_links_share_a_budget() -> None:
    budget = ReceiveBudget(100_000)
    factory = peer_factory(clock=Clock(), budget=budget)
    start = HEADER.pack(MAGIC_NUMBER, 1, 0x20, 1 << 20, 0)
    one, first = linked(factory)
    two, second = linked(factory)
    one.dataReceived(start + bytes(60_000))
    assert budget.held == 60_014
    two.dataReceived(start + bytes(60_000))
    assert second.disconnecting
    assert not first.disconnecting
    assert budget.held == 60_014
    one.connectionLost(GONE)
    two.connectionLost(GONE)
    assert budget.held == 0


def test_a_finished_frame_gives_its_share_back() -> None:
    factory = peer_factory(clock=Clock())
    link, wire = linked(factory)
    data = write(bytes(50_000))
    link.dataReceived(data[:40_000])
    assert factory.budget.held == 40_000
    link.dataReceived(data[40_000:])
    assert factory.budget.held == 0
    assert wire.events() == [DONE]


def test_nothing_is_written_to_a_full_transport_until_it_has_room() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    told: list[bool] = []
    link.register_producer(Producer(told))
    wire.full = True
    link.dataReceived(beat(1))
    assert not link.writable
    link.dataReceived(beat(2) + beat(3))
    link.send(Heartbeat(1, 4, 3))
    clock.advance(0)
    assert len(wire.writes) == 1
    wire.drain()
    assert told == [False, True]
    assert len(wire.writes) == 2
    assert [event.timestamp for event in wire.events()] == [1, 2, 3, 4]  # type: ignore[union-attr]


def test_a_peer_that_does_not_read_is_not_read_from_and_then_cut() -> None:
    clock = Clock()
    big = ReplicateData(1, 0, "", b"k", bytes(PEER_OUTPUT_PAUSE_BYTES))
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: big), clock=clock))
    wire.full = True
    link.dataReceived(beat(1))
    link.dataReceived(beat(2))
    assert wire.producerState == "paused"
    wire.drain()
    assert wire.producerState == "producing"
    wire.writes.clear()
    wire.full = True
    link.dataReceived(beat(3))
    for _ in range(PEER_OUTPUT_MAX_BYTES // PEER_OUTPUT_PAUSE_BYTES):
        assert not wire.aborted
        link.dataReceived(beat(4))
    assert wire.aborted


def test_a_link_that_is_closed_but_not_read_is_aborted_in_the_end() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    link.lose("enough")
    assert wire.disconnecting
    clock.advance(LINK_LINGER_SECONDS + 1)
    assert wire.aborted


def test_links_that_are_gone_leave_no_timer_behind() -> None:
    clock = Clock()
    link, _ = linked(peer_factory(clock=clock))
    link.lose("enough")
    link.connectionLost(GONE)
    assert not clock.getDelayedCalls()


def test_a_factory_that_does_not_accept_takes_no_connection() -> None:
    factory = peer_factory(clock=Clock())
    factory.accepting = False
    assert factory.buildProtocol(None) is None
