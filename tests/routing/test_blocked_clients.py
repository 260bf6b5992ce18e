"""Blocking commands on local and remote keys."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.resp.execution._limits import BLOCKED_SLICE_COUNT, BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from hypercache.resp.replies import bulks
from hypercache.slots import slot_of
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, Context, RouterNet

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.routing.routes import Node


class Link:
    """Link stub that delivers key-ready notifications to a node."""

    outgoing = departures = SimpleNamespace(writable=True, waiting_bytes=0)
    is_late = reports_positions = ended = False
    held_bytes = 0

    def __init__(self, node: Node) -> None:
        self.told = node.server.channels.key_ready

    def carries(self, message_type: int) -> int:
        return 1 << 20


def waiting_net(nodes: int = 2, *, replicas: int = 1, primary: int = 0) -> RouterNet:
    """Return a cluster whose nodes support blocking commands."""
    net = RouterNet(nodes, replicas=replicas, primary=primary)
    for node in net.nodes.values():
        node.server.waiting = WaitQueues(node.server, net.clock)
        node.server.local.fill_leases = FillLeaseIssuer(net.clock, node.server.rng)
        node.server.channels.remote.notify_node = lambda link, *what: net.clock.callLater(LATENCY_SECONDS, link.told, *what)
        for wire in node.wires.values():
            wire.context = Context()
            wire.context.link = Link(node)
    return net


def keys_of(net: RouterNet, node: int, count: int) -> list[bytes]:
    """Return `count` keys whose primary is `node`."""
    primaries = net.view(1).primaries
    return [key for number in range(20 * count) if primaries[slot_of(key := b"%d" % number)] == node][:count]


def pass_time(net: RouterNet, seconds: float) -> None:
    net.clock.pump([LATENCY_SECONDS] * round(seconds / LATENCY_SECONDS))


@pytest.mark.parametrize("asked", [1, 2])
def test_blocked_clients_are_served_fifo_for_local_and_remote_keys(asked: int) -> None:
    net = waiting_net()
    key = net.key_of(1)
    clients = [net.nodes[asked].client() for _ in range(5)]
    for number, client in enumerate(clients):
        client.session.client_id = number + 1
        client.send(request("BLPOP", key, 0))
        pass_time(net, 0.01)
    pusher = net.nodes[1].client()
    assert pusher.run("RPUSH", key, "0", "1", "2") == b":3\r\n"
    pass_time(net, 0.5)
    assert pusher.run("RPUSH", key, "3") == b":1\r\n"
    pass_time(net, 0.5)
    assert [client.replies() for client in clients] == [*(bulks([key, b"%d" % number]) for number in range(4)), b""]


@pytest.mark.parametrize("after", [0.1, BLOCKED_SLICE_SECONDS + 0.5, 2 * BLOCKED_SLICE_SECONDS + 0.5])
def test_remote_push_wakes_the_client_promptly_after_any_wait(after: float) -> None:
    net = waiting_net()
    key = net.key_of(1)
    client = net.nodes[2].client()
    client.send(request("BLPOP", key, 0))
    pass_time(net, after)
    net.nodes[1].client().run("RPUSH", key, "v")
    pass_time(net, 0.05)
    assert client.replies() == bulks([key, b"v"])


@pytest.mark.parametrize("slices", [1, 2, 3])
@pytest.mark.parametrize("asked", [1, 2])
def test_deleting_a_stream_unblocks_group_readers_but_not_xread(asked: int, slices: int) -> None:
    net = waiting_net()
    key = net.key_of(1)
    reader, other = (net.nodes[asked].client() for _ in range(2))
    writer = net.nodes[1].client()
    writer.run("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
    reader.send(request("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", key, ">"))
    other.send(request("XREAD", "BLOCK", 0, "STREAMS", key, "$"))
    pass_time(net, 0.05)
    writer.run("DEL", key)
    pass_time(net, slices * BLOCKED_SLICE_SECONDS + 0.05)
    assert reader.replies().startswith(b"-NOGROUP No such key")
    assert other.replies() == b""
    writer.run("XADD", key, "5-1", "f", "v")
    pass_time(net, 0.05)
    assert b"5-1" in other.replies()


def test_remote_xread_block_sends_few_messages() -> None:
    net = waiting_net()
    key = net.key_of(1)
    writer, reader = net.nodes[1].client(), net.nodes[2].client()
    writer.run("XADD", key, "1-1", "f", "v")
    reader.send(request("XREAD", "BLOCK", 0, "STREAMS", key, "$"))
    pass_time(net, 10)
    assert len(net.nodes[2].wires[1].frames) < 12
    writer.run("XADD", key, "2-1", "f", "v")
    pass_time(net, 0.05)
    assert b"2-1" in reader.replies()


def test_waiters_for_different_types_on_one_key_are_each_served() -> None:
    net = waiting_net()
    key = net.key_of(1)
    first, second = (net.nodes[2].client() for _ in range(2))
    first.send(request("BLPOP", key, 0))
    second.send(request("BZPOPMIN", key, 0))
    pass_time(net, 0.05)
    writer = net.nodes[1].client()
    for command, client in ((("ZADD", key, 1, "m"), second), (("RPUSH", key, "v"), first)):
        writer.run(*command)
        pass_time(net, 0.2)
        assert client.replies().startswith(b"*")


@pytest.mark.slow
def test_thousands_of_remote_waits_leave_no_pending_requests() -> None:
    net = waiting_net()
    for key in keys_of(net, 1, 1200):
        net.nodes[2].client().send(request("BLPOP", key, 0))
    pass_time(net, 0.1)
    wire = net.nodes[2].wires[1]
    assert wire.answered == len(wire.frames)
    assert len(wire.frames) < 1200 + 1200 // BLOCKED_SLICE_COUNT + 2


@pytest.mark.medium
def test_remote_subscriptions_are_renewed_in_batches() -> None:
    net = waiting_net()
    keys = keys_of(net, 1, 6 * BLOCKED_SLICE_COUNT + 1)
    for key in keys:
        net.nodes[2].client().send(request("BLPOP", key, 0))
    pass_time(net, 0.1)
    waiting: Any = net.nodes[2].server.waiting
    asked: list[list[bytes]] = []
    waiting._subscriptions.subscribe = lambda store, key, kind, *, again: asked[-1].append(key)
    for _ in range(round((BLOCKED_SLICE_SECONDS + 1) / LATENCY_SECONDS)):
        asked.append([])
        net.clock.advance(LATENCY_SECONDS)
    assert [key for some in asked for key in some] == keys
    assert max(map(len, asked)) == BLOCKED_SLICE_COUNT


@pytest.mark.parametrize("asked", [1, 2])
def test_push_racing_a_timeout_is_delivered_or_stays_in_the_list(asked: int) -> None:
    net = waiting_net()
    key = net.key_of(1)
    pusher = net.nodes[1].client()
    for before in range(12):
        client = net.nodes[asked].client()
        client.send(request("BLPOP", key, "0.1"))
        pass_time(net, 0.1 - before * LATENCY_SECONDS)
        pusher.run("RPUSH", key, "v")
        pass_time(net, 0.1)
        got = client.replies()
        left = pusher.run("LPOP", key)
        assert (got == bulks([key, b"v"])) != (left == b"$1\r\nv\r\n"), f"pushed {before} ms before: {got!r}, {left!r}"
        assert got


def test_second_key_goes_to_the_next_client_while_the_first_pops_another() -> None:
    net = waiting_net()
    key = net.key_of(1)
    one, other = b"{%b}1" % key, b"{%b}2" % key
    first, second = (net.nodes[2].client() for _ in range(2))
    first.send(request("BLPOP", one, other, 0))
    second.send(request("BLPOP", other, 0))
    pass_time(net, 0.1)
    for each in (one, other):
        net.nodes[1].client().run("RPUSH", each, "v")
    pass_time(net, 0.1)
    assert [first.replies(), second.replies()] == [bulks([one, b"v"]), bulks([other, b"v"])]


class Majority:
    """Reply barrier that delays replies, as a quorum store does."""

    def __init__(self, net: RouterNet, seconds: float) -> None:
        self._net = net
        self._seconds = seconds

    def hold(self, entries: object, requests: object, done: Callable[[str | None], None]) -> bool:
        self._net.clock.callLater(self._seconds, done, None)
        return True


def test_entry_added_while_a_reply_awaits_quorum_goes_to_the_next_client() -> None:
    net = waiting_net(1)
    node = net.nodes[1]
    writer = node.client()
    writer.run("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    readers = [node.client() for _ in range(2)]
    for number, reader in enumerate(readers):
        reader.send(request("XREADGROUP", "GROUP", "g", number, "COUNT", 1, "BLOCK", 0, "STREAMS", "s", ">"))
    node.store.guard = Majority(net, 0.05)
    for number in (1, 2):
        node.client().send(request("XADD", "s", f"{number}-1", "f", "v"))
        pass_time(net, 0.01)
    pass_time(net, 0.2)
    assert [b"%d-1" % number in reader.replies() for number, reader in enumerate(readers, 1)] == [True, True]


@pytest.mark.parametrize("after", [2, 3])
def test_push_at_the_new_primary_wakes_the_client_promptly(after: int) -> None:
    net = waiting_net(3, replicas=3)
    heirs = net.view(1, gone={1}).primaries
    key = next(key for key in keys_of(net, 1, 50) if heirs[slot_of(key)] == after)
    client = net.nodes[2].client()
    client.send(request("BLPOP", key, 0))
    pass_time(net, 0.1)
    net.change(gone={1}, version=2)
    for node in net.nodes.values():
        node.server.waiting.moved()
    pass_time(net, 0.01)
    net.nodes[after].client().run("RPUSH", key, "v")
    pass_time(net, 0.05)
    assert client.replies() == bulks([key, b"v"])
