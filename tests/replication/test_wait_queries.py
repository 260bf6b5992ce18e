"""A pipelined WAIT asks only the nodes that have run its writes. Any WAIT misses none, and is woken by the replicas' acks."""

import pytest

from hypercache.limits import ANSWERS_DELAY_SECONDS, WAIT_RESPONSE_SECONDS
from hypercache.wire.messages import Command
from tests.harness.simulated import SimulatedCluster


def steady_cluster():
    cluster = SimulatedCluster(3, "cluster.sharding=on", level="async")
    cluster.fill()
    cluster.run(1.0)
    cluster.extend_leases()
    return cluster


@pytest.fixture
def cluster():
    return steady_cluster()


def forwarded(cluster, number=1):
    """Return how many Command messages a node has sent."""
    return cluster.node(number).cluster_port.metrics.meter(Command.TYPE).sent


def withhold_from_replicas(cluster, number):
    """Keep a node's changes from reaching any replica. It still gets and answers the commands of the others."""
    cluster.extend_leases()
    for peer in cluster.node(number).sharding.replication.replicator.peers.values():
        peer.feed.window.max_count = 0


def ask_all(cluster, client, *commands):
    replies = client.send_all(*commands)
    cluster.wait(lambda: len(replies) == len(commands))
    return [replies.pop(0) for _ in commands]


@pytest.mark.medium
@pytest.mark.parametrize("primary", [1, 2])
def test_a_pipelined_wait_confirms_nothing_while_a_frozen_replica_is_in_sync(cluster, primary):
    cluster.pause(3)
    assert ask_all(cluster, cluster.client(1), ("SET", cluster.key_of(primary), 1), ("WAIT", 1, 200)) == [b"OK", 0]


def test_a_pipelined_wait_after_a_local_write_sends_no_query(cluster):
    client, before = cluster.client(1), forwarded(cluster)
    assert ask_all(cluster, client, ("SET", cluster.key_of(1), 1), ("WAIT", 2, 0)) == [b"OK", 2]
    assert forwarded(cluster) == before


def test_a_pipelined_wait_does_not_ask_a_node_again_that_has_confirmed_enough_copies(cluster):
    client = cluster.client(1)
    assert ask_all(cluster, client, ("SET", cluster.key_of(3), 1), ("WAIT", 2, 0)) == [b"OK", 2]
    before = forwarded(cluster)
    assert ask_all(cluster, client, ("SET", cluster.key_of(1), 1), ("WAIT", 2, 0)) == [b"OK", 2]
    assert forwarded(cluster) == before


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_pipelined_wait_travels_with_the_forwarded_write(cluster, is_transaction):
    client, write = cluster.client(1), [("SET", cluster.key_of(2), 1)]
    commands = [("MULTI",), *write, ("EXEC",)] if is_transaction else write
    before = forwarded(cluster)
    assert ask_all(cluster, client, *commands, ("WAIT", 2, 0))[-1] == 2
    assert forwarded(cluster) == before + 1


WRITES = {
    "SET": lambda key: [("SET", key, 1)],
    "MSET": lambda key: [("MSET", key, 1, b"{%b}2" % key, 1)],
    "transaction": lambda key: [("MULTI",), ("SET", key, 1), ("EXEC",)],
    "script": lambda key: [("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, key)],
    "blocking pop": lambda key: [("BLPOP", b"{%b}list" % key, 1)],
    "tag invalidation": lambda key: [("HYPERCACHE.TAG", "INVALIDATE", "tag")],
}


@pytest.mark.parametrize("pipelined", [False, True])
@pytest.mark.parametrize("primary", [1, 2])
@pytest.mark.parametrize("kind", WRITES)
def test_wait_confirms_no_kind_of_write_that_its_node_has_not_replicated(kind, primary, pipelined):
    # Scripts return to the greenlet that has built their node, and fixtures run in another one.
    cluster = steady_cluster()
    client, key = cluster.client(1), cluster.key_of(primary)
    assert client.ask("RPUSH", b"{%b}list" % key, "job") == 1
    assert client.ask("SET", b"{%b}tagged" % key, 1, "TAGS", 1, "tag") == b"OK"
    assert client.ask("EVAL", "return 1", 1, key) == 1
    cluster.run(1.0)
    assert client.ask("WAIT", 2, 0) == 2
    withhold_from_replicas(cluster, primary)
    # The last write is replicated, and alone would satisfy WAIT.
    commands = [*WRITES[kind](key), ("SET", cluster.key_of(3), 1), ("WAIT", 1, 300)]
    replies = ask_all(cluster, client, *commands) if pipelined else [client.ask(*each) for each in commands]
    assert not any(isinstance(each, Exception) for each in replies)
    assert replies[-1] == 0


def test_a_later_wait_still_covers_a_write_that_an_earlier_one_did_not_confirm(cluster):
    client = cluster.client(1)
    withhold_from_replicas(cluster, 2)
    assert [client.ask("SET", cluster.key_of(2), 1), client.ask("WAIT", 1, 100)] == [b"OK", 0]
    assert [client.ask("SET", cluster.key_of(3), 1), client.ask("WAIT", 1, 100)] == [b"OK", 0]


def test_a_write_that_only_one_replica_has_is_not_confirmed(cluster):
    client = cluster.client(1)
    cluster.node(2).sharding.replication.replicator.feeds[3].window.max_count = 0
    assert [client.ask("SET", cluster.key_of(2), 1), client.ask("WAIT", 1, 100)] == [b"OK", 0]


@pytest.mark.medium
def test_wait_without_a_write_of_its_own_covers_those_of_other_connections(cluster):
    client = cluster.client(1)
    assert [client.ask("SET", cluster.key_of(1), 1), client.ask("WAIT", 2, 0)] == [b"OK", 2]
    withhold_from_replicas(cluster, 2)
    assert cluster.ask(3, "SET", cluster.key_of(2), 1) == b"OK"
    assert [client.ask("PING"), client.ask("GET", cluster.key_of(1)), client.ask("WAIT", 1, 100)] == [b"PONG", b"1", 0]


@pytest.mark.parametrize("before", [(), ("PING",), ("GET", "key")])
@pytest.mark.parametrize("primary", [1, 3])
@pytest.mark.parametrize("kind", WRITES)
def test_a_wait_that_is_not_pipelined_covers_the_writes_of_other_connections(kind, primary, before):
    cluster = steady_cluster()
    client, key = cluster.client(1), cluster.key_of(primary)
    assert client.ask("RPUSH", b"{%b}list" % key, "job") == 1
    assert not any(isinstance(each, Exception) for each in ask_all(cluster, client, *WRITES[kind](key)))
    withhold_from_replicas(cluster, 2)
    assert cluster.ask(3, "SET", cluster.key_of(2), 1) == b"OK"
    assert ask_all(cluster, client, *filter(None, [before]), ("WAIT", 1, 300))[-1] == 0


@pytest.mark.medium
def test_a_pooled_wait_at_a_proxy_does_not_count_a_frozen_node(cluster):
    proxy = cluster.add_proxy()
    client = cluster.client(proxy)
    assert client.ask("SET", cluster.key_of(1), 1) == b"OK"
    cluster.run(0.1)
    cluster.pause(3)
    assert cluster.ask(proxy, "SET", cluster.key_of(2), 1) == b"OK"
    assert client.ask("WAIT", 2, 600) < 2


def test_counts_of_one_store_do_not_confirm_a_write_to_another(cluster):
    client = cluster.client(1, 1)
    withhold_from_replicas(cluster, 2)
    assert client.ask("SET", cluster.key_of(2), 1) == b"OK"
    commands = [("SET", cluster.key_of(1), 1), ("WAIT", 2, 300)]
    assert ask_all(cluster, client, ("SELECT", 0), *commands, ("SELECT", 1), *commands)[-1] == 0


def test_wait_asks_all_nodes_after_the_ring_has_changed(cluster):
    client = cluster.client(1)
    assert client.ask("SET", cluster.key_of(2), 1) == b"OK"
    assert cluster.ask(1, "HYPERCACHE.NODE", "WEIGHT", 3, 64) == b"OK"
    cluster.wait(lambda: not cluster.state.plan)
    cluster.run(1.0)
    before = forwarded(cluster)
    assert client.ask("WAIT", 2, 0) == 2
    assert forwarded(cluster) == before + 2


@pytest.mark.parametrize("timeout_ms", [20, 300, 700])
def test_a_pipelined_wait_ends_at_its_timeout(cluster, timeout_ms):
    client = cluster.client(1)
    cluster.pause(3)
    replies = client.send_all(("SET", cluster.key_of(2), 1), ("WAIT", 2, timeout_ms))
    cluster.run(timeout_ms / 1000 - 0.01)
    assert len(replies) < 2
    cluster.run(0.05)
    assert replies[0] == b"OK"
    assert replies[1] in (0, 1)


@pytest.mark.parametrize("primary", [1, 2])
def test_a_pipelined_wait_does_not_run_the_python_command(cluster, primary, monkeypatch):
    client, commands = cluster.client(1), [("SET", cluster.key_of(primary), 1), ("WAIT", 2, 0)]
    assert ask_all(cluster, client, *commands) == [b"OK", 2]
    monkeypatch.delattr("hypercache.resp.commands.cluster.wait._parse_timeout")
    assert ask_all(cluster, client, *commands) == [b"OK", 2]


@pytest.mark.parametrize(("tracks", "timeout_ms", "is_held"), [(False, 0, True), (False, 100, False), (True, 0, False)])
def test_the_reply_before_a_wait_is_held_only_briefly_and_if_nothing_can_overtake_it(cluster, tracks, timeout_ms, is_held):
    client = cluster.client(1)
    if tracks:
        client.ask("HELLO", 3)
        assert client.ask("CLIENT", "TRACKING", "ON") == b"OK"
    withhold_from_replicas(cluster, 1)
    replies = client.send_all(("SET", cluster.key_of(1), 1), ("WAIT", 1, timeout_ms))
    cluster.run(0.05)
    assert replies == ([] if is_held else [b"OK"])
    cluster.run(WAIT_RESPONSE_SECONDS)
    assert replies[0] == b"OK"


def test_wait_is_woken_by_an_ack_that_it_has_requested(cluster):
    client = cluster.client(1)
    replicator = cluster.node(1).sharding.replication.replicator
    replies = client.send_all(("SET", cluster.key_of(1), 1), ("WAIT", 2, 0))
    began = cluster.world.clock.seconds()
    cluster.wait(lambda: replicator.progress.waiting, step=0.00001)
    cluster.wait(lambda: not any(feed.window.requests for feed in replicator.feeds.values()), step=0.00001)
    cluster.run(0.00001)
    assert replies == [b"OK", 2]
    assert cluster.world.clock.seconds() - began < ANSWERS_DELAY_SECONDS


def test_a_failure_during_a_wait_is_reported_only_by_that_wait(cluster):
    client, key = cluster.client(1), cluster.key_of(3)
    assert client.ask("SET", key, 1) == b"OK"
    cluster.kill(3)
    assert client.ask("WAIT", 1, 0) == 0
    assert [client.ask("SET", key, 2), client.ask("WAIT", 1, 0)] == [b"OK", 1]


@pytest.mark.parametrize("pipelined", [False, True])
def test_a_node_that_may_have_missed_a_failover_confirms_no_forwarded_write(cluster, pipelined):
    client, commands = cluster.client(1), [("SET", cluster.key_of(2), 1), ("WAIT", 1, 300)]
    cluster.node(1).server.cluster.copies.written.holds_confirmations = lambda: True
    replies = ask_all(cluster, client, *commands) if pipelined else [client.ask(*each) for each in commands]
    assert replies == [b"OK", 0]


def lose_a_write(cluster, client, pipelined=False):
    """Have node 3 fail with a client's write that no replica has. Return its key."""
    key = cluster.key_of(3)
    withhold_from_replicas(cluster, 3)
    assert ask_all(cluster, client, ("SET", key, "lost"), *[("WAIT", 1, 300)] * pipelined) == [b"OK", *[0] * pipelined]
    cluster.kill(3)
    cluster.run(10.0)
    assert cluster.client(1).ask("GET", key) != b"lost"
    return key


@pytest.mark.medium
@pytest.mark.parametrize("pipelined", [False, True])
@pytest.mark.parametrize(("command", "zero"), [(("WAIT", 1, 500), 0), (("WAIT", 0, 0), 0), (("WAITAOF", 0, 0, 500), [0, 0])])
def test_a_repeated_wait_never_confirms_a_lost_write(cluster, command, zero, pipelined):
    client = cluster.client(1)
    key = lose_a_write(cluster, client, pipelined)
    assert client.ask(*command) == zero
    assert ["may be lost" in str(client.ask(*command)) for _ in range(2)] == [True, True]
    assert client.ask("WAIT", 1, 500) != 1
    assert [client.ask("SET", key, "again"), client.ask("WAIT", 1, 500)] == [b"OK", 1]


@pytest.mark.medium
def test_a_wait_on_another_store_does_not_hide_a_lost_write(cluster):
    client = cluster.client(1)
    key = lose_a_write(cluster, client)
    assert ask_all(cluster, client, ("SELECT", 1), ("SET", key, 1), ("WAIT", 1, 500), ("WAIT", 1, 500)) == [b"OK", b"OK", 0, 1]
    assert ask_all(cluster, client, ("SELECT", 0), ("WAIT", 1, 500)) == [b"OK", 0]
    assert "may be lost" in str(client.ask("WAIT", 1, 500))


WRITES_TO_DATABASE_1 = {
    "MOVE": lambda key: ("MOVE", key, 1),
    "COPY": lambda key: ("COPY", key, key, "DB", 1),
    "script": lambda key: ("EVAL", "redis.call('SELECT', 1) return redis.call('INCR', KEYS[1])", 1, key),
}


@pytest.mark.medium
@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("kind", WRITES_TO_DATABASE_1)
def test_a_repeated_wait_checks_a_write_that_came_from_another_store(kind, is_lost):
    cluster = SimulatedCluster(3, "cluster.sharding=off", level="async")
    primary = cluster.primary()
    client = cluster.client(primary % 3 + 1)
    # The second time, the commands take the compiled path.
    for key in ("first", "second"):
        assert client.ask("SET", key, 1) == b"OK"
        cluster.run(1.0)
        if is_lost and key == "second":
            withhold_from_replicas(cluster, primary)
        assert client.ask(*WRITES_TO_DATABASE_1[kind](key)) == 1
    cluster.run(1.0)
    cluster.kill(primary)
    cluster.run(10.0)
    assert ask_all(cluster, client, ("SELECT", 1), ("WAIT", 1, 500)) == [b"OK", 0]
    reply = client.ask("WAIT", 1, 500)
    assert "may be lost" in str(reply) if is_lost else reply == 1


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_a_repeated_wait_succeeds_if_the_failed_node_had_no_unconfirmed_write(cluster, is_confirmed):
    client = cluster.client(1)
    assert client.ask("SET", cluster.key_of(3 if is_confirmed else 2), 1) == b"OK"
    assert not is_confirmed or client.ask("WAIT", 1, 0) >= 1
    cluster.kill(3)
    cluster.run(10.0)
    assert [client.ask("WAIT", 1, 500), client.ask("WAIT", 1, 500)] == [0, 1]


@pytest.mark.medium
def test_a_wait_on_an_unsharded_store_does_not_drop_the_nodes_of_another(cluster):
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "SHARDING", "off") == b"OK"
    cluster.run(3.0)
    client = cluster.client(1)
    assert client.ask("SELECT", "jobs") == b"OK"
    [primary] = {each[2][2] for each in client.ask("HYPERCACHE.CLUSTER", "SLOTS")}
    other = next(number for number in (2, 3) if cluster.ask(number, "HYPERCACHE.CLUSTER", "MYID") != primary)
    withhold_from_replicas(cluster, other)
    assert ask_all(cluster, client, ("SELECT", 0), ("SET", cluster.key_of(other), 1), ("SELECT", "jobs")) == [b"OK"] * 3
    assert [client.ask("WAIT", 1, 500) for _ in range(2)][-1] >= 1
    assert ask_all(cluster, client, ("SELECT", 0), ("SET", cluster.key_of(1), 1), ("WAIT", 1, 300)) == [b"OK", b"OK", 0]


@pytest.mark.medium
@pytest.mark.parametrize("primary", [1, 2])
@pytest.mark.parametrize("kind", WRITES)
def test_every_kind_of_write_lets_wait_confirm_again(kind, primary):
    cluster = steady_cluster()
    client, key = cluster.client(1), cluster.key_of(primary)
    lose_a_write(cluster, client)
    assert client.ask("WAIT", 1, 500) == 0
    assert not any(isinstance(each, Exception) for each in ask_all(cluster, client, *WRITES[kind](key)))
    assert client.ask("WAIT", 1, 500) == 1
