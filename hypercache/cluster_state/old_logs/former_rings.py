"""The rings that are no longer in use, but whose slots some members may still have.

Members of 0.7.0 keep tombstones for those slots, and propose the commands below. This release only applies them, so that all
members have the same state. The records end at feature level 8.
"""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state.commands import AddMember, Code, SetMemberState
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.plans import target_layout_of, target_of
from hypercache.cluster_state.state import FormerRing, RingMember
from hypercache.releases import WAITING_SLOTS_LEVEL

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.commands import Command, ForgetRings, ReportAnySlot, ReportUnsaved
    from hypercache.cluster_state.state import ControlState

FORMER_RINGS_LEVEL: Final = 5
"""The feature level from which former rings are recorded. Below it, every member may have any slot."""

FORMER_RINGS_MAX_COUNT: Final = 8
"""The members of further rings count as having any slot."""


def track(before: ControlState, after: ControlState, command: Command) -> ControlState:
    """Return the state after a command, with a record of the placement that the command has ended."""
    if after is before or after.feature_level < FORMER_RINGS_LEVEL or not before.cluster_id:
        return after
    if after.feature_level >= WAITING_SLOTS_LEVEL:
        return after if before.feature_level >= WAITING_SLOTS_LEVEL else _without_records(after)
    after = _without_ended_takers(before, after)
    if nodes := _exposed_by(before, after, command):
        return _with_any_slot(after, nodes, after.version)
    if before.plan is None or after.plan is not None:
        return after
    active = after.ring, after.layout
    ended = {(before.ring, before.layout), (target_of(before) or (), target_layout_of(before))} - {active}
    if not ended:
        return after
    former = FormerRing(after.version, *ended.pop(), after.longest_list())
    others = tuple(each for each in after.former_rings if replace(each, version=former.version) != former)
    if sum(bool(each.length) for each in others) >= FORMER_RINGS_MAX_COUNT:
        return _with_any_slot(after, (each.node_id for each in former.ring), after.version)
    return replace(after, former_rings=(*others, former))


def forget(state: ControlState, command: ForgetRings) -> Effect:
    """Drop the records of former rings. One that was extended meanwhile has another version, and stays."""
    kept = tuple(each for each in state.former_rings if each.version not in command.versions)
    return Effect(state if kept == state.former_rings else replace(state, former_rings=kept))


def report_any_slot(state: ControlState, command: ReportAnySlot) -> Effect:
    """Record that a member's current boot applies the changes of non-members."""
    takers = state.any_slot_takers
    if state.feature_level < FORMER_RINGS_LEVEL or command.node_id in takers or command.node_id not in state.members:
        return Effect(state)
    return Effect(replace(state, any_slot_takers=tuple(sorted((*takers, command.node_id)))))


def report_unsaved(state: ControlState, command: ReportUnsaved) -> Effect:
    """Record since when a member's disk lacks deletions."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is not a member")
    if known.unsaved_since_ms == command.since_ms:
        return Effect(state)
    return Effect(replace(state, members={**state.members, known.node_id: replace(known, unsaved_since_ms=command.since_ms)}))


def _without_records(state: ControlState) -> ControlState:
    members = {node_id: replace(each, unsaved_since_ms=0) for node_id, each in state.members.items()}
    return replace(state, members=members, former_rings=(), any_slot_takers=())


def _has_base_peers(state: ControlState) -> bool:
    return not all(each.extended for each in state.members.values())


def _without_ended_takers(before: ControlState, after: ControlState) -> ControlState:
    """Return the state without the takers that have restarted or were removed. Those that remain members still have the keys."""
    members = after.members
    ended = {each for each in before.any_slot_takers if each not in members or members[each].boot != before.members[each].boot}
    if not ended:
        return after
    takers = tuple(each for each in after.any_slot_takers if each not in ended)
    after = replace(after, any_slot_takers=takers)
    return _with_any_slot(after, ended, after.version) if ended & members.keys() else after


def _exposed_by(before: ControlState, after: ControlState, command: Command) -> list[int]:
    """Return the members that may have slots of no recorded ring after a command."""
    is_raised = before.feature_level < FORMER_RINGS_LEVEL
    is_shortened = after.longest_list() < before.longest_list()
    if is_raised or is_shortened or (_has_base_peers(before) and not _has_base_peers(after)):
        return [each.node_id for each in after.members.values() if each.may_vote]
    member = after.members.get(command.node_id) if isinstance(command, AddMember | SetMemberState) else None
    if member is None or not member.may_vote:
        return []
    known = before.members.get(member.node_id)
    if known is None and member.node_id not in before.removed:
        # Its disk may have any keys.
        return [member.node_id]
    is_same_boot = known is not None and (known.boot, known.since_index) == (member.boot, member.since_index)
    has_returned = known is not None and member.is_alive and not known.is_alive
    if is_same_boot and not has_returned:
        return []
    # Until it has applied the log, it may send to the others by a ring that is forgotten.
    return [each.node_id for each in after.members.values() if each.may_vote and (each.is_alive or each is member)]


def _any_slot_members(state: ControlState) -> set[int]:
    return {each.node_id for former in state.former_rings if not former.length for each in former.ring}


def _with_any_slot(state: ControlState, nodes: Iterable[int], version: int) -> ControlState:
    """Return the state in which some more members may have any slot. ``version`` identifies the new record."""
    ring = tuple(RingMember(node_id, 0) for node_id in sorted(state.members.keys() & {*_any_slot_members(state), *nodes}))
    return replace(state, former_rings=(*(each for each in state.former_rings if each.length), FormerRing(version, ring)))
