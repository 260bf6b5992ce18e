"""Data losses below feature level 6, where copies have no history (docs/internals/formats.md).

The rules do not follow each slot or store. An *outage* is a state in which the ring members that are down or have restarted could
hold all copies of a slot. Release 0.7.0 replays the same log, so the results of `track` must never change.

It applies to the replay of old logs, and until the members that were out of sync at the raise to level 6 have returned.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hypercache.cluster_state._holders import in_sync, sources_among
from hypercache.cluster_state.commands import AcceptLoss, BeginPlan, MemberLevel
from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.state import Absence, Level, MemberState

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.cluster_state.commands import Command
    from hypercache.cluster_state.state import ControlState


def is_settled(state: ControlState) -> bool:
    """Return False while a member that is back from an outage has yet to report whether it still has its data."""
    members = (state.members.get(node_id) for node_id, absence in state.absences.items() if absence.in_outage)
    return all(each is None or each.is_in_sync or each.gone or each.state is MemberState.DOWN for each in members)


def track(before: ControlState, after: ControlState, command: Command) -> ControlState:
    """Return the state after a change of the ring version, with its count of losses and its absences updated."""
    ring = {each.node_id for each in before.ring}
    are = in_sync(after)
    # The members that have just got in sync, each with the first boot whose data it has.
    returned = {node_id: after.members[node_id].boot for node_id in ring & (are - in_sync(before))}
    absent = ring - sources_among(before, ((each.node_id, each.boot) for each in after.members.values() if each.is_alive))
    if isinstance(command, MemberLevel) and command.level and command.node_id in ring:
        returned[command.node_id] = command.data_since or command.boot
        absent |= ring.intersection(command.unconfirmed)
    is_outage = _may_hold_all_copies(before, absent)
    absences = dict(before.absences)
    for node_id in (ring - are) | returned.keys():
        absences[node_id] = _absence(before, after, command, node_id)
    for node_id in absent if is_outage else ():
        absences[node_id] = replace(_absence(before, after, command, node_id), in_outage=True)
    is_lost = (
        any(absences[node_id].in_outage and since > absences[node_id].boot for node_id, since in returned.items())
        or (is_outage and after.ring != before.ring)
        or isinstance(command, AcceptLoss)
    )
    remaining = {each.node_id for each in after.ring} - returned.keys()
    kept = {
        node_id: replace(each, in_outage=False) if is_lost else each for node_id, each in absences.items() if node_id in remaining
    }
    return replace(after, data_losses=after.data_losses + is_lost, absences=kept)


def _absence(before: ControlState, after: ControlState, command: Command, node_id: int) -> Absence:
    """Return the record of a ring member that is out of sync, or has just returned."""
    old, new = before.members.get(node_id), after.members.get(node_id)
    absence = before.absences.get(node_id) or Absence(node_id, 0 if old is None else old.synced_boot)
    if old is None or new is None or new.since_index != old.since_index:
        # A node that is admitted again may reuse boot numbers.
        return replace(absence, boot=0)
    if isinstance(command, BeginPlan) and not new.is_alive and all(each.node_id != node_id for each in target_of(after) or ()):
        # The others have run without it for `raft.out_after`, or it is being removed.
        return Absence(node_id, 0)
    return absence


def _may_hold_all_copies(state: ControlState, nodes: Collection[int]) -> bool:
    """Return True if some ring members may be all the replicas of a slot, in the store that has the fewest."""
    stores = (name for name, store in state.stores.items() if store.level is not Level.RAFT)
    copies = min(len(state.ring), state.replicas, *map(state.replicas_of, stores))
    # Each zone has a copy before any has a second.
    zones = min(copies, len({each.zone for each in state.ring}))
    return len(nodes) >= copies and len({each.zone for each in state.ring if each.node_id in nodes}) >= zones
