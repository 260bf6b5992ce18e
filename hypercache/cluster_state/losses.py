"""Records the slots that have lost their copies, to protect the copies outside the cluster (docs/internals/control-plane.md).

A loss is found by an election without an intact copy (`hypercache.cluster_state.elections`), or by a plan that ends without any
holder of a slot.

Operators see a loss only for stores that had held a key, which a node reports with ``ReportKeys``. The protection of other copies
does not depend on that report.
"""

from typing import TYPE_CHECKING, Final

import msgspec
import xxhash
from msgspec.structs import replace

from hypercache.cluster_state import elections
from hypercache.cluster_state._loss_records import lost_by_plan, with_findings
from hypercache.cluster_state.commands import AcceptLoss, EndPlan
from hypercache.cluster_state.effects import Effect
from hypercache.cluster_state.old_logs import estimated_losses, reported_losses
from hypercache.cluster_state.sharding import is_ring_store
from hypercache.cluster_state.state import Absence, Loss, LossKind
from hypercache.releases import COPY_HISTORIES_LEVEL, WAITING_SLOTS_LEVEL

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from hypercache.cluster_state.commands import Command, ReportKeys
    from hypercache.cluster_state.state import ControlState, Member
    from hypercache.ring import View

LOSSES_LEVEL: Final = 5
"""The feature level from which losses are counted. Older entries replay without the rules."""


# Queries


def lineage_of(state: ControlState) -> bytes:
    """Return 8 bytes that identify a cluster and the losses of its databases. From `LOSSES_LEVEL` on, all members agree on them."""
    losses = state.data_losses - state.unmapped_losses
    return xxhash.xxh64_digest(msgspec.msgpack.encode((state.cluster_id, state.lineage_id or state.history, losses)))


def are_losses_counted(state: ControlState, view: View, stores: Collection[str]) -> bool:
    """Return False while a running member has yet to report whether some stores have lost data. ``view`` is the committed one."""
    if not state.absences:
        return True
    if any(not view.syncing.isdisjoint(view.of(name).acting(state.replicas_of(name))) for name in stores):
        return False
    if any(_is_back(state, each) and any(name in stores for name in each.stores) for each in state.awaited_copies):
        return False
    return estimated_losses.is_settled(state)


def _is_back(state: ControlState, awaited: Loss) -> bool:
    member = state.members.get(awaited.holder)
    return member is not None and member.is_alive and not member.is_in_sync


# State transitions


def report_keys(state: ControlState, command: ReportKeys) -> Effect:
    """Record that some stores have held keys."""
    used = tuple(sorted({*state.used_stores, *(name for name in command.stores if is_ring_store(state, name))}))
    return Effect(state if used == state.used_stores else replace(state, used_stores=used))


def dismiss(state: ControlState, command: AcceptLoss) -> Effect | None:
    """Stop reporting the losses of a store; None if it has none. Its copies outside the cluster stay protected."""
    if not any(command.name in each.reported for each in state.losses):
        return None
    losses = (replace(each, reported=tuple(name for name in each.reported if name != command.name)) for each in state.losses)
    return Effect(replace(state, losses=tuple(losses)))


def losses_without_waits(state: ControlState, index: int, when_ms: int) -> tuple[Loss, ...]:
    """Return the records of losses after a recovery, which ends all waits."""
    waits = (each for each in state.awaited_copies if each.kind is LossKind.WAITING)
    return with_findings(
        state, [(Loss(LossKind.PARTIAL, each.stores, each.slots), index - 1) for each in waits], index, when_ms
    ).losses


def track(before: ControlState, after: ControlState, command: Command, when_ms: int, index: int = 0) -> ControlState:
    """Return the state after the command of an entry, with its losses and its absences updated."""
    if after.feature_level < LOSSES_LEVEL:
        return after
    if after.feature_level != before.feature_level:
        return _raised(before.feature_level, after, when_ms, index)
    if before.stores.keys() - after.stores.keys():
        after = _without_dropped_stores(after)
    if after.ring_version == before.ring_version:
        return after
    if after.feature_level < COPY_HISTORIES_LEVEL:
        return estimated_losses.track(before, after, command)
    if after.feature_level < WAITING_SLOTS_LEVEL:
        return reported_losses.track(before, after, command, when_ms, index)
    members = _with_superseded(before, after, has_plan_ended=isinstance(command, EndPlan))
    after, lost = elections.follow(before, replace(after, members=members, absences=_absences(before, after, index)))
    awaited = {each.holder for each in before.awaited_copies}
    since = max((each.index for each in before.absences.values() if each.node_id in awaited), default=index)
    found = [(each, since) for each in lost]
    if isinstance(command, EndPlan):
        found += [(each, index) for each in lost_by_plan(before, after) if each.kind is LossKind.TOTAL]
    return with_findings(after, found, index, when_ms)


def _raised(old_level: int, state: ControlState, when_ms: int, index: int) -> ControlState:
    """Return the state with the records of its new feature level."""
    if old_level < LOSSES_LEVEL:
        members = sorted((each.node_id, each.address) for each in state.members.values())
        state = replace(state, lineage_id=xxhash.xxh64_intdigest(msgspec.msgpack.encode((when_ms, members))) or 1)
    if old_level < COPY_HISTORIES_LEVEL <= state.feature_level:
        state = replace(state, absences=reported_losses.absences(state, state, 0))
    if old_level < WAITING_SLOTS_LEVEL <= state.feature_level:
        state = reported_losses.ended(state, when_ms, index)
    return state


def _with_superseded(before: ControlState, after: ControlState, *, has_plan_ended: bool) -> dict[int, Member]:
    """Return the members with their `Member.is_superseded` after an entry. An absence ends when its member leaves the ring."""
    members = dict(after.members)
    for node_id, member in after.members.items():
        absence = before.absences.get(node_id)
        if member.is_superseded and member.is_alive and member.is_in_sync:
            members[node_id] = replace(member, is_superseded=False)
        elif has_plan_ended and absence is not None and absence.is_superseded:
            members[node_id] = replace(member, is_superseded=True)
    return members


def _absences(before: ControlState, after: ControlState, index: int) -> dict[int, Absence]:
    """Return the records of the ring members that are down or out of sync after an entry."""
    absences = {}
    for node_id in (each.node_id for each in after.ring):
        old, new = before.members.get(node_id), after.members.get(node_id)
        if new is not None and new.is_alive and new.is_in_sync:
            continue
        absence = before.absences.get(node_id) or Absence(node_id, 0 if old is None else old.synced_boot, index=index)
        if old is None or new is None or new.since_index != old.since_index:
            # A node that is admitted again may reuse boot numbers.
            absence = replace(absence, boot=0)
        absences[node_id] = replace(absence, stored_by=())
    return absences


def _without_dropped_stores(state: ControlState) -> ControlState:
    """Forget the stores that no longer exist, so that a later store of the same name starts without a record."""

    def existing(names: Iterable[str]) -> tuple[str, ...]:
        return tuple(name for name in names if is_ring_store(state, name))

    def kept(records: Iterable[Loss]) -> tuple[Loss, ...]:
        changed = (replace(each, stores=existing(each.stores), reported=existing(each.reported)) for each in records)
        return tuple(each for each in changed if each.stores)

    return replace(
        state, used_stores=existing(state.used_stores), losses=kept(state.losses), awaited_copies=kept(state.awaited_copies)
    )
