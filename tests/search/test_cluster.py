"""Indexes follow expiry, eviction and other changes that no client names, and stay right when nodes fail, join and leave."""

import sys
from random import Random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from hypercache.search import commands
from hypercache.slots import SLOTS
from tests.search.model import Model
from tests.search.nodes import apply, check, fill, keys, pairs, simulated
from tests.search.test_commands import VECTOR

if TYPE_CHECKING:
    from tests.harness.simulated import SimulatedCluster

pytestmark = pytest.mark.few_slots

CREATE = ["FT.CREATE", "idx", "PREFIX", 1, "doc:", "SCHEMA", "t", "TAG", "INDEXMISSING"]


def with_documents(size: int, count: int, *settings: str) -> tuple[SimulatedCluster, Any]:
    cluster = simulated(size, *settings)
    client = cluster.client(size)
    apply(client, [CREATE, *(["HSET", f"doc:{number}", "t", "x", "other", 1] for number in range(count))])
    return cluster, client


@pytest.mark.parametrize("size", [1, 3])
def test_expiry_of_keys_and_fields(size: int) -> None:
    cluster, client = with_documents(size, 4)
    apply(client, [["PEXPIRE", "doc:0", 500], ["HPEXPIRE", "doc:1", 500, "FIELDS", 1, "t"]])
    apply(client, [["HPEXPIRE", "doc:2", 500, "FIELDS", 2, "t", "other"]])
    assert keys(client, "@t:{x}") == "doc:0 doc:1 doc:2 doc:3"
    cluster.run(0.5)
    assert (keys(client, "@t:{x}"), keys(client, "ismissing(@t)")) == ("doc:3", "doc:1")


def test_rename_copy_restore_and_a_change_of_type() -> None:
    _, client = with_documents(1, 4)
    apply(client, [["RENAME", "doc:0", "gone"], ["RENAME", "doc:1", "doc:a"], ["COPY", "gone", "doc:b"], ["SET", "doc:2", "x"]])
    apply(client, [["RESTORE", "doc:c", 0, client.ask("DUMP", "gone")], ["MOVE", "doc:3", 1]])
    assert keys(client, "@t:{x}") == "doc:a doc:b doc:c"


@pytest.mark.parametrize("size", [1, 3])
def test_flush_drops_the_definitions(size: int) -> None:
    _, client = with_documents(size, 3)
    assert (client.ask("FLUSHDB"), client.ask("FT._LIST"), client.ask(*CREATE), keys(client, "*")) == (b"OK", [], b"OK", "")


def test_swapdb_leaves_each_index_with_its_store() -> None:
    cluster, client = with_documents(1, 3)
    apply(cluster.client(1, 1), [["HSET", "doc:other", "t", "x"]])
    assert (client.ask("SWAPDB", 0, 1), keys(client, "@t:{x}")) == (b"OK", "doc:other")


def test_index_counts_towards_maxmemory_and_loses_evicted_keys() -> None:
    cluster, client = with_documents(1, 300)
    cluster.run(1.0)
    store = cluster.node(1).keyspace.stores["default"]
    reported = float(pairs(client.ask("FT.INFO", "idx"))[b"total_index_memory_sz_mb"]) * 2**20
    assert store.used_bytes() > reported > 300 * 300
    apply(client, [["CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", store.used_bytes() - int(reported / 4)]])
    apply(client, [["HSET", "doc:new", "t", "x"]])
    cluster.run(2.0)
    left = sorted(key.decode() for key in client.ask("KEYS", "*"))
    assert 0 < len(left) < 300
    assert keys(client, "@t:{x}", "LIMIT", 0, 1000) == " ".join(left)


def test_index_in_a_full_cache_refuses_no_write_and_a_flush_frees_all_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = simulated(3, "memory.maxmemory=1mb", "memory.policy=lru")
    client = cluster.client(1)

    def write(first: int, count: int) -> None:
        for start in range(first, first + count, 10):
            tags = {number: ",".join(f"{number}-{tag}" for tag in range(20)) for number in range(start, start + 10)}
            client.send_all(*(["HSET", f"doc:{number}", "t", text, "other", "x" * 2000] for number, text in tags.items()))
            cluster.wait(lambda: len(client.replies) == 10)
            assert client.replies == [2] * 10
            client.replies.clear()

    write(0, 500)
    with monkeypatch.context() as patch:
        for slower in (2, 3):
            # Their indexes stand still while the writes go on.
            plugins = cluster.node(slower).server.local.store_plugins
            patch.setattr(plugins, "_is_suspended", lambda: True)
            patch.setattr(plugins._throttle, "_is_stopped", True)
        assert client.ask(*CREATE) == b"OK"
        cluster.run(0.2)
        write(500, 50)
    write(550, 150)
    cluster.run(1.0)
    keyspaces = [cluster.node(number).keyspace for number in (1, 2, 3)]
    assert max(each.used_bytes() for each in keyspaces) <= 2**20
    assert client.ask("FT.SEARCH", "idx", "*", "LIMIT", 0, 0) == [client.ask("DBSIZE")] != [0]
    assert client.ask("FLUSHALL") == b"OK"
    cluster.run(1.0)
    assert max(each.used_bytes() for each in keyspaces) <= 8 * SLOTS


@pytest.mark.parametrize("kind", ["sharded", *(pytest.param(each, marks=pytest.mark.slow) for each in ("unsharded", "quorum"))])
def test_failover_restart_and_rebalancing(kind: str) -> None:
    cluster, model = simulated(4), Model(Random(kind), is_json=kind == "unsharded", keys=30)
    store = "q" if kind == "quorum" else "default"
    if kind == "quorum":
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", store, "LEVEL", "quorum") == b"OK"
    elif kind == "unsharded":
        cluster.set_sharding("off")
    fill(cluster.client(1, store), model)
    check(cluster.client(2, store), model, changes=1)
    victim = cluster.primary(store)
    survivor = cluster.client(victim % 4 + 1, store)
    cluster.run(0.5)
    cluster.kill(victim)
    cluster.wait(lambda: isinstance(keys(survivor, "*"), str))
    check(survivor, model, changes=1)
    cluster.start(victim)
    cluster.wait_ready(victim)
    check(cluster.client(victim, store), model, changes=1)
    assert survivor.ask("HYPERCACHE.NODE", "WEIGHT", victim, 3) == b"OK"
    before = cluster.state.ring
    for _ in range(10):
        check(survivor, model, searches=1, changes=1)
        cluster.run(0.3)
    assert cluster.state.ring != before


def test_dd_deletes_on_all_nodes_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "DELETE_BATCH_COUNT", 4)
    cluster, client = with_documents(3, 30)
    apply(client, [["HSET", "other", "t", "x"]])
    assert cluster.client(2, clustered=True).ask("FT.DROPINDEX", "idx", "DD") == b"OK"
    assert (client.ask("KEYS", "*"), client.ask("FT._LIST")) == ([b"other"], [])


def test_cluster_port_searches_all_slots() -> None:
    cluster, client = with_documents(3, 9)
    assert cluster.client(1, clustered=True).ask("FT.SEARCH", "idx", "*") == client.ask("FT.SEARCH", "idx", "*")
    assert len(client.ask("FT.SEARCH", "idx", "*")) == 19


def test_transaction_on_an_unsharded_store_searches_from_any_node() -> None:
    cluster, _ = with_documents(3, 2)
    cluster.set_sharding("off")
    client = cluster.client(cluster.primary() % 3 + 1)
    apply(client, [["MULTI"], ["HSET", "doc:0", "t", "y"], ["FT.SEARCH", "idx", "@t:{y}", "RETURN", 1, "t"]])
    assert client.ask("EXEC") == [0, [1, b"doc:0", [b"t", b"y"]]]


def test_document_that_stops_matching_between_the_rounds_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    _, client = with_documents(3, 3)
    apply(client, [["DEL", "doc:0"], ["HSET", "doc:1", "t", "y"]])
    monkeypatch.setattr(commands, "merge", lambda *_: (3, [b"doc:0", b"doc:1", b"doc:2"]))
    assert client.ask("FT.SEARCH", "idx", "@t:{x}", "RETURN", 1, "t") == [1, b"doc:2", [b"t", b"x"]]


def test_transaction_on_a_sharded_store_cannot_search() -> None:
    _, client = with_documents(3, 3, "cluster.sharding=on")
    apply(client, [["MULTI"], ["FT.SEARCH", "idx", "*"]])
    assert "SHARDING" in str(client.ask("EXEC"))


def test_node_without_numpy_fails_only_the_searches_of_vector_indexes(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, client = with_documents(3, 2)
    apply(client, [["FT.CREATE", "vectors", "SCHEMA", "v", *VECTOR.split()]])
    monkeypatch.setitem(sys.modules, "numpy", None)
    with capturedLogs() as logs:
        cluster.stop(2)
        cluster.start(2)
        cluster.wait_ready(2)
        cluster.wait(lambda: 2 in cluster.serving())
    assert any("cannot build index 'vectors' of store default: vector fields need numpy" in formatEvent(each) for each in logs)
    assert "hypercache-server[search]" in str(keys(client, "*", index="vectors"))
    assert keys(client, "*") == "doc:0 doc:1"
    assert client.ask("FT.DROPINDEX", "vectors") == b"OK"
