"""A key that a full cache has removed stays removed, although it has no tombstone."""

import pytest

from hypercache.slots import slot_of
from tests.replication.outages import settle
from tests.replication.test_full_memory import held, limited, store_at, write

pytestmark = pytest.mark.medium


def full_cache(*settings):
    """Return the cluster, and 60 keys whose primary is node 2. The store is `async`, so a replica in sync can lack deletions."""
    cluster = limited("lru", "on", "replication.repair_interval=1000", *settings, level="async")
    write(cluster, "a", 1100)
    owned = store_at(cluster, 2).owned
    return cluster, sorted(key for key in held(cluster) if owned[slot_of(key)])[:60]


def delete_and_forget(cluster, keys):
    cluster.extend_leases(2)
    assert cluster.ask(2, "DEL", *keys) == len(keys)
    cluster.run(0.05)
    for store in 2 * [store_at(cluster, number) for number in cluster.running()]:
        store._tombstones.age_removals(store.now_ms, 0, expects_more=True)
    assert not any(store_at(cluster, number).tombstone(key) for number in cluster.running() for key in keys)


@pytest.mark.parametrize("event", ["catch-up", "takeover"])
def test_a_replica_that_has_missed_deletions_drops_the_keys(event):
    cluster, keys = full_cache("replication.outbox=20")
    expected = held(cluster) - set(keys)
    cluster.partition([2], [3])
    delete_and_forget(cluster, keys)
    if event == "takeover":
        cluster.kill(2)
    cluster.run(5.0)
    settle(cluster)
    # Each successor's own copy counts.
    restored = {key for key in keys if event == "takeover" and store_at(cluster, 3).owned[slot_of(key)]}
    assert held(cluster) == expected | restored


def test_a_takeover_discards_the_deletions_that_no_replica_has():
    cluster, keys = full_cache()
    expected = held(cluster)
    cluster.partition([2], [1, 3])
    delete_and_forget(cluster, keys)
    cluster.run(5.0)
    settle(cluster)
    assert held(cluster) == expected
