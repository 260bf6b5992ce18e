"""Idle nodes: their late timers, and the cost of promises."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.cluster.fences.stall_fence import StallFence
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
    fence = cluster.node(number).routing.fence
    for step in range(5):
        cluster.run(1.0 + (0.05 + 0.1 * step - cluster.world.clock.seconds()) % 0.5)
        before = fence.stalls
        cluster.pause(number)
        cluster.run(seconds)
        cluster.resume(number)
        cluster.run(0.05)
        yield fence.stalls > before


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
    assert node.routing.fence.stalls == 1


def heartbeats(cluster: SimulatedCluster, number: int) -> int:
    """Return how many heartbeats a node sends in 10 s."""
    meter = cluster.node(number).cluster_port.metrics.meter(Heartbeat.TYPE)
    before = meter.sent
    cluster.run(10.0)
    return int(meter.sent - before)


def test_requests_for_promises_replace_heartbeats() -> None:
    cluster = idle_cluster("off")
    assert heartbeats(cluster, cluster.primary()) <= 2 * 20


def test_the_primary_keeps_serving_if_the_voter_that_it_relies_on_falls_silent() -> None:
    cluster = idle_cluster("off")
    primary = cluster.primary()
    cluster.pause(next(each for each in (3, 2) if each != primary))
    for _ in range(200):
        cluster.run(0.01)
        cluster.node(primary).keyspace.before_advance()
        assert primary in cluster.serving()


def test_loading_the_stores_is_not_reported_as_a_stall() -> None:
    running, clock = SimulatedCluster(2).node(1).routing.fence, Clock()
    fence = StallFence(running._log, running._ring, running.serving, running._majority, clock=clock)
    stalls = []
    for _ in range(2):
        clock.advance(10)
        fence.tick()
        stalls.append(fence.stalls)
    assert stalls == [0, 1]
