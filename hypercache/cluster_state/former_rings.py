"""The rings that are no longer in use, but whose slots some members may still have (consistency.md, rule 11).

A member has data only in the slots that the active ring, the pending one or a former one gives it. So while it is down, only those
slots must keep their tombstones. A former ring is forgotten when all its members report together that they have dropped its slots:
until then, one that has not seen the change may still send them to the others.

After an event that can put data elsewhere, the members that it concerns count as having any slot, until they have reported too.
A member of 0.7.0 that applies the changes of non-members counts so until it restarts.

Any node may have any slot while a base peer is a member. After these events, that holds until a node's next report between plans:

- a node joins: for that node;
- a member restarts, or returns after it was down: for the nodes that are up;
- the feature level reaches 5, the last base peer is removed, or the highest replica count falls: for all nodes;
- a plan ends while there are 8 former rings: for the members of the ring that the plan ends.
"""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state._limits import FORMER_RINGS_MAX_COUNT
from hypercache.cluster_state.commands import AddMember, ForgetRings, SetMemberState
from hypercache.cluster_state.effects import Effect
from hypercache.cluster_state.plans import target_layout_of, target_of
from hypercache.cluster_state.state import FormerRing, RingMember

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

    from hypercache.cluster_state.commands import Command, ReportAnySlot
    from hypercache.cluster_state.state import ControlState, Member

FORMER_RINGS_LEVEL: Final = 5
"""The feature level from which former rings are recorded. Below it, every member may have any slot."""


def track(before: ControlState, after: ControlState, command: Command) -> ControlState:
    """Return the state after a command, with a record of the placement that the command has ended."""
    if after is before or after.feature_level < FORMER_RINGS_LEVEL or not before.cluster_id:
        return after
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


def has_base_peers(state: ControlState) -> bool:
    """Return True if a member is a base peer. It may send any key to any node, and a node of 0.7.0 keeps that key."""
    return not all(each.extended for each in state.members.values())


def is_report_due(state: ControlState, node_id: int) -> bool:
    """Return True if a member's report that it has dropped its former slots could let the leader forget a ring."""
    rings = ([*_members_of(state, former)] for former in state.former_rings)
    return any(all(each.is_alive for each in ring) and any(each.node_id == node_id for each in ring) for ring in rings)


def next_forgetting(state: ControlState, reported: Container[int]) -> ForgetRings | None:
    """Return the command that forgets the rings whose members have all ``reported``, or None."""
    versions = tuple(
        former.version
        for former in state.former_rings
        if all(each.is_alive and each.node_id in reported for each in _members_of(state, former))
    )
    return ForgetRings(versions) if versions else None


def _members_of(state: ControlState, former: FormerRing) -> Iterable[Member]:
    """Yield the nodes of a ring that are still cache members. The data of a removed node never returns."""
    found = (state.members.get(each.node_id) for each in former.ring)
    return (each for each in found if each is not None and each.may_vote)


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
    if is_raised or is_shortened or (has_base_peers(before) and not has_base_peers(after)):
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
