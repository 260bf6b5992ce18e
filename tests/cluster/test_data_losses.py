"""The count of data losses, in simulated clusters."""

import pytest

from hypercache.cluster_state.losses import lineage_of
from tests.harness.simulated import SimulatedCluster


def filled(size, *settings):
    cluster = SimulatedCluster(size, *settings)
    cluster.fill()
    cluster.run(0.2)
    return cluster


def settled_losses(cluster):
    cluster.wait(cluster.world.is_healthy)
    return cluster.state.data_losses


@pytest.mark.medium
@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("end", ["kill", "stop"])
def test_a_restart_of_all_nodes_counts_unless_they_keep_their_data(end, size, durable):
    cluster = filled(size, "replication.last_copy_wait=0")
    numbers, before = cluster.running(), lineage_of(cluster.state)
    getattr(cluster, end)(*numbers, durable=durable)
    cluster.start(*numbers)
    cluster.wait(lambda: any(each.synced_boot == 2 for each in cluster.state.members.values()), step=0.001)
    assert (lineage_of(cluster.state) == before) is durable
    assert (settled_losses(cluster) == 0) is durable
    assert cluster.is_filled(1) is durable


@pytest.mark.medium
@pytest.mark.parametrize("pause", [0.0, 0.02, 0.1, 0.4])
def test_restarts_in_quick_succession_count_if_they_lose_keys(pause):
    cluster = filled(3)
    for number in (3, 2, 1):
        cluster.kill(number)
        cluster.start(number)
        cluster.run(pause)
    assert settled_losses(cluster) or (pause and cluster.is_filled(1))


@pytest.mark.medium
@pytest.mark.parametrize(("size", "replicas"), [(2, 3), (3, 3), (4, 2)])
def test_a_rolling_restart_without_persistence_does_not_count(size, replicas):
    cluster = filled(size, f"replication.replicas={replicas}")
    for number in cluster.running():
        cluster.stop(number)
        cluster.start(number)
        assert settled_losses(cluster) == 0


def test_a_crash_of_fewer_nodes_than_copies_does_not_count():
    cluster = filled(3)
    cluster.kill(1, 2)
    cluster.start(1, 2)
    assert settled_losses(cluster) == 0


@pytest.mark.parametrize(("durable", "losses"), [(False, 1), (True, 0)])
def test_the_restart_of_the_only_replica_counts_unless_it_keeps_its_data(durable, losses):
    cluster = filled(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "single", "REPLICAS", 1) == b"OK"
    cluster.kill(3, durable=durable)
    cluster.start(3)
    assert settled_losses(cluster) == losses


@pytest.mark.medium
def test_joins_and_planned_removals_of_the_only_replica_do_not_count():
    cluster = filled(2, "replication.replicas=1")
    cluster.world.add(0.0)
    cluster.wait(lambda: len(cluster.state.ring) == 3)
    assert cluster.ask(1, "HYPERCACHE.NODE", "REMOVE", 2) == b"OK"
    cluster.wait(lambda: 2 not in cluster.state.members)
    assert (cluster.state.data_losses, cluster.is_filled(1)) == (0, True)


@pytest.mark.medium
@pytest.mark.parametrize(("replicas", "losses"), [(1, 1), (2, 0)])
def test_a_dead_node_that_is_rebalanced_out_counts_if_it_had_the_only_copy(replicas, losses):
    cluster = filled(3, f"replication.replicas={replicas}", "raft.out_after=2")
    cluster.kill(3)
    if replicas == 1:
        cluster.wait(lambda: cluster.state.awaited_copies)
        assert cluster.ask(1, "HYPERCACHE.STORE", "RECOVER", "default", "ACCEPT-LOSS") == b"OK"
    cluster.wait(lambda: len(cluster.state.ring) == 2)
    assert cluster.state.data_losses == losses
