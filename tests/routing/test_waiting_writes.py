"""Forwarded writes under backpressure: the remote client waits too, and its command order is preserved."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.limits import FORWARD_BATCH_BYTES, FORWARD_TIMEOUT_SECONDS
from hypercache.resp.replies import OK, bulk, integer
from hypercache.routing._limits import FORWARD_WAITS_MAX_COUNT
from hypercache.slots import SLOTS, slot_of
from hypercache.storage_tier.write_behind.blocked_writes import BlockedWrites
from tests.resp.exchange import request
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.table import Command


class WriteGate:
    """Backpressure stub that admits `open` more writes and holds no replies."""

    def __init__(self, clock: Any, timeout: float = 1000.0) -> None:
        self.open = 0
        self.room = BlockedWrites(timeout=timeout, trouble=lambda: "it is down", clock=clock)

    def hold(self, entries: object, requests: object, done: object) -> bool:
        return False

    def admits(self, store: object, entry: Command) -> bool:
        if "write" not in entry.flags:
            return True
        if self.open:
            self.open -= 1
            return True
        return False

    def wait(
        self, store: object, entry: Command, size: int, until: float, done: Callable[[str | None], None], *, fetches: bool
    ) -> None:
        self.room.wait(lambda: self.open > 0, done, size=size, until=until)


def write_gate(net: RouterNet, timeout: float = 1000.0) -> WriteGate:
    store = net.nodes[2].store
    store.guard = store.pressure = gate = WriteGate(net.clock, timeout)
    return gate


def test_remote_client_waits_longer_than_the_forward_timeout() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    gate = write_gate(net)
    client = net.nodes[1].client()
    # Each read sees exactly the writes before it.
    client.send(b"".join(request("SET", key, number) + request("GET", key) for number in range(5)))
    for _ in range(5):
        net.clock.pump([0.01] * int(2 * FORWARD_TIMEOUT_SECONDS * 100))
        assert client.replies() == b""
        gate.open = 1
    assert client.raw(b"") == b"".join(OK + bulk(b"%d" % number) for number in range(5))


def test_remote_client_gets_the_reason_for_a_refused_write() -> None:
    net = RouterNet(2)
    write_gate(net, timeout=12.0)
    client = net.nodes[1].client()
    before = net.clock.seconds()
    reply = client.run("SET", net.key_of(2), "v")
    assert reply.startswith(b"-OOM ") and reply.endswith(b": it is down\r\n")
    assert 12 <= net.clock.seconds() - before < 15


def test_blocked_write_is_not_retried_forever() -> None:
    net = RouterNet(2)
    gate = write_gate(net)
    client = net.nodes[1].client()
    client.send(request("SET", net.key_of(2), "v"))
    for _ in range(2 * FORWARD_WAITS_MAX_COUNT):
        net.clock.pump([0.1] * 10)
        # Other writes use up any free capacity.
        gate.room.poll()
    assert client.replies().startswith(b"-OOM node 2 ")


def test_nothing_overtakes_a_blocked_large_command() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    gate = write_gate(net)
    client = net.nodes[1].client()
    half = bytes(FORWARD_BATCH_BYTES // 2)
    client.send(request("SET", key, half * 2) + b"".join(request("APPEND", key, half) + request("STRLEN", key) for _ in range(3)))
    # Admit one write at a time, whichever arrives first.
    replies = b""
    for _ in range(4):
        net.clock.pump([0.01] * int(FORWARD_TIMEOUT_SECONDS * 100))
        gate.open = 1
        replies += client.replies()
    expected = OK + b"".join(integer(len(half) * count) * 2 for count in (3, 4, 5))
    assert replies + client.raw(b"") == expected


class Everything:
    """Source stub that never loads anything."""

    def prepare(self, *arguments: object) -> bool:
        return False


def test_nothing_overtakes_a_blocked_command_whose_slot_moved_away_and_back() -> None:
    net = RouterNet(2, replicas=2)
    node = net.nodes[2]
    gate = write_gate(net)
    node.store.source = Everything()
    key, other = net.key_of(2), net.key_of(2, 1)
    client = node.client()
    client.send(b"".join(request("SET", each, number) for number in (1, 2) for each in (other, key)))
    net.change(gone={2}, version=2, nodes=[2])
    gate.open = 2
    gate.room.poll()
    assert not gate.open
    net.change(version=3)
    gate.open = 100
    assert client.raw(b"") == OK * 4
    assert client.run("GET", key) == bulk(b"2")


class FakeWaitingSlots:
    """A stub of `WaitingSlots`."""

    def __init__(self, *keys: bytes) -> None:
        self.waiting: bytearray | None = bytearray(SLOTS)
        for key in keys:
            self.waiting[slot_of(key)] = 1

    def waiting_of(self, store: str) -> bytearray | None:
        return self.waiting


@pytest.mark.parametrize("asked", [1, 2])
def test_nothing_overtakes_a_command_that_waits_for_the_slot_of_another_key(asked: int) -> None:
    net = RouterNet(2)
    late, key = net.key_of(2), net.key_of(2, 1)
    slots: Any = FakeWaitingSlots(late)
    net.nodes[2].router._waiting_slots = slots
    client = net.nodes[asked].client()
    client.send(request("MSET", late, "1", key, "1") + request("SET", key, "2"))
    net.clock.pump([0.01] * 10)
    assert client.replies() == b""
    slots.waiting = None
    assert client.raw(b"") == OK * 2
    assert client.run("GET", key) == bulk(b"2")


def test_a_command_that_has_waited_checks_for_a_stall_before_it_runs() -> None:
    net = RouterNet(2)
    key, node = net.key_of(2), net.nodes[2]
    slots: Any = FakeWaitingSlots(key)
    node.router._waiting_slots = slots
    client = node.client()
    client.send(request("SET", key, "1"))
    held, slots.waiting = slots.waiting, None
    # A slow command that waited ahead of it has stalled the node again.
    client.session.keyspace.before_advance = lambda: setattr(slots, "waiting", held)
    net.clock.pump([0.01] * 10)
    assert len(node.store) == 0
    client.session.keyspace.before_advance = lambda: None
    slots.waiting = None
    assert client.raw(b"") == OK
