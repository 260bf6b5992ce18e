"""Simulated nodes that block during a command: they reply only if no failover has discarded it."""

from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from hypercache.net.resp_server.factory import ClientFactory, ClientLimits
from hypercache.resp import CommandTable, Session, built_in_commands
from hypercache.resp.execution.failover import NOT_COMMITTED, as_unknown
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.routing.command_handler import CommandHandler
from tests.harness.simulated import SimulatedCluster
from tests.net.resp_server.test_protocol import Wire
from tests.resp.exchange import request
from tests.testing.test_cluster_partitions import settled

FAILOVER_SECONDS = 6.0
STALL_SECONDS = 1.2
UNKNOWN = as_unknown(OK, NOT_COMMITTED)


class Client:
    """A connection to a node's client port. Its command SLOWSET blocks the node before it writes."""

    def __init__(self, cluster: SimulatedCluster, number: int) -> None:
        host, node = cluster.world.hosts[number], cluster.node(number)

        @command("slowset", 3, "write", "Blocks, and then sets a key.", keys=(1, 1, 1), group="string")
        def slow_set(session: Session, args: list[bytes]) -> bytes:
            host.sleep()
            cluster.run(float(args[2]))
            host.wake()
            return node.server.table.commands["set"].function(session, [b"SET", args[1], b"slow"]) or b""

        table = CommandTable([*built_in_commands().commands.values(), slow_set])
        after_feed = node.sharding.replication.changes.dispatch_if_changed
        factory = ClientFactory(table, ClientLimits(), clock=cluster.world.clock, wall=host.wall, after_feed=after_feed)
        factory.server = node.server
        self.protocol = factory.buildProtocol(None)
        self.wire = Wire()
        self.protocol.makeConnection(self.wire)

    def send(self, *commands: tuple[Any, ...]) -> None:
        self.protocol.dataReceived(b"".join(request(*each) for each in commands))

    @property
    def outcome(self) -> tuple[bytes, bool]:
        """What it has received, and whether it was disconnected."""
        return self.wire.value(), self.protocol.session.closing


def own_key(cluster: SimulatedCluster, number: int) -> bytes:
    return b"{%b}" % cluster.key_of(number)


@pytest.mark.medium
@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
def test_a_node_that_was_replaced_during_a_command_reports_an_unknown_outcome(number: int) -> None:
    cluster = settled(3)
    client, key = Client(cluster, number), own_key(cluster, number)
    client.send(("SET", key + b"quick", "v"), ("SLOWSET", key, FAILOVER_SECONDS))
    cluster.run(10.0)
    assert client.outcome == (UNKNOWN * 2, False)


@pytest.mark.medium
def test_a_reply_that_also_waits_for_another_node_is_replaced_too() -> None:
    cluster = settled(3)
    client = Client(cluster, 3)
    client.send(("GET", own_key(cluster, 1)), ("SLOWSET", own_key(cluster, 3), FAILOVER_SECONDS))
    cluster.run(10.0)
    assert client.outcome == (UNKNOWN * 2, False)


@pytest.mark.medium
def test_a_node_that_was_replaced_gives_a_waiting_worker_no_error() -> None:
    cluster = settled(3)
    worker, key = Client(cluster, 3), own_key(cluster, 3)
    worker.send(("BRPOP", key + b"jobs", 1))
    Client(cluster, 3).send(("SLOWSET", key, FAILOVER_SECONDS))
    cluster.run(10.0)
    assert worker.outcome == (b"*-1\r\n", False)


def test_a_stall_without_a_failover_delays_the_reply_until_the_replicas_have_the_write() -> None:
    cluster = settled(3)
    client, key = Client(cluster, 3), own_key(cluster, 3)
    client.send(("SLOWSET", key, STALL_SECONDS))
    assert client.outcome == (b"", False)
    while not client.wire.value():
        assert not client.protocol.session.closing
        cluster.run(0.001)
    assert [cluster.node(each).keyspace.by_index(0).peek(key) for each in (1, 2, 3)] == [b"slow"] * 3
    client.send(("PING",))
    assert client.outcome == (OK + b"+PONG\r\n", False)


@pytest.mark.medium
def test_a_node_that_is_cut_off_during_a_command_reports_an_unknown_outcome() -> None:
    cluster = settled(3)
    client = Client(cluster, 3)
    cluster.partition([3], [1, 2])
    client.send(("SLOWSET", own_key(cluster, 3), FAILOVER_SECONDS))
    cluster.run(20.0)
    assert client.outcome == (UNKNOWN, False)


def test_a_single_node_replies_at_once() -> None:
    cluster = settled(1)
    client, key = Client(cluster, 1), own_key(cluster, 1)
    client.send(("SLOWSET", key, FAILOVER_SECONDS))
    assert client.outcome == (OK, False)


@pytest.mark.medium
def test_idle_and_blocked_clients_and_later_commands_outlast_the_failover() -> None:
    cluster = settled(3)
    slow, blocked, late = (Client(cluster, 3) for _ in range(3))
    key = own_key(cluster, 3)
    blocked.send(("BLPOP", key + b"jobs", 0))
    cluster.run(0.1)
    slow.send(("SLOWSET", key, FAILOVER_SECONDS))
    late.send(("RPUSH", key + b"jobs", "job"))
    cluster.run(10.0)
    assert late.outcome == (b":1\r\n", False)
    assert blocked.outcome == (request(key + b"jobs", "job"), False)


@pytest.mark.medium
def test_a_forwarded_reply_that_was_queued_before_a_failover_does_not_reach_the_client() -> None:
    cluster = settled(3)
    client, host, serve = Client(cluster, 1), cluster.world.hosts[3], CommandHandler.handle

    def serve_and_block(*arguments: Any) -> Deferred[Any]:
        response = Deferred()

        def block(reply: Any) -> None:
            host.sleep()
            host.call_soon(response.callback, replace(reply, replies=reply.replies.replace(b"+OK", b"+NO")))

        serve(*arguments).addCallback(block)
        return response

    with patch.object(CommandHandler, "handle", serve_and_block), patch.object(CommandHandler, "runner_for", return_value=None):
        client.send(("SET", own_key(cluster, 3), "v"))
        cluster.run(0.1)
    assert host.is_asleep
    while 3 in cluster.node(1).sharding.ring.view.live:
        cluster.run(0.01)
    # If the node woke during the failover, the replicas could still get its write.
    cluster.run(0.5)
    host.wake()
    cluster.run(10.0)
    # The next primary has the write and its original reply.
    assert client.outcome == (OK, False)
