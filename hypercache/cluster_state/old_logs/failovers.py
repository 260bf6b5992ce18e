"""State transitions for the record of each failover, by which earlier releases recognized stale writes.

A node may discard a write of the failed member only if its own copy includes the history that the replicas agreed on. A copy does
if it took part in the failover, was filled from one that does, or was recovered from the log of one that did. The record does not
follow each slot. It counts the ring members that were out of sync whenever a copy was filled: with fewer of them than a store has
replicas, every slot of that store had a source.

A member that is out of sync takes no part in a failover, and may have stale writes that the failed node itself has lost. So when a
record ends, a `PastFailover` remains until those members have caught up too.

Only feature levels 4 and 5 have these records. They are still applied when an old log is replayed.
"""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state._holders import in_sync
from hypercache.cluster_state.commands import Code, MemberLevel
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.state import FailoverRecord, LogPosition, PastFailover
from hypercache.releases import COPY_HISTORIES_LEVEL, FIRST_COMMITTED_LEVEL

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.commands import Command, ConfirmFailover
    from hypercache.cluster_state.state import ControlState

DECLINES_LEVEL: Final = 5
"""The feature level from which members decline the failovers that they cannot confirm, and past failovers are recorded."""


def confirm(state: ControlState, command: ConfirmFailover) -> Effect:
    """Record that a replica has the agreed history of a failed member, or will not get it."""
    record, replica = state.failovers.get(command.node_id), state.members.get(command.replica)
    if record is None or record.version != command.version:
        return refused(state, Code.STALE, f"that failover of node {command.node_id} is no longer on record")
    if replica is None or replica.boot != command.boot or not replica.may_be_primary:
        return refused(state, Code.STALE, f"node {command.replica} is no longer in sync")
    if command.declines:
        record = replace(record, declined=True)
    elif replica.node_id in record.awaited:
        record = replace(record, awaited=tuple(each for each in record.awaited if each != replica.node_id), confirmed=True)
    if command.logged is not None:
        record = replace(record, logged=tuple(sorted({**dict(record.logged), replica.node_id: command.logged}.items())))
    return Effect(replace(state, failovers={**state.failovers, record.node_id: record}))


def track(before: ControlState, after: ControlState, command: Command) -> ControlState:
    """Return the state after a command with its records added, updated and dropped."""
    if after.feature_level >= COPY_HISTORIES_LEVEL:
        return replace(after, failovers={}, past_failovers={}) if after.failovers or after.past_failovers else after
    if after.feature_level < FIRST_COMMITTED_LEVEL or after.ring_version == before.ring_version:
        return after
    ring = {each.node_id for each in before.ring}
    were, are = ring & in_sync(before), ring & in_sync(after)
    records = dict(before.failovers)
    for node_id in (were - are) & after.members.keys():
        records[node_id] = FailoverRecord(node_id, before.members[node_id].boot, after.ring_version, tuple(sorted(were & are)))
    has_moved = (before.ring, before.layout) != (after.ring, after.layout)
    kept, ended, absent_now = {}, [], len(ring - (were & are))
    for node_id, record in records.items():
        member = after.members.get(node_id)
        if member is None or member.may_be_primary:
            ended.append(record)
            continue
        # The log of a node that was out of sync in a plan may lack slots.
        logged = {node: position for node, position in record.logged if not has_moved or node in were & are}
        filled = are - were
        if isinstance(command, MemberLevel) and command.node_id in filled:
            position = logged.pop(command.node_id, None)
            if position is not None and command.has_log:
                # The files of a later boot all follow that position, and a snapshot may replace the earlier ones.
                logged[command.node_id] = position if position.boot == command.boot else LogPosition(command.boot)
                filled = set()
        # A failed member that is back serves the slots of which no replica is in sync, and those writes are not stale.
        needs_source = filled or has_moved or record.awaited or may_serve(after, node_id)
        absent = max(record.absent, absent_now) if needs_source else record.absent
        awaited = tuple(each for each in record.awaited if each in are)
        if (awaited or record.confirmed) and (absent < len(ring) or not needs_source):
            kept[node_id] = replace(record, awaited=awaited, logged=tuple(sorted(logged.items())), absent=absent)
    absent = absent_now if are - were or has_moved else 0
    past = _past_failovers(after, ended, absent) if absent < len(ring) else {}
    return replace(after, failovers=kept, past_failovers=past)


def _past_failovers(state: ControlState, ended: Iterable[FailoverRecord], absent: int) -> dict[int, PastFailover]:
    """Add the records that have ended, and drop what no longer applies. ``absent`` is 0 unless a copy has needed a source."""
    if state.feature_level < DECLINES_LEVEL:
        return {}
    unsynced = tuple(sorted(node_id for node_id, each in state.members.items() if each.may_vote and not each.may_be_primary))
    past = dict(state.past_failovers)
    for record in ended:
        # A member can catch up before all confirmations are committed.
        if record.is_agreed or not record.declined:
            earlier = past.get(record.node_id, record)
            past[record.node_id] = PastFailover(record.node_id, unsynced, max(record.absent, earlier.absent))
    updated = (
        PastFailover(each.node_id, tuple(node for node in each.holders if node in unsynced), max(each.absent, absent))
        for each in past.values()
        if each.node_id in state.members or each.node_id in state.removed
    )
    return {each.node_id: each for each in updated if each.holders and each.absent < state.longest_list()}


def may_serve(state: ControlState, node_id: int) -> bool:
    """Return True if a member would be the primary of a slot that has no replica in sync."""
    return state.members[node_id].is_alive and state.in_ring(node_id)
