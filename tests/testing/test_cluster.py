"""Restarts of simulated nodes, and regressions that simulations have found."""

import pytest

from hypercache.resp.execution._limits import BLOCKED_SLICE_SECONDS
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster


@pytest.mark.medium
def test_restart_never_lowers_the_applied_index() -> None:
    host = SimulatedCluster(3).world.hosts[1]
    known = [host.applied]
    for _ in range(8):
        host.die()
        host.start()
        known.append(host.applied)
    assert known == sorted(known)


@pytest.mark.medium
def test_sole_ring_member_keeps_tombstones_while_others_may_have_copies() -> None:
    cluster = SimulatedCluster(2, "replication.repair_interval=3600")
    assert cluster.ask_and_run(1, b"SET", b"key", b"old") == b"OK"
    assert cluster.ask_and_run(1, b"HYPERCACHE.NODE", b"DRAIN", b"2") == b"OK"
    cluster.run(3.0)
    assert len(cluster.world.log.state.ring) == 1
    assert cluster.ask_and_run(1, b"DEL", b"key") == 1
    assert cluster.ask_and_run(1, b"HYPERCACHE.NODE", b"WEIGHT", b"2", b"128") == b"OK"
    cluster.run(5.0)
    assert len(cluster.world.log.state.ring) == 2
    assert cluster.ask_and_run(1, b"GET", b"key") is None
    assert cluster.ask_and_run(2, b"GET", b"key") is None


@pytest.mark.medium
def test_node_that_returns_after_being_out_resurrects_no_deleted_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.replication.sync.retention.TOMBSTONE_SETTLE_SECONDS", 4.0)
    cluster = SimulatedCluster(3, "replication.repair_interval=3", "replication.replicas=2", "raft.out_after=4")
    world, keys = cluster.world, [b"key:%d" % number for number in range(12)]
    assert cluster.ask_and_run(1, b"MSET", *[part for key in keys for part in (key, b"old")]) == b"OK"
    world.hosts[3].die(durable=True)
    world.clock.advance(5.0)
    assert cluster.ask_and_run(1, b"DEL", *keys) == len(keys)
    world.clock.advance(12.0)
    assert len(world.log.state.ring) == 2
    world.hosts[3].start()
    world.clock.advance(8.0)
    assert len(world.log.state.ring) == 3
    assert cluster.ask_and_run(1, b"MGET", *keys) == [None] * len(keys)


@pytest.mark.medium
def test_blocked_client_is_woken_at_once_by_the_new_primary() -> None:
    cluster = SimulatedCluster(3)
    world = cluster.world
    assert world.hosts[2].node is not None
    ring = world.hosts[2].node.sharding.ring
    key = next(key for number in range(1000) if ring.view.primaries[slot_of(key := b"%d" % number)] == 1)
    waits = [cluster.send(number, b"BLPOP", key, b"0") for number in (2, 3)]
    assert cluster.ask_and_run(2, b"HYPERCACHE.NODE", b"DRAIN", b"1") == b"OK"
    cluster.run(0.5)
    assert ring.view.primaries[slot_of(key)] in (2, 3)
    cluster.send(3, b"RPUSH", key, b"v", b"v")
    cluster.run(0.1)
    # The periodic recheck would come later than this.
    assert BLOCKED_SLICE_SECONDS > 1.7
    assert waits == [[[key, b"v"]], [[key, b"v"]]]
