"""WAIT on slow links, after failovers and after clock steps."""

import pytest

from hypercache.errors import BusyError
from hypercache.net.peers.protocol import PeerLink
from hypercache.slots import slot_of
from hypercache.wire.codes import CommandFlag
from hypercache.wire.messages import Command
from tests.harness.simulated import SimulatedCluster
from tests.replication.test_wait_queries import WRITES, ask_all, steady_cluster, withhold_from_replicas


def keep_writing(cluster, number, key, interval=0.05):
    """Let a client send INCR until the test ends."""
    client = cluster.client(number)

    def write():
        client.send("INCR", key)
        cluster.world.clock.schedule(interval, write)

    write()


@pytest.mark.parametrize("window", [200, 1])
@pytest.mark.parametrize("pipelined", [False, True])
@pytest.mark.parametrize("primary", [1, 2])
def test_wait_confirms_on_a_slow_link_while_others_write(primary, pipelined, window):
    cluster = SimulatedCluster(2, f"replication.window={window}", level="async")
    cluster.extend_leases()
    cluster.slow_down(0.3)
    key = cluster.key_of(primary)
    keep_writing(cluster, primary, b"{%b}counter" % key)
    cluster.run(1.0)
    client, commands, began = cluster.client(1), [("SET", key, 1), ("WAIT", 1, 8000)], cluster.world.clock.seconds()
    assert (ask_all(cluster, client, *commands) if pipelined else [client.ask(*each) for each in commands]) == [b"OK", 1]
    assert cluster.world.clock.seconds() - began < 2.5


@pytest.mark.medium
def test_wait_confirms_although_a_needed_replica_lags_for_longer_than_the_first_query():
    cluster = SimulatedCluster(3, "cluster.sharding=off", level="async")
    cluster.run(1.0)
    primary = cluster.primary()
    for round_trip in (0.4, 0.8, 1.2):
        cluster.slow_down(round_trip, [primary], [number for number in (1, 2, 3) if number != primary])
        cluster.run(2.0)
    cluster.extend_leases()
    keep_writing(cluster, primary, "counter")
    assert cluster.ask(primary, "WAIT", 2, 8000) == 2


@pytest.mark.medium
@pytest.mark.parametrize("through_proxy", [False, True])
@pytest.mark.parametrize("kind", WRITES)
def test_a_repeated_wait_confirms_each_kind_of_write_that_has_survived(kind, through_proxy):
    cluster = steady_cluster()
    client, key = cluster.client(cluster.add_proxy() if through_proxy else 1), cluster.key_of(3)
    assert client.ask("RPUSH", b"{%b}list" % key, "job") == 1
    assert not any(isinstance(each, Exception) for each in ask_all(cluster, client, *WRITES[kind](key)))
    cluster.run(0.01)
    # The failure loses a later write of another client.
    withhold_from_replicas(cluster, 3)
    assert cluster.ask(2, "SET", key, "lost") == b"OK"
    cluster.kill(3)
    cluster.run(5.0)
    assert [client.ask("WAIT", 1, 500) for _ in range(2)] == [0, 1]


@pytest.mark.medium
@pytest.mark.parametrize("entry", ["successor", "last", "proxy"])
def test_a_repeated_wait_does_not_confirm_a_write_that_the_successor_has_overwritten(entry):
    cluster = steady_cluster()
    key = cluster.key_of(3)
    _, successor, last = cluster.node(1).sharding.ring.view.holders(slot_of(key), 3)
    client = cluster.client(cluster.add_proxy() if entry == "proxy" else {"successor": successor, "last": last}[entry])
    cluster.extend_leases()
    cluster.node(3).sharding.replication.replicator.feeds[successor].window.max_count = 0
    assert client.ask("SET", key, "lost") == b"OK"
    cluster.wait(lambda: cluster.node(last).keyspace.stores["default"].get(key) == b"lost")
    cluster.kill(3)
    cluster.run(5.0)
    assert (client.ask("GET", key) != b"lost", client.ask("WAIT", 1, 500)) == (True, 0)
    assert "may be lost" in str(client.ask("WAIT", 1, 500))


@pytest.mark.medium
def test_a_replaced_primary_confirms_nothing_to_a_member_with_an_older_ring():
    cluster = steady_cluster()
    client, ring = cluster.client(1), cluster.node(1).sharding.ring
    written, version = cluster.node(1).server.cluster.copies.written, ring.view.version
    cluster.pause(3)
    cluster.wait(lambda: 3 not in ring.view.live)
    cluster.resume(3)
    cluster.wait(cluster.world.is_healthy)
    cluster.run(1.0)
    assert [client.ask("WAIT", 2, 500) for _ in range(2)] == [0, 2]
    written.ring_version = lambda: version
    assert client.ask("WAIT", 2, 500) == 0


@pytest.mark.parametrize("sharding", ["on", "off"])
def test_wait_in_a_quorum_store_does_not_count_by_the_old_ring_of_a_proxy(sharding):
    cluster = SimulatedCluster(3, f"cluster.sharding={sharding}")
    proxy = cluster.add_proxy()
    client, written = cluster.client(proxy), cluster.proxy(proxy).server.cluster.copies.written
    assert client.ask("WAIT", 2, 0) == 2
    written.is_live = lambda node_id: True
    cluster.kill(cluster.node(1).sharding.ring.view.of("default").holders(0, 3)[-1])
    cluster.run(3.0)
    assert [client.ask("SET", "key", 1), client.ask("WAIT", 2, 0)] == [b"OK", 1]


def test_a_link_reports_positions_although_it_was_busy_for_its_first_writes(monkeypatch):
    ask, refusals = PeerLink.ask, [BusyError()] * 2

    def busy_at_first(link, message, *args, **kwargs):
        if refusals and isinstance(message, Command) and message.flags & CommandFlag.POSITIONS:
            raise refusals.pop()
        return ask(link, message, *args, **kwargs)

    monkeypatch.setattr(PeerLink, "ask", busy_at_first)
    cluster = SimulatedCluster(3, "cluster.sharding=on", level="async")
    cluster.run(1.0)
    client = cluster.client(1)
    assert client.ask("SET", cluster.key_of(3), 1) == b"OK"
    cluster.run(0.01)
    cluster.kill(3)
    cluster.run(5.0)
    assert [client.ask("WAIT", 1, 500) for _ in range(2)] == [0, 1]
    assert not refusals


@pytest.mark.medium
@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("command", [("SET", "key", 1), ("SETRANGE", "key", 0, 1), ("EVAL", "return redis.call('INCR', 'n')", 0)])
def test_a_replaced_primary_knows_whether_the_writes_of_its_own_client_have_survived(command, is_lost):
    cluster = SimulatedCluster(3, "cluster.sharding=off", level="async")
    cluster.run(1.0)
    primary = cluster.primary()
    cluster.extend_leases()
    client, others = cluster.client(primary), [number for number in (1, 2, 3) if number != primary]
    assert client.ask(*command) in (b"OK", 1)
    cluster.partition([primary], others)
    assert (client if is_lost else cluster.client(primary)).ask("SET", "later", 1) == b"OK"
    cluster.wait(lambda: cluster.primary() != primary)
    cluster.heal()
    cluster.wait(lambda: cluster.primary() == primary)
    cluster.run(1.0)
    # A new write must not hide the lost one.
    assert [client.ask("SET", "last", 1), client.ask("WAIT", 1, 500)] == [b"OK", 0]
    reply = client.ask("WAIT", 2, 500)
    assert "may be lost" in str(reply) if is_lost else reply == 2


@pytest.mark.medium
@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize(("command", "pipelined"), [(("SELECT", 1), False), (("SELECT", 1), True), (("HELLO", 2), True)])
def test_a_later_command_does_not_hide_the_fate_of_a_local_write(command, pipelined, is_lost):
    cluster = SimulatedCluster(3, "cluster.sharding=off", level="async")
    cluster.run(1.0)
    primary = cluster.primary()
    cluster.extend_leases()
    client, others = cluster.client(primary), [number for number in (1, 2, 3) if number != primary]
    if is_lost:
        cluster.partition([primary], others)
    commands = [("SET", "key", 1), command]
    assert (ask_all(cluster, client, *commands) if pipelined else [client.ask(*each) for each in commands])[0] == b"OK"
    cluster.run(0.01)
    cluster.partition([primary], others)
    cluster.wait(lambda: cluster.primary() != primary)
    cluster.heal()
    cluster.run(6.0)
    assert [client.ask("SELECT", 0), client.ask("WAIT", 2, 500)] == [b"OK", 0]
    reply = client.ask("WAIT", 2, 500)
    assert "may be lost" in str(reply) if is_lost else reply == 2


@pytest.mark.medium
def test_a_repeated_wait_confirms_a_write_whose_pipelined_wait_got_no_acks():
    cluster = SimulatedCluster(3, "cluster.sharding=off", level="async")
    cluster.run(1.0)
    primary = cluster.primary()
    cluster.extend_leases()
    client, others = cluster.client(primary), [number for number in (1, 2, 3) if number != primary]
    cluster.partition(others, [primary], one_way=True)
    replies = client.send_all(("SET", "key", 1), ("WAIT", 2, 0))
    cluster.wait(lambda: cluster.primary() != primary)
    cluster.heal()
    cluster.run(6.0)
    assert [replies.pop(0), replies.pop(0)] == [b"OK", 0]
    cluster.wait(lambda: client.ask("WAIT", 2, 500) != 0, step=0.5)
    assert client.ask("WAIT", 2, 500) == 2


@pytest.mark.medium
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_write_after_a_restart_does_not_hide_the_fate_of_an_earlier_one(is_lost):
    cluster = steady_cluster()
    client, key = cluster.client(1), cluster.key_of(3)
    if is_lost:
        withhold_from_replicas(cluster, 3)
    assert client.ask("SET", key, 1) == b"OK"
    cluster.kill(3)
    cluster.run(5.0)
    cluster.start(3)
    cluster.wait_ready(3)
    cluster.run(1.0)
    assert [client.ask("SET", b"{%b}later" % key, 1), client.ask("WAIT", 1, 500)] == [b"OK", 0]
    reply = client.ask("WAIT", 2, 500)
    assert "may be lost" in str(reply) if is_lost else reply == 2


@pytest.mark.medium
@pytest.mark.parametrize("through_proxy", [False, True])
@pytest.mark.parametrize("earlier", ["none", "replicated", "lost"])
def test_a_write_that_waits_for_a_failover_does_not_count_as_one_on_the_failed_node(earlier, through_proxy):
    cluster = steady_cluster()
    client, key = cluster.client(cluster.add_proxy() if through_proxy else 1), cluster.key_of(3)
    if earlier == "lost":
        withhold_from_replicas(cluster, 3)
    assert earlier == "none" or client.ask("SET", b"{%b}earlier" % key, 1) == b"OK"
    cluster.run(0.01)
    cluster.kill(3)
    cluster.run(0.02)
    assert [client.ask("SET", key, 1), client.ask("WAIT", 1, 500)] == [b"OK", 0]
    reply = client.ask("WAIT", 1, 500)
    assert "may be lost" in str(reply) if earlier == "lost" else reply == 1


@pytest.mark.medium
def test_a_repeated_wait_confirms_the_writes_of_a_node_that_has_stopped_gracefully():
    cluster = steady_cluster()
    client = cluster.client(1)
    assert client.ask("SET", cluster.key_of(3), 1) == b"OK"
    cluster.stop(3)
    assert [client.ask("WAIT", 1, 5000) for _ in range(2)] == [0, 1]


@pytest.mark.medium
def test_with_more_nodes_than_replicas_the_position_of_one_replica_confirms_nothing():
    cluster = SimulatedCluster(4, "replication.replicas=2", level="async")
    client, key = cluster.client(1), cluster.key_of(4)
    holder = cluster.node(1).sharding.ring.view.holders(slot_of(key), 2)[1]
    cluster.extend_leases()
    cluster.node(4).sharding.replication.replicator.feeds[holder].window.max_count = 0
    assert client.ask("SET", key, "lost") == b"OK"
    cluster.fill()
    cluster.kill(4)
    cluster.run(5.0)
    assert client.ask("WAIT", 1, 500) == 0
    assert "may be lost" in str(client.ask("WAIT", 1, 500))


@pytest.mark.medium
@pytest.mark.parametrize("step", [-150.0, -30.0, 150.0])
def test_wait_confirms_again_after_all_clocks_have_stepped(step):
    cluster = steady_cluster()
    cluster.kill(3)
    cluster.start(3)
    cluster.wait_ready(3)
    cluster.step_clocks(step)
    cluster.run(2.0)
    assert ask_all(cluster, cluster.client(1), ("SET", cluster.key_of(2), 1), ("WAIT", 2, 1000)) == [b"OK", 2]


@pytest.mark.medium
def test_a_clock_step_does_not_hide_a_failure_from_wait():
    cluster = steady_cluster()
    client = cluster.client(1)
    withhold_from_replicas(cluster, 3)
    assert client.ask("SET", cluster.key_of(3), "lost") == b"OK"
    cluster.step_clocks(-30.0)
    cluster.kill(3)
    cluster.run(5.0)
    assert client.ask("WAIT", 1, 500) == 0


@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_quorum_writes_succeed_after_all_clocks_have_stepped_back(size):
    cluster = SimulatedCluster(size)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum") == b"OK"
    cluster.run(100.0 if size > 3 else 3.0)
    client = cluster.client(1, "safe")
    assert [client.ask("INCR", cluster.key_of(1))] == [1]
    cluster.step_clocks(-150.0)
    cluster.run(1.0)
    assert [client.ask("INCR", f"counter:{number}") for number in range(30)] == [1] * 30


@pytest.mark.medium
def test_an_endless_wait_of_a_half_closed_client_ends_and_its_later_commands_run() -> None:
    cluster = SimulatedCluster(3, level="async")
    cluster.kill(3)
    cluster.run(3.0)
    client = cluster.client(1)
    replies = client.send_all(("SET", "key", 1), ("WAIT", 2, 0), ("INCR", "key"))
    client.half_close()
    cluster.run(12.0)
    assert (replies, client.is_closed) == ([b"OK", 1, 2], True)
