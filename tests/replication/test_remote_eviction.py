"""Primaries evict on behalf of replicas with less memory (consistency.md, rule 10)."""

from typing import TYPE_CHECKING

import pytest

from tests.replication.test_ring import ReplicaRing
from tests.store.stores import POLICIES, bytes_of_slots

if TYPE_CHECKING:
    from collections.abc import Iterable

    from tests.cluster.network import Network
    from tests.cluster.nodes import Replica

VALUE = bytes(1000)
ROOM = 400_000
RECORD = 1500
"""Upper estimate of one record's size."""


def keys(first: int, count: int) -> list[bytes]:
    return [b"key:%d" % number for number in range(first, first + count)]


def unequal(net: Network, policy: str = "lru", count: int = 3, replicas: int = 3, **options: int) -> tuple[ReplicaRing, Replica]:
    """Return a cluster and its last node, which has little memory."""
    cluster = ReplicaRing(net, count, replicas, **options)
    for node in cluster.nodes:
        node.keyspace.policy = POLICIES[policy]
        view = node.replicator.ring.view
        node.keyspace.own_slots(lambda store, view=view: view.owned_by(replicas))  # type: ignore[misc]
    # A store allocates its fixed overhead with its first keys.
    cluster.write([b"first"])
    small = cluster.nodes[-1]
    small.store().put(b"own", b"")
    cluster.quiet()
    small.keyspace.maxmemory = small.keyspace.used_bytes() + bytes_of_slots() + ROOM
    return cluster, small


def write(cluster: ReplicaRing, written: Iterable[bytes]) -> None:
    """Write as a client would: a full node evicts first."""
    for key in written:
        node = cluster.primary(key)
        store = node.store()
        assert node.keyspace.make_room(store)
        store.put(key, VALUE)
        cluster.net.clock.advance(0.001)


@pytest.mark.medium
def test_small_node_stays_within_its_limit_and_replicas_match(net: Network) -> None:
    cluster, small = unequal(net)
    write(cluster, keys(0, 800))
    cluster.quiet()
    assert small.keyspace.used_bytes() <= small.keyspace.maxmemory + RECORD
    held = cluster.held(small)
    assert all(cluster.held(node) == held for node in cluster.nodes)
    assert len(held) > 100
    # The least recently used keys are evicted, whichever node is their primary.
    assert len(held & set(keys(700, 100))) > 50 > len(held & set(keys(0, 100)))


@pytest.mark.medium
def test_replica_data_does_not_displace_all_primary_data(net: Network) -> None:
    cluster, small = unequal(net)
    write(cluster, keys(0, 800))
    own = {key for key in cluster.held(small) if cluster.primary(key) is small}
    assert len(own) > len(cluster.held(small)) / 8


@pytest.mark.slow
def test_only_keys_replicated_to_the_full_node_are_evicted(net: Network) -> None:
    cluster, small = unequal(net, count=4, replicas=2)
    write(cluster, keys(0, 1500))
    cluster.quiet()
    assert small.keyspace.used_bytes() <= small.keyspace.maxmemory + RECORD
    elsewhere = [key for key in keys(0, 1500) if small not in cluster.holders(key)]
    for key in elsewhere:
        assert all(key in node.contents() for node in cluster.holders(key)[:1])


def test_full_node_with_noeviction_lacks_the_copies_beyond_its_reserve_until_it_has_memory(net: Network) -> None:
    cluster, small = unequal(net, "none")
    others = [key for key in keys(0, 1500) if cluster.primary(key) is not small]
    for key in others:
        # These writes ignore the memory reports.
        cluster.primary(key).store().put(key, VALUE)
        net.clock.advance(0.001)
    net.run(3)
    assert small.keyspace.used_bytes() <= small.keyspace.maxmemory * 1.15
    assert len(cluster.held(small)) < len(others)
    assert set(others) <= cluster.held(cluster.nodes[0])
    small.keyspace.maxmemory *= 10
    net.until(lambda: set(others) <= cluster.held(small), 20)
