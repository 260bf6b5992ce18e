"""The cluster barrier: whom it waits for, and for how long."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from hypercache.cluster.clients._limits import BARRIER_CHECK_SECONDS, BARRIER_MAX_SECONDS
from hypercache.cluster.clients.barrier import ClusterBarrier
from hypercache.cluster.clients.confirmed_log import ConfirmedLog
from hypercache.errors import LinkLostError
from hypercache.wire import NodeType
from hypercache.wire.messages import Barrier, BarrierPassed

SILENCE_SECONDS = 2.0


class Link:
    def __init__(self, node_id: int, node_type: int = NodeType.CACHE) -> None:
        self.node_id, self.last_received = node_id, 0.0
        self.conn = None
        self.greeting = SimpleNamespace(node_type=node_type)
        self.requests: list[tuple[Barrier, Deferred[Any]]] = []

    def request(self, message: Barrier, timeout: float) -> Deferred[Any]:
        self.requests.append((message, Deferred()))
        return self.requests[-1][1]

    def silence(self, now: float) -> float:
        return now - self.last_received

    def respond(self) -> None:
        self.requests[-1][1].callback(BarrierPassed())


class Member:
    def __init__(self, *links: Any) -> None:
        self.clock = Clock()
        self.barrier = ClusterBarrier(self.clock, heartbeat=0.5)
        for link in links:
            self.barrier.link_up(link)

    def wait(self, callers: int = 1) -> list[float]:
        """Start a round. The list gets the time at which each caller is released."""
        passed: list[float] = []
        for _ in range(callers):
            self.barrier.wait(lambda: passed.append(self.clock.seconds()))
        self.clock.advance(0)
        return passed

    def run(self, seconds: float) -> None:
        self.clock.pump([BARRIER_CHECK_SECONDS] * round(seconds / BARRIER_CHECK_SECONDS))


def test_callers_share_one_request_and_wait_for_every_member() -> None:
    node, proxy = Link(1), Link(2, node_type=NodeType.PROXY)
    passed = Member(node, proxy).wait(callers=3)
    node.respond()
    assert not passed
    proxy.respond()
    assert (len(passed), len(node.requests)) == (3, 1)


def test_base_peers_and_storage_nodes_are_not_waited_for() -> None:
    base_peer: Any = SimpleNamespace(node_id=1, greeting=None)
    assert not Member(base_peer, Link(2, node_type=NodeType.STORAGE)).barrier.has_peers


def test_lost_link_ends_the_wait_without_an_error() -> None:
    link = Link(1)
    passed = Member(link).wait()
    link.requests[0][1].errback(LinkLostError("reset"))
    assert passed == [0]


def test_silent_member_delays_one_round_and_is_waited_for_again_once_heard() -> None:
    link = Link(1)
    member = Member(link)
    passed = member.wait()
    member.run(SILENCE_SECONDS + 0.5)
    assert passed == [pytest.approx(SILENCE_SECONDS, abs=3 * BARRIER_CHECK_SECONDS)]
    assert member.wait()
    link.last_received = member.clock.seconds()
    assert not member.wait()


def test_own_stall_does_not_count_against_a_member() -> None:
    link = Link(1)
    member = Member(link)
    passed = member.wait()
    member.clock.advance(SILENCE_SECONDS + 0.5)
    link.last_received = member.clock.seconds()
    member.run(2 * BARRIER_CHECK_SECONDS)
    assert not passed


def test_member_that_is_heard_but_never_responds_is_given_up() -> None:
    link = Link(1)
    link.last_received = BARRIER_MAX_SECONDS
    member = Member(link)
    passed = member.wait()
    member.run(BARRIER_MAX_SECONDS + 0.5)
    assert passed == [pytest.approx(BARRIER_MAX_SECONDS, abs=2 * BARRIER_CHECK_SECONDS)]
    assert not member.clock.getDelayedCalls()


def test_only_the_new_link_confirms_after_a_link_is_replaced() -> None:
    old: Any = Link(1)
    new: Any = Link(1)
    member = Member(old)
    passed = member.wait()
    member.barrier.link_moved(old, new)
    old.respond()
    assert not passed
    new.respond()
    assert passed


def test_proposal_ends_when_a_lagging_node_has_read_the_log() -> None:
    link, read = Link(2), Deferred[None]()
    clock = Clock()
    leading: Any = SimpleNamespace(propose=lambda *_: succeed(b"result"), control_index=7, state=SimpleNamespace(version=3))
    lagging: Any = SimpleNamespace(applied=6, read=lambda: read)
    log, follower = ConfirmedLog(leading, clock, 0.5), ConfirmedLog(lagging, clock, 0.5)
    log.barrier.link_up(link)
    results: list[bytes] = []
    log.propose(b"").addCallback(results.append)
    clock.advance(0)
    request, response = link.requests[0]
    assert request == Barrier(7, 3, near_caches=False)
    context: Any = SimpleNamespace(member=True)
    follower.barrier.handler().handle(context, request).chainDeferred(response)
    assert not results
    read.callback(None)
    assert results == [b"result"]
