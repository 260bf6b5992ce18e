"""WAIT and WAITAOF in a cluster: they never report more copies than there are of the writes."""

from collections.abc import Callable

import pytest

from tests.harness.simulated import SimulatedCluster

KEYS = [b"key:%d" % number for number in range(12)]


def write(cluster: SimulatedCluster, number: int = 1) -> None:
    for key in KEYS:
        cluster.send(number, b"SET", key, b"value")


both_levels = pytest.mark.parametrize("cluster", ["async", "quorum"], indirect=True)


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> SimulatedCluster:
    cluster = SimulatedCluster(3, level=getattr(request, "param", "async"))
    write(cluster)
    cluster.run(1.0)
    return cluster


@pytest.mark.parametrize("number", [1, 2, 3])
@both_levels
def test_wait_returns_once_replicas_have_writes_made_through_any_node(cluster: SimulatedCluster, number: int) -> None:
    write(cluster, number)
    assert cluster.ask_and_run(number, b"WAIT", b"2", b"0") == 2


def test_wait_for_more_replicas_than_exist_returns_immediately(cluster: SimulatedCluster) -> None:
    assert cluster.ask_and_run(1, b"WAIT", b"9", b"0") == 2


def test_single_node_reports_zero_replicas() -> None:
    assert SimulatedCluster(1).ask_and_run(1, b"WAIT", b"1", b"0") == 0


def test_writes_to_a_paused_node_are_not_counted_until_it_resumes(cluster: SimulatedCluster) -> None:
    cluster.pause(3)
    write(cluster)
    late = cluster.send(1, b"WAIT", b"1", b"300")
    reply = cluster.send(1, b"WAIT", b"2", b"0")
    cluster.run(0.6)
    assert late == [0]
    assert reply == []
    cluster.resume(3)
    cluster.run(1.0)
    assert reply == [2]


def test_a_repeated_wait_confirms_the_writes_of_a_dead_node_that_have_survived(cluster: SimulatedCluster) -> None:
    client = cluster.client(1)
    assert client.ask(b"MSET", *[part for key in KEYS for part in (key, b"value")]) == b"OK"
    cluster.run(1.0)
    cluster.kill(3)
    cluster.run(5.0)
    assert [client.ask(b"WAIT", b"1", b"0") for _ in range(3)] == [0, 1, 1]
    assert cluster.ask_and_run(1, b"WAIT", b"1", b"0") == 1


@pytest.mark.medium
def test_blocked_wait_returns_zero_when_a_primary_dies(cluster: SimulatedCluster) -> None:
    cluster.pause(3)
    write(cluster)
    reply = cluster.send(1, b"WAIT", b"2", b"0")
    cluster.kill(3)
    cluster.run(5.0)
    assert reply == [0]


class Log:
    """A node's persistence, whose syncs the test can delay."""

    mode = "log"

    def __init__(self, cluster: SimulatedCluster, number: int) -> None:
        self.delayed: list[Callable[[bool], None]] | None = None
        cluster.world.hosts[number].node.server.local.saving = self

    def sync(self, done: Callable[[bool], None]) -> None:
        if self.delayed is None:
            done(True)
        else:
            self.delayed.append(done)


@both_levels
def test_waitaof_waits_for_the_fsync_of_every_replica(cluster: SimulatedCluster) -> None:
    *_, slow = (Log(cluster, number) for number in (1, 2, 3))
    assert cluster.ask_and_run(1, b"WAITAOF", b"1", b"2", b"0") == [1, 2]
    slow.delayed = []
    write(cluster)
    reply = cluster.send(1, b"WAITAOF", b"1", b"2", b"0")
    cluster.run(0.2)
    assert reply == []
    delayed, slow.delayed = slow.delayed, None
    for done in delayed:
        done(True)
    cluster.run(0.2)
    assert reply == [[1, 2]]


@both_levels
def test_waitaof_does_not_count_a_node_without_a_log(cluster: SimulatedCluster) -> None:
    Log(cluster, 1), Log(cluster, 2)
    # Node 3 is the primary of some slots, and a replica of the others.
    assert cluster.ask_and_run(1, b"WAITAOF", b"1", b"2", b"200") == [0, 1]
    assert "appendonly is disabled" in str(cluster.ask_and_run(3, b"WAITAOF", b"1", b"0", b"0"))


@pytest.mark.medium
def test_waitaof_confirms_nothing_after_a_primary_has_died(cluster: SimulatedCluster) -> None:
    for number in (1, 2, 3):
        Log(cluster, number)
    cluster.pause(3)
    write(cluster)
    reply = cluster.send(1, b"WAITAOF", b"1", b"1", b"0")
    cluster.kill(3)
    cluster.run(5.0)
    assert reply == [[0, 0]]


def test_wait_counts_a_replica_again_once_it_has_caught_up(cluster: SimulatedCluster) -> None:
    ring = cluster.node(1).sharding.ring
    cluster.node(1).sharding.replication.replicator.feeds[2].overflowed = True
    cluster.wait(lambda: 2 not in ring.view.live, step=0.001)
    assert cluster.ask(1, "WAIT", 2, 8000) == 2
    assert 2 in ring.view.live


def test_waitaof_on_a_raft_store_reports_its_majority(cluster: SimulatedCluster) -> None:
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft") == b"OK"
    assert cluster.client(2, "jobs").ask("WAITAOF", 1, 1, 0) == [1, 1]
