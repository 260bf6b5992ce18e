"""Commands wait for the slots that a node has yet to take over."""

from typing import Any

import pytest

from hypercache.limits import FORWARD_RETRY_MAX_SECONDS
from hypercache.resp.replies import OK, bulk, integer
from hypercache.slots import SLOTS, slot_of
from tests.resp.exchange import request
from tests.routing.routes import RouterNet


class Waiting:
    """A stub of `WaitingSlots`, whose takeover the test ends."""

    def __init__(self, *keys: bytes) -> None:
        self.waiting: bytearray | None = bytearray(SLOTS)
        for key in keys:
            self.waiting[slot_of(key)] = 1

    def waiting_of(self, store: str) -> bytearray | None:
        return self.waiting


@pytest.fixture
def routed() -> tuple[RouterNet, bytes, bytes, Any]:
    """Return a two-node network, a key of node 2 that waits, one that is served, and the waiting slots."""
    net = RouterNet(2)
    late, there = net.key_of(2), net.key_of(2, 1)
    waiting: Any = Waiting(late)
    net.nodes[2].router._waiting_slots = waiting
    return net, late, there, waiting


@pytest.mark.parametrize("asked", [1, 2])
def test_only_commands_on_waiting_slots_wait(routed: Any, asked: int) -> None:
    net, late, there, waiting = routed
    clients = [net.nodes[asked].client() for _ in range(3)]
    clients[0].send(request("SET", late, "v"))
    clients[1].send(request("MSET", there, "v", late, "v"))
    net.clock.pump([0.001] * 500)
    assert [client.replies() for client in clients[:2]] == [b"", b""]
    assert not net.nodes[2].store.contains(late)
    assert clients[2].run("SET", there, "w") == OK
    waiting.waiting = None
    net.clock.pump([0.001] * round(2000 * FORWARD_RETRY_MAX_SECONDS))
    assert [client.replies() for client in clients[:2]] == [OK, OK]


class Disk:
    """Reply barrier that treats every write as already durable."""

    def hold(self, entries: object, requests: object, done: object) -> bool:
        return False


@pytest.mark.parametrize("asked", [1, 2])
def test_commands_also_wait_in_a_store_with_a_disk_barrier(routed: Any, asked: int) -> None:
    net, late, _, waiting = routed
    net.nodes[2].keyspace.guard_stores(lambda store: Disk())
    client = net.nodes[asked].client()
    client.send(request("SET", late, "v"))
    net.clock.pump([0.001] * 100)
    assert client.replies() == b""
    assert not net.nodes[2].store.contains(late)
    waiting.waiting = None
    net.clock.pump([0.001] * round(2000 * FORWARD_RETRY_MAX_SECONDS))
    assert client.replies() == OK


def test_store_wide_commands_wait_for_a_takeover(routed: Any) -> None:
    net, late, _, waiting = routed
    net.nodes[2].store.put(late, b"v")
    clients = [net.nodes[asked].client() for asked in (1, 2)]
    for client in clients:
        client.send(request("DBSIZE"))
    net.clock.pump([0.001] * 100)
    assert [client.replies() for client in clients] == [b"", b""]
    waiting.waiting = None
    net.clock.pump([0.001] * 100)
    assert [client.replies() for client in clients] == [integer(1)] * 2


def test_readonly_reads_do_not_wait_for_a_takeover(routed: Any) -> None:
    net, late, _, waiting = routed
    net.nodes[2].store.put(late, b"v")
    client = net.nodes[2].client()
    assert client.run("READONLY") == OK
    assert client.run("GET", late) == bulk(b"v")
    client.send(request("SET", late, "w"))
    net.clock.pump([0.001] * 100)
    assert client.replies() == b""
    waiting.waiting = None
    net.clock.pump([0.001] * 1000)
    assert client.replies() == OK
