"""The rules by which a primary commits its writes, keeps its lease, and drops and admits replicas."""

import pytest

from hypercache.changes.apply import RETRY_LATER
from hypercache.cluster_state.commands import MemberLevel, SetMemberState
from hypercache.cluster_state.state import MemberState
from hypercache.core._compiled import Commits
from hypercache.limits import MIB
from hypercache.replication.service import Replication
from tests.harness.simulated import SimulatedCluster

LEASE = 0.3
MOMENT = 0.05  # many round trips, but less than half of the lease
SLOW_ROUND_TRIP = 0.9  # too slow for a replica, but not for the failure detector


class Scene:
    """Three nodes with an unsharded store, whose primary has a fresh lease."""

    def __init__(self, *settings):
        self.cluster = SimulatedCluster(3, *settings, sharded=False)
        self.primary, self.successor, self.last = self.cluster.node(1).sharding.ring.view.of("default").holders(0, 3)
        self.node = self.cluster.node(self.primary)
        self.replication = self.node.sharding.replication
        self.commits = self.replication.committer.commits
        self.store = self.node.keyspace.stores["default"]
        assert self.result(self.write(b"earlier"))

    def hold(self):
        """Hold output that reflects the whole store. Return the list that receives the outcome."""
        outcomes = []
        if position := self.commits.position_for(self.store.table):
            self.commits.hold(position, outcomes.append)
        else:
            outcomes.append(True)
        return outcomes

    def write(self, *keys):
        for key in keys:
            self.store.put(key, b"v")
        self.replication.changes.dispatch_if_changed()
        return self.hold()

    def result(self, outcomes, seconds=MOMENT):
        self.cluster.wait(lambda: outcomes, seconds, 0.002)
        return outcomes[0]

    def is_held(self, outcomes, seconds=MOMENT):
        self.cluster.run(seconds)
        return not outcomes

    def has(self, number, key):
        return self.cluster.node(number).keyspace.stores["default"].peek(key) is not None

    def is_in_sync(self, number):
        return number in self.node.sharding.ring.view.live

    def drop(self, number):
        member = self.cluster.state.members[number]
        self.cluster.world.log.append(MemberLevel(number, member.boot, level=False))
        self.cluster.wait(lambda: not self.is_in_sync(number), step=0.0002)

    def slow_down(self, number, round_trip=SLOW_ROUND_TRIP):
        self.cluster.slow_down(round_trip, [self.primary], [number])

    def refuse_units(self, number):
        replication = self.cluster.node(number).sharding.replication
        replication._gate.refusal = lambda *_: RETRY_LATER
        replication.inbound.by_node[self.primary].abandon_unit()

    def now(self):
        return self.cluster.world.clock.seconds()


@pytest.fixture
def scene():
    return Scene()


@pytest.fixture
def unmarked(monkeypatch):
    """Let replicas make the primaries wait for them, but keep them from being marked as in sync."""
    join = Replication.join
    return lambda: monkeypatch.setattr(Replication, "join", lambda self: join(self) and False)


# Commits


@pytest.mark.parametrize("replica", ["successor", "last"])
def test_a_write_is_committed_only_when_all_replicas_in_sync_have_it(scene, replica):
    number = getattr(scene, replica)
    scene.cluster.pause(number)
    outcomes = scene.write(b"key")
    assert scene.is_held(outcomes)
    scene.cluster.resume(number)
    assert scene.result(outcomes)
    assert scene.has(number, b"key")


def test_an_ack_commits_nothing_that_an_overflow_has_dropped(scene):
    scene.replication.replicator.poke()
    scene.cluster.pause(scene.last)
    outcomes = scene.write(b"key")
    scene.replication.replicator.queue_changes()
    feed = scene.replication.replicator.feeds[scene.last]
    feed.outbox.forget("default")
    feed.on_overflow()
    scene.cluster.resume(scene.last)
    assert scene.result(outcomes, 1.2)
    assert scene.has(scene.last, b"key") or not scene.is_in_sync(scene.last)


def test_a_flush_is_committed_like_a_write(scene):
    floor = scene.store.next_stamp()
    scene.cluster.pause(scene.successor)
    scene.store.apply_flush(floor)
    outcomes = scene.hold()
    assert scene.is_held(outcomes)
    scene.cluster.resume(scene.successor)
    assert scene.result(outcomes)
    assert not scene.has(scene.successor, b"earlier")


def test_a_queued_write_that_survives_a_flush_is_still_replicated(scene):
    floor = scene.store.next_stamp()
    outcomes = scene.write(b"key")
    scene.replication.replicator.queue_changes()
    scene.store.apply_flush(floor)
    assert scene.result(outcomes)
    assert [scene.has(scene.last, key) for key in (b"earlier", b"key")] == [False, True]


# The lease


def test_the_lease_is_renewed_before_it_ends(scene):
    for _ in range(30):
        assert scene.hold() == [True]
        scene.cluster.run(MOMENT)


@pytest.mark.parametrize("replica", ["successor", "last"])
def test_the_lease_ends_without_the_ack_of_any_replica(scene, replica):
    scene.cluster.pause(getattr(scene, replica))
    assert scene.hold() == [True]
    scene.cluster.run(LEASE)
    outcomes = scene.hold()
    assert scene.is_held(outcomes)
    scene.cluster.resume(getattr(scene, replica))
    assert scene.result(outcomes)


def test_the_lease_counts_from_the_request_and_not_from_the_ack(scene):
    scene.cluster.run(LEASE)
    scene.slow_down(scene.last, 1.2 * LEASE)
    assert scene.result(scene.hold(), 2 * LEASE)
    assert scene.hold() == []


def test_the_successor_serves_only_after_the_lease_of_a_failed_primary(scene):
    lease_until = scene.commits.lease_until
    scene.cluster.kill(scene.primary)
    scene.cluster.wait(lambda: scene.cluster.primary() == scene.successor, step=0.002)
    assert scene.now() < lease_until
    scene.cluster.wait(lambda: scene.cluster.serving() == [scene.successor], step=0.002)
    assert lease_until < scene.now() < lease_until + LEASE / 2


def stick(scene):
    """Let both replicas refuse a write, so that neither can leave, and wait until they are late."""
    for number in (scene.successor, scene.last):
        scene.refuse_units(number)
    outcomes = scene.write(b"key")
    assert scene.is_held(outcomes, 1.2)
    return outcomes


def test_reads_of_committed_keys_continue_while_no_write_is_committed():
    scene = Scene("cluster.forward_timeout=2")
    outcomes = stick(scene)
    for _ in range(40):
        assert scene.result(scene.cluster.send(scene.primary, "GET", "earlier")) == b"v"
        scene.cluster.run(MOMENT)
    assert outcomes == [False]
    assert scene.is_held(scene.cluster.send(scene.primary, "GET", "key"))


@pytest.mark.parametrize("replica", ["successor", "last"])
def test_a_primary_whose_commits_are_stuck_needs_each_replica_for_its_lease(scene, replica):
    stick(scene)
    scene.cluster.pause(getattr(scene, replica))
    scene.cluster.run(LEASE)
    assert scene.is_held(scene.cluster.send(scene.primary, "GET", "earlier"))


def test_no_replica_confirms_the_lease_of_a_primary_that_has_missed_its_failover(scene):
    stick(scene)
    scene.cluster.world.log.lagging.add(scene.primary)
    scene.cluster.world.log.append(SetMemberState(scene.primary, MemberState.DOWN))
    scene.cluster.run(LEASE + MOMENT)
    assert scene.is_in_sync(scene.primary)
    assert scene.commits.lease_until < scene.now()


@pytest.mark.parametrize("event", ["failover", "handover", "change of level"])
def test_a_lease_does_not_reveal_the_writes_from_before_an_event_that_a_replica_lacks(event):
    scene = Scene()
    cluster, number = scene.cluster, scene.primary if event == "change of level" else scene.successor
    if event == "change of level":
        assert cluster.ask(number, "HYPERCACHE.STORE", "SET", "default", "LEVEL", "async") == b"OK"
    # The last replica stays in sync, but gets no unit.
    replicators = [cluster.node(each).sharding.replication.replicator for each in (scene.primary, scene.successor)]
    for replicator in replicators:
        replicator.feeds[scene.last].window.max_count = 0
        replicator.poke()
    scene.write(b"key")
    cluster.wait(lambda: scene.has(scene.successor, b"key"), step=0.002)
    if event == "failover":
        cluster.kill(scene.primary)
    elif event == "handover":
        scene.replication.catch_up.stop()
        scene.drop(scene.primary)
    else:
        cluster.send(number, "HYPERCACHE.STORE", "SET", "default", "LEVEL", "quorum")
    store = cluster.node(number).keyspace.stores["default"]
    cluster.wait(lambda: number in cluster.serving() and store.table.awaits_commit, step=0.002)
    cluster.run(MOMENT)
    cluster.extend_leases(number)
    replies = cluster.send(number, "GET", "key")
    assert scene.is_held(replies)
    assert not scene.has(scene.last, b"key")
    for replicator in replicators[event == "failover" :]:
        replicator.feeds[scene.last].window.max_count = 200
        replicator.poke()
    assert scene.result(replies, LEASE) == b"v"
    assert scene.has(scene.last, b"key")


# Leaving


def test_a_slow_replica_is_dropped_in_time_and_returns(scene):
    scene.slow_down(scene.last, 1.3)
    assert scene.result(scene.write(b"key"), 1.2)
    assert not scene.is_in_sync(scene.last)
    assert scene.cluster.state.members[scene.last].is_alive
    scene.slow_down(scene.last, 0.0)
    scene.cluster.wait(lambda: scene.is_in_sync(scene.last))
    assert scene.has(scene.last, b"key")


@pytest.mark.parametrize("keeps_accepting", [True, False])
def test_the_time_behind_a_large_unit_makes_no_replica_late(scene, keeps_accepting):
    scene.slow_down(scene.last, 0.1)  # about 4.5 MiB per second
    scene.store.put(b"first", bytes(8 * MIB))
    first = scene.write()
    assert scene.is_held(first)
    scene.store.put(b"second", bytes(8 * MIB))
    second = scene.write()
    assert scene.result(first, 2.5)
    if not keeps_accepting:
        scene.refuse_units(scene.last)
    assert scene.result(second, 3.2)
    assert scene.is_in_sync(scene.last) == keeps_accepting


def test_a_replica_that_keeps_refusing_delays_few_writes(scene):
    scene.refuse_units(scene.last)
    waited, end = 0.0, scene.now() + 8.0
    while (began := scene.now()) < end:
        assert scene.result(scene.write(b"key%d" % (began * 1000)), 1.5)
        waited += scene.now() - began
        scene.cluster.run(MOMENT)
    assert not scene.is_in_sync(scene.last)
    assert waited < 4.0


def test_no_replica_is_dropped_if_too_few_would_remain(scene):
    scene.cluster.stop(scene.successor)
    scene.slow_down(scene.last)
    version = scene.cluster.state.ring_version
    outcomes = scene.write(b"key")
    while not outcomes:
        scene.cluster.run(0.01)
        assert not scene.replication.committer.late
    assert outcomes == [True]
    assert scene.has(scene.last, b"key")
    assert scene.cluster.state.ring_version - version <= 1  # for the stopped node


def test_stalls_of_the_primary_make_no_replica_late(scene):
    committer = scene.replication.committer
    scene.cluster.pause(scene.last)
    scene.write(b"key")
    committer.maintain()
    scene.cluster.run(0.01)
    scene.cluster.pause(scene.primary)
    scene.cluster.run(0.8)
    for _ in range(2):
        committer.maintain()
    assert not committer.late


# Joining


def test_the_primary_waits_for_a_replica_before_that_is_marked(scene, unmarked):
    unmarked()
    scene.drop(scene.last)
    scene.cluster.wait(lambda: scene.last in scene.replication.replicator.joining)
    scene.cluster.pause(scene.last)
    assert scene.is_held(scene.write(b"key"))
    assert not scene.is_in_sync(scene.last)


def test_the_wait_for_a_joining_replica_lasts_as_long_as_its_mark_is_valid(scene, unmarked):
    unmarked()
    scene.drop(scene.last)
    scene.cluster.wait(lambda: scene.last in scene.replication.replicator.joining)
    scene.cluster.pause(scene.last)
    view = scene.node.sharding.ring.view
    scene.node.sharding.ring.changed(view, view)
    assert scene.is_held(outcomes := scene.write(b"key"))
    assert scene.result(outcomes, 1.2)
    assert scene.cluster.state.ring_version > view.version


@pytest.mark.parametrize("is_planned", [False, True])
def test_no_replica_is_marked_until_the_primary_waits_for_it(scene, monkeypatch, is_planned):
    respond = scene.replication._joining.respond
    monkeypatch.setattr(scene.replication._joining, "respond", lambda node_id, request, version: respond(node_id, request, 0))
    if is_planned:
        number = scene.cluster.world.add(0.0).number
    else:
        scene.drop(number := scene.last)
    scene.cluster.run(3.0)
    assert not scene.is_in_sync(number)
    assert (scene.cluster.state.plan is not None) == is_planned
    monkeypatch.undo()
    scene.cluster.wait(lambda: scene.is_in_sync(number), 1.0)


def test_a_slow_replica_may_join_if_nothing_is_served_without_it(scene):
    scene.cluster.stop(scene.successor)
    scene.cluster.wait(lambda: not scene.cluster.state.members[scene.successor].is_alive)
    scene.refuse_units(scene.last)
    scene.drop(scene.last)
    version = scene.cluster.state.ring_version
    scene.cluster.run(1.5)
    assert scene.last in scene.replication.replicator.joining
    assert scene.cluster.state.ring_version == version
    del scene.cluster.node(scene.last).sharding.replication._gate.refusal
    scene.cluster.wait(lambda: scene.is_in_sync(scene.last), 2.0)


# Too few replicas


def test_a_slot_is_served_only_with_half_of_its_holders_in_sync(scene, unmarked, monkeypatch):
    unmarked()
    scene.drop(scene.last)
    assert scene.cluster.serving() == [scene.primary]
    scene.drop(scene.successor)
    replies = scene.cluster.send(scene.primary, "SET", "key", 1)
    assert scene.is_held(replies)
    assert not scene.has(scene.primary, b"key")
    monkeypatch.undo()
    assert scene.cluster.wait_reply(replies) == b"OK"


# Discards


@pytest.mark.parametrize("cause", ["too few replicas", "marked down", "timeout"])
def test_writes_are_given_up(cause):
    scene = Scene("cluster.forward_timeout=2")
    for number in (scene.successor, scene.last):
        scene.refuse_units(number)
    outcomes = scene.write(b"key")
    assert scene.is_held(outcomes)
    if cause == "too few replicas":
        scene.drop(scene.last)
        assert scene.is_held(outcomes)
        scene.drop(scene.successor)
    elif cause == "marked down":
        scene.cluster.world.log.append(SetMemberState(scene.primary, MemberState.DOWN))
    else:
        assert scene.is_held(outcomes, 1.8)
    assert scene.result(outcomes, 0.4 if cause == "timeout" else MOMENT) is False
    assert scene.commits.discards


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_primary_that_steps_down_commits_its_writes_unless_a_replica_refuses_them(scene, is_refused):
    scene.slow_down(scene.last, 0.2)
    if is_refused:
        scene.refuse_units(scene.last)
    outcomes = scene.write(b"key")
    scene.drop(scene.primary)
    assert not outcomes
    assert scene.result(outcomes, 1.2 if is_refused else 0.3) is not is_refused


# WAIT


@pytest.mark.parametrize("entry", ["primary", "successor"])
def test_wait_returns_the_replicas_in_sync_at_once(scene, entry):
    client = scene.cluster.client(getattr(scene, entry))
    assert [client.ask("SET", "key", 1), client.ask("WAIT", 1, 0)] == [b"OK", 2]
    scene.cluster.kill(scene.last)
    assert client.ask("SET", "key", 2) == b"OK"
    assert scene.result(client.send("WAIT", 2, 0)) == 1


@pytest.mark.parametrize("entry", ["primary", "successor"])
def test_wait_does_not_count_a_replica_that_the_earlier_write_has_dropped(scene, entry):
    scene.refuse_units(scene.last)
    replies = scene.cluster.client(getattr(scene, entry)).send_all(("SET", "key", 1), ("WAIT", 2, 0))
    scene.cluster.wait(lambda: len(replies) == 2, 1.5)
    assert replies == [b"OK", 1]


def test_callbacks_are_released_by_position_and_called_oldest_first():
    commits = Commits(None, {}, float, float, float)
    for position, callback in ((3, "a"), (5, "b"), (1, "c"), (4, "d"), (2, "e")):
        commits.hold(position, callback)
    assert commits.advance(0) == []
    assert commits.advance(3) == ["a", "c", "e"]
    assert commits.discard() == ["b", "d"]
