"""The feeds never skip or repeat a change silently, and what they cost a node is limited."""

import pytest
from twisted.internet.defer import succeed

from hypercache.changes.apply import Applier
from hypercache.cluster_state.commands import MemberLevel, SetMemberState, SetWeight, proposal
from hypercache.cluster_state.state import MemberState
from hypercache.errors import FeedError
from hypercache.external_replicas.encoder import RedisEncoder
from hypercache.external_replicas.outbound.followed_store import FollowedStore
from hypercache.external_replicas.outbound.merger import Merger
from hypercache.external_replicas.outbound.messages import Commit, Move, Section
from hypercache.external_replicas.stream import ReplicationStream
from hypercache.limits import MIB
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.takeover.resignation import STILL_SENDING, Resignation
from hypercache.replication.takeover.successor import Successor
from hypercache.slots import numbered, slot_of
from tests.external_replicas.simulated import SimulatedReplica, assert_equal, following, report, reports, sharded
from tests.harness.simulated import SimulatedCluster


def drain(cluster, number):
    """Start to move all slots away from a node that keeps running."""
    cluster.node(1).control.propose(proposal(SetWeight(number, 0)))


def primary_of(cluster, key, number=1):
    return cluster.node(number).sharding.ring.view.primaries[slot_of(key)]


def store_of(cluster, number):
    return cluster.node(number).keyspace.stores["default"]


def delay_resignations(monkeypatch):
    """Make the new primaries ask again until the patch is undone."""
    monkeypatch.setattr(Resignation, "respond", lambda *_: succeed(STILL_SENDING))


@pytest.mark.parametrize(
    ("owner", "method"),
    [
        (RedisEncoder, "changes"),
        (FollowedStore, "ring_changed"),
        (ReplicationStream, "add_unit"),
        (RedisEncoder, "after_snapshots"),
    ],
)
def test_unexpected_exception_causes_a_full_copy(monkeypatch, owner, method):
    def fail_once(*_):
        monkeypatch.undo()
        raise MemoryError

    cluster = sharded(2)
    key = cluster.key_of(2)
    replica = SimulatedReplica(cluster)
    monkeypatch.setattr(owner, method, fail_once)
    cluster.run(0.5)
    cluster.ask(1, "SET", key, 1)
    drain(cluster, 2)
    cluster.wait(lambda: primary_of(cluster, key) == primary_of(cluster, key, 2) == 1)
    cluster.wait(lambda: [each.full_copies for each in reports(cluster)] == [2], 5)
    assert_equal(cluster, replica)


def test_node_that_returns_without_slots_does_not_repeat_its_last_page():
    cluster = sharded(3)
    replica, key = following(cluster), cluster.key_of(2)
    drain(cluster, 2)
    cluster.wait(lambda: primary_of(cluster, key) != 2)
    assert_equal(cluster, replica)
    cluster.partition([2], [1, 3])
    cluster.wait(lambda: not cluster.state.members[2].is_alive and cluster.node(1).sharding.links.link_to(2) is None, 40, 0.2)
    cluster.run(0.2)
    cluster.heal()
    cluster.wait(lambda: cluster.state.members[2].is_alive, step=0.2)
    cluster.run(1)
    assert (report(cluster).lag, replica.full_copies) == (0, 1)


def test_key_that_the_new_primary_removes_during_the_handover_is_deleted():
    cluster = sharded(3)
    replica, key = following(cluster), cluster.key_of(2)
    cluster.ask(1, "SET", key, 1)
    cluster.slow_down(0.2, [2], [1, 3])
    cluster.world.machines[2].stop()
    cluster.wait(lambda: primary_of(cluster, key) == primary_of(cluster, key, 3) != 2)
    store_of(cluster, primary_of(cluster, key)).delete(key)
    cluster.stop(2)
    assert (replica.get(key), replica.full_copies) == (None, 1)


def test_node_that_learns_of_an_old_flush_during_its_handover_causes_no_full_copy(monkeypatch):
    cluster = sharded(3)
    key = cluster.key_of(2)
    cluster.ask(1, "FLUSHALL")
    replica = following(cluster)
    cluster.ask(1, "SET", key, 1)
    cluster.stop(2)
    monkeypatch.setattr(Applier, "_apply_flush", lambda *_: None)
    monkeypatch.setattr(CatchUp, "_take_floor", lambda *_: None)
    delay_resignations(monkeypatch)
    cluster.start(2)
    cluster.wait(lambda: primary_of(cluster, key) == primary_of(cluster, key, 2) == 2)
    assert not store_of(cluster, 2).floor
    store_of(cluster, 2).apply_flush(store_of(cluster, 1).floor)
    cluster.run(0.1)
    monkeypatch.undo()
    cluster.ask(1, "INCR", key)
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


def test_key_that_the_old_primary_has_not_expired_is_deleted():
    cluster = sharded(3)
    replica, key = following(cluster), cluster.key_of(2)
    cluster.node(2).keyspace.expires_actively = False
    cluster.ask(1, "SET", key, 1, "PX", 100)
    cluster.run(0.5)
    assert replica.get(key)
    cluster.stop(2)
    cluster.wait(lambda: replica.get(key) is None, 0.5)
    assert replica.full_copies == 1


@pytest.mark.medium
def test_removed_node_stays_until_its_slots_are_claimed(monkeypatch):
    cluster = sharded(4)
    replica, host = following(cluster), cluster.world.hosts[4]
    delay_resignations(monkeypatch)
    cluster.node(1).control.propose(proposal(SetMemberState(4, MemberState.LEAVING, "a test")))
    cluster.wait(lambda: not cluster.state.in_ring(4))
    cluster.run(0.5)
    monkeypatch.undo()
    cluster.wait(lambda: host.left and not host.alive)
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


@pytest.mark.slow
def test_quorum_store_moves_without_a_full_copy_while_keys_expire():
    cluster = sharded(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum") == b"OK"
    assert cluster.ask(1, "HYPERCACHE.STORE", "MAP", 1, "safe") == b"OK"
    cluster.run(1)
    replica, tag = following(cluster), cluster.key_of(2).decode()
    replies = cluster.client(2, 1).send_all(*(("SET", f"{{{tag}}}{ms}", 1, "PX", ms) for ms in range(200, 1500, 10)))
    cluster.wait(lambda: len(replies) == 130)
    cluster.slow_down(0.1)
    cluster.run(0.3)
    cluster.stop(2, durable=True)
    cluster.wait(lambda: not replica.contents(1))
    assert_equal(cluster, replica)
    assert replica.full_copies == 1


def unfinished_handover(monkeypatch):
    """Return a cluster and its replica once node 2 has released its slots. It does not answer their new primaries."""
    cluster = sharded(3)
    replica, key = following(cluster), cluster.key_of(2)
    monkeypatch.setattr(Successor, "_on_resigned", lambda *_: True)
    drain(cluster, 2)
    cluster.wait(lambda: primary_of(cluster, key) != 2)
    cluster.run(0.1)
    assert (report(cluster).lag, replica.full_copies) == (1, 1)
    return cluster, replica


def test_handover_that_times_out_causes_a_full_copy(monkeypatch):
    monkeypatch.setattr("hypercache.replication.takeover.successor.TAKEOVER_SILENCE_SECONDS", 0.5)
    monkeypatch.setattr("hypercache.replication.takeover.successor.MARK_DOWN_SUSPICIONS_COUNT", 0)
    cluster, replica = unfinished_handover(monkeypatch)
    cluster.wait(lambda: replica.full_copies == 2, 2)


def test_handover_that_ends_in_a_failover_causes_a_full_copy():
    cluster = sharded(3)
    replica, log = following(cluster), cluster.world.log
    log.lagging.add(2)
    log.append(MemberLevel(2, 1, level=False))
    cluster.wait(lambda: 2 in cluster.node(1).sharding.replication.epochs.tails)
    log.lagging.clear()
    cluster.wait(lambda: replica.full_copies == 2, 5)


def test_handover_from_a_primary_that_fails_causes_a_full_copy(monkeypatch):
    monkeypatch.setattr("hypercache.replication.takeover.successor.TAKEOVER_SILENCE_SECONDS", 60)
    cluster, replica = unfinished_handover(monkeypatch)
    cluster.kill(2)
    cluster.wait(lambda: replica.full_copies == 2, 10)


def test_flush_that_only_one_node_sees_keeps_all_later_keys():
    def has_all_keys(replica):
        assert len(replica.contents()) == 24

    cluster = sharded(3)
    cluster.fill()
    replica = following(cluster, check=has_all_keys)
    store_of(cluster, 2).apply_flush(1)
    assert_equal(cluster, replica)
    assert (replica.full_copies, replica.commands.count([b"FLUSHDB", b"ASYNC"])) == (1, 1)


def test_lag_is_not_zero_at_a_primary_that_is_cut_off():
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    gateway = cluster.primary()
    following(cluster, gateway)
    cluster.partition([gateway], {1, 2, 3} - {gateway})
    cluster.run(3)
    assert report(cluster, gateway).lag


def copying(cluster):
    """Return a replica that has stopped reading during its full copy."""
    replica = SimulatedReplica(cluster)
    replica.stop_reading()
    cluster.wait(lambda: [each.state for each in reports(cluster)] == ["snapshot"])
    assert store_of(cluster, 1).open_snapshots()
    return replica


def test_replica_that_stops_reading_its_full_copy_is_disconnected(monkeypatch):
    monkeypatch.setattr("hypercache.external_replicas.replica.REPLICA_TIMEOUT_SECONDS", 1)
    cluster = sharded(1)
    cluster.fill()
    copying(cluster)
    cluster.wait(lambda: not reports(cluster) and not store_of(cluster, 1).open_snapshots(), 2)


def test_second_full_copy_of_a_large_store_waits_for_the_first(monkeypatch):
    monkeypatch.setattr("hypercache.external_replicas.outbound.feed._DETACH_MAX_COUNT", 10)
    cluster = sharded(1)
    cluster.fill()
    first, second = copying(cluster), SimulatedReplica(cluster)
    cluster.run(1)
    assert not second.is_online
    first.resume_reading()
    cluster.wait(lambda: first.is_online and second.is_online, 1)


def test_retries_take_no_snapshots_until_all_feeds_can_open(monkeypatch):
    cluster, taken, snapshot = sharded(2), [], RedisEncoder.snapshot
    monkeypatch.setattr(RedisEncoder, "snapshot", lambda *arguments: taken.append(1) or snapshot(*arguments))
    monkeypatch.setattr(type(store_of(cluster, 2)), "is_being_saved", lambda store: store is store_of(cluster, 2))
    replica = SimulatedReplica(cluster)
    cluster.run(2)
    assert (len(taken), replica.is_online) == (1, False)
    monkeypatch.undo()
    assert_equal(cluster, replica)


def merging():
    """Return a merger whose feeds 1 and 2 have the slot of that number, and the list of its units."""
    units = []
    merger = Merger(units.append)
    for number in (1, 2):
        merger.add(number, Move("store", True, 0, numbered([number])), 0)
    return merger, units


def add_unit(merger, number, data, generation=0):
    merger.add(number, Section("store", data), 0)
    merger.add(number, Commit(1, {"store": generation}), 0)


def test_claim_waits_for_the_release():
    merger, units = merging()
    merger.add(2, Move("store", True, 7, numbered([1])), 0)
    add_unit(merger, 2, b"new")
    add_unit(merger, 1, b"old")
    merger.add(1, Move("store", False, 7, numbered([1])), 0)
    assert [each.sections["store"] for each in units] == [[b"old"], [b"new"]]


def test_flush_between_a_release_and_its_claim_fails():
    merger, _ = merging()
    merger.add(1, Move("store", False, 7, numbered([1]), ("0", 0)), 0)
    with pytest.raises(FeedError, match="flushed"):
        merger.add(2, Move("store", True, 7, numbered([1]), ("5", 0)), 0)


def test_flush_is_one_unit_with_only_the_changes_of_its_generation():
    merger, units = merging()
    add_unit(merger, 1, b"after 1", 1)
    add_unit(merger, 2, b"before")
    add_unit(merger, 2, b"after 2", 1)
    assert [(each.flushed, each.sections) for each in units] == [(["store"], {"store": [b"after 1", b"after 2"]})]


def test_feed_that_is_ahead_in_a_flush_is_not_polled_while_much_is_held():
    merger, _ = merging()
    add_unit(merger, 1, bytes(17 * MIB), 1)
    assert (merger.is_blocked(1), merger.is_blocked(2)) == (True, False)
    add_unit(merger, 2, b"", 1)
    assert not merger.is_blocked(1)
