"""A successor serves only after each earlier primary has resigned, or can neither commit nor reply."""

from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import SetMemberState, SetWeight
from hypercache.cluster_state.state import MemberState
from hypercache.replication._limits import TAKEOVER_SILENCE_SECONDS
from hypercache.replication._requests import NOT_YET
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.takeover.resignation import Resignation
from tests.replication.holders import Holders
from tests.replication.outages import await_in_sync


@pytest.fixture
def stays_out_of_sync():
    with patch.object(CatchUp, "join", lambda _: False):
        yield


def hide_log_from_first(cluster: Holders) -> None:
    log = cluster.world.log
    log.transfer(log.members[log.leader], cluster.third)
    cluster.run(0.1)
    cluster.renew_leases()
    log.lagging.add(cluster.first)


def mark_down_unnoticed(cluster: Holders) -> None:
    hide_log_from_first(cluster)
    # The leader would mark it up again at once.
    cluster.node(cluster.third).control.reconciler.stop()
    cluster.world.log.append(SetMemberState(cluster.first, MemberState.DOWN))


def test_a_successor_waits_for_the_lease_of_a_primary_that_still_runs() -> None:
    cluster = Holders()
    mark_down_unnoticed(cluster)
    cluster.partition([cluster.first], cluster.holders[1:])
    cluster.await_takeover(cluster.second)
    assert cluster.ask(cluster.second, "SET", "{k}", "new") == b"OK"
    replies = cluster.send(cluster.first, "GET", "{k}")
    cluster.run(0.5)
    assert b"old" not in replies


def test_a_successor_does_not_wait_for_the_lease_of_a_primary_that_has_restarted() -> None:
    cluster = Holders("replication.lease=2", "cluster.failover_after=8")
    began = cluster.world.clock.seconds()
    cluster.crash(cluster.first)
    cluster.start(cluster.first)
    with patch.object(Resignation, "respond", lambda *_: NOT_YET):
        cluster.await_takeover(cluster.second)
    assert cluster.world.clock.seconds() - began < 2


def test_a_closed_epoch_refuses_a_late_unit() -> None:
    cluster = Holders()
    mark_down_unnoticed(cluster)
    cluster.await_takeover(cluster.second)
    replies = cluster.send(cluster.first, "SET", "{k}", "late")
    cluster.run(0.2)
    assert [cluster.node(each).keyspace.stores["default"].peek(b"{k}") for each in cluster.holders] == [b"late", b"old", b"old"]
    assert b"OK" not in replies


@pytest.mark.parametrize("level", ["quorum", "async"])
@pytest.mark.parametrize("cause", ["step-down", "return"])
def test_a_handover_commits_the_last_writes_and_needs_no_tails(cause: str, level: str) -> None:
    cluster = Holders(level=level)
    old, new = (cluster.first, cluster.second) if cause == "step-down" else (cluster.second, cluster.first)
    if cause == "return":
        cluster.crash(new)
        cluster.await_takeover(old)
        cluster.start(new)
    cluster.slow_down(0.1, [old], [cluster.third])
    slots, writers = cluster.replication(new).slots, [cluster.client(old)]
    with patch("hypercache.replication.takeover.successor.tail_request", side_effect=AssertionError):
        cluster.renew_leases()
        if cause == "step-down":
            writers[0].send("INCR", "{k}count")
            cluster.run(0.001)
            cluster.take_out_of_sync(old)

        def has_taken_over() -> bool:
            if old in cluster.serving():
                writers.append(cluster.client(old))
                writers[-1].send("INCR", "{k}count")
            return bool(slots.taken)

        cluster.wait(has_taken_over, step=0.01)
        assert len(cluster.values("{k}count")) == 1
    cluster.run(1.0)
    counts = sorted(reply for each in writers for reply in each.replies)
    assert counts == list(range(1, len(counts) + 1))
    assert (cluster.values("{k}count"), slots.given_up) == ({b"%d" % len(counts)}, 0)


@pytest.mark.usefixtures("stays_out_of_sync")
def test_a_primary_that_has_stepped_down_gives_up_after_a_refusal() -> None:
    cluster = Holders("cluster.failover_after=8")
    cluster.replication(cluster.third).epochs.close(cluster.first, cluster.state.ring_version + 1)
    replies = cluster.send(cluster.first, "SET", "{k}", "new")
    cluster.run(0.01)
    began = cluster.world.clock.seconds()
    cluster.take_out_of_sync(cluster.first)
    cluster.await_takeover(cluster.second)
    assert cluster.world.clock.seconds() - began < 1
    assert cluster.replication(cluster.second).slots.given_up
    assert (cluster.ask(cluster.second, "GET", "{k}"), cluster.values()) == (b"new", {b"new"})
    assert cluster.in_sync() == {cluster.second, cluster.third}
    assert replies


@pytest.mark.usefixtures("stays_out_of_sync")
def test_a_primary_that_has_stepped_down_gives_up_if_a_replica_is_late() -> None:
    cluster = Holders()
    with cluster.stalling(cluster.second):
        replies = cluster.send(cluster.first, "SET", "{k}", "new")
        cluster.run(0.01)
        cluster.take_out_of_sync(cluster.first)
        cluster.run(1.5)
    assert cluster.replication(cluster.second).slots.given_up
    assert cluster.ask(cluster.second, "GET", "{k}") == b"old"
    assert cluster.copy(cluster.second) == cluster.copy(cluster.third)
    assert str(cluster.wait_reply(replies)).startswith("UNKNOWN")


def test_a_resigning_primary_commits_its_writes_although_a_third_holder_leaves() -> None:
    cluster = Holders()
    log, returning, primary = cluster.world.log, cluster.first, cluster.second
    log.transfer(log.members[log.leader], returning)
    cluster.run(0.1)
    with patch.object(CatchUp, "join", lambda _: False):
        cluster.take_out_of_sync(returning)
        cluster.await_takeover(primary)
        log.lagging.add(primary)
    cluster.wait(lambda: returning in cluster.replication(returning).replicator.ring.view.live, step=0.001)
    cluster.pause(cluster.third)
    replies = cluster.send(primary, "SET", "{k}", "new")
    cluster.run(0.01)
    cluster.take_out_of_sync(cluster.third)
    cluster.run(0.01)
    assert not replies
    log.lagging.remove(primary)
    assert cluster.wait_reply(replies) == b"OK"
    assert cluster.ask(returning, "GET", "{k}") == b"new"


def test_a_silent_primary_that_is_not_in_sync_has_its_epoch_closed() -> None:
    cluster = Holders()
    hide_log_from_first(cluster)
    cluster.take_out_of_sync(cluster.first)
    cluster.run(TAKEOVER_SILENCE_SECONDS - 0.1)
    assert not cluster.replication(cluster.second).slots.taken
    assert cluster.ask(cluster.first, "SET", "{k}", "late") == b"OK"
    cluster.await_takeover(cluster.second)
    assert cluster.ask(cluster.second, "GETSET", "{k}", "new") == b"late"
    replies = cluster.send(cluster.first, "GET", "{k}")
    cluster.run(0.5)
    assert b"late" not in replies


def test_a_silent_primary_that_is_in_sync_is_dropped_first() -> None:
    cluster = Holders()
    cluster.crash(cluster.first)
    cluster.await_takeover(cluster.second)
    cluster.start(cluster.first)
    with patch.object(Resignation, "respond", lambda *_: NOT_YET):
        cluster.await_marks()
        with patch.object(CatchUp, "join", lambda _: False):
            cluster.await_takeover(cluster.first)
    assert cluster.in_sync() == {cluster.first, cluster.third}


def test_a_replica_that_names_no_tails_is_dropped() -> None:
    cluster = Holders()
    cluster.write_only_to([cluster.third], ("SET", "{k}", "new"))
    cluster.crash(cluster.first)
    with patch("hypercache.replication.service.tail_response", lambda *_: NOT_YET):
        cluster.await_takeover(cluster.second)
    assert cluster.in_sync() == {cluster.second}
    await_in_sync(cluster, cluster.third)
    assert cluster.values() == {b"old"}


def test_the_next_successor_waits_for_a_primary_that_its_predecessor_has_not_replaced() -> None:
    cluster = Holders("replication.replicas=5", size=5)
    mark_down_unnoticed(cluster)
    cluster.partition([cluster.first], cluster.holders[1:])
    cluster.take_out_of_sync(cluster.second)
    with patch.object(CatchUp, "join", lambda _: False):
        cluster.await_takeover(cluster.third)
        assert cluster.ask(cluster.third, "SET", "{k}", "new") == b"OK"
        replies = cluster.send(cluster.first, "GET", "{k}")
        cluster.run(0.5)
    assert b"old" not in replies


def test_a_drained_primary_that_dies_before_it_has_resigned_leaves_no_tail() -> None:
    cluster = Holders(size=4)
    old = cluster.first
    with patch.object(Resignation, "respond", lambda *_: NOT_YET):
        cluster.world.log.append(SetWeight(old, 0))
        cluster.wait(lambda: not cluster.state.in_ring(old), step=0.0001)
        cluster.world.log.lagging.add(old)
        cluster.write_only_to([cluster.third], ("SET", "{k}", "new"))
        assert cluster.values() == {b"old", b"new"}
        cluster.crash(old)
        cluster.find_holders()
        cluster.await_takeover(cluster.first)
    assert {cluster.ask(cluster.first, "GET", "{k}")} == cluster.values()
