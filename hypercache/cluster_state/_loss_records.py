"""The records and the counts of losses, for the current rules and for those of old logs (`hypercache.cluster_state.losses`)."""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state._holders import by_holders, ring_stores, sources_among, tables_of
from hypercache.cluster_state.remotes import covers
from hypercache.cluster_state.sharding import is_numbered, is_ring_store
from hypercache.cluster_state.state import Loss, LossKind
from hypercache.limits import LOSS_REPORT_SECONDS
from hypercache.slots import from_bitmap, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from hypercache.cluster_state.state import ControlState

LOSS_RECORDS_MAX_COUNT: Final = 32
"""One more record replaces the oldest."""

type Finding = tuple[Loss, int]
"""A loss, and the index after which an earlier record of its slots is of the same event."""


def lost_by_plan(before: ControlState, after: ControlState) -> list[Loss]:
    """Return the slots that a new ring has taken from holders of which none could hand them over."""
    missing = {each.node_id for each in before.ring} - sources_among(before)
    names = ring_stores(before)
    if after.ring == before.ring or len(missing) < min(len(before.ring), *map(before.replicas_of, names)):
        return []
    # A member that is only down may return with its files.
    removed = {node_id for node_id in missing if node_id not in before.members or before.members[node_id].gone}
    found = []
    for holders, stores in by_holders(before, names, tables_of(before)).items():
        total = holders.held_only_by(removed)
        kinds = {LossKind.TOTAL: total, LossKind.PARTIAL: without(holders.held_only_by(missing), total)}
        found += [Loss(kind, tuple(stores), to_bitmap(slots)) for kind, slots in kinds.items() if slots]
    return found


def with_findings(state: ControlState, found: Sequence[Finding], index: int, when_ms: int) -> ControlState:
    """Record and count the losses that an entry has found, and drop the records that are too old."""
    state = replace(state, losses=tuple(each for each in state.losses if when_ms < each.when_ms + LOSS_REPORT_SECONDS * 1000))
    stores = {
        name for each, since in found for name in each.stores if is_ring_store(state, name) and _is_new(state, name, each, since)
    }
    for each, since in found:
        state = _recorded(state, replace(each, index=index, when_ms=when_ms), since)
    return counted(state, stores) if stores else state


def counted(state: ControlState, stores: Collection[str]) -> ControlState:
    """Count a loss in some stores. It does not count for the standbys and the external replicas that copy none of them."""
    unrelated = dict(state.unrelated_losses)
    for remote in state.remotes.values():
        if not any(covers(state, remote, name) for name in stores):
            unrelated[remote.name] = unrelated.get(remote.name, 0) + 1
    unmapped = state.unmapped_losses + (not any(_is_database(state, name) for name in stores))
    return replace(state, data_losses=state.data_losses + 1, unrelated_losses=unrelated, unmapped_losses=unmapped)


def _is_new(state: ControlState, name: str, loss: Loss, since: int) -> bool:
    """Return False if the slots of a store were all recorded after an entry. Each of their holders reports the same event."""
    slots = from_bitmap(loss.slots)
    for each in state.losses:
        if each.index > since and name in each.stores:
            slots = without(slots, from_bitmap(each.slots))
    return bool(slots)


def _recorded(state: ControlState, loss: Loss, since: int) -> ControlState:
    """Add a loss to the record of the same event, or as a new one."""
    earlier = [each for each in state.losses if each.index > since]
    # The first record of an event says which stores had held keys before it.
    known = {name for each in earlier for name in each.stores if not _is_new(state, name, loss, since)}
    silent = known.difference(*(each.reported for each in earlier))
    loss = replace(loss, reported=tuple(name for name in loss.stores if name in state.used_stores and name not in silent))
    same = next(
        (each for each in earlier if (each.kind, each.stores, each.reported) == (loss.kind, loss.stores, loss.reported)), None
    )
    if same is None:
        return replace(state, losses=(*state.losses, loss)[-LOSS_RECORDS_MAX_COUNT:])
    merged = replace(same, slots=to_bitmap(from_bitmap(same.slots) | from_bitmap(loss.slots)), when_ms=loss.when_ms)
    return replace(state, losses=tuple(merged if each is same else each for each in state.losses))


def _is_database(state: ControlState, name: str) -> bool:
    """Return True if a database number selects a store, so that external replicas copy it."""
    if is_numbered(name):
        return (0 if name == "default" else int(name[2:])) not in state.databases
    return name in state.databases.values()
