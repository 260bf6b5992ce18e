"""Messages that exceed a frame, over whole links: they travel in parts, and are never half there."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hypercache.errors import BusyError, DeadlineError, LinkLostError, MessageTooLargeError
from hypercache.limits import MIB, TRANSFER_MIN_BYTES, TRANSFERS_MAX_COUNT
from hypercache.net.streams.fragments import ReassemblyBudget
from hypercache.wire import Capability, ErrorCode, Extension, More
from hypercache.wire.events import Extended
from hypercache.wire.extension import Part, encode_extension
from hypercache.wire.header import EXTENDED_VERSION, frame
from hypercache.wire.messages import Command, CommandReply, Heartbeat, ReplicateData, ReplicateResponse
from tests.net.peers.stubs import DONE, Handler, linked, peer_factory

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink
    from tests.net.peers.stubs import Wire

FRAME = 2048


class Pair:
    """Two sides of one link, and what lies between them."""

    def __init__(self, handle: Any = lambda context, message: DONE, *, capabilities: int = 0x78) -> None:
        self.clock = Clock()
        self.got: list[Any] = []

        def take(context: Any, message: ReplicateData) -> Any:
            self.got.append((context, message))
            return handle(context, message)

        self.near, self.near_wire = self._side(peer_factory(clock=self.clock), capabilities, dialled=True)
        handlers = (Handler(ReplicateData.TYPE, take), Handler(Command.TYPE, take))
        self.far, self.far_wire = self._side(peer_factory(*handlers, clock=self.clock), capabilities)
        self.answers: list[Any] = []

    def _side(self, factory: Any, capabilities: int, *, dialled: bool = False) -> tuple[PeerLink, Wire]:
        link, wire = linked(factory, dialled=dialled)
        link.establish(Capability(capabilities), None, FRAME)
        link.member = True
        return link, wire

    def ask(self, value: bytes, extension: Extension | None = None) -> None:
        self.send(ReplicateData(1, 0, "", b"k", value), extension)

    def command(self, data: bytes) -> None:
        self.send(Command(2, 0, "", data))

    def send(self, message: Any, extension: Extension | None = None) -> None:
        self.near.ask(message, lambda number, answer: self.answers.append(answer), extension=extension)

    def move(self) -> bool:
        """Have one round of what was written arrive; return whether there was anything."""
        self.clock.advance(0)
        moved = False
        for wire, link in ((self.near_wire, self.far), (self.far_wire, self.near)):
            data = b"".join(wire.writes)
            wire.writes.clear()
            if data:
                moved = True
                link.dataReceived(data)
        return moved

    def settle(self) -> None:
        while self.move():
            pass


def test_a_request_and_an_answer_that_exceed_a_frame_arrive_whole() -> None:
    pair = Pair(lambda context, message: CommandReply(message.commands[::-1]))
    data = bytes(range(256)) * 200
    pair.send(Command(2, 0, "", data), Extension(stamp=5 << 64 | 1, more=More(follows=3)))
    pair.settle()
    ((context, message),) = pair.got
    assert message.commands == data
    assert (context.stamp, context.extension.more) == (5 << 64 | 1, More(follows=3))
    assert pair.answers == [CommandReply(data[::-1])]
    assert pair.near.factory.parts.held == pair.far.factory.parts.held == 0
    assert not len(pair.near.streams) + len(pair.far.streams), "their streams have ended"


def test_what_is_sent_behind_a_long_message_does_not_wait_for_it() -> None:
    pair = Pair()
    pair.ask(bytes(MIB))
    pair.ask(b"short")
    pair.move()
    pair.move()
    assert [message.value for _, message in pair.got] == [b"short"]
    pair.settle()
    assert [len(message.value) for _, message in pair.got] == [5, MIB]
    assert pair.answers == [DONE, DONE]


def test_of_a_message_that_was_not_whole_when_the_link_was_lost_nothing_is_left() -> None:
    pair = Pair()
    pair.ask(bytes(MIB))
    pair.move()
    assert pair.far.factory.parts.held > MIB
    for link in (pair.near, pair.far):
        link.connectionLost(Failure(ConnectionLost()))
    assert pair.far.factory.parts.held == 0
    assert not pair.got
    (answer,) = pair.answers
    assert isinstance(answer, LinkLostError)


def test_where_all_links_hold_too_much_the_peer_is_told_to_come_again_and_stops_sending() -> None:
    pair = Pair()
    pair.far.factory.parts = ReassemblyBudget(2 * MIB)
    pair.far.factory.parts.held = MIB + 1
    pair.ask(bytes(MIB))
    pair.settle()
    assert not pair.got
    assert [answer.status for answer in pair.answers] == [2], "retry later"
    assert sum(map(len, pair.far_wire.writes)) == 0
    pair.far.factory.parts.held = 0
    pair.ask(bytes(MIB))
    pair.settle()
    assert len(pair.got) == 1, "the next one begins anew"


def test_an_answer_without_room_is_no_answer_since_what_was_asked_may_have_been_done() -> None:
    pair = Pair(lambda context, message: CommandReply(bytes(MIB)))
    pair.near.factory.parts = ReassemblyBudget(MIB)
    pair.near.factory.parts.held = 1
    pair.command(b"v")
    pair.settle()
    (answer,) = pair.answers
    assert isinstance(answer, DeadlineError)


def test_a_message_that_does_not_become_whole_in_time_is_dropped_and_the_link_stays() -> None:
    pair = Pair()
    pair.ask(bytes(MIB))
    pair.move()
    pair.far.check_time(pair.clock.seconds() + 10.9, 0)
    assert pair.far.factory.parts.held
    pair.far.check_time(pair.clock.seconds() + 11.1, 0)
    assert not pair.far.factory.parts.held
    pair.settle()
    assert not pair.got
    pair.ask(b"short")
    pair.settle()
    assert len(pair.got) == 1


def test_an_answer_that_has_begun_to_arrive_is_waited_for() -> None:
    pair = Pair(lambda context, message: CommandReply(bytes(4 * MIB)))
    pair.command(b"v")
    for _ in range(4):
        pair.move()
    assert not pair.answers
    assert pair.near.exchanges.expire(pair.clock.seconds() + 13) == 0
    assert pair.near.exchanges.expire(pair.clock.seconds() + 15) == 1


def part(stream: int, offset: int, total: int, body: bytes, message_type: int = ReplicateData.TYPE) -> bytes:
    more = More(part=Part(1, offset, total))
    return frame(EXTENDED_VERSION, message_type, encode_extension(Extension(9, stream=stream, more=more), body))


@pytest.mark.parametrize(
    "data",
    [
        part(1, 0, 9, b"1234") + part(1, 5, 9, b"5678"),
        part(1, 0, 2, b"123"),
        part(1, 0, 9, b"1", Heartbeat.TYPE),
        part(1, 0, 3, b"123"),
    ],
)
def test_parts_that_make_no_message_end_the_link(data: bytes) -> None:
    pair = Pair()
    pair.far.dataReceived(data)
    assert pair.far_wire.disconnecting
    assert not pair.got


def test_strangers_send_nothing_in_parts() -> None:
    pair = Pair()
    pair.far.member = False
    pair.far.dataReceived(part(1, 0, 9, b"1234"))
    assert pair.far_wire.disconnecting


def test_a_link_has_so_many_messages_under_way_at_most() -> None:
    pair = Pair()
    for number in range(TRANSFERS_MAX_COUNT + 1):
        pair.far.dataReceived(part(2 * number + 1, 0, 9, b"1234"))
    answers = [event.message for event in pair.far_wire.events() if isinstance(event, Extended)]
    assert [answer for answer in answers if isinstance(answer, ReplicateResponse)] == [
        ReplicateResponse(2, ErrorCode.RATE_LIMITED & 0xFF)
    ]
    assert pair.far.factory.parts.held == 9 * TRANSFERS_MAX_COUNT


def test_a_stream_that_the_peer_gives_up_fails_what_was_on_its_way_as_not_done() -> None:
    pair = Pair()
    pair.ask(bytes(8 * MIB))
    pair.move()
    for stream_id in list(pair.far.streams._open):
        pair.far.streams._open[stream_id].reset(5)
    pair.settle()
    (answer,) = pair.answers
    assert isinstance(answer, BusyError)


def test_a_peer_without_streams_is_told_that_a_message_is_too_long() -> None:
    pair = Pair(capabilities=Capability.STAMPS)
    with pytest.raises(MessageTooLargeError):
        pair.ask(bytes(MIB))


def test_what_is_long_travels_in_parts_however_long_a_frame_may_be() -> None:
    factory = peer_factory(clock=Clock())
    link, _ = linked(factory)
    link.establish(Capability(0x78), None, 64 * MIB)
    assert link.longest[ReplicateData.TYPE] == TRANSFER_MIN_BYTES
    link, _ = linked(factory)
    link.establish(Capability(0x78) & ~Capability.MULTIPLEXING, None, 64 * MIB)
    assert link.longest[ReplicateData.TYPE] == 64 * MIB


def test_a_peer_that_takes_what_it_is_sent_is_not_silent() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    wire.full = True
    link.outgoing.put(bytes(1000))
    clock.advance(10)
    assert link.silence(clock.seconds()) == 10
    wire.drain()
    assert link.silence(clock.seconds()) == 0
