"""Rebalancing plans with the real Raft driver, core and reconciler (consistency.md, rules 6 and 12)."""

from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.commands import AddMember, Code, SetMemberState, SetWeight
from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.state import MemberState
from hypercache.limits import VNODES_COUNT
from tests.cluster.reconcilers import OUT_SECONDS, Net, Node

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState

UP, DOWN, LEAVING = MemberState.UP, MemberState.DOWN, MemberState.LEAVING


def settled(count: int) -> Net:
    """Return a cluster of `count` nodes that all hold slots."""
    net = Net()
    net.found()
    for node_id in range(2, count + 1):
        net.join(node_id)
    everybody = tuple(range(1, count + 1))
    net.until(lambda: net.ring() == everybody and net.leader.state.plan is None)
    net.until(lambda: len(net.voters()) == (count if count < 3 else count - 1 + count % 2) and set(net.states().values()) == {UP})
    return net


class LoadedCluster:
    """Fake backfill whose progress the test controls."""

    def __init__(self, node: Node) -> None:
        self.done = 0
        self.plans: list[int] = []
        node.stats = self._stats

    def _stats(self, plan: int) -> tuple[int, int, int, int]:
        if plan not in self.plans:
            self.plans.append(plan)
        return self.done, 10, self.done * 3, self.done * 100


def joining(net: Net, node_id: int, **said: Any) -> tuple[Node, LoadedCluster]:
    """Add a node whose backfill has not finished."""
    node = net.nodes.get(node_id) or Node(net, node_id, ())
    net.nodes[node_id] = node
    filling = LoadedCluster(node)
    net.join(node_id, **said)
    return node, filling


def target(state: ControlState) -> tuple[int, ...] | None:
    found = target_of(state)
    return None if found is None else tuple(each.node_id for each in found)


def wait_for_agreement(net: Net) -> None:
    """Wait until all live nodes have applied the same state."""
    net.run(1)
    states = [node.state for node in net.nodes.values() if node.alive and node.node_id in net.leader.state.members]
    assert all(state == states[0] for state in states)


def test_founder_holds_all_slots_and_a_new_node_gets_its_share_after_backfill() -> None:
    net = Net()
    net.found()
    assert net.ring() == (1,)
    _, filling = joining(net, 2)
    net.until(lambda: target(net.leader.state) == (1, 2))
    net.run(5)
    assert (net.ring(), net.leader.state.members[2].is_in_sync) == ((1,), False)
    assert net.leader.reconciler.view().progress[2].slots_total == 10
    filling.done = 10
    net.until(lambda: net.ring() == (1, 2), 2)
    assert net.leader.state.plan is None
    assert net.leader.state.members[2].is_in_sync
    net.until(lambda: net.leader.state.voters == (1, 2), 2)
    log = net.leader.driver.raft.log.last_index
    net.run(5)
    assert net.leader.driver.raft.log.last_index == log
    wait_for_agreement(net)


def test_one_plan_runs_at_a_time_and_adds_all_waiting_nodes() -> None:
    net = settled(2)
    _, filling = joining(net, 3)
    net.until(lambda: target(net.leader.state) == (1, 2, 3))
    joining(net, 4)[1].done = 10
    joining(net, 5)[1].done = 10
    net.run(3)
    assert target(net.leader.state) == (1, 2, 3)
    filling.done = 10
    net.until(lambda: net.ring() == (1, 2, 3))
    net.until(lambda: net.ring() == (1, 2, 3, 4, 5))
    wait_for_agreement(net)


def test_plan_survives_leader_changes() -> None:
    net = settled(3)
    _, filling = joining(net, 4)
    net.until(lambda: target(net.leader.state) == (1, 2, 3, 4))
    assert net.leader.state.plan is not None
    index = net.leader.state.plan.index
    for heir in (2, 3):
        net.leader.driver.transfer(heir)
        net.until(lambda heir=heir: net.leader.node_id == heir)  # type: ignore[misc]
        net.run(2)
    filling.done = 10
    net.until(lambda: net.ring() == (1, 2, 3, 4), 3)
    assert filling.plans == [index]


def test_node_failure_aborts_the_plan_and_the_next_starts_from_the_active_ring() -> None:
    net = settled(3)
    four, filling = joining(net, 4)
    net.until(lambda: target(net.leader.state) == (1, 2, 3, 4) and filling.plans)
    four.kill()
    net.until(lambda: net.states()[4] is DOWN and net.leader.state.plan is None)
    assert net.ring() == (1, 2, 3)
    net.run(OUT_SECONDS + 3)
    assert net.leader.state.plan is None
    four.start()
    net.until(lambda: target(net.leader.state) == (1, 2, 3, 4))
    filling.done = 10
    net.until(lambda: net.ring() == (1, 2, 3, 4))
    assert len(filling.plans) == 2


def test_a_plan_waits_for_a_failed_leader_and_the_new_node_still_gets_its_share() -> None:
    net = settled(4)
    _, filling = joining(net, 5)
    net.until(lambda: target(net.leader.state) == (1, 2, 3, 4, 5))
    dead = net.leader
    dead.kill()
    net.until(lambda: net.leader.node_id != dead.node_id and net.states()[dead.node_id] is DOWN)
    filling.done = 10
    net.run(OUT_SECONDS - 3)
    assert target(net.leader.state) == (1, 2, 3, 4, 5)
    assert net.ring() == (1, 2, 3, 4), "who is down may be back before long"
    net.until(lambda: net.ring() == (2, 3, 4, 5), 10)
    wait_for_agreement(net)


def test_two_failures_abort_a_plan_once() -> None:
    net = settled(5)
    six, _ = joining(net, 6)
    net.until(lambda: target(net.leader.state) == (1, 2, 3, 4, 5, 6))
    five = net.nodes[5]
    five.kill()
    six.kill()
    net.until(lambda: net.states()[5] is DOWN and net.states()[6] is DOWN and net.leader.state.plan is None)
    five.start()
    net.until(lambda: net.states()[5] is UP)
    net.run(3)
    assert (net.ring(), net.leader.state.plan) == ((1, 2, 3, 4, 5), None)


def test_dead_node_loses_its_slots_after_the_out_timeout() -> None:
    net = settled(4)
    net.nodes[4].kill()
    net.until(lambda: net.states()[4] is DOWN)
    version = net.leader.state.ring_version
    net.run(OUT_SECONDS - 2)
    assert (net.ring(), net.leader.state.ring_version) == ((1, 2, 3, 4), version)
    net.until(lambda: net.ring() == (1, 2, 3), 5)
    net.nodes[4].start()
    net.until(lambda: net.ring() == (1, 2, 3, 4), 5)


def test_plan_to_drop_a_dead_node_is_aborted_when_it_returns() -> None:
    net = settled(4)
    filling = LoadedCluster(net.nodes[1])
    net.nodes[4].kill()
    net.until(lambda: target(net.leader.state) == (1, 2, 3), OUT_SECONDS + 10)
    net.nodes[4].start()
    net.until(lambda: net.states()[4] is UP and net.leader.state.plan is None)
    filling.done = 10
    net.run(3)
    assert (net.ring(), net.leader.state.plan) == ((1, 2, 3, 4), None)


def test_drained_node_still_votes_and_regains_slots_with_a_weight() -> None:
    net = settled(3)
    assert net.leader.propose(SetWeight(3, 0)).ok
    net.until(lambda: net.ring() == (1, 2))
    net.run(3)
    assert (net.voters(), net.states()[3]) == ((1, 2, 3), UP)
    assert net.leader.propose(SetWeight(3, 32)).ok
    net.until(lambda: [(each.node_id, each.vnodes) for each in net.leader.state.ring][2:] == [(3, 32)])


def test_a_restart_does_not_undo_a_drain() -> None:
    net = settled(3)
    assert net.leader.propose(SetWeight(3, 0)).ok
    net.until(lambda: net.ring() == (1, 2))
    net.nodes[3].kill()
    net.nodes[3].start()
    net.until(lambda: net.leader.state.members[3].boot == 1 and net.states()[3] is UP)
    net.run(3)
    assert net.ring() == (1, 2)


def test_leaving_node_hands_over_its_slots_before_leaving_the_group() -> None:
    net = settled(4)
    filling = LoadedCluster(net.nodes[2])
    assert net.leader.propose(SetMemberState(3, LEAVING)).ok
    net.until(lambda: target(net.leader.state) == (1, 2, 4))
    net.run(3)
    assert (net.ring(), net.voters()) == ((1, 2, 3, 4), (1, 2, 3))
    filling.done = 10
    net.until(lambda: 3 not in net.states())
    assert (net.ring(), net.voters()) == ((1, 2, 4), (1, 2, 4))
    assert net.leader.state.removed == (3,)


def test_a_leader_that_leaves_hands_over_its_slots_and_then_the_leadership() -> None:
    net = settled(3)
    leaving = net.leader.node_id
    assert net.leader.propose(SetMemberState(leaving, LEAVING)).ok
    net.until(lambda: leaving not in net.leader.state.members and leaving not in net.voters())
    assert net.ring() == tuple(each for each in (1, 2, 3) if each != leaving)


def test_dead_leaving_node_is_not_waited_for() -> None:
    net = settled(4)
    net.nodes[4].kill()
    net.until(lambda: net.states()[4] is DOWN)
    assert net.leader.propose(SetMemberState(4, LEAVING)).ok
    net.until(lambda: 4 not in net.states(), 8)
    assert net.ring() == (1, 2, 3)


def test_node_stuck_rejoining_loses_its_slots_like_a_dead_one() -> None:
    net = settled(3)
    three = net.nodes[3]
    three.kill()
    assert net.leader.propose(AddMember(3, f"{three.host}:7379", boot=9, fresh=True, vnodes=0)).code is Code.REJOIN
    net.run(OUT_SECONDS - 3)
    assert (net.ring(), net.states()[3]) == ((1, 2, 3), MemberState.REJOINING)
    net.until(lambda: net.ring() == (1, 2), 6)


# Sync state (rule 6)


def test_restarted_node_reports_when_it_is_in_sync_and_needs_no_plan() -> None:
    net = settled(3)
    three = net.nodes[3]
    in_sync: list[bool] = []
    three.is_in_sync = lambda: bool(in_sync)
    three.kill()
    net.until(lambda: net.states()[3] is DOWN)
    three.start()
    leader = net.leader
    # The node's next Hello announces the restart.
    assert leader.propose(AddMember(3, f"{three.host}:7379", boot=three.boot, vnodes=0)).ok
    net.until(lambda: net.states()[3] is UP)
    net.run(3)
    assert not leader.state.members[3].may_be_primary
    assert (net.ring(), leader.state.plan) == ((1, 2, 3), None)
    in_sync.append(True)
    net.until(lambda: net.leader.state.members[3].may_be_primary, 2)


def test_restarted_leader_reports_that_it_is_in_sync() -> None:
    net = Net()
    one = net.found()
    one.kill()
    one.start()
    net.until(lambda: 1 in one.state.members and one.state.members[1].boot == 2 and one.state.members[1].is_in_sync)


# Weights


def test_node_announces_its_configured_weight_and_needs_one_plan() -> None:
    net = Net()
    net.found()
    two = net.nodes[2] = Node(net, 2, ())
    two.vnodes = 32
    filling = LoadedCluster(two)
    filling.done = 10
    net.join(2, vnodes=0)
    net.until(lambda: net.ring() == (1, 2))
    assert [each.vnodes for each in net.leader.state.ring] == [VNODES_COUNT, 32]
    assert len(filling.plans) == 1


def test_changed_weight_setting_applies_after_a_restart() -> None:
    net = settled(2)
    two = net.nodes[2]
    two.kill()
    two.vnodes = 16
    two.start()
    assert net.leader.propose(AddMember(2, f"{two.host}:7379", boot=two.boot, vnodes=0)).ok
    net.until(lambda: [each.vnodes for each in net.leader.state.ring] == [VNODES_COUNT, 16])
