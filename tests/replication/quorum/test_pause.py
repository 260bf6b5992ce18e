"""Planned changes of primaries return no errors in stores of level quorum."""

import random
from typing import TYPE_CHECKING

import pytest
from twisted.internet.defer import Deferred

from hypercache.cluster_state.commands import SetWeight
from hypercache.replication.quorum._limits import QUORUM_DRAIN_SECONDS, QUORUM_PAUSE_SECONDS, QUORUM_STUCK_LEASES_COUNT
from tests.replication.quorum.quorums import LEASE_SECONDS, QuorumGroup

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.cluster.network import Network


@pytest.fixture
def cluster(net: Network) -> QuorumGroup:
    cluster = QuorumGroup(net)
    cluster.make()
    return cluster


def errors_until(cluster: QuorumGroup, condition: Callable[[], object]) -> list[bytes]:
    """Keep a write pending at every node until a condition holds; return the error replies."""
    clients = [(node.client(), b"k%d" % number) for number in range(16) for node in cluster.nodes]
    rng = random.Random(1)  # clients in lockstep would all be idle at the same moments
    replies: list[bytes] = []
    deadline = cluster.net.clock.seconds() + 20
    while not condition() or any(client.waits for client, _ in clients):
        assert cluster.net.clock.seconds() < deadline
        for client, key in clients:
            if not client.waits and not condition() and rng.random() < 0.7:
                client.send("incr", key)
        cluster.net.run(0.01)
        replies += [client.replies() for client, _ in clients]
    assert any(reply.startswith(b":") for reply in replies)
    return [reply for reply in replies if b"-" in reply]


def test_a_step_down_leaves_no_write_unknown(cluster: QuorumGroup) -> None:
    node = cluster.primary_of(b"k0")
    cluster.net.clock.callLater(0.1, node.control.step_back)
    assert errors_until(cluster, lambda: not any(node.part.primary.owned)) == []


@pytest.mark.medium
def test_the_end_of_a_plan_leaves_no_write_unknown(cluster: QuorumGroup) -> None:
    node = cluster.primary_of(b"k0")
    assert node.propose(SetWeight(node.id, 0)).ok
    assert errors_until(cluster, lambda: not node.cluster_state.in_ring(node.id)) == []


@pytest.mark.medium
def test_the_return_of_a_primary_leaves_no_write_unknown(cluster: QuorumGroup) -> None:
    node = cluster.primary_of(b"k0")
    node.control.data.is_fit = lambda: False
    cluster.net.until(lambda: not node.control.is_marked_in_sync)
    cluster.served()
    node.control.data.is_fit = lambda: True
    assert errors_until(cluster, lambda: any(node.part.primary.owned)) == []


@pytest.mark.medium
def test_a_pause_ends_by_itself_if_the_proposal_gets_no_result(cluster: QuorumGroup) -> None:
    net, primary = cluster.net, cluster.primary_of(b"k")
    cluster.others(primary)[0].quorum.hand_over(Deferred)
    net.until(lambda: primary.quorum.pause.requests)
    began = net.clock.seconds()
    assert primary.client().run("set", "k", "v") == b"+OK\r\n"
    assert net.clock.seconds() - began == pytest.approx(QUORUM_PAUSE_SECONDS, abs=0.3)


def test_silent_primary_delays_a_handover_only_briefly(cluster: QuorumGroup) -> None:
    proposer, silent, _ = cluster.nodes
    cluster.net.cut(proposer, silent)
    proposed: list[bool] = []
    proposer.quorum.hand_over(lambda: proposed.append(True) or Deferred())  # type: ignore[func-returns-value]
    cluster.net.until(lambda: proposed, QUORUM_DRAIN_SECONDS + 0.2)


@pytest.mark.medium
def test_a_store_that_needs_accept_loss_keeps_no_node_out_of_sync(cluster: QuorumGroup) -> None:
    for node in cluster.nodes:
        node.kill()
    for number in (1, 2):
        cluster.add(number)
    cluster.net.until(lambda: any(node.control.is_marked_in_sync for node in cluster.nodes[:2]))
    late = cluster.add(3)
    cluster.net.until(lambda: late.control.is_marked_in_sync, QUORUM_STUCK_LEASES_COUNT * LEASE_SECONDS + 5)
    assert b"ACCEPT-LOSS" in late.client().run("get", "k")
