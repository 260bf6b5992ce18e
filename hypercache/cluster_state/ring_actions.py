"""What a leader does next for the ring: when a rebalancing plan begins, when it is given up, when it has been carried out.

Pure decisions (consistency.md, rules 6 and 12). What nodes report of a plan is soft: they repeat it, and a leader that is new knows
after a heartbeat what the last one knew. So a plan goes on whoever leads.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state.commands import BeginPlan, EndPlan
from hypercache.cluster_state.plans import PlanData, encode_plan, target_of
from hypercache.cluster_state.state import MemberState, RingMember
from hypercache.limits import MEMBER_TEXT_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.cluster_state.state import ControlState, Member


class PlanProgress(msgspec.Struct, frozen=True):
    """How far a node is with what a plan gives it."""

    plan: int  # the plan's index
    boot: int  # the start of the node that tells
    slots_done: int = 0  # the slots that it gains and holds all of
    slots_total: int = 0  # the slots that it gains
    records: int = 0  # what it was sent for them
    bytes: int = 0  # the bytes of that
    view: int = 0  # the ring version of which all that is said, where there are stores of level quorum; else 0

    @property
    def is_done(self) -> bool:
        """Whether the node holds all that it gains."""
        return self.slots_done >= self.slots_total


class RingView(msgspec.Struct, frozen=True):
    """What a leader sees of those that hold slots, or could."""

    heard: Collection[int]  # the members that it hears
    # For how long it has seen each member down, or waiting to join anew; of who is neither it has nothing.
    away_seconds: Mapping[int, float]
    out_after_seconds: float  # who is away for so long loses its slots
    progress: Mapping[int, PlanProgress]  # what nodes reported of late


def ring_duty(state: ControlState, view: RingView) -> BeginPlan | EndPlan | None:
    """Return what is to be done for the ring; None where it is as it should be, or something must be waited for."""
    target = target_of(state)
    if target is None:
        return _begin(state, view)
    assert state.plan is not None
    if _is_lost(state, view, target):
        return EndPlan(state.plan.index, done=False)
    return _end(state, view, target)


def wanted_ring(state: ControlState, view: RingView) -> tuple[RingMember, ...]:
    """Return the ring that should be: who is in it and may stay, and all that wait to come in. It is never empty."""
    wanted = tuple(
        RingMember(node_id, member.vnodes)
        for node_id, member in sorted(state.members.items())
        if _should_hold(member) and (_stays(view, member) if state.in_ring(node_id) else _may_come(view, member))
    )
    return wanted or state.ring


def _should_hold(member: Member) -> bool:
    """Whether an operator wants a member to hold slots."""
    return member.may_vote and member.vnodes > 0 and member.state is not MemberState.LEAVING


def _stays(view: RingView, member: Member) -> bool:
    """Whether a node of the ring keeps its slots: a restart moves no data."""
    return view.away_seconds.get(member.node_id, 0.0) < view.out_after_seconds


def _may_come(view: RingView, member: Member) -> bool:
    return member.state is MemberState.UP and member.node_id in view.heard


def _begin(state: ControlState, view: RingView) -> BeginPlan | None:
    wanted = wanted_ring(state, view)
    if wanted == state.ring:
        return None
    # Who is away comes back, or is out before long: a plan with it would be given up, and one without it moves data for nothing.
    if not all(_may_come(view, state.members[each.node_id]) for each in wanted):
        return None
    return BeginPlan(_reason(state, wanted), encode_plan(PlanData(wanted)))


def _is_lost(state: ControlState, view: RingView, target: Sequence[RingMember]) -> bool:
    """Return whether a plan is obsolete: a node of its target died or is to go, or one that it moves out is wanted again."""
    members = state.members
    for each in target:
        member = members.get(each.node_id)
        if member is None or not _should_hold(member) or not member.lives:
            return True
    kept = {each.node_id for each in target}
    # For how long one is away each leader counts anew: that alone is no return.
    back = (each.node_id for each in wanted_ring(state, view) if each.node_id in members and members[each.node_id].lives)
    return any(state.in_ring(node_id) and node_id not in kept for node_id in back)


def _end(state: ControlState, view: RingView, target: Sequence[RingMember]) -> EndPlan | None:
    """Return the plan's end where all of its target hold what it gives them, and what they had before."""
    plan = state.plan
    assert plan is not None
    level = []
    ring_version = state.ring_version if state.has_quorum else 0
    if ring_version and not all(_is_ready(state, view, each.node_id) for each in state.ring):
        # Who gives slots up is the primary of some until then, and must have seen to their new holders.
        return None
    for each in target:
        member = state.members[each.node_id]
        if not _is_ready(state, view, each.node_id):
            return None
        # It lacks nothing new; whether one of the ring lacks what it had is for itself to say (`MemberLevel`).
        if state.in_ring(each.node_id) and not member.is_in_sync:
            return None
        level.append((member.node_id, member.boot))
    return EndPlan(plan.index, done=True, level=tuple(level), view=ring_version)


def _is_ready(state: ControlState, view: RingView, node_id: int) -> bool:
    """Whether a node has said, of late, that the plan may be carried out as far as it goes; one that is gone need not."""
    member, plan = state.members.get(node_id), state.plan
    if member is None or not member.lives:
        return True
    progress = view.progress.get(node_id)
    # What a node said in an earlier start, or of another version of the ring, says nothing of this one.
    if plan is None or progress is None or (progress.plan, progress.boot) != (plan.index, member.boot):
        return False
    return progress.is_done and (not state.has_quorum or progress.view == state.ring_version)


def _reason(state: ControlState, wanted: Sequence[RingMember]) -> str:
    """Return what a plan is for, for people."""
    before = {each.node_id: each.vnodes for each in state.ring}
    behind = {each.node_id: each.vnodes for each in wanted}
    parts = [f"{state.name_of(node_id)} joins" for node_id in behind if node_id not in before]
    parts += [f"{state.name_of(node_id)} {_going(state, node_id)}" for node_id in before if node_id not in behind]
    parts += [
        f"{state.name_of(node_id)} weighs {vnodes} instead of {before[node_id]}"
        for node_id, vnodes in behind.items()
        if before.get(node_id, vnodes) != vnodes
    ]
    return ", ".join(parts).encode()[:MEMBER_TEXT_MAX_BYTES].decode(errors="ignore")


def _going(state: ControlState, node_id: int) -> str:
    member = state.members.get(node_id)
    if member is None:
        return "was removed"
    if member.state is MemberState.LEAVING:
        return "leaves"
    return "is drained" if member.may_vote and not member.vnodes else "is out"
