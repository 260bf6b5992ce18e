"""Table tests of when the leader begins, aborts and completes a plan (consistency.md, rules 6 and 12)."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import AddMember, BeginPlan, EndPlan, MemberLevel, RemoveMember, SetMemberState, SetWeight
from hypercache.cluster_state.leader_actions import GroupView, Policy, next_action
from hypercache.cluster_state.plans import PlanData, decode_plan, encode_plan
from hypercache.cluster_state.ring_actions import PlanProgress, RingView, desired_ring, next_ring_action
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind, Plan, RingMember

WEIGHT = 128
OUT = 60.0
PLAN = 40
STATES = {
    "j": MemberState.JOINING,
    "u": MemberState.UP,
    "d": MemberState.DOWN,
    "l": MemberState.LEAVING,
    "r": MemberState.REJOINING,
}


def cluster(
    states: str, ring: str, plan: str = "", done: str = "", *, drained: str = "", syncing: str = "", **view_fields: Any
) -> tuple[ControlState, RingView]:
    """Return a cluster of nodes 1, 2 … All are reachable unless down, and ring members are in sync unless in ``syncing``.

    Args:
        states: one letter per member, ``-`` for none.
        ring: the digits of the active ring.
        plan: the digits of the pending plan's target.
        done: nodes that have reported a complete backfill.
        drained: nodes with weight 0.
        syncing: ring members that are not in sync.
        view_fields: other fields of the `RingView`, or ``weights``.
    """
    weights = view_fields.pop("weights", {})
    members = {}
    for node_id, letter in enumerate(states, 1):
        if letter == "-":
            continue
        in_sync = str(node_id) in ring and str(node_id) not in syncing
        members[node_id] = Member(
            node_id,
            f"10.0.0.{node_id}:1",
            state=STATES[letter],
            boot=5,
            vnodes=0 if str(node_id) in drained else weights.get(node_id, WEIGHT),
            synced_boot=5 if in_sync else 4,
        )
    given: dict[str, Any] = {
        "reachable": {each for each, member in members.items() if member.is_alive},
        "down_seconds": {each: 0.0 for each, member in members.items() if not member.is_alive},
        "out_after_seconds": OUT,
        "progress": {int(each): PlanProgress(PLAN, 5, 7, 7) for each in done},
        **view_fields,
    }
    pending = Plan(PLAN, "", encode_plan(PlanData(ring_of(plan)))) if plan else None
    return ControlState(cluster_id=7, members=members, ring=ring_of(ring), plan=pending), RingView(**given)


def ring_of(digits: str, weights: dict[int, int] | None = None) -> tuple[RingMember, ...]:
    return tuple(RingMember(int(each), (weights or {}).get(int(each), WEIGHT)) for each in digits)


def wanted(*args: Any, **view_fields: Any) -> str | None:
    """Return the next action: the digits of a new plan's target, "abort", "active", or None."""
    state, view = cluster(*args, **view_fields)
    action = next_ring_action(state, view)
    if action is None:
        return None
    if isinstance(action, BeginPlan):
        target = decode_plan(action.data).target
        return "".join(str(each.node_id) for each in target)
    assert action.index == PLAN
    return "active" if action.done else "abort"


# Beginning


@pytest.mark.parametrize(
    ("states", "ring", "begun"),
    [
        ("u", "1", None),
        ("uu", "1", "12"),
        ("uuuu", "1", "1234"),
        ("uuj", "1", "12"),
        ("uj", "1", None),
        ("ud", "1", None),
        ("ur", "1", None),
        ("ul", "1", None),
        ("ul", "12", "1"),
        ("uulu", "123", "124"),
        ("u-", "12", "1"),
        ("u-u", "12", "13"),
        ("uud", "123", None),
        ("uur", "123", None),
        ("uuj", "123", None),
    ],
)
def test_plan_adds_all_waiting_nodes_and_drops_all_leaving_ones(states: str, ring: str, begun: str | None) -> None:
    assert wanted(states, ring) == begun


def test_a_restart_moves_no_data_and_a_node_that_is_away_for_long_loses_its_slots() -> None:
    for away in ("uud", "uur"):
        assert wanted(away, "123", down_seconds={3: OUT - 0.1}) is None
        assert wanted(away, "123", down_seconds={3: OUT}) == "12"


def test_no_plan_begins_while_a_target_member_is_offline() -> None:
    # It will soon be back or out.
    assert wanted("uuudl", "1245", down_seconds={4: OUT - 1}) is None
    assert wanted("uuudl", "1245", down_seconds={4: OUT}) == "123"
    assert wanted("uuuul", "1245") == "1234"
    assert wanted("uuuul", "1245", reachable={1, 2, 3, 5}) is None


def test_unreachable_new_node_waits() -> None:
    assert wanted("uu", "1", reachable={1}) is None
    assert wanted("uuu", "1", reachable={1, 3}) == "13"


def test_drained_node_leaves_the_ring_and_returns_with_a_weight() -> None:
    assert wanted("uuu", "123", drained="2") == "13"
    assert wanted("uuu", "13", drained="2") is None
    assert wanted("uuu", "13") == "123"


def test_a_dead_node_that_is_drained_or_leaves_is_not_waited_for() -> None:
    assert wanted("uud", "123", drained="3", down_seconds={3: 1.0}) == "12"
    assert wanted("uul", "123", reachable={1, 2}) == "12"


def test_weight_change_begins_a_plan() -> None:
    state, view = cluster("uu", "12", weights={2: 64})
    action = next_ring_action(state, view)
    assert isinstance(action, BeginPlan)
    assert decode_plan(action.data).target == ring_of("12", {2: 64})
    assert action.reason == "node 2 has weight 64 instead of 128"


def test_no_plan_begins_for_an_empty_ring() -> None:
    assert wanted("u", "1", drained="1") is None
    assert wanted("ul", "12", drained="1") is None


@pytest.mark.parametrize("change", [{"node_type": NodeKind.PROXY}, {"node_type": NodeKind.STORAGE}, {"extended": False}], ids=str)
def test_proxies_storage_nodes_and_base_peers_hold_no_slots(change: dict[str, Any]) -> None:
    state, view = cluster("uu", "1")
    other = msgspec.structs.replace(state.members[2], **change)
    assert next_ring_action(msgspec.structs.replace(state, members={1: state.members[1], 2: other}), view) is None
    # A node that was a cache node before its last restart gives up its slots.
    state, view = cluster("uu", "12")
    action = next_ring_action(msgspec.structs.replace(state, members={1: state.members[1], 2: other}), view)
    assert isinstance(action, BeginPlan)
    assert decode_plan(action.data).target == ring_of("1")


def test_plan_states_its_reason() -> None:
    state, view = cluster("u-ludu", "12345", drained="4", down_seconds={5: 99.0})
    action = next_ring_action(state, view)
    assert isinstance(action, BeginPlan)
    assert action.reason == "node 6 joins, node 2 was removed, node 3 leaves, node 4 is drained, node 5 is out"


def test_a_long_reason_is_cut_between_characters() -> None:
    state, view = cluster("uu", "1")
    named = msgspec.structs.replace(state.members[2], name="ö" * 127)
    crowd = {each: msgspec.structs.replace(named, node_id=each) for each in range(2, 9)}
    view = msgspec.structs.replace(view, reachable=range(1, 9))
    action = next_ring_action(msgspec.structs.replace(state, members={1: state.members[1], **crowd}), view)
    assert isinstance(action, BeginPlan)
    assert 250 < len(action.reason.encode()) <= 255


# Aborting


@pytest.mark.parametrize(
    ("states", "ring", "plan", "what"),
    [
        ("uuu", "12", "123", None),
        # The new node dies, leaves, is removed, or returns without its log.
        ("uud", "12", "123", "abort"),
        ("uul", "12", "123", "abort"),
        ("uu-", "12", "123", "abort"),
        ("uur", "12", "123", "abort"),
        # A node that stays in the ring leaves or is removed.
        ("ulu", "12", "123", "abort"),
        ("u-u", "12", "123", "abort"),
        # Two die at once.
        ("udud", "123", "1234", "abort"),
        # A node that is being moved out may die or be removed.
        ("udu", "12", "13", None),
        ("u-u", "12", "13", None),
        ("ulu", "12", "13", None),
        # An undetected restart does not abort the plan.
        ("uuj", "12", "123", None),
        # Another new node waits for the next plan.
        ("uuuu", "12", "123", None),
    ],
)
def test_a_death_in_the_target_aborts_a_plan(states: str, ring: str, plan: str, what: str | None) -> None:
    assert wanted(states, ring, plan) == what


@pytest.mark.parametrize(
    ("states", "down_seconds", "view", "what"),
    [
        ("udu", OUT - 1, 9, None),
        ("uru", OUT - 1, 9, None),
        ("udu", OUT, 9, "abort"),
        ("ulu", 0, 9, "abort"),
        # The next plan can begin without a new node at once.
        ("uud", 0, 9, "abort"),
        ("uuu", 0, 9, "active"),
        # The reports are older than the return of a member.
        ("uuu", 0, 8, None),
    ],
)
def test_a_plan_waits_for_a_ring_member_that_is_down(states: str, down_seconds: float, view: int, what: str | None) -> None:
    progress = {node_id: PlanProgress(PLAN, 5, 7, 7, view=view) for node_id in (1, 2, 3)}
    state, ring_view = cluster(states, "12", "123", progress=progress, down_seconds={2: down_seconds})
    action = next_ring_action(msgspec.structs.replace(state, feature_level=5, ring_version=9), ring_view)
    assert (action and ("active" if action.done else "abort")) == what


def test_plan_is_aborted_if_a_dropped_node_is_needed_again() -> None:
    assert wanted("uuu", "123", "12") == "abort"
    assert wanted("uuu", "123", "12", drained="3") is None
    assert wanted("uud", "123", "12", down_seconds={3: 99.0}) is None


def test_new_leader_keeps_the_plan_that_drops_a_dead_node() -> None:
    assert wanted("uud", "123", "12", down_seconds={3: 0.0}) is None
    assert wanted("uud", "123", "12", "12", down_seconds={}) == "active"


def test_draining_a_new_node_aborts_its_plan() -> None:
    assert wanted("uuu", "12", "123", drained="3") == "abort"


def test_plan_after_an_abort_begins_from_the_active_ring() -> None:
    state, view = cluster("uudu", "12", "1234", down_seconds={3: 0.0})
    action = next_ring_action(state, view)
    assert action == EndPlan(PLAN, done=False)
    state = apply(state, action, 41, 0).state
    assert state.ring == ring_of("12")
    action = next_ring_action(state, view)
    assert isinstance(action, BeginPlan)
    assert decode_plan(action.data).target == ring_of("124")


# Completing


@pytest.mark.parametrize(
    ("done", "what"), [("", None), ("12", None), ("3", None), ("13", None), ("123", "active"), ("1234", "active")]
)
def test_plan_completes_when_all_target_members_are_backfilled(done: str, what: str | None) -> None:
    assert wanted("uuuu", "12", "123", done) == what


def test_end_plan_lists_the_boots_that_are_in_sync() -> None:
    state, view = cluster("uuu", "12", "123", "123")
    assert next_ring_action(state, view) == EndPlan(PLAN, done=True, level=((1, 5), (2, 5), (3, 5)))


@pytest.mark.parametrize(
    "progress",
    [
        PlanProgress(PLAN, 5, 6, 7),
        PlanProgress(PLAN - 1, 5, 7, 7),
        PlanProgress(PLAN, 4, 7, 7),
    ],
    ids=["not all of it", "another plan", "an earlier start"],
)
def test_incomplete_or_stale_report_does_not_count(progress: PlanProgress) -> None:
    state, view = cluster("uuu", "12", "123", "123")
    late = msgspec.structs.replace(view, progress={**view.progress, 3: progress})
    assert next_ring_action(state, late) is None


def test_node_that_gains_no_slots_reports_too() -> None:
    state, view = cluster("uu", "12", "1", "1")
    nothing = msgspec.structs.replace(view, progress={1: PlanProgress(PLAN, 5)})
    drained = msgspec.structs.replace(state.members[2], vnodes=0)
    state = msgspec.structs.replace(state, members={**state.members, 2: drained})
    assert next_ring_action(state, nothing) == EndPlan(PLAN, done=True, level=((1, 5),))


def test_plan_waits_for_a_syncing_ring_member() -> None:
    assert wanted("uuu", "12", "123", "123", syncing="2") is None


def test_the_joining_node_that_dies_and_returns_is_taken_in_by_the_next_plan() -> None:
    assert wanted("uud", "12", "123", "12") == "abort"
    assert wanted("uud", "12") is None
    assert wanted("uuu", "12") == "123"


# Interaction with membership actions


def group_view(state: ControlState, **view_fields: Any) -> GroupView:
    reachable = {each for each, member in state.members.items() if member.is_alive}
    given: dict[str, Any] = {"commit": 9, "match": dict.fromkeys(reachable, 9), "reachable": reachable, **view_fields}
    return GroupView(1, state.voters, state.learners, **given)


def test_leaving_member_stays_in_the_group_until_its_slots_are_handed_over() -> None:
    state, _ = cluster("uul", "123", "12")
    state = msgspec.structs.replace(state, voters=(1, 2, 3))
    assert next_action(state, group_view(state), Policy()) is None
    # A dead member cannot hand over its slots.
    found = next_action(state, group_view(state, reachable={1, 2}), Policy())
    assert getattr(found, "voters", None) == (1, 2)
    # Once out of the ring, it leaves the group and then the cluster.
    state = msgspec.structs.replace(state, plan=None, ring=ring_of("12"))
    found = next_action(state, group_view(state), Policy())
    assert getattr(found, "voters", None) == (1, 2)
    state = msgspec.structs.replace(state, voters=(1, 2))
    assert next_action(state, group_view(state), Policy()) == RemoveMember(3)


def test_leaving_member_is_not_removed_while_in_the_ring_or_during_a_plan() -> None:
    state, _ = cluster("ul", "12")
    state = msgspec.structs.replace(state, voters=(1,))
    assert isinstance(next_action(state, group_view(state, reachable={1}), Policy()), BeginPlan)
    # It also stays while an offline member blocks the plan.
    state, _ = cluster("udl", "123")
    state = msgspec.structs.replace(state, voters=(1,))
    assert next_action(state, group_view(state, reachable={1}), Policy()) is None
    state, _ = cluster("ull", "12", "1")
    state = msgspec.structs.replace(state, voters=(1,))
    assert next_action(state, group_view(state, reachable={1}), Policy()) is None


# Property test


@st.composite
def stories(draw: st.DrawFn) -> list[tuple[str, int]]:
    kinds = st.sampled_from(["join", "die", "return", "lose", "drain", "weigh", "leave", "remove", "out", "settle"])
    return draw(st.lists(st.tuples(kinds, st.integers(1, 5)), max_size=25))


class Scenario:
    """A cluster under random events. Node 1 leads, and live nodes report their progress."""

    def __init__(self) -> None:
        self.state, _ = cluster("u", "1")
        self.state = msgspec.structs.replace(self.state, voters=(1,))
        self.index = PLAN
        self.boot = 10
        self.away: dict[int, float] = {}

    def apply(self, command: Any) -> None:
        self.index += 1
        before = self.state
        self.state = apply(self.state, command, self.index, 0).state
        if self.state.ring != before.ring:
            assert before.plan is not None
            assert self.state.ring == decode_plan(before.plan.data).target
            assert all(self.state.members[each.node_id].is_in_sync for each in self.state.ring)

    def happen(self, what: str, node_id: int) -> None:
        member = self.state.members.get(node_id)
        if what == "join" and member is None:
            self.boot += 1
            self.apply(AddMember(node_id, "a:1", boot=self.boot, fresh=True))
        elif what == "settle":
            self.settle()
        elif member is None or node_id == 1:
            return
        elif what in ("die", "out"):
            self.apply(SetMemberState(node_id, MemberState.DOWN, was=MemberState.UP))
            self.away[node_id] = 99.0 if what == "out" else 1.0
        elif what == "return":
            self.boot += 1
            self.apply(AddMember(node_id, "a:1", boot=self.boot))
            self.apply(SetMemberState(node_id, MemberState.UP, was=MemberState.DOWN))
        elif what == "lose":
            self.boot += 1
            self.apply(AddMember(node_id, "a:1", boot=self.boot, fresh=True))
        elif what in ("drain", "weigh"):
            self.apply(SetWeight(node_id, 0 if what == "drain" else 64))
        elif what == "leave":
            self.apply(SetMemberState(node_id, MemberState.LEAVING))
        elif what == "remove":
            self.apply(RemoveMember(node_id))

    def step(self) -> bool:
        """Take one action. Return False if there is none."""
        before = self.state
        for node_id, member in sorted(self.state.members.items()):
            if member.is_alive and not member.is_in_sync and self.state.in_ring(node_id):
                self.apply(MemberLevel(node_id, member.boot))
            elif member.state is MemberState.JOINING:
                self.apply(SetMemberState(node_id, MemberState.UP))
        state = self.state
        plan = 0 if state.plan is None else state.plan.index
        view = RingView(
            reachable={each for each, member in state.members.items() if member.is_alive},
            down_seconds={each: self.away.get(each, 1.0) for each, member in state.members.items() if not member.is_alive},
            out_after_seconds=OUT,
            progress={each: PlanProgress(plan, member.boot) for each, member in state.members.items() if member.is_alive},
        )
        action = next_ring_action(state, view)
        if action is not None:
            self.apply(action)
            assert self.state is not state, "what is decided is never refused"
        return self.state is not before

    def settle(self) -> None:
        for _ in range(40):
            if not self.step():
                return
        pytest.fail("the leader never comes to rest")


@pytest.mark.medium
@given(stories())
def test_ring_changes_only_through_plans_and_converges(story: list[tuple[str, int]]) -> None:
    scenario = Scenario()
    for what, node_id in story:
        scenario.happen(what, node_id)
        scenario.step()
    # Let the out timeout of dead nodes expire.
    scenario.away = dict.fromkeys(scenario.away, 99.0)
    scenario.settle()
    state = scenario.state
    there = (member for member in state.members.values() if member.state is MemberState.UP and member.vnodes)
    assert state.plan is None
    assert state.ring == tuple(sorted(RingMember(member.node_id, member.vnodes) for member in there))


def test_the_wanted_ring_is_never_empty() -> None:
    state, view = cluster("l", "1", drained="1")
    assert desired_ring(state, view) == ring_of("1")
