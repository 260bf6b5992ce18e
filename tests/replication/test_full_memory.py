"""Replicas take what a primary has accepted, and the primaries keep them within their limits (consistency.md, rule 10)."""

from unittest.mock import patch

import pytest

from hypercache.replication._limits import MEMORY_REPORT_SECONDS, MEMORY_ROUND_SECONDS
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster
from tests.replication.outages import settle

pytestmark = pytest.mark.medium

LIMIT = 2_000_000
VALUE = "v" * 2000
sharded_or_not = pytest.mark.parametrize("sharding", ["on", "off"])


def limited(policy, sharding="on", *settings, size=3, level=""):
    settings = (f"cluster.sharding={sharding}", f"memory.maxmemory={LIMIT}", f"memory.policy={policy}", *settings)
    return SimulatedCluster(size, *settings, level=level)


def write(cluster, prefix, count, *options, store=None, value=VALUE, through=1):
    """Set keys in pipelines, and return those that were acknowledged. Any other has got -OOM."""
    client, written = cluster.client(through, store), set()
    for first in range(0, count, 10):
        keys = [f"{prefix}{number}".encode() for number in range(first, min(first + 10, count))]
        client.replies.clear()
        replies = client.send_all(*[("SET", key, value, *options) for key in keys])
        cluster.wait(lambda: len(replies) == len(keys), step=0.002)  # noqa: B023
        assert all(each == b"OK" or "OOM" in str(each) for each in replies), replies
        written |= {key for key, reply in zip(keys, replies, strict=True) if reply == b"OK"}
    cluster.run(0.3)
    return written


def store_at(cluster, number, name="default"):
    return cluster.node(number).keyspace.stores[name]


def held(cluster, name="default"):
    """Return the keys, which all nodes must agree on."""
    (keys,) = {frozenset(store_at(cluster, number, name).keys()) for number in cluster.running()}
    return keys


def refusals(cluster):
    return sum(cluster.node(each).sharding.replication.replicator.remote_eviction.refusals for each in cluster.running())


def usage(cluster, number):
    keyspace = cluster.node(number).keyspace
    return keyspace.used_bytes() / keyspace.maxmemory


def shrink(cluster, number):
    cluster.node(number).keyspace.maxmemory = LIMIT * 3 // 4


@sharded_or_not
@pytest.mark.parametrize("last_size", [1, LIMIT // 2], ids=["small values", "a value beyond the reserve"])
def test_a_full_cluster_without_eviction_can_be_restarted(sharding, last_size):
    cluster = limited("none", sharding)
    written = write(cluster, "a", 500) | write(cluster, "large", 1, value="v" * last_size) | write(cluster, "b", 600)
    assert b"large0" in written
    assert b"b599" not in written
    assert (held(cluster), refusals(cluster)) == (written, 0)
    for number in (1, 2, 3):
        cluster.stop(number)
        cluster.wait(lambda: number not in cluster.running())  # noqa: B023
        cluster.start(number)
        settle(cluster)
    assert held(cluster) == written


@sharded_or_not
def test_primaries_refuse_the_writes_that_a_smaller_replica_could_not_take(sharding):
    cluster = limited("none", sharding)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "single", "REPLICAS", 1, "SHARDING", "on") == b"OK"
    small = 3 if sharding == "on" else cluster.primary() % 3 + 1
    shrink(cluster, small)
    written = write(cluster, "a", 1100)
    assert (held(cluster), refusals(cluster), 0.99 < usage(cluster, small) < 1.125) == (written, 0, True)
    assert write(cluster, "b", 20) == set()
    assert "OOM" in str(cluster.ask(1, "EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "key"))
    assert write(cluster, "c", 20, store="single", value="v")

    cluster.node(small).keyspace.maxmemory = LIMIT
    cluster.run(0.01)
    assert len(write(cluster, "d", 20)) == 20


@pytest.mark.parametrize("late", ["primary", "other replica"])
@pytest.mark.parametrize("seconds", [0.01, 2 * MEMORY_ROUND_SECONDS], ids=["within a round", "after a round"])
def test_a_write_that_follows_a_higher_limit_succeeds_although_a_report_is_unanswered(late, seconds):
    cluster = limited("none", "off")
    assert cluster.ask(1, "SET", "key", VALUE) == b"OK"
    primary = cluster.primary()
    small, other = sorted({1, 2, 3} - {primary})
    client = cluster.client(small)
    paused = primary if late == "primary" else other
    cluster.pause(paused)
    assert client.ask("CONFIG", "SET", "maxmemory", 1) == b"OK"
    cluster.run(seconds)
    client.replies.clear()
    replies = client.send_all(("CONFIG", "SET", "maxmemory", LIMIT), ("SET", "key", 1))
    cluster.run(0.01)
    cluster.resume(paused)
    cluster.wait(lambda: len(replies) == 2)
    assert replies == [b"OK", b"OK"]


def test_a_full_replica_that_has_failed_stops_no_writes():
    cluster = limited("none")
    shrink(cluster, 3)
    write(cluster, "a", 1100)
    cluster.kill(3)
    cluster.run(5.0)
    assert len(write(cluster, "b", 20)) == 20


@sharded_or_not
@pytest.mark.parametrize("policy", ["lru", "s3fifo", "volatile-lru"])
def test_a_full_cache_refuses_nothing_and_keeps_no_tombstones(sharding, policy):
    cluster = limited(policy, sharding)
    write(cluster, "first", 1100, "EX", 1000)
    # A node can evict a few keys before it notices that it is full.
    tombstones = {number: store_at(cluster, number).tombstones for number in cluster.running()}
    assert len(write(cluster, "a", 1000, "EX", 1000)) == 1000
    assert cluster.ask(1, "DEL", *sorted(held(cluster))[:5]) == 5
    write(cluster, "brief", 5, "PX", 50, value="v")
    cluster.run(1.0)
    write(cluster, "last", 100, "EX", 1000)
    assert (len(held(cluster)) > 500, refusals(cluster)) == (True, 0)
    for number in cluster.running():
        assert store_at(cluster, number).tombstones == tombstones[number] <= 20
    # All have the same keys, but only a node with tombstones has their index.
    assert 0.95 < max(usage(cluster, number) for number in cluster.running()) <= 1


def test_a_key_that_cannot_be_evicted_still_leaves_a_tombstone():
    cluster = limited("volatile-lru")
    write(cluster, "a", 1100, "EX", 1000)
    keys = write(cluster, "persistent", 3)
    cluster.ask(1, "DEL", *keys)
    cluster.run(0.1)
    assert all(keys <= dict(store_at(cluster, number).buried()).keys() for number in cluster.running())


def test_all_primaries_evict_for_a_smaller_node():
    cluster = limited("lru")
    shrink(cluster, 3)
    assert len(write(cluster, "a", 3000)) == 3000
    store = store_at(cluster, 3)
    assert (refusals(cluster), 0.95 < usage(cluster, 3) <= 1) == (0, True)
    assert store.count_among(store.owned) / len(held(cluster)) == pytest.approx(sum(store.owned) / len(store.owned), abs=0.1)


@sharded_or_not
def test_the_primaries_evict_ahead_of_a_smaller_node_that_is_catching_up(sharding):
    """Otherwise new keys would take the room that each refusal makes."""
    cluster = limited("lru", sharding)
    cluster.kill(3)
    write(cluster, "a", 1500)
    cluster.start(3)
    cluster.node(3).keyspace.maxmemory, cluster.node(3).sharding.is_in_sync = LIMIT // 2, bool
    cluster.run(3.0)
    write(cluster, "b", 100)
    before = refusals(cluster)
    write(cluster, "c", 300)
    cluster.run(2 * MEMORY_REPORT_SECONDS)
    assert not cluster.state.members[3].may_be_primary
    assert (refusals(cluster), 0.95 < usage(cluster, 3) <= 1) == (before, True)


def test_a_smaller_node_gets_in_sync_within_its_limit():
    cluster = limited("lru", "on", "replication.outbox=50")
    cluster.kill(3)
    write(cluster, "a", 700)
    cluster.start(3)
    cluster.node(3).keyspace.maxmemory = LIMIT // 2
    settle(cluster)
    assert (len(held(cluster)) > 100, usage(cluster, 3) <= 1) == (True, True)


def test_only_the_keys_of_the_full_node_are_evicted():
    cluster = limited("lru", "on", "replication.replicas=2", "memory.maxmemory=0", size=4)
    shrink(cluster, 3)
    written, view = write(cluster, "a", 2500), cluster.node(3).sharding.ring.view
    evicted = written.difference(*[store_at(cluster, number).keys() for number in cluster.running()])
    assert {view.holds(slot_of(key), 2) for key in evicted} == {True}


@pytest.mark.parametrize("is_read", [True, False])
def test_the_keys_of_a_primary_without_writes_are_evicted_only_if_they_are_idle(is_read):
    cluster = limited("lru")
    quiet = write(cluster, f"{{{cluster.key_of(2).decode()}}}", 100)
    for batch in range(30):
        write(cluster, f"{{{cluster.key_of(1).decode()}}}{batch}:", 100)
        cluster.run(1.0)
        if is_read:
            cluster.ask(2, "TOUCH", *quiet)
    assert len(quiet & held(cluster)) >= 90 if is_read else len(quiet & held(cluster)) <= 10


def test_a_store_with_its_own_limit_evicts_only_its_own_keys():
    cluster = limited("lru", "off", "memory.maxmemory=0")
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "cache", "MAXMEMORY", LIMIT, "EVICTION", "lru") == b"OK"
    old = write(cluster, "old", 50)
    assert len(write(cluster, "a", 1500, store="cache")) == 1500
    assert (held(cluster), len(held(cluster, "cache")) > 500, refusals(cluster)) == (old, True, 0)
    assert max(store_at(cluster, number, "cache").used_bytes() for number in cluster.running()) <= LIMIT


def test_a_node_that_is_full_of_copies_takes_writes_to_a_store_without_eviction():
    cluster = limited("lru", "off")
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "SHARDING", "on") == b"OK"
    write(cluster, "a", 1100)
    assert len(write(cluster, "job", 100, store="jobs", value=VALUE * 4)) == len(held(cluster, "jobs")) == 100


def test_evictions_for_a_replica_publish_their_events():
    cluster = limited("lru")
    assert cluster.ask(1, "CONFIG", "SET", "notify-keyspace-events", "Ee") == b"OK"
    subscriber = cluster.client(2)
    subscriber.ask("SUBSCRIBE", "__keyevent@0__:evicted")
    written = write(cluster, "a", 1100)
    assert {each[2] for each in subscriber.replies if each[0] == b"message"} == written - held(cluster) != set()


@sharded_or_not
def test_a_full_node_that_restarts_with_old_keys_catches_up_without_evictions_for_them(sharding):
    cluster = limited("lru", sharding, "replication.outbox=50")
    write(cluster, "{t}old", 1100)
    cluster.kill(3, durable=True)
    cluster.run(2.0)
    assert cluster.ask(1, "DEL", *held(cluster)) > 500
    # In the same slot, the new keys arrive before the old ones are dropped.
    written = write(cluster, "{t}new", 450)
    for store in 2 * [store_at(cluster, number) for number in (1, 2)]:
        store._tombstones.age_removals(store.now_ms, 0, expects_more=True)
    assert held(cluster) == written
    with patch.object(CatchUp, "free_memory", autospec=True, side_effect=CatchUp.free_memory) as free_memory:
        cluster.start(3)
        settle(cluster)
    assert (held(cluster), refusals(cluster), free_memory.called) == (written, 0, True)
