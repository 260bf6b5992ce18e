"""Per-link timeouts, receive budget and output limits."""

from twisted.internet.task import Clock

from hypercache.limits import PEER_OUTPUT_PAUSE_BYTES
from hypercache.net.peers._limits import LINK_LINGER_SECONDS, PEER_OUTPUT_MAX_BYTES
from hypercache.net.peers.factory import ReceiveBudget
from hypercache.wire.header import HEADER, MAGIC_NUMBER
from hypercache.wire.messages import Heartbeat, ReplicateData
from tests.net.peers.stubs import DONE, GONE, Handler, beat, linked, peer_factory, write


class Producer:
    """Producer that records pause (False) and resume (True) calls."""

    def __init__(self, told: list[bool]) -> None:
        self._told = told

    def pauseProducing(self) -> None:
        self._told.append(False)

    def resumeProducing(self) -> None:
        self._told.append(True)


def test_frame_timeout_is_10_seconds_plus_1_per_mib() -> None:
    clock = Clock()
    start = HEADER.pack(MAGIC_NUMBER, 1, 0x20, 8 << 20, 0)
    for data, late in ((beat(1)[:20], 10), (start, 18), (start[:7], 10)):
        link, wire = linked(peer_factory(clock=clock))
        link.dataReceived(data)
        clock.pump([1] * late)
        assert not wire.disconnecting, late
        clock.pump([1] * 2)
        assert wire.disconnecting, late


def test_frame_timeout_starts_at_the_header() -> None:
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


def test_steady_stream_of_partial_reads_never_times_out() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    data = beat(1)
    link.dataReceived(data[:20])
    for _ in range(60):
        clock.advance(1)
        link.dataReceived(data[20:] + data[:20])
    assert not wire.disconnecting
    assert len(wire.events()) == 60


def test_local_stall_does_not_time_out_a_frame_waiting_in_the_socket() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    data = beat(1)
    link.dataReceived(data[:20])
    # The next poll reads the data, after the overdue timers have run.
    clock.callLater(11, link.dataReceived, data[20:])
    clock.advance(11)
    assert not wire.disconnecting


def test_frame_timeout_does_not_run_while_reading_is_paused() -> None:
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


def test_complete_frame_releases_its_budget() -> None:
    factory = peer_factory(clock=Clock())
    link, wire = linked(factory)
    data = write(bytes(50_000))
    link.dataReceived(data[:40_000])
    assert factory.budget.held == 40_000
    link.dataReceived(data[40_000:])
    assert factory.budget.held == 0
    assert wire.events() == [DONE]


def test_full_transport_gets_no_writes_until_it_drains() -> None:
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


def test_slow_reader_is_paused_and_then_disconnected() -> None:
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


def test_closing_link_is_aborted_after_the_linger_time() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    link.lose("enough")
    assert wire.disconnecting
    clock.advance(LINK_LINGER_SECONDS + 1)
    assert wire.aborted


def test_closed_link_leaves_no_timer() -> None:
    clock = Clock()
    link, _ = linked(peer_factory(clock=clock))
    link.lose("enough")
    link.connectionLost(GONE)
    assert not clock.getDelayedCalls()


def test_a_factory_that_does_not_accept_takes_no_connection() -> None:
    factory = peer_factory(clock=Clock())
    factory.accepting = False
    assert factory.buildProtocol(None) is None
