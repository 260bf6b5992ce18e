"""State transitions for the ring and for rebalancing plans (consistency.md, rules 6 and 12)."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state._limits import PLAN_MAX_BYTES
from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.plans import decode_plan, target_layout_of
from hypercache.cluster_state.state import MemberState, Plan
from hypercache.errors import MalformedMessageError
from hypercache.limits import MEMBER_TEXT_MAX_BYTES, VNODES_MAX_COUNT
from hypercache.releases import COMMITS_LEVEL, COPY_HISTORIES_LEVEL

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.commands import BeginPlan, EndPlan, MemberLevel, SetWeight
    from hypercache.cluster_state.state import ControlState, Member, RingMember


def mark_in_sync(state: ControlState, command: MemberLevel) -> Effect:
    """Mark a boot of a member as in sync, or clear the mark."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is not a member")
    if command.boot != known.boot or known.state is MemberState.REJOINING:
        return refused(state, Code.STALE, f"node {known.node_id} was in sync in boot {command.boot}, but has restarted")
    if command.version not in (0, state.ring_version) and state.feature_level >= COPY_HISTORIES_LEVEL:
        # It may have been marked down since, or another node may have become the primary of its slots.
        return refused(state, Code.STALE, f"node {known.node_id} was in sync in ring version {command.version}, which is outdated")
    if not command.level and not known.is_in_sync and state.feature_level >= COMMITS_LEVEL:
        # A primary waits for a replica that is joining, until the ring version changes.
        return Effect(msgspec.structs.replace(state, ring_version=state.ring_version + 1))
    if not command.level:
        demoted = msgspec.structs.replace(known, synced_boot=0)
        return Effect(msgspec.structs.replace(state, members={**state.members, known.node_id: demoted}))
    return Effect(_with_in_sync(state, [(known.node_id, command.boot)]))


def track_sync(before: ControlState, after: ControlState) -> ControlState:
    """Return the state after a command with `Member.synced_until` updated."""
    if after.feature_level < COPY_HISTORIES_LEVEL or after.ring_version == before.ring_version:
        return after
    changed = {}
    for node_id, member in after.members.items():
        was_in_sync = node_id in before.members and before.members[node_id].may_be_primary
        if member.may_be_primary != was_in_sync:
            changed[node_id] = msgspec.structs.replace(member, synced_until=after.ring_version if was_in_sync else 0)
    return msgspec.structs.replace(after, members={**after.members, **changed}) if changed else after


def set_weight(state: ControlState, command: SetWeight) -> Effect:
    """Set a member's weight. The leader then starts a plan."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is not a member")
    if not 0 <= command.vnodes <= VNODES_MAX_COUNT or (command.said and not command.vnodes):
        return refused(state, Code.INVALID, f"a weight is a number of virtual nodes from 0 to {VNODES_MAX_COUNT}")
    if not known.may_vote:
        return refused(state, Code.INVALID, f"node {known.node_id} is not a cache node, and holds no slots")
    if not command.vnodes and is_last_holder(state, known):
        return refused(state, Code.LAST, f"node {known.node_id} is the last one that can hold data, and cannot be drained")
    configured = command.vnodes if command.said else known.configured_vnodes
    if command.said and known.configured_vnodes == command.vnodes:
        return Effect(state)
    updated = msgspec.structs.replace(known, vnodes=command.vnodes, configured_vnodes=configured)
    if updated == known:
        return Effect(state)
    return Effect(msgspec.structs.replace(state, members={**state.members, known.node_id: updated}))


def begin_plan(state: ControlState, command: BeginPlan, index: int) -> Effect:
    """Start a plan. Only one can be in progress at a time."""
    if state.plan is not None:
        return refused(state, Code.PENDING, f"plan {state.plan.index} is in progress")
    if len(command.data) > PLAN_MAX_BYTES or len(command.reason.encode()) > MEMBER_TEXT_MAX_BYTES:
        return refused(state, Code.INVALID, f"a plan has at most {PLAN_MAX_BYTES} bytes, its reason {MEMBER_TEXT_MAX_BYTES}")
    try:
        target = decode_plan(command.data).target
    except MalformedMessageError as error:
        return refused(state, Code.INVALID, str(error))
    non_member = _non_member(state, target)
    if non_member:
        return refused(state, Code.UNKNOWN, f"node {non_member} is not a member that can hold slots")
    return Effect(msgspec.structs.replace(state, plan=Plan(index, command.reason, command.data)))


def end_plan(state: ControlState, command: EndPlan) -> Effect:
    """End the current plan. If it completed, its target ring and layout become the active ones."""
    plan = state.plan
    if plan is None or plan.index != command.index:
        return refused(state, Code.UNKNOWN, f"plan {command.index} is not in progress")
    if not command.done:
        return Effect(msgspec.structs.replace(state, plan=None))
    if command.view not in (0, state.ring_version):
        # The nodes' readiness was valid only in that ring version.
        return refused(state, Code.STALE, f"ring version {command.view} is outdated")
    target = decode_plan(plan.data).target
    non_member = _non_member(state, target)
    if non_member:
        return refused(state, Code.STALE, f"node {non_member}, which plan {plan.index} gives slots to, is no longer a member")
    members = state.members
    restarted = next((node_id for node_id, boot in command.level if node_id not in members or members[node_id].boot != boot), 0)
    if restarted:
        # The node may have lost the slots that it gained, and their previous owners are about to drop them.
        return refused(state, Code.STALE, f"node {restarted} has restarted since it received its slots for plan {plan.index}")
    synced = _with_in_sync(state, command.level)
    return Effect(msgspec.structs.replace(synced, plan=None, ring=target, layout=target_layout_of(state)))


def is_last_holder(state: ControlState, leaving: Member) -> bool:
    """Return True if no other member could own slots after this one leaves."""
    others = (member for member in state.members.values() if member.node_id != leaving.node_id)
    return leaving.may_own_slots and not any(member.may_own_slots for member in others)


def _non_member(state: ControlState, target: Iterable[RingMember]) -> int:
    """Return a node of the target ring that is not a cache member, or 0 if there is none."""
    members = state.members
    return next((each.node_id for each in target if each.node_id not in members or not members[each.node_id].may_vote), 0)


def _with_in_sync(state: ControlState, boots: Iterable[tuple[int, int]]) -> ControlState:
    """Return the state with the given members marked in sync, except those that have restarted since."""
    members = dict(state.members)
    for node_id, boot in boots:
        known = members.get(node_id)
        if known is not None and boot == known.boot != known.synced_boot:
            members[node_id] = msgspec.structs.replace(known, synced_boot=boot)
    return state if members == state.members else msgspec.structs.replace(state, members=members)
