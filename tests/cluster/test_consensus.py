"""Membership by consensus: founding, joining, leaving, failure and recovery (consistency.md, rules 12 to 14)."""

import shutil
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, succeed

from hypercache.cluster._limits import LEAVE_DRAIN_SECONDS
from hypercache.cluster_state.commands import CreateStore, proposal
from hypercache.cluster_state.state import MemberState
from hypercache.errors import ConfigurationError
from hypercache.limits import RAFT_APPEND_MAX_BYTES
from hypercache.wire import NodeType, Status
from hypercache.wire.messages import HashRingUpdate, NodeJoinRequest, NodeJoinResponse
from tests.cluster.network import connect_raw

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def cluster(net: Network, size: int, **options: Any) -> list[Node]:
    """Start a cluster and wait until it is stable."""
    first = net.node(1, **options)
    net.until(lambda: first.leads)
    nodes = [first, *(net.node(number, join=(first,), **options) for number in range(2, size + 1))]
    settle(net, nodes)
    net.until(lambda: all(len(node.cluster_state.ring) == size for node in nodes))
    # A dial that was scheduled while the cluster formed may still replace a link.
    net.run(1)
    return nodes


def settle(net: Network, nodes: list[Node]) -> None:
    """Wait until every node sees all nodes up and in the Raft group, with two or an odd number of voters."""
    ids = sorted(node.identity.node_id for node in nodes)

    def settled(node: Node) -> bool:
        state = node.cluster_state
        up = [each.node_id for each in state.members.values() if each.state is MemberState.UP]
        of_group = sorted(state.voters + state.learners)
        voting = len(state.voters) in (len(ids), len(ids) - 1) and (len(state.voters) % 2 or len(ids) == 2)
        return bool(sorted(up) == ids == of_group and voting and node.linked() == {*ids} - {node.identity.node_id})

    net.until(lambda: all(settled(node) for node in nodes), 30)


def leader_of(net: Network, nodes: list[Node]) -> Node:
    net.until(lambda: any(node.leads for node in nodes))
    return max((node for node in nodes if node.leads), key=lambda node: node.control.consensus.raft.term)


def outcome_of(deferred: Any) -> list[Any]:
    found: list[Any] = []
    deferred.addBoth(found.append)
    return found


def test_single_node_founds_a_cluster_and_leads_immediately(net: Network) -> None:
    node = net.node(1)
    net.until(lambda: node.cluster_state.members, 0.2)
    assert node.cluster_state.cluster_id == node.identity.cluster_id
    assert node.cluster_state.voters == (node.identity.node_id,)


@pytest.mark.medium
def test_founder_is_the_first_member(net: Network) -> None:
    net.run(1)
    nodes = [net.node(1)]
    nodes += [net.node(number, join=(nodes[0],)) for number in (2, 3, 4, 5)]
    settle(net, nodes)
    members = nodes[0].cluster_state.members
    assert min(members.values(), key=lambda member: member.since_index).node_id == nodes[0].identity.node_id


def test_nodes_join_as_learners_and_are_promoted(net: Network) -> None:
    first = net.node(1)
    net.until(lambda: first.leads)
    second = net.node(2, join=(first,))
    states: list[tuple[tuple[int, ...], tuple[int, ...]]] = []

    def seen() -> bool:
        states.append((first.cluster_state.voters, first.cluster_state.learners))
        return second.identity.node_id in first.cluster_state.voters

    net.until(seen)
    own, other = first.identity.node_id, second.identity.node_id
    assert ((own,), (other,)) in states
    assert second.identity.cluster_id == first.identity.cluster_id
    settle(net, [first, second])
    net.run(0.5)
    assert second.cluster_state == first.cluster_state


def test_ring_version_is_shared_and_changes_reach_every_member(net: Network) -> None:
    nodes = cluster(net, 3)
    base = connect_raw(net, nodes[1])
    base.send(NodeJoinRequest(77, 7379, NodeType.CACHE, 0, "10.9.9.9"))
    net.until(lambda: base.of(NodeJoinResponse))
    net.until(lambda: all(77 in node.cluster_state.members for node in nodes))
    net.run(0.2)
    version = nodes[0].cluster_state.ring_version
    assert [node.membership.version for node in nodes] == [version] * 3
    assert base.of(HashRingUpdate)[-1].version == version
    fourth = net.node(4, join=(nodes[2],))
    net.until(lambda: base.of(HashRingUpdate)[-1].version > version)
    assert fourth.identity.node_id in {node.node_id for node in base.of(HashRingUpdate)[-1].nodes}
    assert 77 not in nodes[0].cluster_state.voters + nodes[0].cluster_state.learners, "a base peer speaks no Raft"


@pytest.mark.medium
def test_node_can_join_through_a_follower(net: Network) -> None:
    nodes = cluster(net, 3)
    follower = next(node for node in nodes if not node.leads)
    fourth = net.node(4, join=(follower,))
    settle(net, [*nodes, fourth])


@pytest.mark.medium
def test_join_is_retried_until_a_majority_is_back(net: Network) -> None:
    nodes = cluster(net, 3)
    for node in nodes[1:]:
        node.kill()
    net.run(3)
    late = net.node(4, join=(nodes[0],))
    net.run(12)
    assert late.identity.cluster_id == 0
    assert late.identity.node_id not in nodes[0].cluster_state.members
    back = [net.node(number, join=(nodes[0],)) for number in (2, 3)]
    settle(net, [nodes[0], *back, late])


def test_node_with_join_addresses_never_founds_a_cluster(net: Network) -> None:
    node = net.node(1, join=("10.0.0.9:7379",))
    net.run(30)
    assert (node.identity.cluster_id, node.control.consensus) == (0, None)


def test_restarted_founder_recovers_its_cluster_from_disk(net: Network) -> None:
    node = net.node(1)
    net.until(lambda: node.leads)
    assert node.propose(CreateStore("bank", "raft")).ok
    cluster_id = node.identity.cluster_id
    node.kill()
    again = net.node(1)
    net.until(lambda: again.leads and again.cluster_state.stores, 5)
    assert again.identity.cluster_id == again.cluster_state.cluster_id == cluster_id
    assert "bank" in again.control.machine.stores.stores


def test_founder_that_crashed_before_writing_its_log_keeps_the_cluster_id(net: Network) -> None:
    node = net.node(1)
    cluster_id = node.identity.cluster_id
    node.kill()
    shutil.rmtree(net.directory / "node1" / "raft")
    again = net.node(1)
    net.until(lambda: again.leads)
    assert again.cluster_state.cluster_id == cluster_id or again.identity.cluster_id == cluster_id


def test_member_that_lost_its_log_refuses_to_start_without_join(net: Network) -> None:
    nodes = cluster(net, 2)
    nodes[0].kill()
    shutil.rmtree(net.directory / "node1" / "raft")
    with pytest.raises(ConfigurationError, match="--join"):
        net.node(1)


@pytest.mark.medium
def test_member_that_lost_its_log_leaves_the_group_before_rejoining(net: Network) -> None:
    nodes = cluster(net, 3)
    lost = next(node for node in nodes if not node.leads)
    others = [node for node in nodes if node is not lost]
    lost.kill()
    shutil.rmtree(net.directory / f"node{lost.number}" / "raft")
    back = net.node(lost.number, join=(others[0],))
    voted: list[bool] = []
    lost_id = back.identity.node_id

    def settled() -> bool:
        voted.append(lost_id in leader_of(net, others).cluster_state.voters)
        return len(voted) > 10 and False in voted and voted[-1]

    net.until(settled, 60)
    settle(net, [*others, back])
    assert back.cluster_state.members[lost_id].boot == back.identity.boot


def test_two_clusters_never_merge(net: Network) -> None:
    one, other = net.node(1), net.node(2)
    net.until(lambda: one.leads and other.leads)
    other.kill()
    astray = net.node(2, join=(one,))
    net.run(5)
    assert astray.identity.cluster_id != one.identity.cluster_id
    assert list(one.cluster_state.members) == [one.identity.node_id]
    assert list(astray.cluster_state.members) == [astray.identity.node_id]


@pytest.mark.medium
def test_cluster_restarts_with_all_addresses_changed(net: Network) -> None:
    nodes = cluster(net, 3)
    ids = {node.identity.node_id for node in nodes}
    for node in nodes:
        node.kill()
    first = net.node(11, directory="node1")
    others = [net.node(number + 10, directory=f"node{number}", join=(first,)) for number in (2, 3)]
    again = [first, *others]
    settle(net, again)
    assert {node.identity.node_id for node in again} == ids
    addresses = {node.identity.node_id: node.address for node in again}
    net.until(lambda: all({m.node_id: m.address for m in node.cluster_state.members.values()} == addresses for node in again), 30)


@pytest.mark.medium
def test_dead_member_is_marked_down_and_up_after_restart(net: Network) -> None:
    nodes = cluster(net, 3)
    dead = next(node for node in nodes if not node.leads)
    others = [node for node in nodes if node is not dead]
    dead_id = dead.identity.node_id
    dead.kill()
    net.until(lambda: all(node.cluster_state.members[dead_id].state is MemberState.DOWN for node in others), 15)
    back = net.node(dead.number)
    net.until(lambda: all(node.cluster_state.members[dead_id].state is MemberState.UP for node in [*others, back]), 15)


def test_dead_leader_is_replaced_and_marked_down(net: Network) -> None:
    nodes = cluster(net, 3)
    dead = leader_of(net, nodes)
    others = [node for node in nodes if node is not dead]
    dead.kill()
    net.until(lambda: any(node.leads for node in others), 3.5)
    net.until(lambda: all(node.cluster_state.members[dead.identity.node_id].state is MemberState.DOWN for node in others), 15)


@pytest.mark.medium
def test_stopping_leader_transfers_leadership_first(net: Network) -> None:
    nodes = cluster(net, 3)
    leader = leader_of(net, nodes)
    term = leader.control.consensus.raft.term
    done = outcome_of(leader.control.resign())
    net.until(lambda: done, 0.9)
    assert done == [None]
    net.until(lambda: any(node.leads for node in nodes if node is not leader), 0.2)
    assert leader_of(net, nodes).control.consensus.raft.term == term + 1


def test_stopping_node_says_goodbye_without_delay(net: Network) -> None:
    nodes = cluster(net, 3)
    stopping = next(node for node in nodes if not node.leads)
    net.run(1)
    # A proposal that is still in flight.
    leader_of(net, nodes).control.propose(proposal(CreateStore("bank", "raft")))
    net.run(0.01)
    stopping.control.stop()
    gone = outcome_of(stopping.membership.stop())
    net.until(lambda: gone, 0.5)


def test_killed_leader_is_replaced_faster_than_a_silent_one(net: Network) -> None:
    nodes = cluster(net, 3)
    leader = leader_of(net, nodes)
    others = [node for node in nodes if node is not leader]
    leader.kill()
    net.until(lambda: any(node.leads for node in others), 0.8)


@pytest.mark.medium
def test_removed_dead_member_can_only_rejoin_as_a_new_node(net: Network) -> None:
    nodes = cluster(net, 3)
    dead = next(node for node in nodes if not node.leads)
    others = [node for node in nodes if node is not dead]
    dead_id = dead.identity.node_id
    dead.kill()
    responses = outcome_of(others[0].control.admission.leave(dead_id))
    net.until(lambda: responses, 20)
    assert responses[0].status == Status.SUCCESS
    settle(net, others)
    zombie = net.node(dead.number)
    net.until(lambda: zombie.left)
    assert dead_id not in others[0].cluster_state.members
    assert not any(dead_id in node.linked() for node in others)
    zombie.kill()
    shutil.rmtree(net.directory / f"node{dead.number}")
    fresh = net.node(dead.number, join=(others[0],), node_id=dead_id)
    settle(net, [*others, fresh])


@pytest.mark.medium
def test_leaving_member_is_removed_and_notified(net: Network) -> None:
    nodes = cluster(net, 3)
    leader = leader_of(net, nodes)
    others = [node for node in nodes if node is not leader]
    responses = outcome_of(others[0].control.admission.leave(leader.identity.node_id))
    net.until(lambda: responses, 30)
    assert responses[0].status == Status.SUCCESS
    settle(net, others)
    net.until(lambda: leader.left, 30)


def test_the_last_member_does_not_leave(net: Network) -> None:
    node = net.node(1)
    net.until(lambda: node.cluster_state.members)
    responses = outcome_of(node.control.admission.leave(node.identity.node_id))
    net.until(lambda: responses)
    assert responses[0].status == Status.ERROR
    assert node.cluster_state.members


@pytest.mark.medium
def test_full_cluster_rejects_joins(net: Network) -> None:
    nodes = cluster(net, 2, max_nodes=2)
    late = net.node(3, join=(nodes[0],))
    net.run(5)
    assert late.identity.cluster_id == 0
    assert len(nodes[0].cluster_state.members) == 2


@pytest.mark.medium
def test_voters_are_limited_and_a_learner_replaces_a_dead_voter(net: Network) -> None:
    first = net.node(1, overrides=("raft.voters=3", "raft.out_after=5"))
    net.until(lambda: first.leads)
    options = {"join": (first,), "overrides": ("raft.voters=3", "raft.out_after=5")}
    nodes = [first, *(net.node(number, **options) for number in range(2, 6))]
    net.until(lambda: len(first.cluster_state.voters) == 3 and len(first.cluster_state.learners) == 2, 30)
    net.run(3)
    assert len(first.cluster_state.voters) == 3
    dead = next(node for node in nodes if node.identity.node_id in first.cluster_state.voters and not node.leads)
    dead.kill()
    others = [node for node in nodes if node is not dead]
    watcher = others[0]
    net.until(lambda: dead.identity.node_id not in watcher.cluster_state.voters, 40)
    net.until(lambda: len(watcher.cluster_state.voters) == 3, 10)


@pytest.mark.medium
def test_every_member_has_the_same_raft_stores(net: Network) -> None:
    nodes = cluster(net, 3)
    assert nodes[1].propose(CreateStore("bank", "raft")).ok
    net.until(lambda: all("bank" in node.control.machine.stores.stores for node in nodes))
    late = net.node(4, join=(nodes[0],))
    settle(net, [*nodes, late])
    assert "bank" in late.control.machine.stores.stores
    assert not any(node.failures for node in [*nodes, late])


def test_election_timeout_too_close_to_the_heartbeat_interval_is_rejected(net: Network) -> None:
    with pytest.raises(ConfigurationError, match=r"raft\.election"):
        net.node(1, overrides=("raft.heartbeat=0.5", "raft.election=1"))


@pytest.mark.medium
@pytest.mark.parametrize("finishes", [True, False])
def test_a_member_that_leaves_keeps_its_links_and_the_log_until_its_clients_are_closed(net: Network, finishes: bool) -> None:
    leader, _, leaving = nodes = cluster(net, 3)
    node_id = leaving.identity.node_id
    draining: list[Deferred[None]] = []
    leaving.control.drain_clients = lambda: draining.append(Deferred()) or draining[0]  # type: ignore[func-returns-value]
    leader.control.admission.leave(node_id)
    net.until(lambda: draining)
    net.run(2)
    assert len(leaving.linked()) == 2
    assert leaving.propose(CreateStore("late", "raft")).ok
    if finishes:
        draining[0].callback(None)
    net.until(lambda: all(node_id not in node.cluster_state.members for node in nodes[:2]), 2 if finishes else LEAVE_DRAIN_SECONDS)


@pytest.mark.medium
@pytest.mark.parametrize("is_alive", [True, False])
def test_removed_node_rejoins_with_its_id_and_an_empty_directory(net: Network, is_alive: bool) -> None:
    nodes = cluster(net, 3)
    old = next(node for node in nodes if not node.leads)
    others, node_id = [node for node in nodes if node is not old], old.identity.node_id
    if not is_alive:
        old.kill()
    others[0].control.admission.leave(node_id)
    net.until(lambda: (old.left or not is_alive) and others[0].cluster_state.has_left(node_id), 30)
    if is_alive:
        old.kill()
    shutil.rmtree(net.directory / f"node{old.number}")
    # The second start replays the same log.
    for _ in range(2):
        new = net.node(old.number, join=(others[0],), node_id=node_id)
        drained: list[None] = []
        new.control.drain_clients = lambda drained=drained: succeed(drained.append(None))
        settle(net, [*others, new])
        assert (new.left, drained) == (False, [])
        new.kill()
    new = net.node(old.number, node_id=node_id)
    settle(net, [*others, new])
    others[0].control.admission.leave(node_id)
    net.until(lambda: new.left, 30)


@pytest.mark.medium
def test_new_node_replays_the_removal_of_a_leader_that_has_rejoined(net: Network) -> None:
    first, old = cluster(net, 2)
    node_id = old.identity.node_id
    first.control.admission.leave(node_id)
    net.until(lambda: old.left and first.cluster_state.has_left(node_id), 30)
    old.kill()
    shutil.rmtree(net.directory / "node2")
    # More than one AppendEntries lies between the removal and the return.
    for _ in range(5):
        responses = outcome_of(first.control.propose(proposal(CreateStore("x" * (RAFT_APPEND_MAX_BYTES // 2), "async"))))
        net.until(lambda responses=responses: responses)
    leader = net.node(2, join=(first,), node_id=node_id)
    net.until(lambda: node_id in leader.cluster_state.voters and len(first.cluster_state.voters) == 2, 30)
    first.control.resign()
    net.until(lambda: leader.leads)
    settle(net, [first, leader, net.node(3, join=(leader,))])
