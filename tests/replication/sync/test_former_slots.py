"""A node drops the slots that it no longer holds."""

from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import MemberLevel
from hypercache.replication.sync._limits import FORMER_SLOTS_CHECK_SECONDS
from tests.harness.simulated import KEYS, SimulatedCluster

pytestmark = pytest.mark.few_slots


def with_stray_key(*settings):
    """Return a cluster, and the store of node 1, which has a key of node 2."""
    cluster = SimulatedCluster(2, "replication.replicas=1", *settings)
    store = cluster.node(1).keyspace.stores["default"]
    store.apply_put(cluster.key_of(2), b"late", 0, store.next_stamp())
    return cluster, store


def test_slots_are_dropped_soon_after_a_plan():
    cluster = SimulatedCluster(2, "replication.replicas=1", "replication.repair_interval=1000", vnodes=16)
    cluster.fill()
    assert cluster.ask(1, "HYPERCACHE.NODE", "WEIGHT", 2, 0) == b"OK"
    cluster.wait(lambda: not cluster.state.in_ring(2))
    cluster.wait(lambda: cluster.counts() == [0, len(KEYS)], 2.0)
    assert cluster.is_filled(1)


@pytest.mark.parametrize("level", [7, 8])
def test_a_late_write_is_dropped_with_a_log_record_of_the_feature_level(level):
    cluster, store = with_stray_key(f"cluster.max_feature_level={level}")
    changes = cluster.node(1).sharding.replication.changes
    with patch.object(changes, "drop_slot", wraps=changes.drop_slot) as drop_slot:
        cluster.wait(lambda: not store.count, FORMER_SLOTS_CHECK_SECONDS + 1, step=0.5)
    assert drop_slot.called == (level == 8)


@pytest.mark.parametrize("reason", ["out of sync", "resigning"])
def test_slots_stay_while_an_election_or_the_last_writes_may_need_them(reason):
    cluster, store = with_stray_key()
    sharding = cluster.node(1).sharding
    if reason == "resigning":
        sharding.replication.replicator.is_resigning = True
    else:
        sharding.is_in_sync = bool
        cluster.world.log.append(MemberLevel(1, 1, level=False))
    cluster.run(FORMER_SLOTS_CHECK_SECONDS + 1)
    assert store.count == 1
