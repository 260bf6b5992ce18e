"""The memory of store plug-ins counts towards the limits."""

from typing import Any

import pytest

from hypercache.slots import SLOTS
from hypercache.store import STAMP_STEP, built_in_policies
from tests.store_plugins.mirror import MirrorFactory, PluginNode

PER_KEY = 10_000


def filled(count: int) -> PluginNode:
    node = PluginNode(mirror=MirrorFactory(b""))
    node.state().bytes_per_key = PER_KEY
    for number in range(count):
        node.run("SET", number, "v")
    node.host.maintain()
    return node


def test_info_includes_the_reported_memory():
    node = filled(100)
    assert b"used_memory_plugins:1000000\r\n" in node.run("INFO", "memory")
    assert node.keyspace.used_bytes() == node.session.store.table.used_bytes + 100 * PER_KEY


@pytest.mark.parametrize("owner", ["keyspace", "store"])
def test_writes_are_refused_while_an_index_fills_the_memory_but_replicated_ones_are_indexed(owner):
    node = filled(100)
    store = node.session.store
    (node.keyspace if owner == "keyspace" else store).maxmemory = 90 * PER_KEY
    node.keyspace.maintain(bool)
    assert node.run("SET", "k", "v").startswith(b"-OOM")
    store.apply_put(b"replicated", b"v", 0, store.stamp + STAMP_STEP)
    assert b"replicated" in node.state().current()


def test_lowering_the_limit_evicts_only_as_many_keys_as_the_index_needs():
    node = filled(2000)
    node.keyspace.policy = built_in_policies()["lru"]
    node.keyspace.maxmemory = node.keyspace.used_bytes() // 2
    for _ in range(5):
        node.keyspace.maintain(bool)
        node.host.maintain()
    assert node.keyspace.used_bytes() <= node.keyspace.maxmemory
    assert 700 < len(node.state().values) == node.session.store.count <= 1000


@pytest.mark.parametrize("owner", ["keyspace", "store"])
def test_replica_that_evicts_nothing_accepts_records_as_long_as_they_fit_without_the_index(owner):
    node = filled(100)
    keyspace, store = node.keyspace, node.session.store
    (keyspace if owner == "keyspace" else store).maxmemory = limit = 90 * PER_KEY
    assert keyspace.evict_for_replica(store)
    assert keyspace.reserve_for_replica(store, 1000, 1000)
    store.apply_put(b"large", bytes(2 * limit), 0, store.next_stamp())
    assert not keyspace.evict_for_replica(store)


@pytest.mark.parametrize("owner", ["keyspace", "store"])
def test_node_without_primary_records_accepts_writes_while_only_the_index_exceeds_the_limit(owner):
    node = filled(100)
    keyspace, store = node.keyspace, node.session.store
    limited = keyspace if owner == "keyspace" else store
    store.policy, store.owned, limited.maxmemory = built_in_policies()["lru"], bytes(SLOTS), 90 * PER_KEY
    assert keyspace.make_room(store)
    store.policy = built_in_policies()["volatile-lru"]
    assert not keyspace.make_room(store), "no primary can evict these keys"
    store.set_deadline(next(store.keys()), store.now_ms + 100_000)
    assert keyspace.make_room(store)
    limited.maxmemory = store.table.used_bytes // 2
    assert not keyspace.make_room(store)


def scanning_a_full_cache(policy: str = "lru") -> tuple[PluginNode, Any]:
    node = PluginNode(mirror=MirrorFactory(b""))
    for number in range(3000):
        node.run("SET", number, "v" * 5000)
    node.keyspace.policy, node.keyspace.maxmemory = built_in_policies()[policy], node.keyspace.used_bytes()
    node.state().bytes_per_key, node.tick = 2 * PER_KEY, 0.005
    return node, node.state()


def test_scan_waits_for_eviction_and_its_memory_counts_in_full():
    node, mirror = scanning_a_full_cache()
    store, search = node.session.store, mirror.subscription.catch_up(1000)
    while mirror.subscription.progress < 1:
        for _ in range(20):
            next(search, None)
            node.wait(1)
            node.host.maintain()
        assert store.table.used_bytes + mirror.used_bytes() < 1.2 * node.keyspace.maxmemory
        node.keyspace.maintain(bool)
    assert 500 < len(mirror.current()) == store.count < 700


@pytest.mark.parametrize("reason", ["no policy", "no primary records", "transaction"])
def test_scan_does_not_wait_for_evictions_that_cannot_happen(reason):
    node, mirror = scanning_a_full_cache("none" if reason == "no policy" else "lru")
    if reason == "no primary records":
        node.session.store.owned = bytes(SLOTS)
    for _ in range(200):
        node.wait(1)
        node.host.maintain()
    assert len(mirror.current() if reason == "transaction" else mirror.values) == 3000
