"""Restarts in the cluster simulator: readiness, the last complete copy, and empty replicas (consistency.md, rule 6)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, ensureDeferred

from hypercache.limits import LAST_COPY_ABSENT_SECONDS
from hypercache.roles.process.last_copy import LastCopy
from hypercache.testing.cluster.world import World

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.cluster.node import SimulatedNode

KEYS = [b"key:%d" % number for number in range(100)]
VALUE = b"v" * 1000


class Cluster:
    """Three nodes that hold `KEYS`; copying them takes about two seconds."""

    def __init__(self, *overrides: str) -> None:
        self.world = World(1, [16] * 3, [0.0] * 3, ("resp.databases=1", "replication.rebalance_rate=50000", *overrides))
        self.hosts = self.world.hosts
        self.world.start()
        self.until(lambda: all(map(self.is_ready, self.hosts)))
        assert self.ask(1, b"MSET", *(part for key in KEYS for part in (key, VALUE))) == b"OK"
        self.until(lambda: all(self.held(number) == len(KEYS) for number in self.hosts))

    def node(self, number: int) -> SimulatedNode:
        node = self.hosts[number].node
        assert node is not None
        return node

    def until(self, condition: Callable[[], object], seconds: float = 20.0) -> float:
        """Wait for a condition; return how long that took."""
        clock = self.world.clock
        began = clock.seconds()
        while not condition():
            assert clock.seconds() - began < seconds
            clock.advance(0.005)
        return clock.seconds() - began

    def ask(self, number: int, *command: bytes) -> Any:
        replies: list[Any] = []
        self.hosts[number].call_soon(self.node(number).client(replies.append).ask, *command)
        self.until(lambda: replies)
        return replies[0]

    def is_ready(self, number: int) -> bool:
        node = self.node(number)
        return not node.sharding.not_ready_reason(has_leader=bool(node.control.leader))

    def held(self, number: int) -> int:
        return sum(map(self.node(number).keyspace.stores["default"].contains, KEYS))

    def restart(self, *numbers: int, keeps: bool = False) -> None:
        for number in numbers:
            self.hosts[number].die(durable=keeps)
        for number in numbers:
            self.hosts[number].start()

    def stop(self, number: int) -> Deferred[None]:
        """Begin an orderly stop; the Deferred fires when the node may go."""
        node = self.node(number)
        last_copy = LastCopy(
            self.world.settings,
            node.control,
            node.sharding.ring,
            node.keyspace,
            link_to=node.cluster_port.link_to,
            clock=self.world.clock,
        )
        return ensureDeferred(last_copy.around(node.control.step_back))


def test_a_restarted_node_is_ready_only_when_it_holds_its_replicas() -> None:
    cluster = Cluster()
    for number in cluster.hosts:
        cluster.restart(number)
        cluster.until(lambda number=number: cluster.is_ready(number))  # type: ignore[misc]
        assert cluster.held(number) == len(KEYS)


def test_a_new_node_is_ready_only_when_it_has_its_slots() -> None:
    cluster = Cluster()
    cluster.world.add(0.0)
    cluster.until(lambda: cluster.is_ready(4))
    assert cluster.world.log.state.in_ring(4)
    assert cluster.held(4)


def test_a_drained_node_is_ready_without_slots() -> None:
    cluster = Cluster()
    assert cluster.ask(1, b"HYPERCACHE.NODE", b"DRAIN", b"3") == b"OK"
    cluster.until(lambda: not cluster.world.log.state.in_ring(3))
    cluster.restart(3)
    cluster.until(lambda: cluster.is_ready(3))


def test_the_last_complete_copy_waits_until_another_replica_has_caught_up(log_lines: list[str]) -> None:
    cluster = Cluster()
    cluster.restart(1, 2)
    cluster.until(lambda: all(link.boot == 2 for link in cluster.node(3).cluster_port.links()))
    stopped = cluster.stop(3)
    cluster.until(lambda: stopped.called)
    assert max(cluster.held(1), cluster.held(2)) == len(KEYS)
    assert any("holds the last complete copy" in line and "n1 (1), n2 (2)" in line for line in log_lines)


def test_of_two_complete_copies_that_stop_together_one_waits() -> None:
    cluster = Cluster()
    cluster.restart(1)
    cluster.until(lambda: cluster.world.log.state.members[1].boot == 2)
    for number in (2, 3):
        cluster.stop(number).addCallback(lambda _, host=cluster.hosts[number]: cluster.world.clock.schedule(0.0, host.die))
    cluster.until(lambda: not (cluster.hosts[2].alive or cluster.hosts[3].alive))
    assert cluster.held(1) == len(KEYS)


def test_a_healthy_cluster_stops_without_waiting() -> None:
    cluster = Cluster()
    stops = [cluster.stop(number) for number in cluster.hosts]
    assert cluster.until(lambda: all(each.called for each in stops)) < 1


@pytest.mark.parametrize(
    ("setting", "restart", "seconds", "why"),
    [
        ("replication.last_copy_wait=0.5", True, 0.5, "replication.last_copy_wait is over"),
        ("persistence.mode=none", False, LAST_COPY_ABSENT_SECONDS, "no other node is catching up"),
        ("persistence.mode=log", False, 0.0, "no other node is catching up"),
    ],
)
def test_the_wait_of_the_last_complete_copy_is_limited(
    setting: str, restart: bool, seconds: float, why: str, log_lines: list[str]
) -> None:
    cluster = Cluster(setting)
    for number in (1, 2):
        cluster.hosts[number].die()
    cluster.until(lambda: not cluster.node(3).cluster_port.links())
    for number in (1, 2) if restart else ():
        cluster.hosts[number].start()
    cluster.stop(3)
    waited = cluster.until(lambda: any(line.startswith("stopping with the last") and why in line for line in log_lines))
    assert waited == pytest.approx(seconds, abs=0.2)


@pytest.mark.parametrize("keeper", [1, 2, 3])
def test_an_empty_replica_never_wins_after_all_nodes_restart(keeper: int) -> None:
    cluster = Cluster()
    empty = [number for number in cluster.hosts if number != keeper]
    for number, host in cluster.hosts.items():
        host.die(durable=number == keeper)
    for host in cluster.hosts.values():
        host.start()
    cluster.until(lambda: all(member.boot == 2 for member in cluster.world.log.state.members.values()))
    assert cluster.ask(empty[0], b"EXISTS", *KEYS) == len(KEYS)
    cluster.until(lambda: any(map(cluster.is_ready, empty)))
    assert all(cluster.held(number) == len(KEYS) for number in empty if cluster.is_ready(number))
