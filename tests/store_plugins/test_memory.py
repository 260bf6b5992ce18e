"""The memory of store plug-ins counts towards the limits."""

from __future__ import annotations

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
    assert not keyspace.reserve_for_replica(store, limit, limit)
    # With a policy, the refusal makes the primary evict.
    store.policy, store.owned = built_in_policies()["lru"], bytes(SLOTS)
    assert not keyspace.evict_for_replica(store)
