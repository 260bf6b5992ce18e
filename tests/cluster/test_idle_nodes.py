"""Idle nodes: their late timers, and their contact with the voters."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.cluster.serving.view_monitor import ViewMonitor
from hypercache.net.reactor.idle import IdleDetector
from hypercache.testing.sim.clock import NodeClock
from hypercache.wire.messages import Heartbeat
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]


@pytest.fixture(autouse=True)
def _idle_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    initialize = NodeClock.__init__

    def with_detector(clock: Any, *given: Any, **named: Any) -> None:
        initialize(clock, *given, **named)
        clock.began, clock.rest = clock.seconds(), IdleDetector(clock)
        clock.rest.activity = int

    monkeypatch.setattr(NodeClock, "__init__", with_detector)


def idle_cluster(sharding: str) -> SimulatedCluster:
    cluster = SimulatedCluster(3)
    cluster.set_sharding(sharding)
    cluster.run(3.0)
    return cluster


def pauses(cluster: SimulatedCluster, number: int, seconds: float) -> Iterator[bool]:
    """Pause a node at several times between its ticks. Yield whether it has stalled."""
    monitor = cluster.node(number).routing.view_monitor
    for step in range(5):
        cluster.run(1.0 + (0.05 + 0.1 * step - cluster.world.clock.seconds()) % 0.5)
        before = monitor.stalls
        cluster.pause(number)
        cluster.run(seconds)
        cluster.resume(number)
        cluster.run(0.05)
        yield monitor.stalls > before


@pytest.mark.parametrize("number", [1, 2, 3])
def test_a_timer_that_is_a_little_late_is_no_stall(number: int) -> None:
    assert not any(pauses(idle_cluster("off"), number, 0.45))


def test_a_pause_after_which_a_member_may_suspect_the_node_is_a_stall() -> None:
    cluster = idle_cluster("on")
    cluster.run((0.01 - cluster.world.clock.seconds()) % 0.5)
    node = cluster.node(2)
    link: Any = node.cluster_port.link_to(3)
    # Its last message to one member precedes its last tick. The first one after the pause precedes the check.
    link.outgoing._sent_at = cluster.world.clock.seconds() - 0.45
    cluster.pause(1, 2, 3)
    cluster.run(0.8)
    link.send(Heartbeat(2, 0, 0))
    link.outgoing.settle()
    node.keyspace.before_advance()
    assert node.routing.view_monitor.stalls == 1


def test_the_primary_keeps_serving_if_one_voter_falls_silent() -> None:
    cluster = idle_cluster("off")
    primary = cluster.primary()
    cluster.pause(next(each for each in (3, 2) if each != primary))
    for _ in range(200):
        cluster.run(0.01)
        cluster.node(primary).keyspace.before_advance()
        assert primary in cluster.serving()


def test_loading_the_stores_is_not_reported_as_a_stall() -> None:
    running, clock = SimulatedCluster(2).node(1).routing.view_monitor, Clock()
    monitor = ViewMonitor(running._log, running._ring, running.serving, running._contact, clock=clock)
    stalls = []
    for _ in range(2):
        clock.advance(10)
        monitor.tick()
        stalls.append(monitor.stalls)
    assert stalls == [0, 1]


def test_a_node_that_stops_reports_no_stall() -> None:
    running, clock = SimulatedCluster(2).node(1).routing.view_monitor, Clock()
    monitor = ViewMonitor(running._log, running._ring, running.serving, running._contact, clock=clock)
    monitor.tick()
    monitor.stop()
    clock.advance(10)
    monitor.check()
    assert monitor.stalls == 0
