"""The ring, and the plans that change it: how each command about them changes the state (consistency.md, rules 6 and 12)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.plans import decode_plan
from hypercache.cluster_state.state import MemberState, Plan
from hypercache.errors import MalformedMessageError
from hypercache.limits import MEMBER_TEXT_MAX_BYTES, PLAN_MAX_BYTES, VNODES_MAX_COUNT

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.commands import BeginPlan, EndPlan, MemberLevel, SetWeight
    from hypercache.cluster_state.state import ControlState, Member, RingMember


def member_level(state: ControlState, command: MemberLevel) -> Effect:
    """Take note that a start of a member holds all that it should, or asks to be passed over."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is no member")
    if command.boot != known.boot or known.state is MemberState.REJOINING:
        return refused(state, Code.STALE, f"node {known.node_id} was in sync in its start {command.boot}, and has started again")
    if not command.level:
        passed_over = msgspec.structs.replace(known, level_boot=0)
        return Effect(msgspec.structs.replace(state, members={**state.members, known.node_id: passed_over}))
    return Effect(_with_level(state, [(known.node_id, command.boot)]))


def set_weight(state: ControlState, command: SetWeight) -> Effect:
    """Give a member a weight; a plan follows from it."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is no member")
    if not 0 <= command.vnodes <= VNODES_MAX_COUNT or (command.said and not command.vnodes):
        return refused(state, Code.INVALID, f"a weight is a number of virtual nodes from 0 to {VNODES_MAX_COUNT}")
    if not known.may_vote:
        return refused(state, Code.INVALID, f"node {known.node_id} is no cache node, and holds no slots")
    if not command.vnodes and is_last_holder(state, known):
        return refused(state, Code.LAST, f"node {known.node_id} is the last one that can hold data, and cannot be drained")
    said = command.vnodes if command.said else known.said_vnodes
    if command.said and known.said_vnodes == command.vnodes:
        return Effect(state)
    weighed = msgspec.structs.replace(known, vnodes=command.vnodes, said_vnodes=said)
    if weighed == known:
        return Effect(state)
    return Effect(msgspec.structs.replace(state, members={**state.members, known.node_id: weighed}))


def begin_plan(state: ControlState, command: BeginPlan, index: int) -> Effect:
    """Begin a plan; one at a time is pending."""
    if state.plan is not None:
        return refused(state, Code.PENDING, f"plan {state.plan.index} is under way")
    if len(command.data) > PLAN_MAX_BYTES or len(command.reason.encode()) > MEMBER_TEXT_MAX_BYTES:
        return refused(state, Code.INVALID, f"a plan has at most {PLAN_MAX_BYTES} bytes, its reason {MEMBER_TEXT_MAX_BYTES}")
    try:
        target = decode_plan(command.data).target
    except MalformedMessageError as error:
        return refused(state, Code.INVALID, str(error))
    stranger = _stranger(state, target)
    if stranger:
        return refused(state, Code.UNKNOWN, f"node {stranger} is no member that could hold slots")
    return Effect(msgspec.structs.replace(state, plan=Plan(index, command.reason, command.data)))


def end_plan(state: ControlState, command: EndPlan) -> Effect:
    """End the plan that is pending; where it was carried out, its target is the ring."""
    plan = state.plan
    if plan is None or plan.index != command.index:
        return refused(state, Code.UNKNOWN, f"plan {command.index} is not under way")
    if not command.done:
        return Effect(msgspec.structs.replace(state, plan=None))
    if command.view not in (0, state.ring_version):
        # Who was ready was so in that view alone.
        return refused(state, Code.STALE, f"version {command.view} of the ring is over")
    target = decode_plan(plan.data).target
    stranger = _stranger(state, target)
    if stranger:
        return refused(state, Code.STALE, f"node {stranger}, which plan {plan.index} gives slots to, is no member any more")
    members = state.members
    again = next((node_id for node_id, boot in command.level if node_id not in members or members[node_id].boot != boot), 0)
    if again:
        # What it gained it may have lost again, and who had it before is about to drop it.
        return refused(state, Code.STALE, f"node {again} has started again since it held all that plan {plan.index} gives it")
    synced = _with_level(state, command.level)
    return Effect(msgspec.structs.replace(synced, plan=None, ring=target))


def is_last_holder(state: ControlState, leaving: Member) -> bool:
    """Whether nobody who could hold slots stays behind."""
    others = (member for member in state.members.values() if member.node_id != leaving.node_id)
    return _may_hold(leaving) and not any(_may_hold(member) for member in others)


def _may_hold(member: Member) -> bool:
    return member.may_vote and member.vnodes > 0 and member.state is not MemberState.LEAVING


def _stranger(state: ControlState, target: Iterable[RingMember]) -> int:
    """Return one of a target that is no cache node among the members; 0 where all are."""
    members = state.members
    return next((each.node_id for each in target if each.node_id not in members or not members[each.node_id].may_vote), 0)


def _with_level(state: ControlState, level: Iterable[tuple[int, int]]) -> ControlState:
    """Return the state with members in sync whose start is still the one that is named."""
    members = dict(state.members)
    for node_id, boot in level:
        known = members.get(node_id)
        if known is not None and boot == known.boot != known.level_boot:
            members[node_id] = msgspec.structs.replace(known, level_boot=boot)
    return state if members == state.members else msgspec.structs.replace(state, members=members)
