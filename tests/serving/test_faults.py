"""What a node serves and confirms during partitions, freezes and long scripts."""

import re
from types import SimpleNamespace

import pytest
from twisted.internet.task import deferLater

from hypercache.limits import STALL_SECONDS
from hypercache.replication.stream._limits import SCRIPT_SENDS_BURST_COUNT
from hypercache.serving import Event
from tests.harness.simulated import SimulatedCluster

LOCK = "return redis.call('SET', KEYS[1], ARGV[1], 'NX') and 1 or 0"
SLOW = "local n = 0 redis.call('INCR', KEYS[1]) for i = 1, ARGV[1] do n = n + i end return 1"


def others_of(number):
    return [each for each in (1, 2, 3) if each != number]


def scripted_cluster():
    cluster = SimulatedCluster(3, sharded=False)
    assert cluster.ask(1, "EVAL", LOCK, 1, "earlier", 1) == 1
    cluster.run(0.3)
    return cluster


# Writes that their sender has given up


@pytest.mark.medium
@pytest.mark.parametrize("level", ["async", "quorum"])
def test_a_write_that_was_delayed_in_a_link_does_not_overwrite_later_ones(level):
    cluster = SimulatedCluster(3, "cluster.forward_timeout=2")
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "data", "LEVEL", level) == b"OK"
    proxy, key = cluster.add_proxy(), cluster.key_of(2)
    cluster.run(3.0)
    client = cluster.client(proxy, "data")
    assert client.ask("SET", key, 0) == b"OK"
    cluster.partition([proxy], [2])
    assert "may or may not" in str(client.ask("SET", key, 1))
    assert cluster.client(1, "data").ask("SET", key, 2) == b"OK"
    cluster.heal()
    cluster.run(1.0)
    assert cluster.client(proxy, "data").ask("GET", key) == b"2"


def test_a_delayed_write_succeeds_once_if_its_sender_still_waits():
    cluster = SimulatedCluster(3)
    proxy = cluster.add_proxy()
    cluster.partition([proxy], [2])
    replies = cluster.send(proxy, "INCR", cluster.key_of(2))
    cluster.run(2.0)
    cluster.heal()
    assert [cluster.wait_reply(replies), cluster.ask(1, "GET", cluster.key_of(2))] == [1, b"1"]


@pytest.mark.medium
def test_a_write_does_not_run_after_a_pause_that_has_outlasted_its_timeout():
    cluster = SimulatedCluster(3, "cluster.forward_timeout=2")
    key, admission = cluster.key_of(2), cluster.node(2).server.admission
    admission.pause_until_ms = cluster.node(2).now_ms() + 6000
    assert isinstance(cluster.ask(1, "SET", key, 1), Exception)
    cluster.run(6.0)
    assert cluster.ask(1, "GET", key) is None


# Raft stores behind a proxy


@pytest.mark.medium
@pytest.mark.parametrize(("event", "reason"), [(Event.STOPPING, "it is stopping"), (Event.CUT_OFF, "a majority of the voters")])
def test_a_proxy_takes_raft_commands_to_a_node_that_does_not_refuse_them(event, reason):
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft") == b"OK"
    client = cluster.client(cluster.add_proxy(), "jobs")
    replies = []
    for number in (1, 2, 3):
        replies.append(client.ask("INCR", "k"))
        cluster.node(number).sharding.serving.record(event, 0.0)
        cluster.node(number).sharding.suspects_changed = lambda _: None
    assert replies == [1, 2, 3]
    assert re.match(f"CLUSTERDOWN node . does not serve the store: .*{reason}", str(client.ask("INCR", "k")))


def freeze_during(*pipelines, settings=()):
    """Send each pipeline to a raft store through a proxy, and freeze the proxy's node while the first command waits for the log."""
    cluster = SimulatedCluster(3, *settings)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft") == b"OK"
    proxy = cluster.add_proxy()
    assert cluster.client(proxy, "jobs").ask("SET", "k", 0) == b"OK"
    # The simulated log would answer a frozen node. A real answer waits in the socket.
    barrier = cluster.node(1).keyspace.named("jobs").log._gateway._read_barrier
    barrier._log = SimpleNamespace(read=lambda: deferLater(barrier._clock, 0.05))
    clients = [cluster.client(proxy, "jobs") for _ in pipelines]
    replies = [client.send_all(*commands) for client, commands in zip(clients, pipelines, strict=True)]
    cluster.run(0.02)
    assert barrier.is_busy
    cluster.pause(1)
    return cluster, proxy, replies


INCREMENT = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "k")
WAITING_WRITES = {
    "script": [[INCREMENT]],
    "transaction": [[("MULTI",), INCREMENT, ("EXEC",)]],
    "behind a read": [[("GET", "other"), ("INCR", "k")]],
    "behind a script": [[("EVAL", "return 1", 0), ("INCR", "k")]],
    "script behind one of its client": [[("EVAL", "return 1", 0), INCREMENT]],
    "script behind one of another client": [[("EVAL", "return 1", 1, "k")], [INCREMENT]],
}


@pytest.mark.medium
@pytest.mark.parametrize("kind", WAITING_WRITES)
def test_a_raft_write_that_has_waited_in_a_frozen_node_does_not_follow_later_ones(kind):
    cluster, proxy, _ = freeze_during(*WAITING_WRITES[kind])
    cluster.run(7.0)
    assert cluster.client(proxy, "jobs").ask("SET", "k", 10) == b"OK"
    cluster.resume(1)
    cluster.run(4.0)
    assert cluster.client(proxy, "jobs").ask("GET", "k") == b"10"


@pytest.mark.parametrize("kind", WAITING_WRITES)
def test_a_raft_write_succeeds_once_after_a_short_freeze(kind):
    # The freeze is a stall, but it ends before the node is marked down.
    cluster, proxy, replies = freeze_during(*WAITING_WRITES[kind], settings=["cluster.failover_after=3"])
    cluster.run(STALL_SECONDS + 0.1)
    cluster.resume(1)
    cluster.run(4.0)
    assert cluster.node(1).sharding.serving.last(Event.STALLED) > 0
    assert replies[-1][-1] in (1, [1])
    assert cluster.client(proxy, "jobs").ask("GET", "k") == b"1"


# Changes before a script


@pytest.mark.parametrize("earlier", [("SET", "key", 1), ("EVAL", LOCK, 1, "key", 1), ("SETRANGE", "key", 0, 1)])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_writes_reach_the_replicas_while_a_later_script_runs(earlier, in_transaction):
    cluster = scripted_cluster()
    primary = cluster.primary()
    client, script = cluster.client(primary), [("EVAL", SLOW, 1, "counter", 10_000_000)]
    assert client.ask("EVAL", SLOW, 1, "counter", 1) == 1
    client.send_all(earlier, *([("MULTI",), *script, ("EXEC",)] if in_transaction else script))
    cluster.run(0.05)
    assert cluster.node(primary).server.scheduler.suspended
    replicas = [cluster.node(each).keyspace.stores["default"] for each in others_of(primary)]
    assert [(each.get(b"key"), each.get(b"counter")) for each in replicas] == [(b"1", b"1")] * 2


@pytest.mark.medium
def test_a_flood_of_short_scripts_shares_units():
    cluster = scripted_cluster()
    primary, count = cluster.primary(), 4 * SCRIPT_SENDS_BURST_COUNT
    position = cluster.node(primary).sharding.replication.replicator.position
    before = position.last
    replies = cluster.client(primary).send_all(*[("EVAL", LOCK, 1, number, 1) for number in range(count)])
    cluster.wait(lambda: len(replies) == count)
    assert position.last - before < count // 2


@pytest.mark.parametrize("has_run", [False, True])
def test_a_flood_of_short_scripts_does_not_keep_writes_behind_a_new_or_slow_one(has_run):
    cluster = scripted_cluster()
    primary = cluster.primary()
    client = cluster.client(primary)
    digest = client.ask("SCRIPT", "LOAD", SLOW)
    assert not has_run or client.ask("EVALSHA", digest, 1, "counter", 1_000_000) == 1
    flood = [("EVAL", LOCK, 1, number, 1) for number in range(4 * SCRIPT_SENDS_BURST_COUNT)]
    client.send_all(*flood, ("SET", "key", 1), ("EVALSHA", digest, 1, "counter", 10_000_000))
    cluster.run(0.05)
    assert cluster.node(primary).server.scheduler.suspended
    assert [cluster.node(each).keyspace.stores["default"].get(b"key") for each in others_of(primary)] == [b"1"] * 2


# Confirmations after a freeze


@pytest.mark.parametrize("seconds", [1.5, 3.0, 8.0])
def test_a_resumed_node_confirms_a_subscription_only_when_it_gets_all_messages(seconds):
    cluster = SimulatedCluster(3)
    proxy, client = cluster.add_proxy(), cluster.client(3)
    cluster.pause(3)
    cluster.run(seconds)
    replies = client.send("SUBSCRIBE", "news")
    cluster.resume(3)
    cluster.wait(lambda: replies, step=0.0005)
    for number in (1, 2, proxy):
        cluster.send(number, "PUBLISH", "news", number)
    cluster.run(0.5)
    assert sorted(int(each[2]) for each in replies[1:]) == [1, 2, proxy]


def test_a_resumed_node_is_not_ready_until_it_has_rejoined():
    cluster = SimulatedCluster(3)
    cluster.pause(3)
    cluster.run(3.0)
    cluster.resume(3)
    assert "has stalled" in cluster.node(3).sharding.not_ready_reason(has_leader=True)
    assert "has stalled" in cluster.node(3).sharding.no_quorum_reason(has_leader=True)
    cluster.wait_ready(3)
    assert cluster.node(3).sharding.serving.texts() == {}
