"""With ``fsync = "always"``, a replica acknowledges a unit only when it is on its disk."""

import pytest

from hypercache.testing.cluster._device import DiskFault
from hypercache.testing.cluster._whole.world import WholeWorld
from tests.harness.simulated import SimulatedCluster

SHORT_SECONDS = 0.3  # less than the time after which a replica is dropped

pytestmark = pytest.mark.medium


class DiskCluster(SimulatedCluster):
    """Three nodes with real logs. A write has gone through, so the next one takes the fast path if there is one."""

    def __init__(self, fsync: str) -> None:
        settings = ("resp.databases=2", "persistence.mode=log", f"persistence.fsync={fsync}")
        self.world = WholeWorld(1, [16] * 3, [0.0] * 3, settings)
        self.world.start()
        self.wait(lambda: len(self.state.members) == 3 and self.world.is_healthy(), 60.0, 0.1)
        self.run(1.0)
        self.writer = self.primary()
        self.replica = self.writer % 3 + 1
        assert [self.ask(self.writer, "INCR", "k") for _ in range(2)] == [1, 2]

    def set_fault(self, number: int, fault: DiskFault | None) -> None:
        self.world.hosts[number].set_disk_faults(stores=fault)


@pytest.mark.parametrize("fault", [DiskFault.HUNG, DiskFault.FULL])
def test_a_write_is_committed_only_when_the_replicas_have_it_on_disk(fault: DiskFault) -> None:
    cluster = DiskCluster("always")
    cluster.set_fault(cluster.replica, fault)
    replies = cluster.send(cluster.writer, "INCR", "k")
    cluster.run(0.01)
    # Its lease needs an empty unit, whose ack would confirm the write too.
    cluster.node(cluster.writer).sharding.replication.committer.refresh()
    cluster.send(cluster.writer, "GET", "other")
    cluster.wait(lambda: replies or cluster.replica not in cluster.node(cluster.writer).sharding.ring.view.live)
    assert not replies or cluster.replica not in cluster.node(cluster.writer).sharding.ring.view.live
    assert cluster.wait_reply(replies) == 3


def test_the_ack_follows_the_end_of_the_sync() -> None:
    cluster = DiskCluster("always")
    cluster.set_fault(cluster.replica, DiskFault.HUNG)
    replies = cluster.send(cluster.writer, "INCR", "k")
    cluster.run(SHORT_SECONDS)
    assert not replies
    cluster.set_fault(cluster.replica, None)
    cluster.run(0.1)
    assert replies == [3]


def test_the_replicas_do_not_wait_for_the_disk_of_the_primary() -> None:
    cluster = DiskCluster("always")
    cluster.set_fault(cluster.writer, DiskFault.HUNG)
    replies = cluster.send(cluster.writer, "INCR", "k")
    cluster.run(0.1)
    assert not replies
    feeds = cluster.node(cluster.writer).sharding.replication.replicator.feeds
    assert [each.is_confirmed for each in feeds.values()] == [True, True]
    assert cluster.node(cluster.replica).keyspace.stores["default"].peek(b"k") == b"3"


@pytest.mark.parametrize(("fsync", "command", "reply"), [("everysec", "INCR", 3), ("always", "GET", b"2")])
def test_other_acks_do_not_wait_for_the_disk(fsync: str, command: str, reply: object) -> None:
    cluster = DiskCluster(fsync)
    cluster.set_fault(cluster.replica, DiskFault.FULL if command == "GET" else DiskFault.HUNG)
    cluster.node(cluster.writer).sharding.replication.committer.refresh()
    replies = cluster.send(cluster.writer, command, "k")
    cluster.run(0.1)
    assert replies == [reply]
