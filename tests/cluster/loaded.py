"""A cluster on a `Network` with a store of each level, and what its clients and operators see."""

from itertools import count
from math import inf
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from hypercache.admin.health import assess
from hypercache.slots import slot_of
from hypercache.testing.cluster.connection import Connection
from tests.cluster.test_consensus import cluster, leader_of
from tests.harness.cluster import encoded

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

ALWAYS = ("persistence.mode=log", "persistence.fsync=always", "persistence.segment=1mb", "raft.segment=1mb")
LEVELS = ("async", "quorum", "raft")


def send(node: Node, store: str, *command: object) -> list[Any]:
    """Send a command on a new connection, and return the list that receives its reply."""
    replies: list[Any] = []
    process: Any = SimpleNamespace(clients=node.parts.server.clients, env=node.env, has_ended=False)
    selected: list[Any] = []

    def done(reply: Any) -> None:
        (replies if selected else selected).append(reply)
        assert selected == [b"OK"]

    # Two writes, because a write that is given up fails all commands that have arrived with it.
    connection = Connection(process, node.clock, done, clustered=False, store=None)
    connection.ask(*encoded(("SELECT", store)))
    connection.ask(*encoded(command))
    return replies


def ask(node: Node, store: str, *command: object) -> Any:
    replies = send(node, store, *command)
    node.net.until(lambda: replies)
    return replies[0]


def extend_leases(net: Network) -> None:
    """Let the primaries answer for `async` stores without any ack, until the ring changes."""
    for node in net.nodes:
        commits = node.replication.committer.commits
        commits.lease_until = commits.renew_at = inf


def not_ready(node: Node) -> str:
    return node.parts.data.sharding.not_ready_reason(has_leader=bool(node.control.leader))


def primaries(node: Node) -> set[int]:
    return set(node.parts.data.sharding.ring.view.primaries)


def key_of(node: Node) -> bytes:
    view = node.parts.data.sharding.ring.view
    return next(key for each in count() if view.primaries[slot_of(key := b"key%d" % each)] == node.identity.node_id)


def findings(nodes: list[Node]) -> list[str]:
    """Return the health reasons that `status` and `doctor` print at the first node."""
    status = nodes[0].control.status()
    memory = {"policy": "none", "maxmemory": 0, "used": 0, "cgroup_limit": 0, "rss": 0}
    common = {"version": "1", "memory": memory, "expiry": {}, "clock_ms": 0}
    reports = {
        node.identity.node_id: common | {"not_ready": not_ready(node), "serving": node.parts.data.sharding.serving_report()}
        for node in nodes
    }
    for member in status["members"]:
        member.update(report=reports.get(member["id"]), report_error="", lag_seconds=0, clock_offset_ms=0, round_trip_ms=0)
    return [f"{each['severity']}: {each['text']}; {each['advice']}" for each in assess(status)["reasons"]]


def wait_ready(nodes: list[Node]) -> None:
    ids = {node.identity.node_id for node in nodes}
    nodes[0].net.until(lambda: all(not not_ready(node) and primaries(node) == ids for node in nodes), 30)


def start(net: Network, size: int = 3, *settings: str, levels: tuple[str, ...] = LEVELS) -> tuple[list[Node], list[bytes]]:
    """Return the nodes, with the leader first, and a key of each that is 0 in a store of each level."""
    nodes = cluster(net, size, overrides=settings)
    wait_ready(nodes)
    assert leader_of(net, nodes) is nodes[0]
    keys = [key_of(node) for node in nodes]
    for level in levels:
        assert ask(nodes[0], "default", "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level) == b"OK"
        assert all(ask(nodes[0], level, "SET", key, 0) == b"OK" for key in keys)
    net.run(1)
    return nodes, keys


def write_for(seconds: float, node: Node, keys: list[bytes], levels: tuple[str, ...] = LEVELS) -> None:
    for _ in range(round(seconds / 0.25)):
        for level in levels:
            for key in keys:
                send(node, level, "SET", key, 0)
        node.net.run(0.25)


def assert_serve(nodes: list[Node], keys: list[bytes], levels: tuple[str, ...] = LEVELS) -> None:
    """Every key of every store takes a write through every node within one second."""
    replies = {(node.number, level, key): send(node, level, "SET", key, 0) for node in nodes for level in levels for key in keys}
    nodes[0].net.run(1)
    failed = {where: reply for where, reply in replies.items() if reply != [b"OK"]}
    assert not failed, failed
