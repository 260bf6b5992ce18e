"""Redis Cluster clients (`Session.clustered`): per-node results and MOVED redirects."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.resp.replies import OK, QUEUED, array, bulk, integer, nil
from hypercache.resp.reply_scanner import elements
from hypercache.routing._limits import EMPTYING_SLICE_COUNT
from hypercache.slots import SLOTS, slot_of
from tests.resp.exchange import request
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from tests.routing.routes import Client

KEYS = {b"key:%d" % number for number in range(100)}


def clustered(net: RouterNet, node: int) -> Client:
    client = net.nodes[node].client()
    client.session.clustered = True
    return client


def filled(replicas: int = 3) -> RouterNet:
    """Return three nodes with 100 keys, each stored on all of its replicas."""
    net = RouterNet(3, replicas=replicas)
    view = net.view(1)
    for key in KEYS:
        for node in view.holders(slot_of(key), replicas):
            net.nodes[node].store.put(key, b"x")
    return net


def scanned(client: Client, *options: str | int) -> list[bytes]:
    found: list[bytes] = []
    cursor = b"0"
    while True:
        next_cursor, batch = elements(client.run("SCAN", cursor, *options))
        found += elements(batch)
        cursor = next_cursor.split(b"\r\n")[1]
        if cursor == b"0":
            return found


def count(reply: bytes) -> int:
    return int(reply[1:-2])


def test_per_node_results_add_up_to_the_whole_keyspace() -> None:
    net = filled()
    clients = [clustered(net, node) for node in net.nodes]
    assert sum(count(client.run("DBSIZE")) for client in clients) == len(KEYS)
    assert sorted(key for client in clients for key in elements(client.run("KEYS", "*"))) == sorted(map(bulk, KEYS))
    assert sorted(key for client in clients for key in scanned(client, "COUNT", 7)) == sorted(map(bulk, KEYS))
    for node, client in enumerate(clients, 1):
        key = client.run("RANDOMKEY").split(b"\r\n")[1]
        assert net.view(1).primaries[slot_of(key)] == node
    # For other clients, each node reports the whole cluster.
    for node in net.nodes.values():
        assert node.client().run("DBSIZE") == integer(len(KEYS))
        assert sorted(scanned(node.client())) == sorted(map(bulk, KEYS))


def test_the_keyspace_in_info_adds_up_too() -> None:
    net = filled()
    net.nodes[2].client().run("EXPIRE", net.key_of(2), 100)
    net.nodes[2].client().run("SET", net.key_of(2, 5), "x", "EX", 100)
    lines = [clustered(net, node).run("INFO", "keyspace").split(b"db0:")[1].split(b",") for node in net.nodes]
    assert sum(int(line[0].removeprefix(b"keys=")) for line in lines) == count(net.nodes[1].client().run("DBSIZE"))
    assert [int(line[1].removeprefix(b"expires=")) for line in lines] == [0, 2, 0]


def test_key_of_another_node_returns_moved() -> None:
    net = filled()
    client = clustered(net, 1)
    own, other = net.key_of(1), net.key_of(2)
    assert client.run("GET", own) == bulk(b"x")
    assert client.run("SET", other, "y") == client.run("GET", other) == b"-MOVED %d 127.0.0.1:7002\r\n" % slot_of(other)
    sent = request("GET", own) + request("GET", other) + request("PING") + request("GET", own)
    assert client.raw(sent) == bulk(b"x") + b"-MOVED %d 127.0.0.1:7002\r\n" % slot_of(other) + b"+PONG\r\n" + bulk(b"x")
    # Commands of other clients are forwarded.
    assert net.nodes[1].client().run("GET", other) == bulk(b"x")


def test_readonly_serves_reads_at_a_replica_and_redirects_writes() -> None:
    net = filled()
    client = clustered(net, 1)
    other = net.key_of(2)
    client.run("READONLY")
    assert client.run("GET", other) == bulk(b"x")
    assert client.run("SET", other, "y").startswith(b"-MOVED")
    client.run("READWRITE")
    assert client.run("GET", other).startswith(b"-MOVED")


@pytest.mark.parametrize("nodes", [1, 3])
def test_multi_key_commands_require_one_slot_at_any_cluster_size(nodes: int) -> None:
    net = RouterNet(nodes)
    client = clustered(net, 1)
    one, two = net.key_of(1), net.key_of(1, 1)
    for command in (("MGET", one, two), ("MSET", one, "1", two, "2"), ("DEL", one, two), ("RENAME", one, two)):
        assert client.run(*command) == b"-CROSSSLOT Keys in request don't hash to the same slot\r\n"
    assert client.run("DBSIZE") == integer(0)
    tagged = [b"{%b}%d" % (one, number) for number in range(3)]
    assert client.run("MSET", tagged[0], "1", tagged[1], "2") == OK
    assert elements(client.run("MGET", *tagged)) == [bulk(b"1"), bulk(b"2"), nil(2)]
    assert client.run("DEL", *tagged) == integer(2)


@pytest.mark.parametrize("nodes", [1, 3])
def test_transaction_requires_one_slot(nodes: int) -> None:
    net = RouterNet(nodes)
    client = clustered(net, 1)
    one, two = net.key_of(1), net.key_of(1, 1)
    same = b"{%b}" % one
    assert client.run("WATCH", one) == OK
    for command, reply in (
        (("MULTI",), OK),
        (("SET", one, 1), QUEUED),
        (("INCR", same), QUEUED),
        (("EXEC",), array([OK, integer(1)])),
    ):
        assert client.run(*command) == reply
    for command in (("MULTI",), ("SET", one, 2), ("SET", two, 2)):
        client.run(*command)
    assert client.run("EXEC").startswith(b"-CROSSSLOT")
    assert client.run("GET", one) == bulk(b"1")


def test_queueing_a_remote_key_returns_moved_and_aborts_the_transaction() -> None:
    net = RouterNet(2)
    client = clustered(net, 1)
    client.run("MULTI")
    assert client.run("SET", net.key_of(1), 1) == QUEUED
    assert client.run("SET", net.key_of(2), 1).startswith(b"-MOVED")
    assert client.run("MGET", net.key_of(1), net.key_of(1, 1)).startswith(b"-CROSSSLOT")
    assert client.run("EXEC").startswith(b"-EXECABORT")
    assert client.run("GET", net.key_of(1)) == nil(2)


@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
def test_flush_empties_only_the_nodes_primary_slots(command: str) -> None:
    net = filled(replicas=1)
    assert clustered(net, 2).run(command) == OK
    assert [len(node.store) == 0 for node in net.nodes.values()] == [False, True, False]
    assert clustered(net, 2).run("DBSIZE") == integer(0)
    assert count(net.nodes[2].client().run("DBSIZE")) == len(net.nodes[1].store) + len(net.nodes[3].store) > 0
    assert [clustered(net, node).run(command) for node in (1, 3)] == [OK] * 2
    assert net.nodes[2].client().run("DBSIZE") == integer(0)


def test_large_flushall_is_incremental_and_covers_all_stores() -> None:
    net = RouterNet(2)
    one, other = clustered(net, 1), net.nodes[1].client()
    primaries = net.view(1).primaries
    own = [key for number in range(5 * EMPTYING_SLICE_COUNT) if primaries[slot_of(key := b"%d" % number)] == 1]
    tagged = [b"%d{%b}" % (number, own[0]) for number in range(2 * EMPTYING_SLICE_COUNT)]
    for key in own + tagged:
        net.nodes[1].store.put(key, b"x")
    assert other.run("SELECT", 3) == OK
    assert other.run("SET", net.key_of(1), "x") == OK
    one.send(request("FLUSHALL"))
    assert one.replies() == b""
    assert len(net.nodes[1].store) == len(own + tagged) - EMPTYING_SLICE_COUNT
    assert one.raw(b"") == OK
    assert len(net.nodes[1].store) == 0
    assert other.run("DBSIZE") == integer(0)


@pytest.mark.parametrize("released", [True, False])
def test_a_flush_skips_no_slot_that_is_held_while_it_runs(released: bool) -> None:
    net = RouterNet(2)
    client, store = clustered(net, 1), net.nodes[1].store
    primaries = net.view(1).primaries
    for number in range(5 * EMPTYING_SLICE_COUNT):
        if primaries[slot_of(key := b"%d" % number)] == 1:
            store.put(key, b"x")
    client.send(request("FLUSHDB"))
    slots: Any = SimpleNamespace(waiting=bytearray(b"\1" * SLOTS), waiting_of=lambda _: slots.waiting)
    net.nodes[1].router._waiting_slots = slots
    net.clock.pump([0.01] * 10)
    assert client.replies() == b""
    if released:
        slots.waiting = None
        assert (client.raw(b""), len(store)) == (OK, 0)
    else:
        assert client.raw(b"").startswith(b"-TRYAGAIN")


def test_flush_covers_the_whole_store_if_it_has_a_storage_tier() -> None:
    net = filled(replicas=1)
    for node in net.nodes.values():
        node.store.backing = Tier()
    assert clustered(net, 2).run("FLUSHALL") == OK
    assert [len(node.store) for node in net.nodes.values()] == [0, 0, 0]


class Tier:
    """Storage tier stub."""

    solo = False

    def keeps(self, slot: int, key: bytes) -> bool:
        """Report that no key has an unwritten change."""
        return False


def test_hello_and_info_report_the_ports_mode() -> None:
    net = RouterNet(1)
    for client, mode in ((net.nodes[1].client(), b"standalone"), (clustered(net, 1), b"cluster")):
        assert bulk(b"mode") + bulk(mode) in client.run("HELLO")
        assert b"redis_mode:%b\r\n" % mode in client.run("INFO", "server")
