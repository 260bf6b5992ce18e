"""HYPERCACHE.STORE SET with MAXMEMORY, EVICTION and TTL."""

import pytest

from hypercache.cluster_state.state import decode_state, encode_state
from tests.harness.simulated import SimulatedCluster

STORE = "HYPERCACHE.STORE"
VALUE = b"v" * 1000


def limits(cluster: SimulatedCluster, name: str) -> set[tuple[int, str, int]]:
    stores = [node.keyspace.named(name) for node in map(cluster.node, cluster.running())]
    return {(store.maxmemory, store.policy.name, store.ttl_ms) for store in stores}


@pytest.mark.medium
@pytest.mark.parametrize("level", ["numbered", "async", "quorum", "raft"])
def test_lower_limit_applies_on_every_node(level: str) -> None:
    cluster = SimulatedCluster(3)
    name, policy = "db1" if level == "numbered" else "things", "none" if level == "quorum" else "lru"
    if level != "numbered":
        assert cluster.ask(1, STORE, "CREATE", name, "LEVEL", level) == b"OK"
    client = cluster.client(2)
    client.ask("SELECT", name)
    for number in range(60):
        assert client.ask("SET", number, VALUE) == b"OK"
    assert cluster.ask(3, STORE, "SET", name, "MAXMEMORY", 30_000, "EVICTION", policy) == b"OK"
    assert cluster.ask(2, STORE, "SET", name, "TTL", 600_000) == b"OK"
    assert limits(cluster, name) == {(30_000, policy, 600_000)}
    if level == "quorum":
        assert str(client.ask("SET", "new", VALUE)).startswith("OOM")
        assert client.ask("DBSIZE") == 60
    else:
        cluster.wait(lambda: all(0 < len(node.keyspace.named(name)) < 35 for node in map(cluster.node, cluster.running())))
    assert cluster.ask(1, STORE, "SET", name, "MAXMEMORY", 0) == b"OK"
    assert client.ask("SET", "new", VALUE) == b"OK"
    assert 590 < client.ask("TTL", "new") <= 600


def test_database_follows_the_policy_of_the_node_unless_it_has_its_own() -> None:
    cluster = SimulatedCluster(1)
    for command, policy in (
        ((STORE, "SET", 1, "MAXMEMORY", "1mb"), "none"),
        (("CONFIG", "SET", "maxmemory-policy", "allkeys-lru"), "lru"),
        ((STORE, "SET", 1, "EVICTION", "allkeys-lfu"), "lfu"),
        (("CONFIG", "SET", "maxmemory-policy", "allkeys-random"), "lfu"),
        (("SWAPDB", 0, 1), "lfu"),
        ((STORE, "SET", 1, "EVICTION", "default"), "random"),
    ):
        assert cluster.ask(1, *command) == b"OK"
        assert limits(cluster, "db1") == {(1 << 20, policy, 0)}
    assert cluster.ask(1, STORE, "INFO", 1)[-6:] == [b"maxmemory", 1 << 20, b"eviction", b"default", b"ttl", 0]
    assert decode_state(encode_state(cluster.state)).database_limits == cluster.state.database_limits


def test_bad_options_change_nothing() -> None:
    cluster = SimulatedCluster(1)
    assert cluster.ask(1, STORE, "CREATE", "locks", "LEVEL", "quorum") == b"OK"
    before = cluster.state
    for arguments, cause in (
        (("missing", "TTL", 1), "no such store"),
        ((2, "TTL", 1), "out of range"),
        ((1, "TTL", -1), "out of range"),
        ((1, "TTL", 1, "MAXMEMORY", 10), "a store with a single key takes"),
        ((1, "TTL", 1, "EVICTION", "oldest"), "unknown eviction policy"),
        ((1, "TTL", 1, "TTL", 2), "syntax error"),
        ((1, "TTL", 1, "SHARDING", "on"), "either MAXMEMORY, EVICTION and TTL, or SHARDING"),
        (("locks", "REPLICAS", 1), "either MAXMEMORY"),
        (("locks", "EVICTION", "default"), "unknown eviction policy"),
    ):
        assert cause in str(cluster.ask(1, STORE, "SET", *arguments))
    assert (cluster.state.stores, cluster.state.database_limits) == (before.stores, {})
