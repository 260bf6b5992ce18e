"""Data losses at feature levels 6 and 7, where a member reports what the history of its slots lacks when it gets in sync.

Release 0.7.0 replays the same log and reads the same snapshots, so the results of `track` must never change.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hypercache.cluster_state._loss_records import counted, lost_by_plan, with_findings
from hypercache.cluster_state.commands import AcceptLoss, EndPlan, MemberLevel
from hypercache.cluster_state.old_logs import estimated_losses
from hypercache.cluster_state.state import Absence, Loss, LossKind
from hypercache.slots import from_bitmap, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state._loss_records import Finding
    from hypercache.cluster_state.commands import Command
    from hypercache.cluster_state.state import ControlState


def track(before: ControlState, after: ControlState, command: Command, when_ms: int, index: int) -> ControlState:
    """Return the state after a change of the ring version, with its losses and its absences updated."""
    updated = absences(before, after, index)
    if any(not each.index for each in before.absences.values()):
        after = estimated_losses.track(before, after, command)
        outage = {each.node_id for each in after.absences.values() if each.in_outage}
        updated = {node_id: replace(each, in_outage=node_id in outage) for node_id, each in updated.items()}
    return _with_losses(before, replace(after, absences=updated), command, when_ms, index)


def absences(before: ControlState, after: ControlState, index: int) -> dict[int, Absence]:
    """Return the records of the ring members that are down or out of sync after an entry."""
    ring, found = [each.node_id for each in after.ring], {}
    present = {node_id for node_id, each in after.members.items() if each.is_alive and each.is_in_sync}
    for node_id in (each for each in ring if each not in present):
        old, new = before.members.get(node_id), after.members.get(node_id)
        boot = 0 if old is None else old.synced_boot
        absence = before.absences.get(node_id) or Absence(node_id, boot, False, index, after.ring_version, tuple(ring))
        absence = replace(absence, witnesses=tuple(each for each in absence.witnesses if each in present))
        if old is None or new is None or new.since_index != old.since_index:
            # A node that is admitted again may reuse boot numbers.
            absence = replace(absence, boot=0)
        if not absence.left_index and (new is None or not new.is_alive or new.boot == absence.boot):
            absence = replace(absence, left_index=index)
        found[node_id] = absence
    return found


def failed_over(state: ControlState) -> set[int]:
    """Return the members that had left below level 8, before the restart of the others began an outage.

    The others have served without them, so their copies can add only the writes that a failover has discarded. That does not
    hold for two nodes, each of which may have served alone.
    """
    if len(state.ring) <= 2:
        return set()
    left = {each.node_id: each.left_index for each in state.absences.values() if each.left_index or not each.index}
    outage_index = min((each.index for each in state.absences.values() if each.node_id not in left), default=0)
    return {node_id for node_id, index in left.items() if index < outage_index} - _missed_in_outage(state)


def _missed_in_outage(state: ControlState) -> set[int]:
    """Return the members that may have later writes than those that have served since an earlier outage."""
    awaited = {each.holder for each in state.awaited_copies if each.kind is not LossKind.WAITING}
    return awaited | {each.node_id for each in state.absences.values() if each.in_outage}


def ended(state: ControlState, when_ms: int, index: int) -> ControlState:
    """Return the state with only those records of these levels that `failed_over` needs. An awaited copy may be replaced."""
    behind = (each for each in state.awaited_copies if each.kind is LossKind.BEHIND)
    found = [(Loss(LossKind.PARTIAL, each.stores, each.slots), index - 1) for each in behind]
    # A single holder may have served since any of these absences began, so no absent copy is intact.
    missed = _missed_in_outage(state)
    kept = {
        node_id: Absence(node_id, 0, node_id in missed, each.index, left_index=each.left_index)
        for node_id, each in state.absences.items()
    }
    return with_findings(replace(state, absences=kept, awaited_copies=()), found, index, when_ms)


def _with_losses(before: ControlState, state: ControlState, command: Command, when_ms: int, index: int) -> ControlState:
    if isinstance(command, AcceptLoss):
        return counted(state, (command.name,))
    found: list[Finding] = []
    awaited = list(state.awaited_copies)
    if isinstance(command, MemberLevel) and command.level:
        since = before.absences[command.node_id].index if command.node_id in before.absences else index
        found += [(each, since) for each in command.findings if not each.holder]
        gone, awaited = _after_return(awaited, command)
        found += [(each, since) for each in gone]
        # A holder that counts as in sync has at most restarted.
        new = (each for each in command.findings if each.holder)
        awaited += [
            each if each.holder in before.absences else replace(each, kind=LossKind.UNCHECKED, slots=b"", is_empty=False)
            for each in new
        ]
    if isinstance(command, EndPlan):
        found += [(each, index) for each in lost_by_plan(before, state)]
    for each in awaited:
        if each.kind is LossKind.BEHIND and not state.in_ring(each.holder) and each.holder in before.absences:
            found.append((Loss(LossKind.PARTIAL, each.stores, each.slots), before.absences[each.holder].index))
    state = replace(state, awaited_copies=_joined(each for each in awaited if state.in_ring(each.holder)))
    return with_findings(state, found, index, when_ms)


def _after_return(awaited: list[Loss], report: MemberLevel) -> tuple[list[Loss], list[Loss]]:
    """Return the slots whose last awaited holder has turned out to be empty too, and the records of the other holders."""
    others, gone = [each for each in awaited if each.holder != report.node_id], []
    if not report.was_empty:
        has_filled = any(each.is_empty and each.holder == report.node_id for each in awaited)
        return [], [replace(each, is_empty=False) for each in others] if has_filled else others
    for own in (each for each in awaited if each.holder == report.node_id and each.is_empty):
        slots = from_bitmap(own.slots)
        for each in others:
            if each.is_empty and not set(each.stores).isdisjoint(own.stores):
                slots = without(slots, from_bitmap(each.slots))
        gone += [Loss(LossKind.TOTAL, own.stores, to_bitmap(slots))] if slots else []
    return gone, others


def _joined(awaited: Iterable[Loss]) -> tuple[Loss, ...]:
    """Merge the records that differ only in their slots."""
    slots: dict[Loss, int] = {}
    for each in awaited:
        key = replace(each, slots=b"")
        slots[key] = slots.get(key, 0) | from_bitmap(each.slots)
    return tuple(replace(key, slots=to_bitmap(some)) if some else key for key, some in slots.items())
