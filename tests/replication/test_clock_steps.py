"""One wrong clock stops no write, keeps no write from a node, and expires no key early."""

import pytest

from hypercache.changes.stamps import milliseconds_of
from hypercache.resp.commands.cluster import snapshot
from tests.harness.simulated import SimulatedCluster

HOUR = 3600.0
NODES = (1, 2, 3)

steps = pytest.mark.parametrize("step", [-120.0, 120.0])
roles = pytest.mark.parametrize("role", ["primary", "replica"])


def trio(role):
    """Return a cluster with an unsharded store, a node with that role, and the two others."""
    cluster = SimulatedCluster(3, sharded=False)
    primary = cluster.primary()
    order = [primary, *(each for each in NODES if each != primary)]
    return cluster, *(order if role == "primary" else reversed(order))


def store_at(cluster, number):
    return cluster.node(number).keyspace.stores["default"]


def stamp_lead(cluster, number):
    """Return by how many seconds a node's stamps are ahead of the true time."""
    host = cluster.world.hosts[number]
    return milliseconds_of(store_at(cluster, number).stamp) / 1000 - (host.wall() - host.ahead)


def wait_in_sync(cluster):
    cluster.wait(lambda: all(len(cluster.node(each).sharding.ring.view.live) == len(NODES) for each in NODES))


@steps
@roles
@pytest.mark.parametrize("stops", ["before", "after"])
def test_a_node_with_a_wrong_clock_gets_and_keeps_the_writes_while_another_is_stopped(step, role, stops):
    cluster, wrong, healthy, stopped = trio(role)
    assert cluster.ask(healthy, "SET", "earlier", 1, "EX", 30) == b"OK"
    if stops == "before":
        cluster.stop(stopped)
    cluster.world.hosts[wrong].ahead = step
    assert cluster.ask(healthy, "SET", "first", 1, "EX", 30) == b"OK"
    if stops == "after":
        cluster.stop(stopped)
    cluster.run(2.0)
    assert [cluster.ask(each, "INCR", "counter") for each in (wrong, healthy)] == [1, 2]
    for number in (wrong, healthy):
        assert [store_at(cluster, number).peek(key) for key in (b"earlier", b"first", b"counter")] == [b"1", b"1", b"2"]
        assert abs(stamp_lead(cluster, number)) < 1


@steps
@roles
def test_a_lock_lasts_for_its_ttl_across_a_failover_from_or_to_a_wrong_clock(step, role):
    cluster = SimulatedCluster(3, sharded=False)
    primary, successor, other = cluster.node(1).sharding.ring.view.of("default").holders(0, 3)
    cluster.world.hosts[primary if role == "primary" else successor].ahead = step
    assert cluster.ask(primary, "SET", "lock", "a", "NX", "EX", 4) == b"OK"
    cluster.run(1.0)
    cluster.kill(primary)
    assert cluster.ask(other, "SET", "lock", "b", "NX", "EX", 4) is None
    cluster.run(3.0)
    assert cluster.ask(other, "SET", "lock", "b", "NX", "EX", 4) == b"OK"


@steps
def test_a_flush_works_with_a_wrong_clock(step):
    cluster = SimulatedCluster(3)
    cluster.fill()
    cluster.world.hosts[2].ahead = step
    assert cluster.ask(2, "FLUSHALL") == b"OK"
    assert cluster.ask(1, "SET", "key", 1) == b"OK"
    assert cluster.counts() == [1, 1, 1]


@pytest.mark.parametrize(("step", "words"), [(-120.0, "120 seconds behind"), (120.0, "120 seconds ahead of")])
def test_only_the_node_with_the_wrong_clock_reports_it_until_it_is_corrected(step, words):
    cluster = SimulatedCluster(3, sharded=False)
    for ahead, expected in ((step, [False, True, False]), (0.0, [False] * 3)):
        cluster.world.hosts[2].ahead = ahead
        cluster.run(1.0)
        assert [words in str(cluster.node(each).sharding.serving.texts()) for each in NODES] == expected


@roles
@pytest.mark.parametrize("durable", [False, True])
def test_a_node_that_starts_with_a_fast_clock_gets_all_keys_and_does_not_move_the_stamps(role, durable):
    cluster, wrong, healthy, _ = trio(role)
    assert cluster.ask(healthy, "SET", "earlier", 1, "EX", 600) == b"OK"
    cluster.stop(wrong, durable=durable)
    cluster.world.hosts[wrong].ahead = HOUR
    cluster.start(wrong)
    wait_in_sync(cluster)
    assert cluster.ask(wrong, "SET", "later", 1) == b"OK"
    assert [store_at(cluster, wrong).peek(key) for key in (b"earlier", b"later")] == [b"1", b"1"]
    assert all(abs(stamp_lead(cluster, each)) < 1 for each in NODES)


@pytest.mark.parametrize("size", [1, 2, 3])
def test_keys_follow_a_step_of_all_clocks(size):
    cluster = SimulatedCluster(size, sharded=False)
    assert cluster.ask(1, "SET", "key", 1, "EX", 600) == b"OK"
    cluster.step_clocks(HOUR)
    cluster.run(1.0)
    assert cluster.ask(1, "GET", "key") is None


def test_stamps_from_clocks_that_were_all_ahead_are_accepted_in_units_flushes_and_a_catch_up():
    cluster = SimulatedCluster(3, ahead=[48 * HOUR] * 3)
    cluster.fill()
    for number in NODES:
        cluster.world.hosts[number].ahead = 0.0
        cluster.run(1.0)
        assert cluster.ask(1, "SET", "key:1", number) == b"OK"
        assert [store_at(cluster, each).peek(b"key:1") for each in NODES] == [b"%d" % number] * 3
    assert cluster.ask(1, "FLUSHALL") == b"OK"
    assert cluster.ask(1, "SET", "later", 1, "EX", 600) == b"OK"
    cluster.kill(3)
    cluster.start(3)
    cluster.run(0.5)
    wait_in_sync(cluster)
    assert [list(store_at(cluster, each).keys()) for each in NODES] == [[b"later"]] * 3


def test_stamps_overtake_the_clock_of_a_failed_primary():
    cluster, fast, healthy, _ = trio("primary")
    cluster.world.hosts[fast].ahead = 30.0
    cluster.run(2.0)
    assert stamp_lead(cluster, healthy) < 1
    cluster.kill(fast)
    cluster.wait(lambda: fast not in cluster.node(healthy).sharding.ring.view.live)
    assert stamp_lead(cluster, healthy) > 29


@steps
def test_a_wrong_clock_does_not_change_when_a_backup_is_idle(step, monkeypatch):
    monkeypatch.setattr(snapshot, "BACKUP_IDLE_SECONDS", 3.0)
    cluster, wrong, _, _ = trio("primary")
    cluster.world.hosts[wrong].ahead = step
    client = cluster.client(wrong)
    assert client.ask("HYPERCACHE.SNAPSHOT", "OPEN") == b"OK"
    for _ in range(3):
        cluster.run(2.0)
        assert not isinstance(client.ask("HYPERCACHE.SNAPSHOT", "READ"), Exception)
    cluster.run(4.5)
    assert str(client.ask("HYPERCACHE.SNAPSHOT", "READ")).startswith("NOSNAPSHOT ")


@roles
def test_heartbeats_that_have_waited_for_a_frozen_node_do_not_set_its_time_back(role):
    cluster = SimulatedCluster(3, "replication.clock_skew_max=2", sharded=False)
    frozen = next(each for each in NODES if (each == cluster.primary()) == (role == "primary"))
    host, monitor = cluster.world.hosts[frozen], cluster.node(frozen).sharding.clock_skew
    cluster.pause(frozen)
    cluster.run(12.0)
    cluster.resume(frozen)
    for _ in range(100):
        cluster.run(0.01)
        now_ms = int(host.wall() * 1000)
        assert (monitor.check(), monitor.adjusted(now_ms)) == ("", now_ms)
