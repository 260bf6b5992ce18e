"""Finds the slots that a plan has taken from holders of which none could hand them over (docs/internals/control-plane.md)."""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hypercache.cluster_state._holders import by_holders, ring_stores, sources_among, tables_of
from hypercache.cluster_state.state import Loss, LossKind
from hypercache.slots import to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.state import ControlState

_Finding = tuple[Loss, int]
"""A loss without its stores and slots, and those slots."""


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
