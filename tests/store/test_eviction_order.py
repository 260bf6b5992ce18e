"""Eviction across stores: the node's memory limit takes the keys that are worth least, whichever store has them."""

import pytest

from hypercache.store import Keyspace, Store
from tests.harness.simulated import SimulatedCluster
from tests.resp.exchange import EngineClient, request
from tests.store.stores import NOW, POLICIES, make_keyspace, never, store_of

VALUE = bytes(4000)
HOUR_MS = 3_600_000


def key(number: int) -> bytes:
    """Return a key of one slot, so that the index takes little memory."""
    return b"{k}%d" % number


def fill(store: Store, count: int) -> None:
    for number in range(count):
        store.put(key(number), VALUE)


def shrink(keyspace: Keyspace, keys: int) -> None:
    keyspace.maxmemory = keyspace.used_bytes() - keys * len(VALUE)
    keyspace.maintain(never)
    assert keyspace.used_bytes() <= keyspace.maxmemory


@pytest.mark.parametrize("policy", ["lru", "lfu", "s3fifo", "volatile-lru", "ttl"])
@pytest.mark.parametrize(("idle", "busy"), [(350, 650), (650, 350)])
def test_an_idle_database_gives_way_to_a_busy_one(policy: str, idle: int, busy: int) -> None:
    client = EngineClient()
    client.keyspace.policy = POLICIES[policy]
    client.run("SELECT", 1)
    client.raw(b"".join(request("SET", key(number), VALUE, "PX", 9 * HOUR_MS) for number in range(idle)))
    client.keyspace.maxmemory = client.keyspace.used_bytes() * 800 // idle
    client.run("SELECT", 0)
    client.now_ms += HOUR_MS
    for _ in range(2):
        hits = 0
        for number in range(busy):
            client.now_ms += 1
            if client.run("GET", key(number)) == b"$-1\r\n":
                assert client.run("SET", key(number), VALUE, "PX", 9 * HOUR_MS) == b"+OK\r\n"
            else:
                hits += 1
    assert hits == busy
    assert store_of(client.keyspace, 1).evicted > 150


def test_two_busy_stores_keep_keys_of_the_same_age() -> None:
    client = EngineClient()
    client.keyspace.policy, client.keyspace.maxmemory = POLICIES["lru"], 1000 * len(VALUE)
    for number in range(4000):
        client.now_ms += 20
        client.raw(request("SELECT", int(number % 5 == 0)) + request("SET", key(number), VALUE))
    often, rarely = (len(store_of(client.keyspace, index)) for index in (0, 1))
    assert 3 < often / rarely < 5.5


def test_random_eviction_takes_the_same_share_of_each_store() -> None:
    keyspace = make_keyspace("random")
    small, large = store_of(keyspace, 0), store_of(keyspace, 1)
    fill(small, 300)
    fill(large, 2700)
    shrink(keyspace, 1500)
    assert 100 < len(small) < 200


def test_stores_with_different_policies_are_compared_by_idle_time() -> None:
    keyspace = make_keyspace("lfu")
    for name in ("none", "lru", "random"):
        keyspace.define(name, maxmemory=0, policy=POLICIES[name], ttl_ms=0)
    for hours, (name, count) in enumerate({"none": 100, "random": 100, "default": 200, "lru": 300}.items()):
        keyspace.advance(NOW + hours * HOUR_MS)
        fill(keyspace.stores[name], count)
    shrink(keyspace, 150)
    kept = {name: len(store) for name, store in keyspace.stores.items()}
    assert (kept["none"], kept["random"], kept["lru"]) == (100, 0, 300)


def test_flushed_memory_of_another_store_is_freed_before_any_key_is_evicted() -> None:
    keyspace = make_keyspace("lru")
    flushed, large = store_of(keyspace, 0), store_of(keyspace, 1)
    fill(flushed, 1000)
    fill(large, 2000)
    keyspace.maxmemory = keyspace.used_bytes() - 100 * len(VALUE)
    flushed.flush()
    assert keyspace.make_room(large)
    assert len(large) == 2000


@pytest.mark.medium
@pytest.mark.parametrize("sharding", ["off", "on"])
def test_an_idle_database_gives_way_on_three_nodes(sharding: str) -> None:
    cluster = SimulatedCluster(3, f"cluster.sharding={sharding}")
    idle, busy, value = cluster.client(1, 1), cluster.client(1), "x" * 100_000
    for number in range(70):
        assert idle.ask("SET", number, value) == b"OK"
    cluster.run(3)
    for number in cluster.running():
        keyspace = cluster.node(number).keyspace
        keyspace.policy, keyspace.maxmemory = POLICIES["lru"], keyspace.used_bytes() * 160 // 70
    for number in range(110):
        assert busy.ask("SET", number, value) == b"OK"
    cluster.run(1)
    assert [len(store_of(cluster.node(number).keyspace, 0)) for number in cluster.running()] == [110] * 3
    assert idle.ask("DBSIZE") <= 50
