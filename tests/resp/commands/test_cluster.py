"""CLUSTER, READONLY, READWRITE, ASKING, WAIT."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import hiredis
import pytest
from twisted.internet.task import Clock

from hypercache.resp.topology import TopologyLink, TopologyNode, format_node_id, node_of, slot_ranges
from hypercache.resp.wait.progress import Copies
from hypercache.resp.wait.service import WaitService
from hypercache.slots import SLOTS, slot_of
from tests.resp.exchange import EngineClient
from tests.resp.topologies import FixedTopology

ONE, TWO, THREE = (format_node_id(node_id).decode() for node_id in (1, (1 << 64) - 1, 3))


def decode(answer: bytes) -> object:
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(answer)
    return reader.gets()


@pytest.fixture
def client() -> EngineClient:
    client = EngineClient()
    client.session.clustered = True
    client.server.cluster.topology = FixedTopology(
        1,
        [
            TopologyNode(1, "10.0.0.1", 6379, 7379, is_self=True),
            TopologyNode(3, "10.0.0.3", 6379, 7379, is_down=True, is_linked=False),
            TopologyNode((1 << 64) - 1, "10.0.0.2", 6380, 7380, is_suspected=True),
        ],
        [1] * 100 + [0] * 100 + [(1 << 64) - 1] * (SLOTS - 201) + [1],
        version=12,
        links=[TopologyLink(3, dialled=False, waiting_bytes=7)],
    )
    return client


def test_cluster_slots_lists_primaries_and_omits_unassigned_slots(client: EngineClient) -> None:
    assert decode(client.run("cluster", "slots")) == [
        [0, 99, ["10.0.0.1", 6379, ONE, []]],
        [200, SLOTS - 2, ["10.0.0.2", 6380, TWO, []]],
        [SLOTS - 1, SLOTS - 1, ["10.0.0.1", 6379, ONE, []]],
    ]


def test_shards_names_every_node_with_its_slots(client: EngineClient) -> None:
    client.run("hello", 3)
    shards = decode(client.run("cluster", "shards"))
    assert isinstance(shards, list)
    assert [(shard["slots"], shard["nodes"][0]["id"], shard["nodes"][0]["health"]) for shard in shards] == [
        ([0, 99, SLOTS - 1, SLOTS - 1], ONE, "online"),
        ([], THREE, "fail"),
        ([200, SLOTS - 2], TWO, "online"),
    ]


def test_nodes_has_a_line_for_each_node(client: EngineClient) -> None:
    assert decode(client.run("cluster", "nodes")) == (
        f"{ONE} 10.0.0.1:6379@7379 myself,master - 0 0 12 connected 0-99 16383\n"
        f"{THREE} 10.0.0.3:6379@7379 master,fail - 0 0 12 disconnected\n"
        f"{TWO} 10.0.0.2:6380@7380 master,fail? - 0 0 12 connected 200-16382\n"
    )


@pytest.mark.parametrize("library", ["", "go-redis(,go1.22)", "redis-py", "rueidis", "SE.Redis"])
def test_the_plain_port_is_a_standalone_server_to_every_library(library: str) -> None:
    client = EngineClient()
    client.run("client", "setinfo", "lib-name", library)
    for line in (
        "cluster info",
        "cluster slots",
        "cluster shards",
        "cluster nodes",
        "cluster keyslot a",
        "cluster forget x",
        "asking",
    ):
        assert client.run(*line.split()) == b"-ERR This instance has cluster support disabled\r\n"
    assert b"cluster_enabled:0" in client.run("info")
    assert client.run("sentinel", "masters").startswith(b"*1")
    client.session.clustered = True
    assert b"cluster_enabled:1" in client.run("info")


@pytest.mark.parametrize("subcommand", ["info", "myid", "nodes", "slots"])
def test_hypercache_cluster_shows_the_topology_at_the_plain_port(client: EngineClient, subcommand: str) -> None:
    expected = client.run("cluster", subcommand)
    client.session.clustered = False
    assert client.run("hypercache.cluster", subcommand) == expected


def test_a_script_gets_the_cluster_commands_of_its_callers_port(client: EngineClient) -> None:
    script = "return redis.call('cluster', 'keyslot', 'foo')"
    assert client.run("eval", script, 0) == b":12182\r\n"
    assert b"cluster support disabled" in EngineClient().run("eval", script, 0)


def test_info_says_that_slots_are_not_served(client: EngineClient) -> None:
    text = decode(client.run("cluster", "info"))
    assert isinstance(text, str)
    fields = dict(line.split(":") for line in text.splitlines())
    assert fields == {
        "cluster_state": "fail",
        "cluster_slots_assigned": "16384",
        "cluster_slots_ok": "16284",
        "cluster_slots_pfail": "0",
        "cluster_slots_fail": "100",
        "cluster_known_nodes": "3",
        "cluster_size": "2",
        "cluster_current_epoch": "12",
        "cluster_my_epoch": "12",
    }


def test_node_without_a_client_address_is_omitted(client: EngineClient) -> None:
    nodes = [TopologyNode(1, is_self=True, port=6379), TopologyNode(2, "10.0.0.2"), TopologyNode(3, port=6379)]
    client.server.cluster.topology = FixedTopology(1, nodes, [1, 2, 3] + [1] * (SLOTS - 3))
    assert decode(client.run("cluster", "slots")) == [
        [0, 0, ["", 6379, ONE, []]],
        [3, SLOTS - 1, ["", 6379, ONE, []]],
    ]
    shards = decode(client.run("cluster", "shards"))
    assert isinstance(shards, list)
    assert len(shards) == 1
    lines = decode(client.run("cluster", "nodes"))
    assert isinstance(lines, str)
    assert [line.split()[2] for line in lines.splitlines()] == ["myself,master", "master,noaddr", "master,noaddr"]


def test_large_replies_are_cached_per_topology_and_protocol(client: EngineClient) -> None:
    topology = client.server.cluster.topology
    assert topology is not None
    for resp in (2, 3):
        client.run("hello", resp)
        for what in ("slots", "shards"):
            first = client.run("cluster", what)
            (key,) = (key for key, reply in topology.reply_cache.items() if reply == first)
            topology.reply_cache[key] = b"+kept\r\n"
            assert client.run("cluster", what) == b"+kept\r\n"


def test_cluster_nodes_slot_ranges_are_cached_per_topology(client: EngineClient) -> None:
    client.run("cluster", "nodes")
    client.server.cluster.topology.reply_cache["ranges", 3] = b" kept"
    assert b" kept\n" in client.run("cluster", "nodes")


def test_links_shows_each_with_its_direction(client: EngineClient) -> None:
    client.run("hello", 3)
    assert decode(client.run("cluster", "links")) == [
        {
            "direction": "from",
            "node": THREE,
            "create-time": 0,
            "events": "rw",
            "send-buffer-allocated": 7,
            "send-buffer-used": 7,
        }
    ]


def test_node_ids_are_40_hex_digits_with_a_distinct_8_digit_prefix(client: EngineClient) -> None:
    shown = [format_node_id(node_id) for node_id in (1, 2, 0xABC, (1 << 64) - 1)]
    assert {len(each) for each in shown} == {40}
    assert len({each[:8] for each in shown}) == len(shown)
    assert shown[2][16:] == b"0" * 21 + b"abc"
    assert [node_of(each) for each in shown] == [1, 2, 0xABC, (1 << 64) - 1]
    assert node_of(b"x") == node_of(b"") == node_of(b"f" * 40) == 0
    assert decode(client.run("cluster", "myid")) == decode(client.run("cluster", "myshardid")) == ONE


def test_every_node_is_a_primary_and_has_no_replica(client: EngineClient) -> None:
    for name in ("replicas", "slaves"):
        assert client.run("cluster", name, TWO.upper()) == b"*0\r\n"
        assert client.run("cluster", name, "x") == b"-ERR Unknown node x\r\n"
    assert client.run("cluster", "count-failure-reports", THREE) == b":0\r\n"


def test_countkeysinslot_and_getkeysinslot(client: EngineClient) -> None:
    slot = slot_of(b"{tag}")
    assert client.run("cluster", "keyslot", "a{tag}b") == b":%d\r\n" % slot
    keys = {f"{number}{{tag}}".encode() for number in range(5)}
    for key in keys:
        client.run("set", key, "v")
    client.run("set", "other", "v")
    assert client.run("cluster", "countkeysinslot", slot) == b":5\r\n"
    found = decode(client.run("cluster", "getkeysinslot", slot, 3))
    assert isinstance(found, list)
    assert len(set(found)) == 3
    assert {key.encode() for key in found} < keys
    assert client.run("cluster", "getkeysinslot", slot, 0) == b"*0\r\n"


@pytest.mark.parametrize(
    ("args", "hint"),
    [
        (("meet", "127.0.0.1", 7000), "--join"),
        (("forget", ONE), "HYPERCACHE.NODE REMOVE"),
        (("reset",), "HYPERCACHE.NODE LEAVE"),
        (("addslots", 1), "HYPERCACHE.NODE WEIGHT"),
        (("setslot", 1, "stable"), "HYPERCACHE.NODE WEIGHT"),
        (("failover", "force"), "HYPERCACHE.NODE DRAIN"),
        (("replicate", ONE), "HYPERCACHE.STORE CREATE"),
        (("bumpepoch",), "ring version"),
    ],
)
def test_unsupported_subcommand_suggests_the_alternative(client: EngineClient, args: tuple[str | int, ...], hint: str) -> None:
    answer = client.run("cluster", *args).decode()
    assert answer.startswith(f"-ERR CLUSTER {str(args[0]).upper()} is not served: ")
    assert hint in answer


def test_standalone_node_is_the_primary_of_all_slots() -> None:
    client = EngineClient()
    client.session.clustered = True
    client.server.process.run_id = "00000000000000ff" + "1" * 24
    own_id = format_node_id(0xFF).decode()
    assert decode(client.run("cluster", "slots")) == [[0, SLOTS - 1, ["", 0, own_id, []]]]
    assert decode(client.run("cluster", "myid")) == own_id
    assert decode(client.run("cluster", "nodes")) == f"{own_id} :0@0 myself,master - 0 0 1 connected 0-16383\n"
    assert client.run("cluster", "links") == b"*0\r\n"
    assert b"cluster_state:ok" in client.run("cluster", "info")


@pytest.mark.parametrize(
    ("primaries", "ranges"),
    [
        ([0, 0], []),
        ([7, 7, 7], [(0, 2, 7)]),
        ([0, 7, 7, 8, 0, 7], [(1, 2, 7), (3, 3, 8), (5, 5, 7)]),
    ],
)
def test_adjacent_slots_with_the_same_primary_form_a_range(primaries: list[int], ranges: list[tuple[int, int, int]]) -> None:
    assert slot_ranges(primaries) == ranges


def test_readonly_and_asking_are_remembered_by_the_connection(client: EngineClient) -> None:
    assert not client.session.readonly
    assert client.run("readonly") == b"+OK\r\n"
    assert client.session.readonly
    client.run("readwrite")
    assert not client.session.readonly
    assert client.run("asking") == b"+OK\r\n"
    assert client.session.asking
    client.run("readonly")
    client.run("reset")
    assert not (client.session.readonly or client.session.asking)


class Waiting:
    """Stub that records WAIT requests."""

    def __init__(self) -> None:
        self.written = SimpleNamespace(max_replicas=lambda store: 0)
        self.asked: list[tuple[object, Copies, int, Callable[[Copies], None]]] = []

    def count_if_known(self, session: object, wanted: int) -> None:
        """Return None, so that the replicas must be queried."""

    def wait(self, session: object, count: Copies, timeout_ms: int, done: Callable[[Copies], None], *, durable: bool) -> None:
        assert not durable
        self.asked.append((session, count, timeout_ms, done))


def wait_of(client: EngineClient) -> Waiting:
    waiting: Any = Waiting()
    client.server.cluster.copies = waiting
    return waiting


def test_wait_replies_when_the_replicas_acknowledge(client: EngineClient) -> None:
    waiting = wait_of(client)
    assert client.run("wait", 2, 500) == b""
    [(session, count, timeout_ms, done)] = waiting.asked
    assert (session, count, timeout_ms) == (client.session, Copies(0, 2), 500)
    assert client.run("ping") == b""
    done(Copies(0, 3))
    assert client.raw(b"") == b":3\r\n+PONG\r\n"


@pytest.mark.parametrize(
    ("args", "line"),
    [
        (("x", 0), "value is not an integer or out of range"),
        ((0, "x"), "timeout is not an integer or out of range"),
        ((0, -1), "timeout is negative"),
    ],
)
def test_wait_refuses_invalid_numbers(client: EngineClient, args: tuple[str | int, ...], line: str) -> None:
    waiting = wait_of(client)
    assert client.run("wait", *args) == f"-ERR {line}\r\n".encode()
    assert not waiting.asked


def test_wait_returns_0_immediately_without_replicas(client: EngineClient) -> None:
    assert client.run("wait", 5, 0) == b":0\r\n"


def test_wait_does_not_block_in_a_transaction(client: EngineClient) -> None:
    waiting = wait_of(client)
    client.run("multi")
    client.run("wait", 2, 500)
    assert client.run("exec") == b"*1\r\n:0\r\n"
    assert not waiting.asked


def test_wait_returns_immediately_if_writes_are_majority_acknowledged(client: EngineClient) -> None:
    written: Any = SimpleNamespace(guaranteed_replicas=lambda store: 2, max_replicas=lambda store: 0)
    client.server.cluster.copies = WaitService(client.server, written, Clock())
    assert client.run("wait", 5, 0) == b":2\r\n"
