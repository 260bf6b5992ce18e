"""Records the slots that have lost their copies, to protect the copies outside the cluster (docs/internals/control-plane.md).

There are three sources. A member reports what it has found in the history of its slots when it gets in sync
(`hypercache.cluster_state._loss_findings`). A plan can end without any holder of a slot. And an operator can accept a loss.
From feature level 8 on, only the end of a wait records a `LossKind.PARTIAL` (`hypercache.cluster_state.elections`).

Operators see a loss only for stores that had held a key, which a node reports with ``ReportKeys``. The protection of other copies
does not depend on that report.
"""

from typing import TYPE_CHECKING, Final

import msgspec
import xxhash
from msgspec.structs import replace

from hypercache.cluster_state import elections
from hypercache.cluster_state._holders import sources_among
from hypercache.cluster_state._loss_findings import lost_by_plan
from hypercache.cluster_state.commands import AcceptLoss, EndPlan, MemberLevel
from hypercache.cluster_state.effects import Effect
from hypercache.cluster_state.old_logs import estimated_losses
from hypercache.cluster_state.remotes import covers
from hypercache.cluster_state.sharding import is_numbered, is_ring_store
from hypercache.cluster_state.state import Absence, Loss, LossKind
from hypercache.limits import LOSS_REPORT_SECONDS
from hypercache.releases import COPY_HISTORIES_LEVEL, WAITING_SLOTS_LEVEL
from hypercache.slots import from_bitmap, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from hypercache.cluster_state.commands import Command, ReportKeys
    from hypercache.cluster_state.state import ControlState
    from hypercache.ring import View

LOSS_RECORDS_MAX_COUNT: Final = 32
"""One more record replaces the oldest."""

LOSSES_LEVEL: Final = 5
"""The feature level from which losses are counted. Older entries replay without the rules."""


# Queries


def lineage_of(state: ControlState) -> bytes:
    """Return 8 bytes that identify a cluster and the losses of its databases. From `LOSSES_LEVEL` on, all members agree on them."""
    losses = state.data_losses - state.unmapped_losses
    return xxhash.xxh64_digest(msgspec.msgpack.encode((state.cluster_id, state.lineage_id or state.history, losses)))


def is_lineage_settled(state: ControlState) -> bool:
    """Return False while a member that is back from an outage has yet to report whether it still has its data, in any store."""
    return estimated_losses.is_settled(state) and not any(_is_back(state, each) for each in state.awaited_copies)


def are_losses_counted(state: ControlState, view: View, stores: Collection[str]) -> bool:
    """Return False while a running member has yet to report whether some stores have lost data. ``view`` is the committed one."""
    if not state.absences:
        return True
    if state.feature_level >= COPY_HISTORIES_LEVEL:
        if any(not view.syncing.isdisjoint(view.of(name).acting(state.replicas_of(name))) for name in stores):
            return False
        if any(_is_back(state, each) and any(name in stores for name in each.stores) for each in state.awaited_copies):
            return False
    return estimated_losses.is_settled(state)


def are_losses_estimated(state: ControlState, node_id: int) -> bool:
    """Return True if a member that is out of sync cannot use the history of its slots, because its absence began below level 6."""
    return node_id not in state.absences or not state.absences[node_id].index


def unconfirmed_sources(state: ControlState, running: Iterable[tuple[int, int]]) -> tuple[int, ...]:
    """Return `MemberLevel.unconfirmed` for a node that knows these members and boots to be running."""
    confirmed = sources_among(state, running)
    return tuple(each.node_id for each in state.ring if each.node_id not in confirmed)


def _is_back(state: ControlState, awaited: Loss) -> bool:
    member = state.members.get(awaited.holder)
    return member is not None and member.is_alive and not member.is_in_sync


def _is_database(state: ControlState, name: str) -> bool:
    """Return True if a database number selects a store, so that external replicas copy it."""
    if is_numbered(name):
        return (0 if name == "default" else int(name[2:])) not in state.databases
    return name in state.databases.values()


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
    for each in state.awaited_copies:
        if each.kind is LossKind.WAITING:
            state = _recorded(state, Loss(LossKind.PARTIAL, each.stores, each.slots, index=index, when_ms=when_ms), index - 1)
    return state.losses


def track(before: ControlState, after: ControlState, command: Command, when_ms: int, index: int = 0) -> ControlState:
    """Return the state after the command of an entry, with its losses and its absences updated."""
    if after.feature_level < LOSSES_LEVEL:
        return after
    if before.feature_level < LOSSES_LEVEL:
        members = sorted((each.node_id, each.address) for each in after.members.values())
        after = replace(after, lineage_id=xxhash.xxh64_intdigest(msgspec.msgpack.encode((when_ms, members))) or 1)
    if before.feature_level < COPY_HISTORIES_LEVEL <= after.feature_level:
        return replace(after, absences=_absences(after, after, 0))
    if before.feature_level < LOSSES_LEVEL:
        return after
    if before.stores.keys() - after.stores.keys():
        after = _without_dropped_stores(after)
    if after.ring_version == before.ring_version:
        return after
    if after.feature_level < COPY_HISTORIES_LEVEL:
        return estimated_losses.track(before, after, command)
    absences = _absences(before, after, index)
    if any(not each.index for each in before.absences.values()):
        after = estimated_losses.track(before, after, command)
        outage = {each.node_id for each in after.absences.values() if each.in_outage}
        absences = {node_id: replace(each, in_outage=node_id in outage) for node_id, each in absences.items()}
    return _with_losses(before, replace(after, absences=absences), command, when_ms, index)


def _absences(before: ControlState, after: ControlState, index: int) -> dict[int, Absence]:
    """Return the records of the ring members that are down or out of sync after an entry."""
    ring, absences = [each.node_id for each in after.ring], {}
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
        absences[node_id] = absence
    return absences


def _with_losses(before: ControlState, state: ControlState, command: Command, when_ms: int, index: int) -> ControlState:
    """Record what a change of the ring version has found, and drop the records that have ended."""
    if isinstance(command, AcceptLoss) and state.awaited_copies == before.awaited_copies:
        return _counted(state, (command.name,))
    found: list[tuple[Loss, int]] = []  # each with the index from which an earlier record of its slots is of the same event
    waits = [each for each in state.awaited_copies if each.kind is LossKind.WAITING]
    awaited = [each for each in state.awaited_copies if each.kind is not LossKind.WAITING]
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
    state = replace(
        state,
        losses=tuple(each for each in state.losses if when_ms < each.when_ms + LOSS_REPORT_SECONDS * 1000),
        awaited_copies=(*_joined(each for each in awaited if state.in_ring(each.holder)), *waits),
    )
    if state.feature_level >= WAITING_SLOTS_LEVEL:
        state, lost = elections.follow(before, state)
        since = max((each.index for each in before.absences.values() if _is_awaited(before, each.node_id)), default=index)
        found = [each for each in found if each[0].kind is not LossKind.PARTIAL] + [(each, since) for each in lost]
    stores = {
        name for each, since in found for name in each.stores if is_ring_store(state, name) and _is_new(state, name, each, since)
    }
    for each, since in found:
        state = _recorded(state, replace(each, index=index, when_ms=when_ms), since)
    return _counted(state, stores) if stores else state


def _is_awaited(state: ControlState, node_id: int) -> bool:
    return any((each.kind, each.holder) == (LossKind.WAITING, node_id) for each in state.awaited_copies)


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


def _counted(state: ControlState, stores: Collection[str]) -> ControlState:
    """Count a loss in some stores. It does not count for the standbys and the external replicas that copy none of them."""
    unrelated = dict(state.unrelated_losses)
    for remote in state.remotes.values():
        if not any(covers(state, remote, name) for name in stores):
            unrelated[remote.name] = unrelated.get(remote.name, 0) + 1
    unmapped = state.unmapped_losses + (not any(_is_database(state, name) for name in stores))
    return replace(state, data_losses=state.data_losses + 1, unrelated_losses=unrelated, unmapped_losses=unmapped)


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
