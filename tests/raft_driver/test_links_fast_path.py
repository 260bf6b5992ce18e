"""Raft messages between a link and the driver, on the compiled and the Python path."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.errors import MalformedMessageError
from hypercache.limits import PENDING_ANSWERS_MAX_COUNT
from hypercache.raft import Outbound
from hypercache.raft_driver.links import SENDERS, Links, RaftHandler
from hypercache.wire import ErrorCode, Extension
from hypercache.wire.extension import encode_extended
from hypercache.wire.messages import (
    AppendEntries,
    AppendResponse,
    Goodbye,
    LogEntry,
    Propose,
    ReadIndex,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
)
from tests.net.peers.stubs import codes, extend, linked, peer_factory
from tests.net.peers.test_fast_path import cut, kind

if TYPE_CHECKING:
    from hypercache.wire import Message

__all__ = ["kind"]

PEER = 2
APPEND = AppendEntries(3, PEER, 4, 3, 4, (LogEntry(3, 1, b"entry"),))
LONG = AppendEntries(3, PEER, 5, 3, 4, (LogEntry(3, 1, bytes(100_000)),))
DONE = AppendResponse(3, True, 5, 3)


class Member:
    """One end of a link. Records the messages that reach its driver."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.steps: list[tuple[int, Message, int]] = []
        self.fault: Exception | None = None
        self.links = Links(lambda node: self.link, self.step, 5.0)
        handlers: list[Any] = [RaftHandler(request, self.links) for request in SENDERS]
        self.factory = peer_factory(*handlers, clock=self.clock)
        self.link, self.wire = linked(self.factory)
        extend(self.link)
        self.link.member, self.link.node_id = True, PEER

    def step(self, sender: int, message: Message, exchange: int) -> None:
        if self.fault is not None:
            raise self.fault
        self.steps.append((sender, message, exchange))

    def hear(self, *numbered: tuple[int, Message], reply: bool = False, most: int = 1 << 30) -> None:
        for piece in cut(b"".join(encode_extended(message, Extension(number, reply)) for number, message in numbered), 1, most):
            self.link.dataReceived(piece)

    def say(self, *outbounds: Outbound) -> list[tuple[int | None, Message]]:
        """Send and flush messages, and return those written."""
        for outbound in outbounds:
            self.links.send(outbound)
        self.links.flush()
        events: list[Any] = self.wire.events()
        return [(each.extension.exchange, each.message) for each in events]


@pytest.fixture
def member(kind: str) -> Member:
    return Member()


@pytest.mark.parametrize("most", [1 << 30, 50])
def test_requests_reach_the_driver_in_order_and_are_answered_in_any_order(member: Member, most: int) -> None:
    asked: list[Message] = [APPEND, LONG, VoteRequest(4, PEER, 5, 3), Propose(PEER, 1, 1, b"data"), ReadIndex(9)]
    member.hear(*enumerate(asked, 11), most=most)
    assert [(sender, message) for sender, message, _ in member.steps] == [(PEER, message) for message in asked]
    assert member.link.responses_pending == 5
    read = ReadIndexResponse(0, 0, 9, 4)
    said = member.say(Outbound(PEER, read, member.steps[4][2], True), Outbound(PEER, DONE, member.steps[0][2], True))
    assert (said, member.link.responses_pending) == ([(15, read), (11, DONE)], 3)
    meter = member.factory.metrics.meter
    assert (meter(APPEND.TYPE).received, meter(APPEND.TYPE).handling.count, meter(DONE.TYPE).sent) == (2, 1, 1)


def test_first_response_of_a_type_is_written_by_the_same_flush(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    member.hear((11, APPEND))
    monkeypatch.setattr(AppendResponse, "LAYOUT", None)
    assert member.say(Outbound(PEER, DONE, member.steps[0][2], True)) == [(11, DONE)]


def test_requests_keep_their_order_and_responses_carry_the_core_exchange_number(member: Member) -> None:
    asked: list[Message] = [APPEND, LONG, APPEND, TimeoutNow(3, 1)]
    said = member.say(*(Outbound(PEER, message, exchange, False) for exchange, message in enumerate(asked, 21)))
    assert [message for _, message in said] == asked
    numbers: list[Any] = [number for number, _ in said]
    member.hear((numbers[2], DONE), (numbers[0], DONE), (numbers[0], DONE), (numbers[1], ReadIndexResponse(0, 0, 1, 1)), reply=True)
    assert member.steps == [(PEER, DONE, 23), (PEER, DONE, 21)]
    assert (member.factory.metrics.unexpected_answers, member.factory.metrics.meter(APPEND.TYPE).round_trips.count) == (2, 2)


def test_unanswered_request_times_out(member: Member) -> None:
    member.say(Outbound(PEER, APPEND, 1, False))
    member.clock.pump([0.5] * 9)
    assert len(member.link.exchanges) == 1
    member.clock.pump([0.5] * 3)
    assert len(member.link.exchanges) == 0


def test_raft_messages_overtake_the_queue_of_a_stalled_peer(member: Member) -> None:
    member.wire.full = True
    for _ in range(2):
        member.link.send(Propose(1, 1, 1, b"data"))
        member.clock.advance(0)
    assert len(member.say(Outbound(PEER, APPEND, 1, False))) == 1
    member.wire.drain()
    assert [type(message) for _, message in member.say()] == [AppendEntries, Propose]


@pytest.mark.parametrize(
    ("sender", "fault", "code", "stays"),
    [
        (7, None, ErrorCode.NOT_AUTHORIZED, False),
        (PEER, MalformedMessageError("so"), ErrorCode.MALFORMED_MESSAGE, False),
        (PEER, ZeroDivisionError(), ErrorCode.INTERNAL_ERROR, True),
    ],
)
def test_refused_request_is_answered_once(member: Member, sender: int, fault: Exception | None, code: int, stays: bool) -> None:
    member.link.node_id, member.fault = sender, fault
    member.hear((1, APPEND))
    member.clock.advance(0)
    assert codes([message for _, message in member.say()]) == [code]
    assert (member.link.usable, member.link.responses_pending, member.steps) == (stays, 0, [])
    member.links.stop()
    member.clock.advance(0)
    assert member.say() == []


def test_messages_from_non_members_are_refused(member: Member) -> None:
    member.hear((1, APPEND))
    member.link.member = False
    member.hear((2, APPEND))
    assert (len(member.steps), codes([message for _, message in member.say()])) == (1, [ErrorCode.NOT_AUTHORIZED])


def test_reading_pauses_while_too_many_responses_are_pending(member: Member) -> None:
    member.hear(*((number, ReadIndex(number)) for number in range(1, PENDING_ANSWERS_MAX_COUNT + 1)))
    assert member.wire.producerState == "paused"
    member.say(*(Outbound(PEER, ReadIndexResponse(0, 0, 1, 1), exchange, True) for _, _, exchange in member.steps[:600]))
    assert member.wire.producerState == "producing"


def test_link_closes_after_the_last_response_on_goodbye(member: Member) -> None:
    member.hear((1, APPEND))
    member.link.dataReceived(encode_extended(Goodbye(0, "bye")))
    assert not member.wire.disconnecting
    assert member.say(Outbound(PEER, DONE, member.steps[0][2], True))[-1] == (1, DONE)
    assert member.wire.disconnecting
