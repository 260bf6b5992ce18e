"""On a link between members, a plug-in cannot hold up the cluster or another plug-in."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache.errors import BusyError
from hypercache.limits import KIB, MIB, PENDING_ANSWERS_MAX_COUNT
from hypercache.net.peers.handler_registry import Router
from hypercache.net.peers.shutdown import SHUTTING_DOWN
from hypercache.wire import SCHEMA, Decoder, ErrorCode, Extension, encode_extended
from hypercache.wire.header import frame
from hypercache.wire.messages import Goodbye, Heartbeat, LanePause, ReplicateData
from tests.framework.custom_links import declared
from tests.net.peers.stubs import Handler, extend, linked, peer_factory

Slow, SlowDone = declared("Slow", 0x90, answer=0x91, data=(bytes, b"")), declared("SlowDone", 0x91, data=(bytes, b""))
Quick, QuickDone = declared("Quick", 0xA0, answer=0xA1), declared("QuickDone", 0xA1)
PLUGINS = SCHEMA.extended([Slow, SlowDone], "slow 1.0").extended([Quick, QuickDone], "quick 1.0")


class Member:
    """A member's link over an in-memory transport. The handler of Slow waits."""

    def __init__(self, *, is_member=True, **settings):
        self.clock, self.waiting = Clock(), []
        factory = peer_factory(clock=self.clock, **settings)
        factory.router = Router(PLUGINS, [Handler(Slow.TYPE, self._wait), Handler(Quick.TYPE, lambda *_: QuickDone())])
        self.link, self.wire = linked(factory)
        self.link.member = is_member
        extend(self.link)
        self._decoder = Decoder(PLUGINS)
        self._decoder.extended = True

    def _wait(self, context, message):
        self.waiting.append(Deferred())
        return self.waiting[-1]

    def receive(self, message, count=1):
        self.link.dataReceived(b"".join(encode_extended(message, Extension(number + 1)) for number in range(count)))

    def sent(self):
        self.clock.advance(0)
        data = b"".join(self.wire.writes)
        self.wire.writes.clear()
        return [event.message for event in self._decoder.feed(data)]

    def block(self):
        self.wire.full = True
        self.link.send(Heartbeat(1, 0, 0))
        self.sent()


@pytest.mark.parametrize("is_member", [True, False])
def test_waiting_handlers_stop_the_reading_only_of_a_non_members_link(is_member, monkeypatch):
    monkeypatch.setattr("hypercache.net.peers.responder.LANE_RUNNING_MAX_BYTES", KIB)
    member = Member(is_member=is_member)
    member.receive(Slow(), 1500)
    assert (member.link.reading, member.link.responses_pending) == (is_member, 1500)
    for waiter in member.waiting:
        waiter.callback(SlowDone())
    assert (member.sent(), member.link.reading, member.link.responses_pending) == ([SlowDone()] * 1500, True, 0)


@pytest.mark.parametrize(("limit", "value"), [("REQUESTS_MAX_COUNT", 3), ("LANE_RUNNING_MAX_BYTES", 3 * KIB)])
def test_plugin_of_an_earlier_release_is_refused_at_its_limit_and_others_are_served(monkeypatch, limit, value):
    monkeypatch.setattr(f"hypercache.net.peers._lanes.{limit}", value)
    member = Member()
    member.receive(Slow(bytes(KIB)), 4)
    member.receive(Quick())
    refusal, response = member.sent()
    assert (refusal.error_code, response, len(member.waiting)) == (ErrorCode.RATE_LIMITED, QuickDone(), 3)
    member.waiting[0].callback(SlowDone())
    member.receive(Slow())
    assert len(member.waiting) == 4


def test_receiver_pauses_a_plugin_from_its_limit_to_half_of_it_and_refuses_nothing(monkeypatch):
    monkeypatch.setattr("hypercache.net.peers._lanes.REQUESTS_MAX_COUNT", 4)
    member = Member()
    member.link.peer_has_lanes = True
    member.receive(Slow(), 5)
    assert (member.sent(), len(member.waiting)) == ([LanePause(Slow.TYPE, True, id=Slow.ID)], 5)
    for waiter in member.waiting[:2]:
        waiter.callback(SlowDone())
    assert member.sent() == [SlowDone()] * 2
    member.waiting[2].callback(SlowDone())
    assert member.sent() == [LanePause(Slow.TYPE, False, id=Slow.ID), SlowDone()]


def test_paused_lane_holds_its_messages_but_not_its_responses():
    member = Member()
    member.receive(Slow())
    member.link.dataReceived(encode_extended(LanePause(Slow.TYPE, True)))
    for message in (Slow(), Quick()):
        member.link.send(message)
    member.waiting[0].callback(SlowDone())
    assert member.sent() == [Quick(), SlowDone()]
    member.link.dataReceived(encode_extended(LanePause(Slow.TYPE, False)))
    assert member.sent() == [Slow()]


def test_producers_of_the_link_get_a_turn_while_a_lane_has_a_backlog():
    member, turns = Member(), []
    producer = SimpleNamespace(pauseProducing=list, resumeProducing=lambda: turns.append(member.link.writable))
    member.link.register_producer(producer)
    member.block()
    for _ in range(5):
        member.link.send(Slow(bytes(MIB)))
    for _ in range(3):
        member.link.outgoing.resumeProducing()
        assert len(member.sent()) == 1
    assert turns == [True] * 3


def test_large_response_is_not_queued_with_the_large_messages_of_the_cluster():
    member = Member()
    member.receive(Slow())
    member.waiting[0].callback(SlowDone(bytes(17 * MIB)))
    assert (member.link.departures.waiting_bytes, member.link.lanes.has_large) == (0, True)


def test_large_message_starts_when_a_stream_becomes_free():
    member = Member(streams_max=1)
    stream = member.link.open_stream()
    member.link.send(Slow(bytes(17 * MIB)))
    member.clock.advance(0)
    assert not member.wire.writes
    stream.finish()
    member.clock.advance(0)
    assert member.wire.writes


def test_large_message_of_a_stream_is_fragmented_on_it_only_if_the_peer_knows_that():
    member = Member()
    stream = member.link.open_stream()
    member.link.send_on(stream, Slow(bytes(17 * MIB)))
    assert (stream.full, member.link.lanes.has_large) == (False, True)


@pytest.mark.parametrize(("reason", "is_sent"), [(SHUTTING_DOWN, True), ("its credentials have expired", False)])
def test_only_a_node_that_stops_sends_goodbye_before_a_large_message_is_confirmed(reason, is_sent):
    member = Member()
    member.link.send(Slow(bytes(17 * MIB)))
    member.link.retire(reason)
    assert member.link.meters.meter(Goodbye.TYPE).sent == is_sent


def test_unauthenticated_peer_learns_nothing_from_a_malformed_message():
    member = Member()
    link, wire = linked(member.link.factory)
    link.decoder.authenticated = False
    link.dataReceived(frame(1, Slow.TYPE, b"\xc1"))
    assert ([error.message for error in wire.events()], wire.disconnecting) == (["malformed message"], True)


def test_pending_requests_of_a_plugin_are_counted_apart(monkeypatch):
    monkeypatch.setattr("hypercache.net.peers.sender.REQUESTS_MAX_COUNT", 3)
    member = Member()
    outcomes = []
    numbers = [member.link.ask(Slow(), lambda _, outcome: outcomes.append(outcome)) for _ in range(3)]
    with pytest.raises(BusyError):
        member.link.ask(Slow(), print)
    for message in (Quick(), Heartbeat(1, 0, 0)):
        member.link.ask(message, print)
    member.link.dataReceived(encode_extended(SlowDone(), Extension(numbers[0], reply=True)))
    member.link.ask(Slow(), print)
    assert outcomes == [SlowDone()]


def test_backlog_of_a_plugin_is_limited_and_overtaken_and_does_not_stop_the_reading(monkeypatch):
    monkeypatch.setattr("hypercache.net.peers._lanes.LANE_FRAMES_MAX_BYTES", 12 * MIB)
    member, large, write = Member(), Slow(bytes(MIB)), ReplicateData(1, 0, "", b"k", b"v")
    member.block()
    for _ in range(12):
        member.link.send(large)
    with pytest.raises(BusyError, match="this plug-in's messages"):
        member.link.send(large)
    member.link.send(Quick())
    member.link.send(write)
    assert (member.sent(), member.link.reading) == ([], True)
    member.wire.drain()
    assert member.sent() == [write, large, Quick(), *[large] * 11]


def test_responses_beyond_the_limit_become_errors(monkeypatch):
    monkeypatch.setattr("hypercache.net.peers._lanes.LANE_FRAMES_MAX_BYTES", MIB)
    member = Member()
    member.receive(Slow(), PENDING_ANSWERS_MAX_COUNT)
    member.block()
    for waiter in member.waiting[:2]:
        waiter.callback(SlowDone(bytes(MIB)))
    member.wire.drain()
    refusal, response = member.sent()
    assert (refusal.error_code, response) == (ErrorCode.MESSAGE_TOO_LARGE, SlowDone(bytes(MIB)))


def test_goodbye_follows_the_messages_in_a_lane():
    member = Member()
    member.block()
    member.link.send(Slow())
    member.link.retire("done")
    member.wire.drain()
    assert [type(message) for message in member.sent()] == [Slow, Goodbye]
