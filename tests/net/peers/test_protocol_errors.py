"""Handling of garbage, malformed frames and unexpected messages on a link."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.net.peers._limits import LINK_LINGER_SECONDS
from hypercache.wire import Extension, encode_extended
from hypercache.wire.events import Extended
from hypercache.wire.header import HEADER, MAGIC_NUMBER, frame
from hypercache.wire.messages import GenericError, Heartbeat, HeartbeatResponse, HelloReply, KeepAlive
from tests.net.peers.stubs import DONE, Handler, Terms, beat, codes, collect, extend, hello, linked, noise, peer_factory


def test_link_resyncs_after_1_kib_of_garbage() -> None:
    factory = peer_factory(clock=Clock())
    link, wire = linked(factory)
    link.dataReceived(noise(1024) + beat(1))
    assert wire.events() == [HeartbeatResponse(1, 0)]
    assert factory.metrics.garbage_bytes == 1024


def test_after_hello_garbage_closes_the_link() -> None:
    link, wire = linked(peer_factory(clock=Clock()))
    extend(link)
    link.dataReceived(beat(1) + noise(10) + beat(2))
    assert wire.events() == [HeartbeatResponse(1, 0)]
    assert wire.disconnecting


@pytest.mark.parametrize(("extended", "code"), [(False, 7), (True, 0x0100)])
def test_malformed_message_gets_a_version_specific_error_and_closes_the_link(extended: bool, code: int) -> None:
    link, wire = linked(peer_factory(clock=Clock()))
    if extended:
        extend(link)
    link.dataReceived(frame(1, 0x20, b"short") + beat(1))
    (event,) = wire.events()
    error = event.message if isinstance(event, Extended) else event
    assert isinstance(error, GenericError)
    assert error.error_code == code
    assert "malformed" in error.message
    assert wire.disconnecting
    assert wire.producer is None


def test_malformed_message_closes_the_link_after_earlier_responses() -> None:
    later: Deferred[Any] = Deferred()
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: later), clock=clock))
    link.dataReceived(beat(1) + frame(1, 0x20, b"short") + beat(2))
    assert not wire.disconnecting
    assert wire.producerState == "paused"
    later.callback(HeartbeatResponse(1, 0))
    assert codes(wire.events()) == [0, 7]
    assert wire.disconnecting


def test_closing_link_stops_waiting_for_responses_after_the_linger_time() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(Handler(0x32, lambda c, m: Deferred()), clock=clock))
    link.dataReceived(beat(1) + frame(1, 0x20, b"short"))
    clock.advance(LINK_LINGER_SECONDS + 1)
    assert wire.disconnecting


def test_an_error_is_never_answered() -> None:
    sound = GenericError(1, 0, "x").encode_frame()
    link, wire = linked(peer_factory(clock=Clock()))
    link.dataReceived(sound + sound[:-1] + b"y" + frame(9, 0xFF, b"z") + HEADER.pack(MAGIC_NUMBER, 1, 0xFF, 1 << 31, 0))
    link.dataReceived(beat(1))
    assert wire.events() == [HeartbeatResponse(1, 0)]


def test_unsolicited_response_is_dropped_and_counted() -> None:
    factory = peer_factory(clock=Clock())
    link, wire = linked(factory)
    link.dataReceived(
        HeartbeatResponse(1, 0).encode_frame() + DONE.encode_frame() + GenericError(7, 0, "").encode_frame() + beat(1)
    )
    assert wire.events() == [HeartbeatResponse(1, 0)]
    assert factory.metrics.unexpected_answers == 3


def test_response_of_the_wrong_type_is_dropped_and_counted() -> None:
    factory = peer_factory(clock=Clock())
    link, _ = linked(factory)
    link.become_base()
    got: list[Any] = []
    link.ask(Heartbeat(1, 1, 3), collect(got))
    link.dataReceived(DONE.encode_frame())
    assert (got, factory.metrics.unexpected_answers) == ([], 1)
    link.dataReceived(HeartbeatResponse(1, 0).encode_frame())
    assert got == [HeartbeatResponse(1, 0)]


def test_a_keep_alive_is_not_answered() -> None:
    link, wire = linked(peer_factory(clock=Clock()))
    link.dataReceived(KeepAlive().encode_frame() * 3)
    assert not wire.writes


def test_peer_that_does_not_start_with_hello_stays_a_base_peer() -> None:
    link, wire = linked(peer_factory(clock=Clock(), terms=Terms()))
    link.dataReceived(KeepAlive().encode_frame() + hello().encode_frame())
    assert [type(event) for event in wire.events()] == [HelloReply]
    assert link.extended
    other, late = linked(peer_factory(clock=Clock(), terms=Terms()))
    other.dataReceived(beat(1) + hello().encode_frame())
    assert codes(late.events()) == [0, 1]
    assert not other.extended


def test_version_2_is_unknown_before_hello_and_understood_after() -> None:
    data = encode_extended(Heartbeat(1, 2, 3), Extension(7, stamp=5 << 64))
    link, wire = linked(peer_factory(clock=Clock()))
    link.dataReceived(data)
    assert codes(wire.events()) == [2]
    extend(link)
    link.dataReceived(data)
    (answer,) = wire.events()
    assert isinstance(answer, Extended)
    assert (answer.message, answer.extension) == (HeartbeatResponse(2, 0), Extension(7, reply=True))
    link.send(Heartbeat(1, 2, 3), Extension(stamp=5 << 64))
    link.factory.clock.advance(0)
    (sent,) = wire.events()
    assert isinstance(sent, Extended)
