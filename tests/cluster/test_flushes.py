"""The keys that a flush of a `quorum` store has removed never return."""

from functools import partial
from unittest.mock import patch

import pytest

from hypercache.resp.commands.cluster import shard_queries
from hypercache.routing.scatter_gather import ScatterGather
from tests.harness.simulated import SimulatedCluster

pytestmark = pytest.mark.medium


def with_sharded_store(**options):
    cluster = SimulatedCluster(3, **options)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum") == b"OK"
    cluster.run(1.0)
    return cluster


def asking(callback):
    """Call ``callback`` with the node and the command of each request of a flush. It returns False to lose the request."""
    gather = ScatterGather._gather

    def ask(self, session, task, nodes, entry, *rest):
        if callback(nodes[0], entry):
            gather(self, session, task, nodes, entry, *rest)

    return patch.object(ScatterGather, "_gather", ask)


@pytest.mark.parametrize("entry", ["primary", "replica", "proxy"])
def test_flushall_removes_a_key_that_is_modified_meanwhile(entry):
    cluster = SimulatedCluster(3, sharded=False)
    primary = cluster.primary()
    number = cluster.add_proxy() if entry == "proxy" else {"primary": primary, "replica": primary % 3 + 1}[entry]
    writer, flusher = cluster.client(primary), cluster.client(number)
    assert writer.ask("HSET", "hash", "old", 1) == 1
    cluster.slow_down(0.02)
    replies = flusher.send("FLUSHALL")
    for _ in range(60):
        cluster.client(primary).send("HINCRBY", "hash", "new", 1)
        cluster.run(0.002)
    assert cluster.wait_reply(replies) == b"OK"
    assert writer.ask("HGET", "hash", "old") is None


@pytest.mark.parametrize("late", ["the successor", "both survivors"])
def test_flushall_removes_a_key_that_is_modified_at_a_new_primary(late):
    cluster = SimulatedCluster(3, sharded=False)
    old = cluster.primary()
    entry, held, gather = old % 3 + 1, [], ScatterGather._gather
    assert cluster.ask(old, "HSET", "hash", "old", 1) == 1

    def hold(self, session, task, nodes, query, *rest):
        if query is shard_queries.share_flush:
            held.append((nodes[0], partial(gather, self, session, task, nodes, query, *rest)))
        elif (nodes[0], query) == (old, shard_queries.share_flush_served):
            cluster.kill(old)
        else:
            gather(self, session, task, nodes, query, *rest)

    with patch.object(ScatterGather, "_gather", hold):
        replies = cluster.send(entry, "FLUSHALL")
        cluster.wait(lambda: held)
    if late == "the successor":
        next(send for node, send in held if node != cluster.primary())()
    assert cluster.ask(entry, "HSET", "hash", "new", 1) == 1
    for node, send in held:
        if node == cluster.primary() or late == "both survivors":
            send()
    assert cluster.wait_reply(replies) == b"OK"
    assert cluster.ask(entry, "HGET", "hash", "old") is None


def test_flushall_removes_no_write_that_follows_the_flush_at_the_primary():
    cluster = SimulatedCluster(3, sharded=False)
    primary = cluster.primary()
    cluster.fill()
    store, client = cluster.node(primary).keyspace.stores["default"], cluster.client(primary)
    cluster.slow_down(0.05)
    replies = cluster.send(primary % 3 + 1, "FLUSHALL")
    cluster.wait(lambda: not len(store), step=0.001)
    assert not replies
    assert client.ask("SET", "later", 1) == b"OK"
    assert cluster.wait_reply(replies) == b"OK"
    assert client.ask("KEYS", "*") == [b"later"]


def test_flushall_uses_no_new_command_during_a_rolling_upgrade():
    cluster, asked = SimulatedCluster(3, "cluster.max_feature_level=7"), set()
    with asking(lambda node, entry: not asked.add(entry.name)):
        assert cluster.ask(1, "FLUSHALL") == b"OK"
    assert asked == {shard_queries.share_clock.name, shard_queries.share_flush.name}


@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
def test_flush_of_a_sharded_store_waits_for_each_replica_in_sync(command):
    cluster = with_sharded_store()
    cluster.fill("safe")
    cluster.pause(3)
    replies = cluster.client(1, "safe").send(command)
    cluster.run(0.3)
    assert not replies
    cluster.resume(3)
    assert cluster.wait_reply(replies) == b"OK"
    assert cluster.counts("safe") == [0, 0, 0]


def test_a_key_that_an_unfinished_flush_has_hidden_does_not_return_after_a_failover():
    # The floor is a stamp of node 1, and only node 3 gets it.
    cluster = with_sharded_store(ahead=(5.0, 0.0, 0.0))
    key, client = cluster.key_of(3), cluster.client(3, "safe")
    assert client.ask("SET", key, 1) == b"OK"
    with asking(lambda node, entry: node == 3 or entry is not shard_queries.share_flush):
        cluster.client(1, "safe").send("FLUSHDB")
        cluster.wait(lambda: client.ask("GET", key) is None)
        cluster.kill(3)
    assert cluster.client(2, "safe").ask("GET", key) is None


@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
def test_a_failover_discards_the_flush_of_a_script_that_has_not_ended(command):
    cluster = SimulatedCluster(3, sharded=False)
    primary = cluster.primary()
    node = cluster.node(primary)
    assert cluster.ask(primary, "SET", "old", 1) == b"OK"
    script = f"redis.call('{command}') for i = 1, 3000000 do redis.call('INCR', 'new') end"
    cluster.send(primary, "EVAL", script, 0)
    cluster.wait(lambda: list(node.keyspace.stores["default"].keys()) == [b"new"], step=0.001)
    cluster.run(0.01)
    cluster.kill(primary)
    assert cluster.ask(primary % 3 + 1, "KEYS", "*") == [b"old"]


def test_flushall_in_a_script_is_refused_if_a_store_has_another_primary():
    cluster = SimulatedCluster(3, sharded=False)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "a") == b"OK"
    cluster.run(1.0)
    assert cluster.primary("a") != cluster.primary()
    assert cluster.client(1, "a").ask("SET", "k", 1) == b"OK"
    assert "use FLUSHDB" in str(cluster.ask(1, "EVAL", "return redis.call('FLUSHALL')", 0))
    assert cluster.counts("a") == [1, 1, 1]
