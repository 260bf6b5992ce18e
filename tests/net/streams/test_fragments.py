"""Fragmentation of messages larger than a frame: they are delivered completely or not at all."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hypercache.errors import BusyError, DeadlineError, LinkLostError, MessageTooLargeError
from hypercache.limits import MIB
from hypercache.net.peers._limits import TRANSFER_MIN_BYTES, WRITE_TRANSFER_MIN_BYTES
from hypercache.net.streams._limits import TRANSFERS_MAX_COUNT
from hypercache.net.streams.fragments import ReassemblyBudget
from hypercache.wire import Capability, ErrorCode, Extension, More, Status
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
    """Both sides of one in-memory link."""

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
        """Deliver the pending writes once in each direction and return whether there were any."""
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


def test_fragmented_request_and_response_are_reassembled() -> None:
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


def test_short_message_overtakes_a_fragmented_one() -> None:
    pair = Pair()
    pair.ask(bytes(MIB))
    pair.ask(b"short")
    pair.move()
    pair.move()
    assert [message.value for _, message in pair.got] == [b"short"]
    pair.settle()
    assert [len(message.value) for _, message in pair.got] == [5, MIB]
    assert pair.answers == [DONE, DONE]


def test_link_loss_discards_a_partial_message() -> None:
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


def test_full_reassembly_budget_answers_retry_later_and_stops_the_sender() -> None:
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


def test_response_over_the_budget_fails_with_unknown_outcome() -> None:
    pair = Pair(lambda context, message: CommandReply(bytes(MIB)))
    pair.near.factory.parts = ReassemblyBudget(MIB)
    pair.near.factory.parts.held = 1
    pair.command(b"v")
    pair.settle()
    (answer,) = pair.answers
    assert isinstance(answer, DeadlineError)


def test_incomplete_message_times_out_and_the_link_stays_open() -> None:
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


def test_partial_response_extends_the_request_deadline() -> None:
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
def test_invalid_fragments_close_the_link(data: bytes) -> None:
    pair = Pair()
    pair.far.dataReceived(data)
    assert pair.far_wire.disconnecting
    assert not pair.got


def test_non_members_may_not_send_fragments() -> None:
    pair = Pair()
    pair.far.member = False
    pair.far.dataReceived(part(1, 0, 9, b"1234"))
    assert pair.far_wire.disconnecting


def test_concurrent_transfers_per_link_are_limited() -> None:
    pair = Pair()
    for number in range(TRANSFERS_MAX_COUNT + 1):
        pair.far.dataReceived(part(2 * number + 1, 0, 9, b"1234"))
    answers = [event.message for event in pair.far_wire.events() if isinstance(event, Extended)]
    assert [answer for answer in answers if isinstance(answer, ReplicateResponse)] == [
        ReplicateResponse(2, ErrorCode.RATE_LIMITED & 0xFF)
    ]
    assert pair.far.factory.parts.held == 9 * TRANSFERS_MAX_COUNT


def test_stream_reset_fails_the_request_as_not_executed() -> None:
    pair = Pair()
    pair.ask(bytes(8 * MIB))
    pair.move()
    for stream_id in list(pair.far.streams._open):
        pair.far.streams._open[stream_id].reset(5)
    pair.settle()
    (answer,) = pair.answers
    assert isinstance(answer, BusyError)


def test_message_too_large_for_a_peer_without_streams_raises() -> None:
    pair = Pair(capabilities=Capability.STAMPS)
    with pytest.raises(MessageTooLargeError):
        pair.ask(bytes(MIB))


def test_large_messages_are_fragmented_regardless_of_the_frame_limit() -> None:
    factory = peer_factory(clock=Clock())
    link, _ = linked(factory)
    link.establish(Capability(0x78), None, 64 * MIB)
    assert link.longest[CommandReply.TYPE] == TRANSFER_MIN_BYTES
    assert link.longest[Command.TYPE] == link.longest[ReplicateData.TYPE] == WRITE_TRANSFER_MIN_BYTES
    link, _ = linked(factory)
    link.establish(Capability(0x78) & ~Capability.MULTIPLEXING, None, 64 * MIB)
    assert link.longest[ReplicateData.TYPE] == 64 * MIB


def test_peer_that_drains_its_socket_is_not_silent() -> None:
    clock = Clock()
    link, wire = linked(peer_factory(clock=clock))
    wire.full = True
    link.outgoing.put(bytes(1000))
    clock.advance(10)
    assert link.silence(clock.seconds()) == 10
    wire.drain()
    assert link.silence(clock.seconds()) == 0


def with_memory(link: PeerLink, *, free: int, idle: int = 100 * MIB) -> None:
    link.factory.memory.fits, link.factory.memory.may_fit = free.__ge__, idle.__ge__


@pytest.mark.parametrize(("free", "promised", "is_taken"), [(MIB // 2, 0, False), (2 * MIB, 2 * MIB, False), (2 * MIB, 0, True)])
def test_a_single_change_is_retried_unless_it_fits(free: int, promised: int, *, is_taken: bool) -> None:
    pair = Pair()
    with_memory(pair.far, free=free)
    pair.far.factory.memory.promised_bytes = lambda: promised
    pair.ask(bytes(MIB))
    pair.settle()
    assert [answer.status for answer in pair.answers] == [Status.SUCCESS if is_taken else Status.RETRY_LATER]


@pytest.mark.parametrize(("idle", "code"), [(2 * MIB, ErrorCode.MESSAGE_TOO_LARGE), (4 * MIB, ErrorCode.RATE_LIMITED)])
def test_a_forwarded_command_fails_only_if_the_keys_leave_no_room_for_it(idle: int, code: ErrorCode) -> None:
    pair = Pair()
    with_memory(pair.far, free=MIB, idle=idle)
    pair.command(bytes(MIB))
    pair.settle()
    assert ([answer.error_code for answer in pair.answers], pair.got) == ([code], [])
