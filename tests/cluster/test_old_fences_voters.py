"""Below feature level 8, an unsharded store keeps one primary while the voters change, with real Raft in virtual time."""

from itertools import product
from typing import TYPE_CHECKING

import pytest

from hypercache.cluster.control.old_fences import grants_promise
from tests.cluster.test_consensus import cluster

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node

pytestmark = [pytest.mark.slow, pytest.mark.few_slots]
HELD = "cluster.max_feature_level=7"
SETTINGS = (HELD, "raft.voters=3", "replication.replicas=5", "cluster.sharding=off")


class Five:
    """Five nodes. The voters are `primary`, `leader` and `voter`."""

    def __init__(self, net: Network) -> None:
        self.net = net
        first = net.node(1, overrides=SETTINGS)
        net.until(lambda: first.leads)
        self.nodes = nodes = [first, *(net.node(number, join=(first,), overrides=SETTINGS) for number in range(2, 6))]
        net.until(lambda: all(len(each.cluster_state.ring) == 5 and each.cluster_state.plan is None for each in nodes), 30)
        net.until(lambda: first.cluster_state.layout.unsharded and len(self.serving()) == 1)
        (self.primary,) = self.serving()
        self.leader, self.voter, *self.learners = (each for each in nodes if each is not self.primary)
        self.change_voters(first, self.primary, self.leader, self.voter)
        net.run(0.2)
        if not self.leader.leads:
            next(each for each in nodes if each.leads).control.transfer(self.leader.identity.node_id)
        net.run(2.0)
        assert self.leader.leads
        assert self.serving() == [self.primary]

    def change_voters(self, leader: Node, *voters: Node) -> None:
        learners = [each for each in self.nodes if each not in voters]
        leader.control.consensus.change_members(*([each.identity.node_id for each in group] for group in (voters, learners)))

    def cut(self, some: list[Node], others: list[Node]) -> None:
        for one, other in product(some, others):
            self.net.cut(one, other)

    def serving(self) -> list[Node]:
        for each in self.nodes:
            each.keyspace.before_advance()
        stores = {each: each.keyspace.by_name("default", create=True) for each in self.nodes}
        return [each for each, store in stores.items() if store.owned is None or any(store.owned)]

    def await_successor(self) -> None:
        """Wait for a failover. The old primary must have stopped by then."""
        self.net.until(lambda: set(self.serving()) - {self.primary})
        assert [each.number for each in self.serving() if each is self.primary] == []


@pytest.mark.parametrize("suspects_first", [False, True])
def test_a_primary_that_misses_a_change_of_voters_stops_before_the_new_ones_replace_it(net: Network, suspects_first: bool) -> None:
    five = Five(net)
    new = [five.leader, *five.learners]
    five.cut([five.primary], new)
    net.run(2.0 * suspects_first)
    assert five.serving() == [five.primary]
    five.change_voters(five.leader, *new)
    net.until(lambda: five.voter.identity.node_id not in five.leader.cluster_state.voters)
    if not suspects_first:
        five.cut([five.voter], new)
    five.await_successor()


def test_a_primary_that_has_acknowledged_a_change_of_voters_no_longer_counts_the_old_ones(net: Network) -> None:
    five = Five(net)
    new = [five.leader, *five.learners]
    five.cut([five.voter], new)
    five.change_voters(five.leader, *new)
    net.until(lambda: five.leader.control.consensus.raft.configuration.outgoing == ())
    five.cut([five.primary], new)
    five.await_successor()


def test_a_change_of_voters_does_not_pause_the_primary(net: Network) -> None:
    five = Five(net)
    five.change_voters(five.leader, five.leader, *five.learners)
    for _ in range(200):
        net.run(0.01)
        assert five.serving() == [five.primary]


def test_a_restarted_voter_makes_no_promise_before_it_has_applied_its_restart(net: Network) -> None:
    first, second, third = cluster(net, 3, overrides=(HELD,))
    epoch = first.cluster_state.voter_epoch
    assert grants_promise(third.control, first.identity.node_id, epoch)
    third.kill()
    third = net.node(3, overrides=(HELD,))
    net.until(lambda: third.cluster_state.voter_epoch == epoch)
    for other in (first, second):
        net.cut(third, other)
    assert third.cluster_state.members[third.identity.node_id].boot != third.identity.boot
    assert not grants_promise(third.control, first.identity.node_id, epoch)
