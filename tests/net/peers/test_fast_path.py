"""Compiled fast path for peer frames: same responses and metrics as Python, for any chunking."""

import random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from twisted.logger import capturedLogs

from hypercache.errors import DeadlineError, LinkLostError, MalformedMessageError
from hypercache.limits import LARGE_REPLY_BYTES
from hypercache.net.layers.stack import FrameLayer
from hypercache.resp.replies import OK, bulk
from hypercache.wire import Capability, Extension, More, events
from hypercache.wire.codes import CommandFlag
from hypercache.wire.extension import Trace, encode_extended
from hypercache.wire.messages import Command, CommandReply, GenericError, Heartbeat, KeepAlive, ReplicateData
from tests.core.handing_over import receive_frames_in_python
from tests.net.peers.stubs import extend, linked, peer_factory
from tests.resp.exchange import request
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.net.layers.stack import LinkView
    from hypercache.net.peers.protocol import PeerLink
    from tests.net.peers.stubs import Wire
    from tests.routing.routes import Node


@pytest.fixture(params=["python", "compiled", "layered"])
def kind(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Select the Python or the compiled frame path, the latter also with a frame layer."""
    name: str = request.param
    if name == "python":
        receive_frames_in_python(monkeypatch)
    if name == "layered":
        layer = SimpleNamespace(name="pass", order=50, capability=0, base_peers=True, layer=lambda link: FrameLayer())
        monkeypatch.setattr(Served, "layers", [layer])
    return name


class Served:
    """A node's side of a link to another member."""

    layers: Sequence[Any] = ()

    def __init__(self) -> None:
        self.net = RouterNet(1)
        self.node: Node = self.net.nodes[1]
        # On a busy machine any command can be slow, and logging it would send an OriginQuery.
        self.node.server.monitor.slow.threshold = -1
        self.factory = peer_factory(self.node.handler, clock=self.net.clock, layers=self.layers)  # type: ignore[arg-type]
        self.factory.wall = self.net.wall
        self.link: PeerLink
        self.wire: Wire
        self.link, self.wire = linked(self.factory)
        extend(self.link)
        self.link.member = True

    def read(self, *pieces: bytes) -> list[Any]:
        """Feed bytes to the link and return the messages it sent, as (request number, message)."""
        for piece in pieces:
            self.link.dataReceived(piece)
        self.net.clock.advance(0.01)
        found: list[Any] = self.wire.events()
        return [(each.extension.exchange, each.message) if isinstance(each, events.Extended) else each for each in found]


def command(number: int, *words: Any, flags: int = 0, store: str = "default", **more: Any) -> bytes:
    return encode_extended(Command(2, flags, store, request(*words)), Extension(number, **more))


def cut(data: bytes, seed: int, most: int) -> Iterable[bytes]:
    rng = random.Random(seed)
    at = 0
    while at < len(data):
        size = rng.randint(1, most)
        yield data[at : at + size]
        at += size


WRITE = ReplicateData(1, 0, "", b"k", b"v")
LONG = b"v" * (LARGE_REPLY_BYTES + 1)
TRACE = Trace(b"r" * 16, b"p" * 16, 1, (5,))
FRAMES = [
    command(1, "SET", "a", "1"),
    command(2, "GET", "a") + command(3, "INCR", "a"),
    encode_extended(WRITE, Extension(4)),
    command(5, "GET", "a", flags=CommandFlag.READ_REPLICA),
    command(6, "SET", "long", LONG),
    encode_extended(KeepAlive()),
    command(7, "GET", "long") + command(8, "STRLEN", "long"),
    encode_extended(WRITE, Extension(9, trace=TRACE)),
    command(10, "GET", "a", stamp=3 << 64 | 1),
    command(11, "GET", "a", store="none"),
    command(12, "GET", "a", more=More(view=1)),
    command(13, "LPUSH", "list", "x") + command(14, "GET", "list"),
    encode_extended(Command(2, 0, "default", b"*1\r\n$4\r\nNOPE\r\n"), Extension(15)),
    encode_extended(Command(2, 0, "default", request("GET", "long") * 40), Extension(16)),
    encode_extended(Command(3, 0, "db1", request("GET", "a")), Extension(17)),
    encode_extended(CommandReply(OK), Extension(18, True)),
    command(19, "DEL", "a"),
]
ANSWERED = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 19]


@pytest.mark.parametrize("most", [1 << 20, 5000, 40])
def test_responses_do_not_depend_on_chunking(kind: str, most: int) -> None:
    served = Served()
    found = served.read(*cut(b"".join(FRAMES), 3, most))
    assert [number for number, _ in found] == ANSWERED
    answers = dict(found)
    assert answers[3] == CommandReply(b":2\r\n")
    assert answers[7] == CommandReply(bulk(LONG))
    assert isinstance(answers[11], GenericError)
    assert answers[16] == CommandReply(bulk(LONG) * 40)
    assert answers[17] == CommandReply(b"_\r\n")
    assert served.link.connected_now
    figures = served.factory.metrics.message_stats()
    assert (figures["Command_received"], figures["CommandReply_sent"], figures["ReplicateData_received"]) == (16, 15, 2)
    assert served.factory.metrics.meter(Command.TYPE).handling.count == 16
    assert served.factory.metrics.unexpected_answers == 1
    assert served.factory.budget.held == 0


@pytest.mark.parametrize("most", [1 << 20, 40])
def test_responses_reach_their_requests_for_any_chunking(kind: str, most: int) -> None:
    served = Served()
    answers: dict[int, Any] = {}
    numbers = [served.link.ask(Command(2, 0, "default", request("GET", "a")), answers.__setitem__) for _ in range(20)]
    assert [number for number, _ in served.read()] == numbers
    late = numbers.pop()
    replies = {number: CommandReply(bulk(b"%d" % number * number)) for number in numbers}
    error = GenericError(1, 0, "no")
    frames = [encode_extended(replies[number], Extension(number, True)) for number in numbers[:-1]]
    frames.insert(5, encode_extended(Heartbeat(7, 9, 3), Extension(4)))
    frames.append(encode_extended(error, Extension(numbers[-1], True)))
    served.read(*cut(b"".join(frames), 4, most))
    assert answers == {**replies, numbers[-1]: error}
    assert served.factory.metrics.meter(CommandReply.TYPE).received == 18
    assert served.factory.metrics.meter(Command.TYPE).round_trips.count == 19
    served.net.clock.advance(60)
    assert isinstance(answers[late], DeadlineError | LinkLostError)


@pytest.mark.parametrize("place", [0, 3, 10, 14, 15, 30])
def test_corrupt_frame_closes_the_link_after_earlier_responses(kind: str, place: int) -> None:
    served = Served()
    damaged = bytearray(command(2, "SET", "a", "2"))
    damaged[place] ^= 0x40
    found = served.read(command(1, "SET", "a", "1") + bytes(damaged) + command(3, "SET", "a", "3"))
    assert found[0] == (1, CommandReply(OK))
    assert 3 not in dict(each for each in found if isinstance(each, tuple))
    assert served.wire.disconnecting
    assert served.node.client().run("GET", "a") == bulk(b"1")


def test_incomplete_frame_times_out(kind: str) -> None:
    served = Served()
    served.read(command(1, "SET", "a", LONG)[:-1])
    assert served.factory.budget.held == len(command(1, "SET", "a", LONG)) - 1
    served.net.clock.advance(9)
    assert not served.wire.disconnecting
    served.net.clock.advance(5)
    assert served.wire.disconnecting


@pytest.mark.medium
def test_non_member_is_refused(kind: str) -> None:
    served = Served()
    served.link.member = False
    ((number, answer),) = served.read(command(1, "SET", "a", "1"))
    assert (number, type(answer)) == (1, GenericError)


def test_responses_and_commands_wait_for_a_slow_reader(kind: str) -> None:
    served = Served()
    served.read(command(1, "SET", "long", LONG))
    served.wire.full = True
    served.read(command(2, "GET", "long"))
    assert served.read(command(3, "SET", "a", "1"), command(4, "GET", "long")) == []
    assert served.node.client().run("GET", "a") == b"$-1\r\n"
    served.wire.drain()
    served.net.clock.advance(0.01)
    assert served.read() == [(3, CommandReply(OK)), (4, CommandReply(bulk(LONG)))]


def test_closed_link_runs_no_commands(kind: str) -> None:
    served = Served()
    served.link.lose("enough")
    served.link.dataReceived(command(1, "SET", "a", "1"))
    assert served.node.client().run("GET", "a") == b"$-1\r\n"


def test_a_command_that_fails_is_answered_with_an_error(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    served = Served()
    served.read(command(1, "SET", "a", "1"))

    def advance(now_ms: int) -> None:
        raise ZeroDivisionError

    served.net.clock.advance(1)
    monkeypatch.setattr(served.node.keyspace, "advance", advance)
    ((number, answer),) = served.read(command(2, "GET", "a"))
    assert (number, type(answer)) == (2, GenericError)
    monkeypatch.undo()
    assert served.read(command(3, "GET", "a")) == [(3, CommandReply(bulk(b"1")))]


def test_store_and_resp_version_are_resolved_per_message(kind: str) -> None:
    served = Served()
    newer = encode_extended(Command(3, 0, "default", request("GET", "b")), Extension(4))
    found = served.read(command(1, "SET", "a", "1") + command(2, "GET", "a", store="db1") + command(3, "GET", "a") + newer)
    assert [answer.replies for _, answer in found] == [OK, b"$-1\r\n", bulk(b"1"), b"_\r\n"]
    served.read(command(5, "SET", "a", "old", store="db1"))
    del served.node.keyspace.stores["db1"]
    assert served.read(command(6, "GET", "a", store="db1")) == [(6, CommandReply(b"$-1\r\n"))]


def test_incomplete_command_does_not_leak_into_the_next_message(kind: str) -> None:
    served = Served()
    unfinished = encode_extended(Command(2, 0, "default", request("SET", "a", "1")[:-5]), Extension(1))
    assert served.read(unfinished + command(2, "GET", "a"))[1] == (2, CommandReply(b"$-1\r\n"))


def test_response_never_exceeds_the_peers_frame_limit(kind: str) -> None:
    served = Served()
    served.link, served.wire = linked(served.factory)
    served.link.establish(Capability.STAMPS, None, 8000)
    served.link.member = True
    served.node.store.put(b"a", bytes(9000))
    served.read(command(1, "GET", "a"))
    served.link.dataReceived(command(2, "GET", "a"))
    served.net.clock.advance(0.01)
    assert 0 < max(map(len, served.wire.writes)) < 8000


class Faulty(FrameLayer):
    """Rejects a frame that contains "bad", delays one that contains "late", and fails to send one that contains "boom"."""

    def __init__(self, link: LinkView) -> None:
        self._clock = link.clock

    def receive(self, frames: list[Any]) -> None:
        for frame in frames:
            if b"bad" in frame[1]:
                raise MalformedMessageError("a bad frame")
            if b"late" in frame[1]:
                self._clock.callLater(1, self.above.receive, [frame])
            else:
                self.above.receive([frame])

    def send(self, frames: list[Any]) -> None:
        if any(b"boom" in payload for _, payload in frames):
            raise ZeroDivisionError
        self.below.send([(kind, bytearray(payload)) for kind, payload in frames])


@pytest.fixture
def faulty(kind: str, monkeypatch: pytest.MonkeyPatch) -> Served:
    monkeypatch.setattr(Served, "layers", [*Served.layers, SimpleNamespace(order=60, capability=0, layer=Faulty)])
    return Served()


def test_frame_that_a_layer_rejects_closes_the_link_after_earlier_responses(faulty: Served) -> None:
    found = faulty.read(command(1, "SET", "a", "1") + command(2, "SET", "a", "bad") + command(3, "SET", "a", "3"))
    assert [(number, type(answer)) for number, answer in found] == [(1, CommandReply), (None, GenericError)]
    assert faulty.wire.disconnecting
    assert faulty.node.client().run("GET", "a") == bulk(b"1")


def test_frame_that_a_layer_delays_is_handled_later_with_the_hooks_of_a_read(faulty: Served) -> None:
    assert faulty.read(command(1, "SET", "a", "late") + command(2, "GET", "a")) == [(2, CommandReply(b"$-1\r\n"))]
    hooks: list[str] = []
    faulty.factory.before_responses = lambda: hooks.append("before")
    faulty.factory.after_read = lambda: hooks.append("after")
    faulty.net.clock.advance(1)
    assert faulty.read() == [(1, CommandReply(OK))]
    assert hooks == ["before", "after"]


def test_layer_that_fails_to_send_aborts_the_link(faulty: Served) -> None:
    with capturedLogs() as logged:
        assert faulty.read(command(1, "ECHO", "boom")) == []
    assert faulty.wire.aborted
    assert any(each.get("log_failure") and each["log_failure"].check(ZeroDivisionError) for each in logged)
