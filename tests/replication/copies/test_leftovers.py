"""A key that a full cache has removed stays removed, although it has no tombstone."""

from unittest.mock import patch

import pytest

from hypercache.replication._copies.rule import UNKNOWN_EPOCH, Copy
from hypercache.replication.sync.anti_entropy import AntiEntropy
from hypercache.slots import ALL_SLOTS, slot_of
from tests.replication.outages import fail_over, settle
from tests.replication.test_full_memory import held, limited, store_at, write

pytestmark = pytest.mark.medium


def full_cache(*settings):
    """Return the cluster, and 60 keys whose primary is node 2. The store is `async`, so a replica in sync can lack deletions."""
    cluster = limited("lru", "on", "replication.repair_interval=1000", *settings, level="async")
    write(cluster, "a", 1100)
    owned = store_at(cluster, 2).owned
    return cluster, sorted(key for key in held(cluster) if owned[slot_of(key)])[:60]


def delete(cluster, number, keys):
    cluster.extend_leases(number)
    client = cluster.client(number)
    assert {client.ask("DEL", key) for key in keys} == {1}
    cluster.run(0.05)


def forget_removals(cluster, keys):
    for store in 2 * [store_at(cluster, number) for number in cluster.running()]:
        store._tombstones.age_removals(store.now_ms, 0, expects_more=True)
    assert not any(store_at(cluster, number).tombstone(key) for number in cluster.running() for key in keys)


def miss_deletions(cluster, keys):
    """Let node 3 stay in sync without a link to node 2."""
    cluster.world.wires.reject([(2, 3), (3, 2)])
    cluster.wait(lambda: cluster.node(2).sharding.replication.replicator.link_to(3) is None)
    delete(cluster, 2, keys)
    forget_removals(cluster, keys)
    assert 3 in cluster.node(2).sharding.ring.view.live


def test_a_follower_whose_outbox_has_overflowed_drops_its_leftovers():
    cluster, keys = full_cache("replication.outbox=20")
    expected = held(cluster) - set(keys)
    miss_deletions(cluster, keys)
    settle(cluster)
    cluster.run(5.0)
    assert held(cluster) == expected


@pytest.mark.parametrize("occasion", ["sync", "handover"])
def test_a_follower_that_begins_the_comparison_drops_its_leftovers(occasion):
    cluster, keys = full_cache("replication.outbox=20")
    expected = held(cluster) - set(keys)
    miss_deletions(cluster, keys)
    # Node 2 misses these, so it wants them in the same pulls.
    owned = store_at(cluster, 3).owned
    cluster.extend_leases(3)
    assert cluster.ask(3, "MSET", *[word for key in sorted(expected) if owned[slot_of(key)] for word in (key, "later")]) == b"OK"
    with patch.object(AntiEntropy, "_shared", return_value=[]):
        cluster.heal()
        cluster.wait(lambda: cluster.node(2).sharding.replication.replicator.link_to(3))
        cluster.run(1.0)
    assert store_at(cluster, 3).contains(keys[0])
    if occasion == "sync":
        cluster.node(3).sharding.replication.anti_entropy.meet(2, known=True)
    else:
        cluster.stop(2)
    cluster.run(5.0)
    assert cluster.ask(3, "EXISTS", *keys) == 0
    assert cluster.ask(3, "EXISTS", *expected) == len(expected)


def test_a_failover_passes_on_the_deletions_that_one_replica_lacks():
    cluster, keys = full_cache()
    miss_deletions(cluster, keys)
    cluster.kill(2)
    cluster.run(5.0)
    assert held(cluster).isdisjoint(keys)


def test_a_merge_after_a_failover_keeps_the_recent_deletions():
    cluster, keys = full_cache()
    cluster.partition([2], [3])
    delete(cluster, 2, keys)
    cluster.pause(2)
    for number in (1, 3):
        cluster.node(number).sharding.replication.inbound.by_node[2].torn = True
    cluster.kill(2)
    cluster.run(10.0)
    assert cluster.ask(3, "EXISTS", *keys) == 0


def test_a_copy_that_is_merged_passes_on_a_recent_removal_that_the_primary_lacks():
    cluster, keys = full_cache()
    cluster.pause(3)
    assert store_at(cluster, 3).apply_delete(keys[0], store_at(cluster, 1).next_stamp())
    cluster.run(15.0)
    with patch.object(Copy, "replaces", lambda *_: False):
        cluster.resume(3)
        settle(cluster)
    assert not any(store_at(cluster, number).contains(keys[0]) for number in cluster.running())


@pytest.mark.parametrize("is_merged", [True, False])
def test_a_follower_keeps_its_recent_removals_as_tombstones_only_for_a_merge(is_merged):
    cluster, keys = full_cache("replication.outbox=20", "replication.repair_interval=1")
    owned = store_at(cluster, 1).owned
    keys = sorted(key for key in held(cluster) if owned[slot_of(key)])[:60]
    fail_over(cluster, 3)
    delete(cluster, 1, keys)
    store_at(cluster, 1).forget_removals(keys)
    if is_merged:
        cluster.node(3).sharding.replication.copies.update(
            "default", ALL_SLOTS, lambda copy: copy.detached().written_in(UNKNOWN_EPOCH)
        )
    settle(cluster)
    cluster.run(5.0)
    assert held(cluster).isdisjoint(keys)
    assert {key in store_at(cluster, 2).slot_keys(slot_of(key)) for key in keys} == {is_merged}


def test_a_node_that_returns_brings_no_key_back():
    cluster, keys = full_cache("replication.outbox=20")
    fail_over(cluster, 2)
    delete(cluster, 1, keys)
    forget_removals(cluster, keys)
    settle(cluster)
    assert held(cluster).isdisjoint(keys)


def test_a_failover_discards_the_deletions_that_no_replica_has():
    cluster, keys = full_cache("replication.outbox=20")
    expected = held(cluster)
    cluster.partition([2], [1, 3])
    delete(cluster, 2, keys)
    cluster.run(5.0)
    settle(cluster)
    assert held(cluster) == expected


def test_a_removal_that_no_replica_in_sync_has_does_not_keep_a_key_out():
    cluster, keys = full_cache()
    cluster.pause(3)
    store = store_at(cluster, 3)
    assert store.apply_delete(keys[0], store_at(cluster, 1).next_stamp())
    cluster.run(15.0)
    cluster.resume(3)
    settle(cluster)
    assert keys[0] in held(cluster)


def test_tombstones_that_only_the_primary_has_kept_do_not_tear_a_follower():
    cluster, keys = full_cache()
    delete(cluster, 2, keys)
    store_at(cluster, 2).keep_removals(0, bool)
    replication = cluster.node(3).sharding.replication
    torn_changes, records = replication.inbound.torn_changes, replication.anti_entropy.records
    replication.anti_entropy.meet(2, known=True)
    cluster.run(2.0)
    assert (replication.inbound.torn_changes, replication.anti_entropy.records >= records + len(keys)) == (torn_changes, True)
