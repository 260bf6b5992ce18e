"""Forwarding under invalid input and oversized requests: other clients are not affected."""

import random
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from hypercache.limits import FORWARD_BATCH_BYTES, FORWARD_REPLIES_BYTES, FORWARD_TIMEOUT_SECONDS, PEER_OUTPUT_PAUSE_BYTES
from hypercache.resp.replies import OK, bulk, integer
from hypercache.routing import forwarding
from hypercache.wire import ErrorCode
from hypercache.wire.messages import Command, CommandReply, GenericError
from tests.resp.exchange import request
from tests.routing.routes import Context, Node, RouterNet

MIB = 1 << 20


class Link:
    """Stub of the link on which commands arrive."""

    def __init__(self, longest: int) -> None:
        self.outgoing = self.departures = self
        self.writable = self.connected_now = self.usable = True
        self.is_late = self.reports_positions = False
        self.waiting_bytes = self.held_bytes = 0
        self.longest = longest

    def carries(self, message_type: int) -> int:
        assert message_type == CommandReply.TYPE
        return self.longest


class OverLink(Context):
    """Peer context with a link."""

    def __init__(self, longest: int = 64 * MIB) -> None:
        self.link: Any = Link(longest)


def handled(node: Node, data: bytes, store: str = "default") -> Any:
    """Handle a Command frame and return the response."""
    context: Any = Context()
    answer = node.handler.handle(context, Command(2, 0, store, data))
    if isinstance(answer, Deferred):
        responses: list[Any] = []
        answer.addBoth(responses.append)
        node.net.clock.pump([0.01] * 600)
        return responses[0]
    return answer


# Invalid commands


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\r\n",
        b"\0" * 100,
        b"*2\r\n$3\r\nGET\r\n",
        b"*2\r\n$3\r\nGET\r\n$-1\r\n",
        b"*99999999999\r\n",
        b"*2\r\n$3\r\nGET\r\n$99999999999\r\n",
        *(request(*words) for words in (("QUIT",), ("SELECT", 1), ("HELLO", 3), ("SHUTDOWN",), ("CLIENT", "PAUSE", 100_000))),
        request("hypercache.share", "flush", "all", "x"),
        request("hypercache.share", "flush", "all", "9" * 60),
        request("hypercache.share", "flush", "all", 1 << 127),
        request("hypercache.share", "keys", 1, -5, 1 << 50, "*"),
    ],
)
def test_invalid_commands_change_nothing_and_later_ones_run(data: bytes) -> None:
    node = RouterNet(1).nodes[1]
    assert handled(node, request("SET", "k", "v")) == CommandReply(OK)
    assert isinstance(handled(node, data), CommandReply)
    assert handled(node, request("GET", "k")) == CommandReply(bulk(b"v"))
    assert node.failures == []


@pytest.mark.medium
def test_random_bytes_are_harmless() -> None:
    node = RouterNet(1).nodes[1]
    rng = random.Random(5)
    for _ in range(2000):
        begun = rng.choice((b"", b"*2\r\n$3\r\nGET\r\n", b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % rng.randrange(-3, 40)))
        handled(node, begun + rng.randbytes(rng.randrange(60)))
    assert handled(node, request("SET", "k", "v") + request("GET", "k")) == CommandReply(OK + bulk(b"v"))
    assert node.failures == []


@pytest.mark.parametrize("store", ["", "nope", "db99999", "x" * 255])
def test_unknown_store_returns_stale_ring(store: str) -> None:
    answer = handled(RouterNet(1).nodes[1], request("GET", "k"), store)
    assert isinstance(answer, GenericError)
    assert answer.error_code == ErrorCode.STALE_RING


# Non-members


def test_command_refused_as_from_a_non_member_did_not_run() -> None:
    net = RouterNet(2)
    wire = net.nodes[1].wires[2]
    wire.context = type("Stranger", (Context,), {"member": False})
    client = net.nodes[1].client()
    assert client.run("INCR", net.key_of(2)).startswith(b"-CLUSTERDOWN ")
    client.send(request("INCR", net.key_of(2)))
    net.clock.advance(0.05)
    wire.context = Context()
    net.clock.pump([0.01] * round(100 * FORWARD_TIMEOUT_SECONDS))
    assert client.replies() == integer(1)


# Long replies


@pytest.mark.medium
def test_large_replies_arrive_in_order_in_bounded_frames() -> None:
    net = RouterNet(2)
    net.nodes[1].wires[2].context = OverLink()
    keys = [net.key_of(2, number) for number in range(20)]
    for key in keys:
        net.nodes[2].store.put(key, key.ljust(MIB))
    sizes: list[int] = []
    serve = net.nodes[2].handler.handle

    def noted(context: Any, message: Any) -> Any:
        answer: Any = serve(context, message)
        sizes.append(len(answer.replies))
        return answer

    net.nodes[2].handler.handle = noted  # type: ignore[method-assign]
    client = net.nodes[1].client()
    # A read must not see a later write of the same key.
    sent = b"".join(request("GET", key) + request("SET", key, "short") for key in keys)
    assert client.raw(sent) == b"".join(bulk(key.ljust(MIB)) + OK for key in keys)
    assert len(sizes) > 1
    assert max(sizes) < FORWARD_REPLIES_BYTES + 2 * MIB


def test_only_the_reply_over_the_link_limit_is_an_error() -> None:
    net = RouterNet(2)
    net.nodes[1].wires[2].context = OverLink(MIB)
    long, short = net.key_of(2), net.key_of(2, 1)
    net.nodes[2].store.put(long, bytes(2 * MIB))
    client = net.nodes[1].client()
    replies = client.raw(request("SET", short, "v") + request("GET", long) + request("GET", short))
    assert replies.startswith(OK + b"-ERR a reply of more than ")
    assert replies.endswith(b"\r\n" + bulk(b"v"))


@pytest.mark.medium
@pytest.mark.parametrize("longest", [MIB, 4 * MIB, pytest.param(64 * MIB, marks=pytest.mark.deterministic)])
def test_any_number_of_replies_arrive_if_each_fits_a_frame(longest: int) -> None:
    net = RouterNet(2)
    net.nodes[1].wires[2].context = OverLink(longest)
    keys = [net.key_of(2, number) for number in range(60)]
    for number, key in enumerate(keys):
        net.nodes[2].store.put(key, bytes((1 + number % 3) * longest // 4 if number % 2 else 10))
    client = net.nodes[1].client()
    expected = b"".join(bulk(bytes(net.nodes[2].store.get(key))) + OK for key in keys)
    sent = b"".join(request("GET", key) + request("SET", net.key_of(2, 100), "v") for key in keys)
    assert client.raw(sent) == expected


def test_commands_wait_for_a_writable_link_and_run_in_order() -> None:
    net = RouterNet(2)
    wire = net.nodes[1].wires[2]
    wire.context = OverLink()
    wire.context.link.writable = False
    key = net.key_of(2)
    first, second = net.nodes[1].client(), net.nodes[1].client()
    first.send(request("APPEND", key, "1"))
    second.send(request("APPEND", key, "2"))
    net.clock.pump([0.001] * 100)
    assert (first.replies(), second.replies(), net.nodes[2].store.contains(key)) == (b"", b"", False)
    wire.context.link.writable = True
    wire.context.link.waiting_bytes = PEER_OUTPUT_PAUSE_BYTES + 1
    net.clock.pump([0.001] * 100)
    assert (first.replies(), second.replies()) == (b"", b""), "a long reply is on its way in parts"
    wire.context.link.waiting_bytes = 0
    net.clock.pump([0.001] * 100)
    assert (first.replies(), second.replies()) == (integer(1), integer(2))


def test_commands_per_iteration_are_limited_by_the_links_output() -> None:
    net = RouterNet(2)
    wire = net.nodes[1].wires[2]
    wire.context = OverLink()
    key = net.key_of(2)
    net.nodes[2].store.put(key, bytes(3 * MIB))
    max_count = PEER_OUTPUT_PAUSE_BYTES // (3 * MIB) + 1
    running: list[bool] = []
    for _ in range(8):
        answer: Any = net.nodes[2].handler.handle(wire.context, Command(2, 0, "default", request("GET", key)))
        running.append(not isinstance(answer, Deferred))
    assert running == [True] * max_count + [False] * (8 - max_count)


def test_nothing_overtakes_a_fragmented_command() -> None:
    net = RouterNet(2)
    wire = net.nodes[1].wires[2]
    key = net.key_of(2)
    client = net.nodes[1].client()
    client.send(request("SET", key, bytes(FORWARD_BATCH_BYTES)) + request("APPEND", key, "x") + request("STRLEN", key))
    assert len(wire.frames) == 1
    net.clock.pump([0.001] * 10)
    length = FORWARD_BATCH_BYTES + 1
    assert client.replies() == OK + integer(length) + integer(length)
    # The client does not wait forever if the request is lost.
    wire.fault = "lost"
    client.send(request("SET", key, bytes(FORWARD_BATCH_BYTES)) + request("APPEND", key, "x"))
    net.clock.pump([0.1] * 200)
    assert client.gets_unknown()


def test_command_waiting_on_a_lost_link_never_runs() -> None:
    net = RouterNet(2)
    wire = net.nodes[1].wires[2]
    wire.context = OverLink()
    wire.context.link.writable = False
    key = net.key_of(2)
    client = net.nodes[1].client()
    client.send(request("SET", key, "v"))
    net.clock.pump([0.001] * 100)
    wire.context.link.connected_now = False
    wire.context.link.writable = True
    net.clock.pump([0.001] * 100)
    assert not net.nodes[2].store.contains(key)


def test_commands_beyond_the_limit_wait_and_reads_go_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "FORWARDS_MAX_COUNT", 1)
    net = RouterNet(2)
    key, clients = net.key_of(2), [net.nodes[1].client() for _ in range(4)]
    for client in clients[:3]:
        client.send(request("APPEND", key, "x"))
    clients[3].send(request("STRLEN", key))
    net.clock.pump([0.001] * 200)
    assert [client.replies() for client in clients] == [b":1\r\n", b":2\r\n", b":3\r\n", b":1\r\n"]


def test_large_commands_have_a_separate_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "FORWARD_MAX_BYTES", 2 * FORWARD_BATCH_BYTES)
    monkeypatch.setattr(forwarding, "FORWARD_LONG_MAX_BYTES", 8 * FORWARD_BATCH_BYTES, raising=False)
    net = RouterNet(2)
    key, other = net.key_of(2), net.key_of(2, 1)
    clients = [net.nodes[1].client() for _ in range(5)]
    value = bytes(3 * FORWARD_BATCH_BYTES)
    clients[0].send(request("SET", other, "v"))
    for client in clients[1:4]:
        client.send(request("SET", key, value))
    clients[4].send(request("SET", other, "w"))
    # The third large command exceeds the budget, and waits.
    assert net.nodes[1].router.forwarding.waiting == 4
    net.clock.pump([0.001] * 100)
    assert [client.replies() for client in clients] == [OK] * 5
    assert net.nodes[1].router.forwarding.waiting_bytes == 0
