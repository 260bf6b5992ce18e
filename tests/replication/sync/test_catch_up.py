"""A returning or planned replica gets its source's copy, and is marked as in sync only when that source waits for it."""

from itertools import count
from unittest.mock import patch

import pytest

from hypercache.cluster_state.commands import SetWeight
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.sync.job import SyncJob
from hypercache.slots import SLOTS, slot_of
from tests.harness.simulated import KEYS
from tests.replication.holders import Holders
from tests.replication.outages import await_in_sync
from tests.search.nodes import apply, keys, simulated

STALE = {
    "later version": [("SET", "{k}", "stale")],
    "large value": [("SET", "{k}", "x" * 100_000)],
    "deletion": [("DEL", "{k}")],
    "extra key": [("SET", "{k}extra", 1)],
    "unused database": [("SELECT", 1), ("SET", "{k}", 1)],
    "flush": [("MULTI",), ("FLUSHDB",), ("SET", "{k}", "stale"), ("EXEC",)],
    "swap": [("SWAPDB", 0, 1)],
}


def no_marks():
    return patch.object(CatchUp, "join", lambda _: False)


def remove_third(cluster: Holders) -> None:
    cluster.crash(cluster.third)
    cluster.wait(lambda: not cluster.state.members[cluster.third].is_alive)


def write_many(cluster: Holders, number: int, prefix: str = "") -> list[object]:
    """Send 100 writes, each in an iteration of its own. Return the list of the replies."""
    client = cluster.client(number)
    for each in range(100):
        client.send("SET", f"{{k}}{prefix}{each}", each)
        cluster.run(0.001)
    return client.replies


@pytest.mark.parametrize("restarts", [False, True], ids=["cut off", "restarted"])
@pytest.mark.parametrize("write", STALE)
def test_a_former_primary_discards_its_last_writes_for_good(write: str, restarts: bool) -> None:
    cluster = Holders()
    expected = cluster.copy(cluster.first)
    cluster.write_only_to([], *STALE[write])
    assert cluster.copy(cluster.first) != expected
    if restarts:
        cluster.crash(cluster.first)
        cluster.start(cluster.first)
    cluster.await_takeover(cluster.second)
    cluster.heal()
    cluster.await_marks()
    assert [cluster.copy(each) for each in cluster.holders] == [expected] * 3
    cluster.crash(cluster.first)
    cluster.start(cluster.first)
    cluster.await_marks()
    assert [cluster.copy(each) for each in cluster.holders] == [expected] * 3


@pytest.mark.parametrize("listed", [65_536, 1], ids=["listed", "too many to list"])
def test_a_returning_node_drops_deleted_keys_that_have_no_tombstones(monkeypatch, listed: int) -> None:
    monkeypatch.setattr("hypercache.replication.sync.diff.ANTI_ENTROPY_WANTED_MAX_COUNT", listed)
    cluster = Holders("replication.outbox=1", "replication.tombstones_max=1", sharded=True)
    names = [*KEYS, "{k}a", "{k}b"]
    assert cluster.ask(1, "MSET", *[word for key in names for word in (key, 1)]) == b"OK"
    remove_third(cluster)
    client = cluster.client(cluster.first)
    assert {client.ask("DEL", key) for key in names} == {1}
    cluster.start(cluster.third)
    cluster.await_marks()
    assert [set(cluster.copy(each)) for each in cluster.holders] == [{("default", b"{k}")}] * 3


def test_a_discarded_removal_by_the_source_does_not_keep_the_key_out() -> None:
    cluster = Holders("replication.replicas=5", size=5)
    cluster.write_only_to([cluster.third], ("DEL", "{k}"))
    # A full cache keeps no tombstone that a comparison would list.
    store = cluster.node(cluster.third).keyspace.stores["default"]
    stamp = store.tombstone(b"{k}")
    store._tombstones.discard(slot_of(b"k"), b"{k}")
    store._tombstones.begin_removals(0)
    store._tombstones.removals[0][b"{k}"] = stamp
    cluster.pause(cluster.third)
    cluster.crash(cluster.first)
    cluster.start(cluster.first)
    cluster.await_marks()
    cluster.resume(cluster.third)
    cluster.await_marks()
    assert cluster.values() == {b"old"}


def test_a_returning_node_gets_a_flush_that_no_feed_has_kept() -> None:
    cluster = Holders()
    remove_third(cluster)
    assert cluster.ask(cluster.first, "FLUSHDB") == b"OK"
    cluster.replication(cluster.first).replicator.feeds[cluster.third].restart()
    cluster.start(cluster.third)
    cluster.await_marks()
    stores = [cluster.node(each).keyspace.stores["default"] for each in cluster.holders]
    assert {(len(each), each.floor) for each in stores} == {(0, stores[0].floor)}


def test_a_lower_floor_of_one_source_repeats_the_finished_comparison_with_another() -> None:
    cluster = Holders(sharded=True)
    cluster.fill()
    expected = cluster.copy(cluster.first)
    remove_third(cluster)
    cluster.run(1.0)
    cluster.slow_down(0.4, [cluster.third], [cluster.second])
    cluster.start(cluster.third)
    catch_up = cluster.replication(cluster.third).catch_up
    cluster.wait(lambda: 0 < catch_up.behind < SLOTS and not cluster.replication(cluster.third).anti_entropy.jobs)
    # As if a failed primary's flush had arrived.
    store = cluster.node(cluster.third).keyspace.stores["default"]
    cluster.replication(cluster.third).replicator.take_floor(store, store.stamp)
    version = cluster.state.ring_version
    cluster.await_marks()
    assert (cluster.copy(cluster.third), cluster.state.ring_version) == (expected, version + 1)


def test_an_index_and_a_tracking_client_follow_a_discarded_write() -> None:
    cluster = simulated(3)
    cluster.set_sharding("off")
    primary = cluster.primary()
    apply(cluster.client(primary), [["FT.CREATE", "idx", "SCHEMA", "t", "TAG"], ["HSET", "kept", "t", "old"]])
    for first in (("HSET", "kept", "t", "stale"), ("FLUSHDB",)):
        cluster.run(0.5)
        client = cluster.client(primary)
        cluster.partition([primary], {1, 2, 3} - {primary})
        client.send_all(("MULTI",), first, ("HSET", "added", "t", "stale"), ("EXEC",))
        cluster.run(3.0)
        tracking = cluster.client(primary)
        tracking.ask("HELLO", 3)
        assert tracking.ask("CLIENT", "TRACKING", "ON", "BCAST") == b"OK"
        cluster.heal()
        await_in_sync(cluster, primary)
        assert [keys(cluster.client(primary), f"@t:{{{tag}}}") for tag in ("old", "stale")] == ["kept", ""]
        assert tracking.is_closed or any(b"added" in names for _, names in tracking.replies)


def test_unused_databases_cost_no_requests() -> None:
    requests = []
    for databases in (3, 256):
        cluster = Holders(f"resp.databases={databases}")
        cluster.fill(2)
        cluster.kill(cluster.third)
        cluster.start(cluster.third)
        with patch.object(SyncJob, "_request", autospec=True, side_effect=SyncJob._request) as request:
            cluster.await_marks()
        assert cluster.copy(cluster.third) == cluster.copy(cluster.first)
        requests.append(request.call_count)
    assert requests[0] == requests[1]


def test_a_source_waits_for_a_replica_before_it_has_applied_the_mark() -> None:
    cluster = Holders()
    log = cluster.world.log
    log.transfer(log.members[log.leader], cluster.second)
    remove_third(cluster)
    cluster.start(cluster.third)
    cluster.wait(lambda: cluster.replication(cluster.first).replicator.joining, step=0.0005)
    log.lagging.add(cluster.first)
    cluster.await_marks()
    replies = cluster.write_only_to([cluster.second], ("SET", "{k}", "new"))
    cluster.run(0.1)
    assert not replies


def test_an_overflow_after_the_comparison_repeats_it() -> None:
    cluster = Holders("replication.outbox=10")
    remove_third(cluster)
    with no_marks():
        cluster.start(cluster.third)
        cluster.wait(lambda: cluster.replication(cluster.third).catch_up.is_complete)
        cluster.run(0.5)
        with cluster.stalling(cluster.third):
            write_many(cluster, cluster.first)
    cluster.await_marks()
    assert cluster.copy(cluster.third) == cluster.copy(cluster.first)


@pytest.mark.parametrize("moment", ["in sync", "before the source applies the mark"])
def test_a_replica_whose_outbox_overflows_catches_up_before_the_writes_are_committed(monkeypatch, moment: str) -> None:
    monkeypatch.setattr("hypercache.replication.sync.joining.JOIN_OUTBOX_FACTOR", 1)
    cluster = Holders("replication.outbox=10", "cluster.failover_after=8")
    log = cluster.world.log
    log.transfer(log.members[log.leader], cluster.second)
    if moment != "in sync":
        cluster.crash(cluster.third)
        cluster.start(cluster.third)
        cluster.wait(lambda: cluster.replication(cluster.first).replicator.joining, step=0.0005)
        log.lagging.add(cluster.first)
        cluster.await_marks()
    with cluster.stalling(cluster.third):
        replies = write_many(cluster, cluster.first)
        assert cluster.replication(cluster.first).replicator.feeds[cluster.third].outbox.overflows
    log.lagging.clear()
    cluster.wait(lambda: len(replies) == 100, step=0.0005)
    assert cluster.third not in cluster.in_sync() or cluster.copy(cluster.third) == cluster.copy(cluster.first)
    cluster.await_marks()
    assert cluster.copy(cluster.third) == cluster.copy(cluster.first)


@pytest.mark.medium
@pytest.mark.parametrize("returning", ["first", "third"])
def test_a_catch_up_ends_while_clients_write_faster_than_the_node_receives(returning: str) -> None:
    cluster = Holders("replication.outbox=150", "replication.window=2")
    number, numbers = getattr(cluster, returning), count()
    cluster.kill(number)
    cluster.run(2.0)
    source = cluster.primary()
    client = cluster.client(source)

    def write() -> None:
        written = [next(numbers) for _ in range(20)]
        client.send_all(*[("DEL", f"key{(each + 500) % 1000}") for each in written])
        client.send_all(*[("SET", f"key{each % 1000}", each) for each in written])

    cluster.slow_down(0.05, [number], cluster.running())
    cluster.start(number)
    cluster.wait(lambda: write() or number in cluster.in_sync())
    assert cluster.replication(source).replicator.feeds[number].outbox.overflows
    cluster.run(2.0)
    assert cluster.in_sync() == {1, 2, 3}
    assert cluster.copy(1) == cluster.copy(2) == cluster.copy(3)


@pytest.mark.parametrize("sharded", [False, True], ids=["unsharded", "sharded"])
@pytest.mark.parametrize("source_fails", [False, True], ids=["steady", "source fails"])
def test_a_plan_ends_when_the_pending_holder_has_its_copy(source_fails: bool, sharded: bool) -> None:
    cluster = Holders("raft.out_after=3", size=5, sharded=sharded)
    cluster.fill()
    with no_marks():
        cluster.world.log.append(SetWeight(cluster.third, 0))
        cluster.run(2.0)
        (pending,) = set(cluster.node(1).sharding.ring.view.of("default").newcomers(slot_of(b"k"), 3)) - set(cluster.holders)
        assert cluster.replication(pending).catch_up.is_complete
        if source_fails:
            cluster.write_only_to([], ("SET", "{k}", "stale"))
            assert cluster.copy(pending) != cluster.copy(cluster.second)
            cluster.crash(cluster.first)
    cluster.wait(lambda: not cluster.state.in_ring(cluster.third))
    cluster.find_holders()
    assert pending in cluster.holders
    assert cluster.values() == {b"old"}
    assert cluster.is_filled(pending)


def test_a_replica_gets_no_part_of_a_transaction_while_its_copy_counts_as_whole(monkeypatch) -> None:
    monkeypatch.setattr("hypercache.replication.stream.unit_feed.PARTIAL_UNIT_KEYS_COUNT", 2)
    cluster = Holders("replication.window=1", "cluster.failover_after=8")
    log, third = cluster.world.log, cluster.third
    log.transfer(log.members[log.leader], cluster.second)
    cluster.run(0.1)
    log.lagging.add(third)
    with cluster.stalling(third):
        cluster.send(cluster.first, "MSET", *[word for each in range(20) for word in (each, 1)])
        cluster.run(0.01)
        cluster.take_out_of_sync(third)
        cluster.run(0.1)
    for _ in range(100):
        cluster.run(0.0005)
        ((rank, _),) = cluster.replication(third).standings.of("default", 1)
        assert len(cluster.copy(third)) in (1, 21) or not rank.is_whole
    log.lagging.clear()
    cluster.await_marks()
    assert cluster.copy(third) == cluster.copy(cluster.first)
