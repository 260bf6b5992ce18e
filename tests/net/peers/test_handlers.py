"""Dispatch of peer messages to handlers: access control, responses, errors and traces."""

import random
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.config import TracingSettings
from hypercache.net.peers.factory import PeerContext
from hypercache.net.tracing import Tracer
from hypercache.wire import Capability, Extension, encode_extended
from hypercache.wire.events import Extended
from hypercache.wire.extension import Trace, request_head
from hypercache.wire.header import frame
from hypercache.wire.messages import GenericError, HashRingQuery, Heartbeat, HeartbeatResponse, ReplicateData, VoteRequest
from tests.net.peers.stubs import DONE, MAX_FRAME, Handler, Terms, beat, codes, extend, hello, linked, peer_factory, write


def test_unhandled_and_undeclared_types_are_reported_as_unknown() -> None:
    link, wire = linked(peer_factory(clock=Clock()))
    link.dataReceived(HashRingQuery(1).encode_frame() + frame(1, 0xEE, b"x"))
    assert [(event.error_code, event.extra_data) for event in wire.events()] == [(1, 0x41), (1, 0xEE)]  # type: ignore[union-attr]


def test_unauthenticated_peer_reaches_only_public_handlers() -> None:
    reached: list[Any] = []
    clock = Clock()

    def serve(context: PeerContext, message: Heartbeat) -> HeartbeatResponse:
        reached.append(message)
        return HeartbeatResponse(message.timestamp, 0)

    public = Handler(0x32, serve)
    private = Handler(0x20, lambda c, m: reached.append(m), requires_auth=True)
    factory = peer_factory(public, private, clock=clock, terms=Terms(required=True))
    link, wire = linked(factory)
    link.dataReceived(beat(1))
    assert wire.events() == [HeartbeatResponse(1, 0)]
    link.dataReceived(write(b"v") + beat(2))
    assert codes(wire.events()) == [5]
    assert wire.disconnecting
    assert len(reached) == 1
    assert factory.metrics.auth_failures == 1


def test_hello_after_a_served_request_is_refused() -> None:
    factory = peer_factory(clock=Clock(), terms=Terms(required=True))
    link, wire = linked(factory)
    link.dataReceived(beat(1) + hello().encode_frame())
    assert codes(wire.events()) == [0, 1]
    factory.clock.pump([1] * 5)
    assert wire.disconnecting


def test_raft_is_for_members_only() -> None:
    reached: list[Any] = []
    factory = peer_factory(Handler(0x10, lambda c, m: reached.append(m)), clock=Clock())
    link, wire = linked(factory)
    link.dataReceived(VoteRequest(1, 2, 3, 4).encode_frame())
    assert codes(wire.events()) == [5]
    assert not reached
    link.member = True
    link.dataReceived(VoteRequest(1, 2, 3, 4).encode_frame())
    assert len(reached) == 1


@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("kind", [RuntimeError, SystemExit])
def test_handler_exception_becomes_an_internal_error_without_details(
    late: bool, kind: type[BaseException], logged: list[dict[str, Any]]
) -> None:
    waits: list[Deferred[Any]] = []

    def handle(context: PeerContext, message: Heartbeat) -> Any:
        if not late:
            raise kind("the secret cause")
        waits.append(Deferred())
        return waits[-1]

    clock = Clock()
    factory = peer_factory(Handler(0x32, handle), clock=clock)
    link, wire = linked(factory)
    link.dataReceived(beat(1) + write(b"v"))
    for each in waits:
        each.errback(kind("the secret cause"))
    clock.advance(0)
    error, done = wire.events()
    assert isinstance(error, GenericError)
    assert error.error_code == 7
    assert "secret" not in error.message
    assert done == DONE
    reference = error.message.rpartition(" ")[2]
    assert any(event.get("reference") == reference and "secret" in str(event["log_failure"]) for event in logged)
    assert factory.metrics.get_stats()["Heartbeat_errors"] == 1
    link.dataReceived(write(b"w"))
    assert wire.events() == [DONE]


def test_unencodable_response_is_an_internal_error() -> None:
    later: Deferred[Any] = Deferred()
    bad = HeartbeatResponse(1 << 70, 0)
    answers = [bad, later]
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: answers[m.timestamp]), clock=clock))
    link.dataReceived(beat(0) + beat(1) + write(b"v"))
    later.callback(bad)
    clock.advance(0)
    assert codes(wire.events()) == [7, 7, 0]


def answers_of(wire: Any) -> list[Any]:
    """Return the responses sent to an extended peer, as (request number, message)."""
    return [(event.extension.exchange, event.message) for event in wire.events() if isinstance(event, Extended)]


def test_unencodable_response_to_an_extended_peer_is_an_internal_error() -> None:
    later: Deferred[Any] = Deferred()
    bad = HeartbeatResponse(1 << 70, 0)
    answers = [bad, later, HeartbeatResponse(2, 0)]
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: answers[m.timestamp]), clock=clock))
    extend(link)
    link.dataReceived(b"".join(encode_extended(Heartbeat(1, number, 3), Extension(number)) for number in range(3)))
    later.callback(bad)
    clock.advance(0)
    told = dict(answers_of(wire))
    assert told[2] == HeartbeatResponse(2, 0)
    assert [told[number].error_code for number in (0, 1)] == [7, 7]
    assert not wire.disconnecting
    assert not link.responses_pending


def test_cached_responses_are_counted_under_their_own_type() -> None:
    done, other = HeartbeatResponse(1, 0), DONE
    answers = [done, done, done, other, other]
    factory = peer_factory(Handler(0x32, lambda c, m: answers[m.timestamp]), clock=Clock())
    link, _ = linked(factory)
    extend(link)
    link.dataReceived(b"".join(encode_extended(Heartbeat(1, number, 3), Extension(number)) for number in range(5)))
    assert (factory.metrics.meter(0x33).sent, factory.metrics.meter(0x21).sent) == (3, 2)


@pytest.mark.parametrize(("over", "code"), [(0, 0), (1, 4)])
def test_peer_frame_limit_includes_the_response_extension(over: int, code: int) -> None:
    answer = ReplicateData(1, 0, "", b"k", bytes(500))
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: answer), clock=Clock()))
    head = len(request_head(1))
    link.establish(Capability.STAMPS, None, head + len(answer.encode_payload()) - over)
    link.dataReceived(encode_extended(Heartbeat(1, 1, 3), Extension(1)))
    ((_, told),) = answers_of(wire)
    assert getattr(told, "error_code", 0) == code


def test_cached_response_is_checked_against_each_links_frame_limit() -> None:
    answer = ReplicateData(1, 0, "", b"k", bytes(500))
    factory = peer_factory(Handler(0x32, lambda c, m: answer), clock=Clock())
    for longest, code in ((MAX_FRAME, 0), (100, 4)):
        link, wire = linked(factory)
        link.establish(Capability.STAMPS, None, longest)
        link.dataReceived(encode_extended(Heartbeat(1, 1, 3), Extension(1)))
        ((_, told),) = answers_of(wire)
        assert getattr(told, "error_code", 0) == code


def test_context_has_link_peer_and_stamp() -> None:
    seen: list[PeerContext] = []
    link, _ = linked(peer_factory(Handler(0x32, lambda context, message: seen.append(context)), clock=Clock()))
    link.node_id, link.member = 9, True
    link.dataReceived(beat(1))
    other, _ = linked(link.factory)
    extend(other)
    other.dataReceived(encode_extended(Heartbeat(1, 2, 3), Extension(stamp=(5 << 64) + 6)))
    plain, extended = seen
    assert (plain.link, plain.member, plain.node_id, plain.stamp, plain.extension) == (link, True, 9, 0, None)
    assert extended.stamp == (5 << 64) + 6


def test_no_message_is_handled_after_a_handler_closes_the_link() -> None:
    seen: list[int] = []

    def handle(context: PeerContext, message: Heartbeat) -> HeartbeatResponse:
        seen.append(message.timestamp)
        if message.timestamp == 2:
            context.link.lose("enough")
        return HeartbeatResponse(message.timestamp, 0)

    link, wire = linked(peer_factory(Handler(0x32, handle), clock=Clock()))
    link.dataReceived(beat(1) + beat(2) + beat(3))
    assert seen == [1, 2]
    assert wire.disconnecting
    assert HeartbeatResponse(1, 0) in wire.events()
    link.dataReceived(beat(4))
    assert seen == [1, 2]


def test_request_that_loops_back_is_refused_and_the_link_stays_open(logged: list[dict[str, Any]]) -> None:
    factory = peer_factory(clock=Clock())
    factory.tracer = Tracer(TracingSettings(), rng=random.Random(1), wall=lambda: 0.0, node_id=5)
    link, wire = linked(factory)
    extend(link)
    for number, path in ((1, (4, 5)), (2, (4,))):
        trace = Trace(bytes([number]) * 16, bytes(16), 1, path)
        link.dataReceived(encode_extended(Heartbeat(1, number, 3), Extension(number, trace=trace)))
    refused, answered = wire.events()
    assert isinstance(refused, Extended)
    assert isinstance(answered, Extended)
    assert (refused.extension.exchange, refused.message.error_code) == (1, 0x0100)  # type: ignore[attr-defined]
    assert (answered.extension.exchange, answered.message) == (2, HeartbeatResponse(2, 0))
    assert not wire.disconnecting


def test_handler_error_and_log_entry_carry_the_request_id(logged: list[dict[str, Any]]) -> None:
    def handle(context: PeerContext, message: Heartbeat) -> HeartbeatResponse:
        raise RuntimeError("broken")

    link, wire = linked(peer_factory(Handler(0x32, handle), clock=Clock()))
    extend(link)
    link.dataReceived(encode_extended(Heartbeat(1, 1, 3), Extension(1, trace=Trace(b"\7" * 16, bytes(16), 1, (4,)))))
    (refused,) = wire.events()
    assert isinstance(refused, Extended)
    assert isinstance(refused.message, GenericError)
    assert "[trace 0707" in refused.message.message
    assert any(event.get("request_id") == "07" * 16 for event in logged if "log_failure" in event)
