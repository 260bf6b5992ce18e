"""Finds the slots that have lost their copies (docs/internals/control-plane.md).

If some holders are down when a slot is served without a copy, ``total`` is recorded when the last of them returns empty.
``behind`` means that an absent holder has run on after this member was marked down or stepped down; after a loss, any absent
holder counts. It becomes ``partial`` if that holder leaves the ring.

A slot election drops the open epochs from a history. So a holder that returns without its data after one can report ``partial``
although its copy was not the latest.
"""

from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from hypercache.cluster_state._holders import by_holders, in_sync, ring_stores, sources_among, tables_of
from hypercache.cluster_state.old_logs.old_quorum import unmerged_at
from hypercache.cluster_state.state import Loss, LossKind
from hypercache.slots import to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

    from hypercache.cluster_state._holders import Holders
    from hypercache.cluster_state.state import ControlState

_Finding = tuple[Loss, int]
"""A loss without its stores and slots, and those slots."""


class Returning(NamedTuple):
    """A ring member that has caught up, and is about to report that. All slots are slot sets (`hypercache.slots.slots_in`)."""

    node_id: int
    data_since: int  # the first boot whose data it has kept
    running: Collection[tuple[int, int]]  # the members and boots to which it has links
    slots_with: Callable[[str, int], int]  # returns the slots of a store whose history contains a ring version
    empty: Mapping[str, int]  # by store, the slots that it has begun to serve although no reachable holder had a copy
    reached: Collection[int]  # the members that it has reached in all those elections, and itself


def found_on_return(state: ControlState, own: Returning, groups: Mapping[Holders, list[str]]) -> tuple[Loss, ...]:
    """Return `MemberLevel.findings`."""
    absence = state.absences[own.node_id]
    found: dict[_Finding, list[str]] = {}
    unmerged = unmerged_at(state, own.node_id)
    for holders, all_names in groups.items():
        # The history of an unmerged store does not show what it has lost.
        names = [name for name in all_names if name not in unmerged]
        # It has never had a copy of a later store, and those that have had one report for themselves.
        earlier = [name for name in names if name not in state.stores or state.stores[name].created_index < absence.index]
        for name, finding in _findings(state, own, holders, earlier):
            found.setdefault(finding, []).append(name)
    return _as_losses(found.items())


def _findings(state: ControlState, own: Returning, holders: Holders, names: list[str]) -> Iterator[tuple[str, _Finding]]:
    absence, sources = state.absences[own.node_id], sources_among(state, own.running) - {own.node_id}
    held = holders.held_by((own.node_id,))
    at_risk = 0 if own.data_since <= absence.boot else without(held, holders.held_by(sources.intersection(absence.witnesses)))
    # A holder that is in sync has made these checks for its slots.
    unchecked = without(held, holders.held_by(sources & in_sync(state)))
    others = [each.node_id for each in state.ring if each.node_id != own.node_id and each.node_id not in sources]
    shared = {
        node_id: slots for node_id in (others if unchecked or own.empty else ()) if (slots := held & holders.held_by((node_id,)))
    }
    all_reached, rest_awaited = holders.held_only_by(own.reached), holders.held_only_by((*own.reached, *others))
    for name in names:
        # With both versions, the history is that of a copy that stayed in sync. An election in the second one has only that.
        continued = own.slots_with(name, absence.version - 1) & own.slots_with(name, absence.version)
        empty = own.empty.get(name, 0) & held
        gone = empty & all_reached
        partial = without(without(at_risk, continued) | empty, gone)
        yield name, (Loss(LossKind.TOTAL, ()), gone)
        yield name, (Loss(LossKind.PARTIAL, ()), partial)
        for node_id, slots in shared.items():
            other = state.absences.get(node_id)
            has_run_on = other is not None and 0 < absence.left_index < other.index
            only_there = 0 if node_id in own.reached else slots & empty & rest_awaited
            rest = without(slots & unchecked, gone | only_there)
            behind = rest if has_run_on else rest & partial
            yield name, (Loss(LossKind.BEHIND, (), holder=node_id, is_empty=True), only_there)
            yield name, (Loss(LossKind.BEHIND, (), holder=node_id), behind)
            yield name, (Loss(LossKind.UNCHECKED, (), holder=node_id), without(rest, behind))


def lost_by_plan(before: ControlState, after: ControlState) -> tuple[Loss, ...]:
    """Return the slots that a new ring has taken from holders of which none could hand them over."""
    missing = {each.node_id for each in before.ring} - sources_among(before)
    names = ring_stores(before)
    if after.ring == before.ring or len(missing) < min(len(before.ring), *map(before.replicas_of, names)):
        return ()
    # A member that is only down may return with its files.
    removed = {node_id for node_id in missing if node_id not in before.members or before.members[node_id].gone}
    found = []
    for holders, stores in by_holders(before, names, tables_of(before)).items():
        total = holders.held_only_by(removed)
        partial = without(holders.held_only_by(missing), total)
        found += [((Loss(LossKind.TOTAL, ()), total), stores), ((Loss(LossKind.PARTIAL, ()), partial), stores)]
    return _as_losses(found)


def _as_losses(found: Iterable[tuple[_Finding, list[str]]]) -> tuple[Loss, ...]:
    return tuple(
        replace(loss, stores=tuple(names), slots=b"" if loss.kind is LossKind.UNCHECKED else to_bitmap(slots))
        for (loss, slots), names in found
        if slots
    )
