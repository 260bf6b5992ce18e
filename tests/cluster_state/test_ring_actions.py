"""When a leader begins a plan, gives it up, and has it carried out: tables (consistency.md, rules 6 and 12)."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import AddMember, BeginPlan, EndPlan, MemberLevel, RemoveMember, SetMemberState, SetWeight
from hypercache.cluster_state.leader_actions import GroupView, Policy, next_duty
from hypercache.cluster_state.plans import PlanData, decode_plan, encode_plan
from hypercache.cluster_state.ring_actions import PlanProgress, RingView, ring_duty, wanted_ring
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
    states: str, ring: str, plan: str = "", done: str = "", *, drained: str = "", syncing: str = "", **seen: Any
) -> tuple[ControlState, RingView]:
    """Return a cluster of nodes 1, 2 …; all that are not down are heard, those of the ring are in sync, but for those that sync.

    Args:
        states: a letter a member, ``-`` for none.
        ring: the digits of the active ring.
        plan: those of the target of a plan that is under way.
        done: those that have reported that they hold all of it.
        drained: those that are to hold nothing.
        syncing: those of the ring that are not in sync.
        seen: what is otherwise in the `RingView`, or ``weights``.
    """
    weights = seen.pop("weights", {})
    members = {}
    for node_id, letter in enumerate(states, 1):
        if letter == "-":
            continue
        level = str(node_id) in ring and str(node_id) not in syncing
        members[node_id] = Member(
            node_id,
            f"10.0.0.{node_id}:1",
            state=STATES[letter],
            boot=5,
            vnodes=0 if str(node_id) in drained else weights.get(node_id, WEIGHT),
            level_boot=5 if level else 4,
        )
    given: dict[str, Any] = {
        "heard": {each for each, member in members.items() if member.lives},
        "away_seconds": {each: 0.0 for each, member in members.items() if not member.lives},
        "out_after_seconds": OUT,
        "progress": {int(each): PlanProgress(PLAN, 5, 7, 7) for each in done},
        **seen,
    }
    pending = Plan(PLAN, "", encode_plan(PlanData(ring_of(plan)))) if plan else None
    return ControlState(cluster_id=7, members=members, ring=ring_of(ring), plan=pending), RingView(**given)


def ring_of(digits: str, weights: dict[int, int] | None = None) -> tuple[RingMember, ...]:
    return tuple(RingMember(int(each), (weights or {}).get(int(each), WEIGHT)) for each in digits)


def wanted(*args: Any, **seen: Any) -> str | None:
    """Return what is to be done: the digits of a plan's target, "abort", "active", or None."""
    state, view = cluster(*args, **seen)
    duty = ring_duty(state, view)
    if duty is None:
        return None
    if isinstance(duty, BeginPlan):
        target = decode_plan(duty.data).target
        return "".join(str(each.node_id) for each in target)
    assert duty.index == PLAN
    return "active" if duty.done else "abort"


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
def test_a_plan_takes_in_all_that_wait_and_lets_go_of_all_that_leave(states: str, ring: str, begun: str | None) -> None:
    assert wanted(states, ring) == begun


def test_a_restart_moves_no_data_and_a_node_that_is_away_for_long_loses_its_slots() -> None:
    for away in ("uud", "uur"):
        assert wanted(away, "123", away_seconds={3: OUT - 0.1}) is None
        assert wanted(away, "123", away_seconds={3: OUT}) == "12"


def test_nothing_begins_while_a_node_that_would_be_in_it_is_away() -> None:
    # It is back, or out, before long.
    assert wanted("uuudl", "1245", away_seconds={4: OUT - 1}) is None
    assert wanted("uuudl", "1245", away_seconds={4: OUT}) == "123"
    assert wanted("uuuul", "1245") == "1234"
    assert wanted("uuuul", "1245", heard={1, 2, 3, 5}) is None


def test_a_newcomer_that_is_not_heard_waits() -> None:
    assert wanted("uu", "1", heard={1}) is None
    assert wanted("uuu", "1", heard={1, 3}) == "13"


def test_a_drained_node_is_let_go_of_and_comes_back_with_a_weight() -> None:
    assert wanted("uuu", "123", drained="2") == "13"
    assert wanted("uuu", "13", drained="2") is None
    assert wanted("uuu", "13") == "123"


def test_a_dead_node_that_is_drained_or_leaves_is_not_waited_for() -> None:
    assert wanted("uud", "123", drained="3", away_seconds={3: 1.0}) == "12"
    assert wanted("uul", "123", heard={1, 2}) == "12"


def test_another_weight_is_a_plan() -> None:
    state, view = cluster("uu", "12", weights={2: 64})
    duty = ring_duty(state, view)
    assert isinstance(duty, BeginPlan)
    assert decode_plan(duty.data).target == ring_of("12", {2: 64})
    assert duty.reason == "node 2 weighs 64 instead of 128"


def test_nobody_left_to_hold_slots_is_no_ring() -> None:
    assert wanted("u", "1", drained="1") is None
    assert wanted("ul", "12", drained="1") is None


@pytest.mark.parametrize("change", [{"node_type": NodeKind.PROXY}, {"node_type": NodeKind.STORAGE}, {"extended": False}], ids=str)
def test_proxies_storage_nodes_and_base_peers_hold_no_slots(change: dict[str, Any]) -> None:
    state, view = cluster("uu", "1")
    other = msgspec.structs.replace(state.members[2], **change)
    assert ring_duty(msgspec.structs.replace(state, members={1: state.members[1], 2: other}), view) is None
    # One that was a cache node before its last start gives up what it holds.
    state, view = cluster("uu", "12")
    duty = ring_duty(msgspec.structs.replace(state, members={1: state.members[1], 2: other}), view)
    assert isinstance(duty, BeginPlan)
    assert decode_plan(duty.data).target == ring_of("1")


def test_a_plan_says_what_it_is_for() -> None:
    state, view = cluster("u-ludu", "12345", drained="4", away_seconds={5: 99.0})
    duty = ring_duty(state, view)
    assert isinstance(duty, BeginPlan)
    assert duty.reason == "node 6 joins, node 2 was removed, node 3 leaves, node 4 is drained, node 5 is out"


def test_a_long_reason_is_cut_between_characters() -> None:
    state, view = cluster("uu", "1")
    named = msgspec.structs.replace(state.members[2], name="ö" * 127)
    crowd = {each: msgspec.structs.replace(named, node_id=each) for each in range(2, 9)}
    view = msgspec.structs.replace(view, heard=range(1, 9))
    duty = ring_duty(msgspec.structs.replace(state, members={1: state.members[1], **crowd}), view)
    assert isinstance(duty, BeginPlan)
    assert 250 < len(duty.reason.encode()) <= 255


# Giving up


@pytest.mark.parametrize(
    ("states", "ring", "plan", "what"),
    [
        ("uuu", "12", "123", None),
        # The newcomer dies, leaves, is removed, comes back without its log.
        ("uud", "12", "123", "abort"),
        ("uul", "12", "123", "abort"),
        ("uu-", "12", "123", "abort"),
        ("uur", "12", "123", "abort"),
        # So does one that stays.
        ("udu", "12", "123", "abort"),
        ("ulu", "12", "123", "abort"),
        ("u-u", "12", "123", "abort"),
        # Two die at once.
        ("uddu", "123", "1234", "abort"),
        # Who is being moved out may die, and be removed.
        ("udu", "12", "13", None),
        ("u-u", "12", "13", None),
        ("ulu", "12", "13", None),
        # A restart that nobody suspected: the plan goes on.
        ("uuj", "12", "123", None),
        # Another one that waits has to wait.
        ("uuuu", "12", "123", None),
    ],
)
def test_a_death_in_the_target_aborts_a_plan(states: str, ring: str, plan: str, what: str | None) -> None:
    assert wanted(states, ring, plan) == what


def test_a_plan_is_given_up_where_one_that_it_moves_out_is_wanted_again() -> None:
    assert wanted("uuu", "123", "12") == "abort"
    assert wanted("uuu", "123", "12", drained="3") is None
    assert wanted("uud", "123", "12", away_seconds={3: 99.0}) is None


def test_a_new_leader_that_has_seen_a_dead_node_for_no_time_does_not_give_up_the_plan_without_it() -> None:
    assert wanted("uud", "123", "12", away_seconds={3: 0.0}) is None
    assert wanted("uud", "123", "12", "12", away_seconds={}) == "active"


def test_a_drained_newcomer_ends_the_plan_that_takes_it_in() -> None:
    assert wanted("uuu", "12", "123", drained="3") == "abort"


def test_the_plan_behind_one_that_was_given_up_begins_from_the_active_ring() -> None:
    state, view = cluster("uudu", "12", "1234", away_seconds={3: 0.0})
    duty = ring_duty(state, view)
    assert duty == EndPlan(PLAN, done=False)
    state = apply(state, duty, 41, 0).state
    assert state.ring == ring_of("12")
    duty = ring_duty(state, view)
    assert isinstance(duty, BeginPlan)
    assert decode_plan(duty.data).target == ring_of("124")


# Carrying out


@pytest.mark.parametrize(
    ("done", "what"), [("", None), ("12", None), ("3", None), ("13", None), ("123", "active"), ("1234", "active")]
)
def test_a_plan_is_carried_out_when_all_of_its_target_hold_what_it_gives_them(done: str, what: str | None) -> None:
    assert wanted("uuuu", "12", "123", done) == what


def test_the_end_names_the_starts_that_are_level() -> None:
    state, view = cluster("uuu", "12", "123", "123")
    assert ring_duty(state, view) == EndPlan(PLAN, done=True, level=((1, 5), (2, 5), (3, 5)))


@pytest.mark.parametrize(
    "progress",
    [
        PlanProgress(PLAN, 5, 6, 7),
        PlanProgress(PLAN - 1, 5, 7, 7),
        PlanProgress(PLAN, 4, 7, 7),
    ],
    ids=["not all of it", "another plan", "an earlier start"],
)
def test_a_report_that_says_nothing_of_this_plan_and_start_does_not_count(progress: PlanProgress) -> None:
    state, view = cluster("uuu", "12", "123", "123")
    late = msgspec.structs.replace(view, progress={**view.progress, 3: progress})
    assert ring_duty(state, late) is None


def test_who_gains_nothing_reports_too() -> None:
    state, view = cluster("uu", "12", "1", "1")
    nothing = msgspec.structs.replace(view, progress={1: PlanProgress(PLAN, 5)})
    drained = msgspec.structs.replace(state.members[2], vnodes=0)
    state = msgspec.structs.replace(state, members={**state.members, 2: drained})
    assert ring_duty(state, nothing) == EndPlan(PLAN, done=True, level=((1, 5),))


def test_a_plan_waits_for_one_of_the_ring_that_is_not_level_yet() -> None:
    assert wanted("uuu", "12", "123", "123", syncing="2") is None


def test_the_joining_node_that_dies_and_returns_is_taken_in_by_the_next_plan() -> None:
    assert wanted("uud", "12", "123", "12") == "abort"
    assert wanted("uud", "12") is None
    assert wanted("uuu", "12") == "123"


# Together with the other duties


def group_view(state: ControlState, **seen: Any) -> GroupView:
    heard = {each for each, member in state.members.items() if member.lives}
    given: dict[str, Any] = {"commit": 9, "match": dict.fromkeys(heard, 9), "heard": heard, **seen}
    return GroupView(1, state.voters, state.learners, **given)


def test_who_leaves_keeps_its_part_in_the_group_until_it_has_handed_over_its_slots() -> None:
    state, _ = cluster("uul", "123", "12")
    state = msgspec.structs.replace(state, voters=(1, 2, 3))
    assert next_duty(state, group_view(state), Policy()) is None
    # A dead one can hand over nothing.
    found = next_duty(state, group_view(state, heard={1, 2}), Policy())
    assert getattr(found, "voters", None) == (1, 2)
    # Out of the ring it leaves the group, and then the cluster.
    state = msgspec.structs.replace(state, plan=None, ring=ring_of("12"))
    found = next_duty(state, group_view(state), Policy())
    assert getattr(found, "voters", None) == (1, 2)
    state = msgspec.structs.replace(state, voters=(1, 2))
    assert next_duty(state, group_view(state), Policy()) == RemoveMember(3)


def test_who_leaves_is_not_removed_while_it_is_in_the_ring_or_a_plan_is_under_way() -> None:
    state, _ = cluster("ul", "12")
    state = msgspec.structs.replace(state, voters=(1,))
    assert isinstance(next_duty(state, group_view(state, heard={1}), Policy()), BeginPlan)
    # Nor while nothing can begin, because another one is away.
    state, _ = cluster("udl", "123")
    state = msgspec.structs.replace(state, voters=(1,))
    assert next_duty(state, group_view(state, heard={1}), Policy()) is None
    state, _ = cluster("ull", "12", "1")
    state = msgspec.structs.replace(state, voters=(1,))
    assert next_duty(state, group_view(state, heard={1}), Policy()) is None


# All of it together


@st.composite
def stories(draw: st.DrawFn) -> list[tuple[str, int]]:
    kinds = st.sampled_from(["join", "die", "return", "lose", "drain", "weigh", "leave", "remove", "out", "settle"])
    return draw(st.lists(st.tuples(kinds, st.integers(1, 5)), max_size=25))


class Story:
    """A cluster to which things happen; its leader, node 1, does its duties, and living nodes do what they have to."""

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
        """Do one thing; return False where nothing is to be done."""
        before = self.state
        for node_id, member in sorted(self.state.members.items()):
            if member.lives and not member.is_in_sync and self.state.in_ring(node_id):
                self.apply(MemberLevel(node_id, member.boot))
            elif member.state is MemberState.JOINING:
                self.apply(SetMemberState(node_id, MemberState.UP))
        state = self.state
        plan = 0 if state.plan is None else state.plan.index
        view = RingView(
            heard={each for each, member in state.members.items() if member.lives},
            away_seconds={each: self.away.get(each, 1.0) for each, member in state.members.items() if not member.lives},
            out_after_seconds=OUT,
            progress={each: PlanProgress(plan, member.boot) for each, member in state.members.items() if member.lives},
        )
        duty = ring_duty(state, view)
        if duty is not None:
            self.apply(duty)
            assert self.state is not state, "what is decided is never refused"
        return self.state is not before

    def settle(self) -> None:
        for _ in range(40):
            if not self.step():
                return
        pytest.fail("the leader never comes to rest")


@given(stories())
def test_whatever_happens_the_ring_moves_by_plans_alone_and_comes_to_rest(story: list[tuple[str, int]]) -> None:
    told = Story()
    for what, node_id in story:
        told.happen(what, node_id)
        told.step()
    # The dead that may come back are not waited for for ever.
    told.away = dict.fromkeys(told.away, 99.0)
    told.settle()
    state = told.state
    there = (member for member in state.members.values() if member.state is MemberState.UP and member.vnodes)
    assert state.plan is None
    assert state.ring == tuple(sorted(RingMember(member.node_id, member.vnodes) for member in there))


def test_the_wanted_ring_is_never_empty() -> None:
    state, view = cluster("l", "1", drained="1")
    assert wanted_ring(state, view) == ring_of("1")
