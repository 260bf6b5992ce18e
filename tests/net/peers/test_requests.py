"""Outgoing requests on a link: response matching and connection loss."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.errors import LinkLostError
from hypercache.wire.messages import GenericError, HashRingQuery, HashRingUpdate, Heartbeat, HeartbeatResponse
from tests.net.peers.stubs import DONE, GONE, Handler, beat, collect, linked, peer_factory, write


def test_responses_and_errors_match_requests_in_order() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    link.become_base()
    got: list[Any] = []
    beating = link.request(Heartbeat(1, 2, 3))
    beating.addCallback(got.append)
    link.request_batch(0x20, 0x21, 1, [write(b"v")] * 3, collect(got))
    ring = link.request(HashRingQuery(1))
    ring.addCallback(got.append)
    refused = GenericError(7, 0, "no")
    update = HashRingUpdate(1, ())
    answers = [HeartbeatResponse(2, 0), DONE, refused, DONE, update]
    link.dataReceived(b"".join(answer.encode_frame() for answer in answers))
    assert got == answers
    assert len(wire.writes) <= 1


def test_errors_about_damaged_frames_answer_no_request() -> None:
    link, _ = linked(peer_factory(clock=Clock()))
    link.become_base()
    got: list[Any] = []
    link.ask(Heartbeat(1, 1, 3), collect(got))
    link.dataReceived(b"".join(GenericError(code, 0, "").encode_frame() for code in (2, 3, 4)))
    assert not got
    link.dataReceived(HeartbeatResponse(1, 0).encode_frame())
    assert got == [HeartbeatResponse(1, 0)]


def test_failing_sink_does_not_affect_later_responses(logged: list[dict[str, Any]]) -> None:
    link, _ = linked(peer_factory(clock=Clock()))
    link.become_base()
    got: list[Any] = []

    def bad(number: int, answer: Any) -> None:
        raise RuntimeError("a fault in the sink")

    link.ask(Heartbeat(1, 1, 3), bad)
    link.ask(Heartbeat(1, 2, 3), collect(got))
    link.dataReceived(HeartbeatResponse(1, 0).encode_frame() + HeartbeatResponse(2, 0).encode_frame())
    assert got == [HeartbeatResponse(2, 0)]
    assert any("log_failure" in event for event in logged)


def test_unsolicited_ring_update_goes_to_its_handler() -> None:
    seen: list[Any] = []
    link, _ = linked(peer_factory(Handler(0x40, lambda c, m: seen.append(m)), clock=Clock()))
    link.dataReceived(HashRingUpdate(1, ()).encode_frame())
    assert seen == [HashRingUpdate(1, ())]


def test_link_loss_fails_pending_requests() -> None:
    clock = Clock()
    factory = peer_factory(clock=clock)
    link, wire = linked(factory)
    link.become_base()
    got: list[Any] = []
    asked = link.request(Heartbeat(1, 2, 3))
    asked.addErrback(lambda failure: got.append(failure.check(LinkLostError)))
    link.request_batch(0x20, 0x21, 5, [write(b"v")] * 2, lambda number, error: got.append((number, type(error))))
    link.when_lost().addCallback(got.append)
    link.connectionLost(GONE)
    assert got == [LinkLostError, (5, LinkLostError), (6, LinkLostError), None]
    assert not factory.links
    assert not link.writable
    late: list[Any] = []
    link.request(Heartbeat(1, 2, 3)).addErrback(lambda failure: late.append(failure.check(LinkLostError)))
    link.when_lost().addCallback(late.append)
    assert late == [LinkLostError, None]
    link.send(Heartbeat(1, 2, 3))
    clock.advance(10)
    assert not wire.writes


def test_response_ready_after_link_loss_is_dropped() -> None:
    later: Deferred[Any] = Deferred()
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: later), clock=clock))
    link.dataReceived(beat(1))
    link.connectionLost(GONE)
    later.callback(HeartbeatResponse(1, 0))
    clock.advance(1)
    assert not wire.writes
