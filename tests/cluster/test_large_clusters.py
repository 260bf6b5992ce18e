"""The work of a node does not grow with the cluster's history, and a ring change does not cost a message per pair of nodes."""

from typing import TYPE_CHECKING

import pytest

from hypercache.cluster_state.commands import SetWeight, proposal
from hypercache.replication.ring_view import RingView
from hypercache.wire.messages import HashRingUpdate
from tests.cluster.test_consensus import cluster

if TYPE_CHECKING:
    import pytest

    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def reweigh(net: Network, node: Node, vnodes: int) -> None:
    node.control.propose(proposal(SetWeight(node.identity.node_id, vnodes)))
    net.until(lambda: any(each.vnodes == vnodes for each in node.cluster_state.ring))


@pytest.mark.medium
def test_a_new_node_builds_no_slot_tables_for_past_rings(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    [first] = cluster(net, 1)
    for vnodes in range(1, 6):
        reweigh(net, first, vnodes)
    weights, applied = set(), RingView.applied

    def record(self: RingView, state) -> None:
        weights.update(each.vnodes for each in state.ring if each.node_id == first.identity.node_id)
        applied(self, state)

    monkeypatch.setattr(RingView, "applied", record)
    second = net.node(2, join=(first,))
    net.until(lambda: len(second.cluster_state.ring) == 2)
    assert weights == {5}


def test_members_that_get_the_log_are_not_sent_the_ring(net: Network) -> None:
    nodes = cluster(net, 3)
    net.until(lambda: all(len(node.cluster_state.ring) == 3 for node in nodes))
    before = [node.metrics.meter(HashRingUpdate.TYPE).sent for node in nodes]
    reweigh(net, nodes[0], 7)
    assert [node.metrics.meter(HashRingUpdate.TYPE).sent for node in nodes] == before
