"""Command routing: a command runs at its keys' primary, whichever node receives it."""

import pytest

from hypercache.limits import FORWARD_BATCH_BYTES, FORWARD_TIMEOUT_SECONDS
from hypercache.resp.array_reply import ArrayBuilder
from hypercache.resp.commands.keys import keyspace
from hypercache.resp.execution.engine import Engine
from hypercache.resp.replies import OK, bulk, integer
from hypercache.resp.reply_scanner import elements
from hypercache.routing._limits import REDIRECT_DELAY_SECONDS
from hypercache.slots import slot_of
from tests.net.tracing.recording import RecordingTracer
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, RouterNet


def test_key_is_written_and_read_at_its_primary_through_any_node() -> None:
    net = RouterNet(3)
    for node in net.nodes:
        key = net.key_of(node)
        for asked in net.nodes.values():
            client = asked.client()
            assert client.run("SET", key, node) == OK
            assert client.run("GET", key) == bulk(b"%d" % node)
        assert [other.store.contains(key) for other in net.nodes.values()] == [other == node for other in net.nodes]


def test_pipeline_is_forwarded_as_one_frame_per_node_and_answered_in_order() -> None:
    net = RouterNet(3)
    keys = [net.key_of(node, number) for number in range(4) for node in (1, 2, 3)]
    client = net.nodes[1].client()
    assert client.raw(b"".join(request("SET", key, key) for key in keys)) == OK * 12
    assert [len(wire.frames) for wire in net.nodes[1].wires.values()] == [1, 1]
    assert client.raw(b"".join(request("GET", key) for key in keys)) == b"".join(map(bulk, keys))
    assert [len(wire.frames) for wire in net.nodes[1].wires.values()] == [2, 2]


def test_commands_on_one_key_run_in_the_order_in_which_they_were_sent() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    client = net.nodes[1].client()
    sent = (
        request("SET", key, "1") + request("INCR", key) + request("APPEND", key, "x") + request("GET", key) + request("INCR", key)
    )
    assert client.raw(sent) == (OK + integer(2) + integer(2) + bulk(b"2x") + b"-ERR value is not an integer or out of range\r\n")


def test_connection_commands_keep_their_order_among_forwarded_ones() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    client = net.nodes[1].client()
    sent = request("SET", key, "a") + request("SELECT", 1) + request("SET", key, "b") + request("GET", key) + request("SELECT", 0)
    assert client.raw(sent + request("GET", key)) == OK * 3 + bulk(b"b") + OK + bulk(b"a")


@pytest.mark.medium
@pytest.mark.parametrize("asked", [1, 2, 3])
def test_commands_on_several_keys_are_split_and_joined(asked: int) -> None:
    net = RouterNet(3)
    keys = [net.key_of(node, number) for number in (0, 1) for node in (3, 1, 2)]
    client = net.nodes[asked].client()
    assert client.run("MSET", *(part for key in keys for part in (key, key))) == OK
    assert elements(client.run("MGET", *keys, "missing")) == [*map(bulk, keys), b"$-1\r\n"]
    assert client.run("EXISTS", *keys, *keys) == integer(12)
    assert client.run("TOUCH", *keys, "missing") == integer(6)
    assert client.run("DEL", *keys[:4]) == integer(4)
    assert client.run("UNLINK", *keys) == integer(2)


def test_single_slot_multi_key_commands_run_in_the_primarys_compiled_core(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    net = RouterNet(3)
    client = net.nodes[1].client()
    one, two, three = (b"%b{%b}" % (name, net.key_of(1)) for name in (b"a", b"b", b"c"))
    own, remote = net.key_of(1, 1), net.key_of(2)
    client.run("SADD", one, 1, 2)
    client.run("SADD", two, 2, 3)
    client.run("RPUSH", b"l" + one, "x", "y")
    asked: list[list[bytes]] = []
    run = Engine.run
    monkeypatch.setattr(Engine, "run", lambda self, requests, *rest: asked.extend(requests) or run(self, requests, *rest))
    assert client.run("SINTER", one, two) == b"*1\r\n$1\r\n2\r\n"
    assert client.run("SINTERCARD", 2, one, two) == integer(1)
    assert client.run("SUNIONSTORE", three, one, two) == integer(3)
    assert client.run("ZUNIONSTORE", three, 2, one, two) == integer(3)
    assert client.run("LMOVE", b"l" + one, b"l" + two, "left", "right") == bulk(b"x")
    assert client.run("RENAME", b"l" + one, b"l" + three) == OK
    assert asked == []
    for keys in ([one, own], [one, remote], [remote, one]):
        assert client.run("SINTER", *keys).startswith(b"-CROSSSLOT")
        assert client.run("ZUNIONSTORE", keys[0], 1, keys[1]).startswith(b"-CROSSSLOT")
    assert client.run("SINTER", remote, remote) == b"*0\r\n"
    assert len(asked) == 6


@pytest.mark.parametrize("asked", [1, 2, 3])
def test_split_command_with_a_missing_argument_is_refused_entirely(asked: int) -> None:
    net = RouterNet(3)
    keys = [net.key_of(node) for node in (1, 2, 3)]
    client = net.nodes[asked].client()
    for last in keys:
        others = [part for key in keys if key != last for part in (key, "1")]
        assert client.run("MSET", *others, last) == b"-ERR wrong number of arguments for 'mset' command\r\n"
    assert client.run("DBSIZE") == integer(0)


def test_other_commands_on_several_slots_are_refused() -> None:
    net = RouterNet(2)
    client = net.nodes[1].client()
    assert client.run("RENAME", net.key_of(1), net.key_of(2)).startswith(b"-CROSSSLOT ")
    assert client.run("MSETNX", net.key_of(1), "a", net.key_of(1, 1), "b").startswith(b"-CROSSSLOT ")
    assert client.run("MSETNX", "{a}1", "a", "{a}2", "b") == integer(1)


def test_standalone_node_accepts_cross_slot_commands() -> None:
    client = RouterNet(1).nodes[1].client()
    client.run("SET", "a", "1")
    assert client.run("RENAME", "a", "b") == OK


def test_keyspace_commands_combine_the_results_of_all_nodes() -> None:
    net = RouterNet(3)
    client = net.nodes[2].client()
    keys = {b"key:%d" % number for number in range(200)}
    client.raw(b"".join(request("SET", key, "x") for key in keys))
    assert client.run("DBSIZE") == integer(200)
    assert set(elements(client.run("KEYS", "*"))) == set(map(bulk, keys))
    assert set(elements(client.run("KEYS", "key:1?"))) == {bulk(b"key:1%d" % digit) for digit in range(10)}
    assert client.run("RANDOMKEY") in set(map(bulk, keys))


@pytest.mark.parametrize("gone", [(), (3,), (2, 3)])
def test_scatter_gather_finds_the_primaries_without_a_pass_over_all_slots(
    gone: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    net = RouterNet(3, replicas=2)
    node = net.nodes[1]
    node.ring.view = net.view(1, gone=gone)
    assert node.router.primary_nodes(node.store) == set(node.router.primaries(node.store))
    node.ring.view = net.view(1)
    # Without a list of slots, a pass over it would find no node.
    monkeypatch.setattr(node.router, "primaries", lambda store: ())
    net.nodes[2].store.put(net.key_of(2), b"x")
    assert node.client().run("DBSIZE") == integer(1)


@pytest.mark.medium
def test_node_with_a_provisional_ring_returns_no_partial_key_listing() -> None:
    net = RouterNet(3, replicas=2)
    client = net.nodes[1].client()
    keys = [net.key_of(node, number) for number in range(9) for node in (1, 2, 3)]
    assert client.raw(b"".join(request("SET", key, "x") for key in keys)) == OK * 27
    for node in net.nodes.values():
        # Replication is not simulated.
        for key in keys:
            node.store.put(key, b"x")
    doubter = net.nodes[1]
    doubter.ring.is_provisional, doubter.ring.view = True, net.view(1, gone=(3,))
    for command in (("KEYS", "*"), ("DBSIZE",), ("SCAN", "0", "COUNT", "100000")):
        assert client.run(*command).startswith(b"-TRYAGAIN"), command
    # Soon the others have the same ring.
    net.clock.callLater(0.5, setattr, net.nodes[2].ring, "is_provisional", True)
    net.clock.callLater(0.5, setattr, net.nodes[2].ring, "view", net.view(2, gone=(3,)))
    assert set(elements(client.run("KEYS", "*"))) == set(map(bulk, keys))
    assert client.run("DBSIZE") == integer(27)


def test_keys_is_fetched_from_each_node_in_small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyspace, "SHARE_KEYS_COUNT", 20)
    counts = []

    class Counted(ArrayBuilder):
        def add_reply(self, reply: bytes) -> None:
            counts.append(len(elements(reply)))
            super().add_reply(reply)

    monkeypatch.setattr(keyspace, "ArrayBuilder", Counted)
    net = RouterNet(3)
    client = net.nodes[2].client()
    keys = {b"key:%d" % number for number in range(2000)}
    client.raw(b"".join(request("SET", key, "x") for key in keys))
    found = elements(client.run("KEYS", "*"))
    assert len(found) == 2000
    assert set(found) == set(map(bulk, keys))
    assert sum(counts) == 2000
    assert max(counts) < 100


def test_replica_copies_are_not_counted() -> None:
    net = RouterNet(3, replicas=3)
    for node in net.nodes.values():
        for number in range(50):
            node.store.put(b"key:%d" % number, b"x")
    assert net.nodes[1].client().run("DBSIZE") == integer(50)
    assert len(elements(net.nodes[1].client().run("KEYS", "*"))) == 50


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("level", ["async", "quorum"])
def test_flushall_also_empties_stores_that_are_not_yet_defined(level: str, nodes: int) -> None:
    node = RouterNet(nodes).nodes[1]
    node.keyspace.begin_loading(None)
    undefined = node.keyspace.fill("books")
    assert undefined is not None
    undefined.put(b"k", b"v")
    node.keyspace.end_loading()
    assert node.client().run("FLUSHALL") == OK
    node.keyspace.define("books", maxmemory=0, policy=node.keyspace.policy, ttl_ms=0, level=level)
    assert not set(undefined.keys())
    undefined.put(b"new", b"v")
    assert set(undefined.keys()) == {b"new"}


def test_scan_returns_every_key_once_across_ring_changes() -> None:
    net = RouterNet(3, replicas=3)
    keys = [b"key:%d" % number for number in range(500)]
    for node in net.nodes.values():
        for key in keys:
            node.store.put(key, b"x")
    client = net.nodes[1].client()
    found: list[bytes] = []
    cursor = b"0"
    version = 1
    while True:
        cursor_reply, batch = elements(client.run("SCAN", cursor, "COUNT", 40))
        found += elements(batch)
        cursor = cursor_reply.split(b"\r\n")[1]
        version += 1
        net.change(gone={version % 3 + 1}, version=version)
        if cursor == b"0":
            break
    assert sorted(found) == sorted(map(bulk, keys))
    assert version > 5


@pytest.mark.medium
@pytest.mark.parametrize("options", [(), ("MATCH", "key:1*"), ("TYPE", "string")], ids=str)
@pytest.mark.parametrize("count", [0, 20, 2000])
def test_scan_call_count_is_proportional_to_the_key_count(count: int, options: tuple[str, ...]) -> None:
    net = RouterNet(3)
    client = net.nodes[1].client()
    for number in range(count):
        client.run("SET", f"key:{number}", "x")
    cursor, times = b"0", 0
    while not times or cursor != b"0":
        cursor_reply, batch = elements(client.run("SCAN", cursor, *options, "COUNT", 100))
        cursor = cursor_reply.split(b"\r\n")[1]
        times += 1
        assert len(elements(batch)) < 200
    assert count / 200 < times <= 1 + count / 50


def test_nodes_with_different_rings_do_not_count_a_slot_twice() -> None:
    net = RouterNet(2, replicas=2)
    for node in net.nodes.values():
        for number in range(100):
            node.store.put(b"key:%d" % number, b"x")
    net.change(gone={2}, version=2, nodes=[2])
    client = net.nodes[1].client()
    client.send(request("DBSIZE"))
    net.clock.advance(0.2)
    assert client.replies() == b""
    net.change(gone={2}, version=2, nodes=[1])
    assert client.raw(b"") == integer(100)


def test_flush_empties_all_nodes_and_later_writes_survive() -> None:
    net = RouterNet(3, replicas=2)
    for number, node in net.nodes.items():
        # The clock of node 3 is ten seconds ahead.
        node.keyspace.advance(net.now_ms() + (10_000 if number == 3 else 0))
        for each in range(50):
            node.store.put(b"key:%d" % each, b"x")
    client = net.nodes[1].client()
    assert client.run("FLUSHALL") == OK
    assert [len(node.store) for node in net.nodes.values()] == [0, 0, 0]
    keys = [net.key_of(node) for node in net.nodes]
    for key in keys:
        assert client.run("SET", key, "new") == OK
    floor = max(node.store.floor for node in net.nodes.values())
    for node in net.nodes.values():
        node.store.apply_flush(floor)
    assert [client.run("GET", key) for key in keys] == [bulk(b"new")] * 3


def test_command_is_retried_at_the_new_primary() -> None:
    net = RouterNet(3, replicas=3)
    key = net.key_of(2)
    # Node 1 does not know yet that node 2 has been replaced.
    net.change(gone={2}, version=2, nodes=[2, 3])
    client = net.nodes[1].client()
    client.send(request("SET", key, "x"))
    net.clock.advance(0.05)
    assert client.replies() == b""
    net.change(gone={2}, version=2, nodes=[1])
    assert client.raw(b"") == OK
    acting = net.view(1, gone={2}).primaries[slot_of(key)]
    assert net.nodes[acting].store.get(key) == b"x"
    assert net.nodes[2].store.get(key) is None


def test_nothing_overtakes_a_retried_large_command() -> None:
    net = RouterNet(3, replicas=3)
    key = net.key_of(2)
    # Node 2 does not yet consider itself the primary; it learns that while its refusal of the first command is in flight.
    net.change(gone={2}, version=2, nodes=[2])
    client = net.nodes[1].client()
    client.send(request("SET", key, bytes(FORWARD_BATCH_BYTES)) + request("APPEND", key, "x") + request("STRLEN", key))
    while not net.nodes[1].router.forwarding.answered:
        net.clock.advance(LATENCY_SECONDS)
    net.change(version=3)
    length = FORWARD_BATCH_BYTES + 1
    assert client.raw(b"") == OK + integer(length) * 2


def test_write_with_a_lost_response_is_not_retried() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    client = net.nodes[1].client()
    client.run("SET", key, 5)
    net.nodes[1].wires[2].fault = "unanswered"
    assert client.gets_unknown("INCR", key)
    assert net.nodes[2].store.get(key) == b"6"


def test_read_with_a_lost_response_is_retried() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    client = net.nodes[1].client()
    client.run("SET", key, 5)
    wire = net.nodes[1].wires[2]
    wire.fault = "unanswered"
    client.send(request("GET", key))
    net.clock.advance(2 * LATENCY_SECONDS)
    wire.fault = ""
    assert client.raw(b"") == bulk(b"5")


def test_unreachable_node_returns_clusterdown_after_the_timeout() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    wire = net.nodes[1].wires.pop(2)
    client = net.nodes[1].client()
    client.send(request("SET", key, "x"))
    net.clock.advance(0.5)
    assert client.replies() == b""
    net.nodes[1].wires[2] = wire
    assert client.raw(b"") == OK
    del net.nodes[1].wires[2]
    before = net.clock.seconds()
    assert client.run("SET", key, "y").startswith(b"-CLUSTERDOWN ")
    assert net.clock.seconds() - before <= FORWARD_TIMEOUT_SECONDS
    # Local keys are still served.
    assert client.run("SET", net.key_of(1), "y") == OK


def test_only_slots_without_a_live_replica_are_down() -> None:
    net = RouterNet(3)
    net.change(gone={3}, version=2)
    client = net.nodes[1].client()
    assert client.run("GET", net.key_of(3)).startswith(b"-CLUSTERDOWN Hash slot")
    assert client.run("MGET", net.key_of(1), net.key_of(3)).startswith(b"-CLUSTERDOWN ")
    assert client.run("DBSIZE").startswith(b"-CLUSTERDOWN ")
    assert client.run("SET", net.key_of(2), "x") == OK


def test_cluster_client_gets_moved() -> None:
    net = RouterNet(2)
    client = net.nodes[1].client()
    client.session.clustered = True
    key = net.key_of(2)
    assert client.run("SET", key, "x") == b"-MOVED %d 127.0.0.1:7002\r\n" % slot_of(key)
    assert client.run("SET", net.key_of(1), "x") == OK
    assert client.run("MGET", key, net.key_of(1)).startswith(b"-CROSSSLOT ")
    assert net.nodes[1].wires[2].frames == []


def test_no_redirect_to_a_node_that_would_redirect_back() -> None:
    net = RouterNet(3, replicas=2)
    client = net.nodes[1].client()
    client.session.clustered = True
    key = net.key_of(1)
    net.change(gone=[1], version=2, nodes=[1])
    client.send(request("SET", key, "x"))
    net.clock.advance(0.1)
    assert client.replies() == b"", "it was forwarded to a node that takes the first one for the primary"
    net.change(gone=[1], version=2)
    assert client.raw(b"") == OK
    net.clock.advance(REDIRECT_DELAY_SECONDS)
    assert client.run("GET", key).startswith(b"-MOVED ")


class WholeSource:
    """Source stub for a store with no missing keys."""

    def prepare(self, *_: object) -> bool:
        """Report that no load is needed."""
        return False


@pytest.mark.parametrize("source", [None, WholeSource()], ids=["memory alone", "a storage tier"])
def test_a_readonly_client_reads_from_the_replica_and_writes_at_the_primary(source: object) -> None:
    net = RouterNet(2, replicas=2)
    key = net.key_of(2)
    net.nodes[1].store.source = source
    net.nodes[1].store.put(key, b"replica")
    client = net.nodes[1].client()
    client.session.clustered = True
    assert client.run("GET", key).startswith(b"-MOVED ")
    assert client.run("READONLY") == OK
    assert client.run("GET", key) == bulk(b"replica")
    assert client.run("SET", key, "x").startswith(b"-MOVED ")
    assert client.run("READWRITE") == OK
    assert client.run("GET", key).startswith(b"-MOVED ")


def test_large_values_pass_and_binary_keys_are_kept() -> None:
    net = RouterNet(2)
    key = next(key for number in range(1000) if net.view(1).primaries[slot_of(key := b"\0\r\n%d" % number)] == 2)
    value = bytes(range(256)) * 8192
    client = net.nodes[1].client()
    assert client.run("SET", key, value) == OK
    assert client.run("GET", key) == bulk(value)


def test_clients_cannot_call_internal_commands() -> None:
    client = RouterNet(1).nodes[1].client()
    assert client.run("HYPERCACHE.SHARE", "FLUSH", "all", 1 << 120).startswith(b"-ERR unknown command")


def test_maxmemory_of_the_keys_primary_applies() -> None:
    net = RouterNet(2)
    client = net.nodes[1].client()
    net.nodes[2].store.put(b"held", b"v")
    net.nodes[2].keyspace.maxmemory = 1
    assert client.run("SET", net.key_of(2), "x").startswith(b"-OOM ")
    assert client.run("SET", net.key_of(1), "x") == OK


def test_node_without_a_ring_waits_for_it() -> None:
    net = RouterNet(2)
    net.change(gone={1, 2}, version=0)
    client = net.nodes[1].client()
    write_many = request("MSET", net.key_of(2), "x", net.key_of(1), "y")
    for command in (request("SET", net.key_of(2), "x"), request("DBSIZE"), write_many, request("FLUSHALL")):
        net.change(gone={1, 2}, version=0)
        client.send(command)
        net.clock.advance(0.3)
        assert client.replies() == b""
        net.change(version=1)
        assert not client.raw(b"").startswith(b"-")
    net.change(gone={1, 2}, version=0)
    assert client.run("GET", "x").startswith(b"-CLUSTERDOWN ")
    assert client.run("FLUSHALL").startswith(b"-CLUSTERDOWN ")


def test_command_is_sampled_only_at_the_clients_node() -> None:
    net = RouterNet(2)
    tracer = net.nodes[2].server.process.tracer = RecordingTracer(1)
    key = net.key_of(2)
    assert net.nodes[1].client().raw(request("SET", key, "v") + request("GET", key)) == OK + bulk(b"v")
    assert tracer.spans == []
    net.nodes[2].client().run("GET", key)
    assert [span.name for span in tracer.spans] == ["get"]
