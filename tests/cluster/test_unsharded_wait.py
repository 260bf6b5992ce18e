"""WAIT on an unsharded store depends on its primary, not on every node."""

import pytest

from tests.harness.simulated import SimulatedCluster


@pytest.fixture
def cluster():
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    cluster.run(1)
    return cluster


@pytest.fixture
def async_cluster():
    """A cluster whose primary acknowledges a write just after it is cut off."""
    cluster = SimulatedCluster(3, "cluster.sharding=off", level="async")
    cluster.run(1)
    cluster.renew_leases()
    return cluster


def replicas(cluster):
    return [number for number in cluster.running() if number != cluster.primary()]


@pytest.mark.parametrize("fault", ["sleep", "die"])
def test_a_failed_replica_neither_delays_nor_fails_wait_at_the_primary(cluster, fault):
    client = cluster.client(cluster.primary())
    getattr(cluster.world.hosts[replicas(cluster)[-1]], fault)()
    for _ in range(8):
        assert [client.ask("SET", "key", 1), client.ask("WAIT", 1, 100)] == [b"OK", 1]
        cluster.run(0.5)
    assert [client.ask("SET", "key", 1), client.ask("WAIT", 2, 500)] == [b"OK", 1]


def test_a_frozen_replica_does_not_delay_wait_at_the_other_replica(cluster):
    one, other = replicas(cluster)
    client = cluster.client(one)
    cluster.pause(other)
    assert [client.ask("SET", "key", 1), client.ask("WAIT", 1, 400)] == [b"OK", 1]


@pytest.mark.parametrize("is_forwarded", [False, True])
@pytest.mark.parametrize(("timeout_ms", "count"), [(200, 0), (3000, 1)])
def test_no_replica_counts_until_a_late_one_is_dropped(async_cluster, timeout_ms, count, is_forwarded):
    cluster = async_cluster
    (other, late), sharding = replicas(cluster), cluster.node(cluster.primary()).sharding
    client = cluster.client(other if is_forwarded else cluster.primary())
    cluster.extend_leases()
    sharding.replication.replicator.feeds[late].window.max_count = 0
    assert [client.ask("SET", "key", 1), client.ask("WAIT", 1, timeout_ms)] == [b"OK", count]
    assert (late in sharding.ring.view.live) == (not count)


@pytest.mark.medium
def test_wait_does_not_confirm_the_write_of_a_primary_that_was_replaced_meanwhile(async_cluster):
    cluster = async_cluster
    primary = cluster.primary()
    client = cluster.client(primary)
    cluster.partition([primary], replicas(cluster))
    assert client.ask("SET", "key", 1) == b"OK"
    cluster.wait(lambda: cluster.primary() != primary)
    cluster.heal()
    cluster.run(10)
    assert cluster.primary() == primary
    assert client.ask("WAIT", 1, 100) == 0


@pytest.mark.parametrize("later", [0.0, 0.05, 10.0])
def test_wait_does_not_confirm_the_write_of_a_primary_that_was_replaced_while_it_was_frozen(async_cluster, later):
    cluster = async_cluster
    primary = cluster.primary()
    client, host = cluster.client(primary), cluster.world.hosts[primary]
    cluster.partition([primary], replicas(cluster))
    assert client.ask("SET", "key", 1) == b"OK"
    host.sleep()
    cluster.wait(lambda: cluster.primary() != primary)
    cluster.heal()
    host.wake()
    cluster.run(later)
    assert client.ask("WAIT", 1, 1000) == 0
