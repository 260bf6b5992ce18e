"""Chooses the copy of a slot that counts, after all its holders have ceased to be in sync (docs/internals/replication.md).

The entry that takes the mark from a slot's last holder records that the slot waits for each of its holders. Each of them reports
the rank of its copy when it is up. A slot is served only while half of its holders are in sync, so the half that has left last has
every committed write. The first of these that is still intact wins. Otherwise the highest rank wins when all have reported.

The other holders then replace their copies by the winner's, and the wait ends when any holder is in sync. While a slot waits only
for holders that are down, a node gets in sync without it. Such a node loses its mark again if another one wins.

All numbered stores wait, because the cluster state learns only after a store's first write that it is in use.
"""

from collections import defaultdict
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state._holders import Holders, in_sync, ring_stores, tables_of
from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.sharding import anchor_slot, is_ring_store, stores_in_use
from hypercache.cluster_state.state import Claim, Loss, LossKind
from hypercache.releases import WAITING_SLOTS_LEVEL
from hypercache.slots import from_bitmap, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from hypercache.cluster_state.commands import ReportCopies, ReportStored
    from hypercache.cluster_state.state import Absence, ControlState, Rank

_LOSSES: Final = {Claim.EMPTY: LossKind.TOTAL, Claim.DATED: LossKind.PARTIAL}
"""What is recorded if the winner has such a claim. Undated copies are merged, and lose nothing unless a holder is given up."""

_Records = dict[Loss, int]
"""The waits of one store: each without its stores and slots, and those slots as a slot set."""

_Groups = dict[tuple[str, ...], _Records]
"""The same for stores that are alike. An entry then costs no more for 16 databases than for one."""


# Queries


def winners(state: ControlState) -> dict[str, dict[int, int]]:
    """Return, by store and holder, the waiting slots whose election the holder has won."""
    return _by_store({names: _won(records) for names, records in _groups(state).items()})


def undated_wins(state: ControlState, node_id: int, store: str) -> int:
    """Return the slots of a store that a holder has won with an undated copy. It must merge those of the other holders."""
    return _by_holder(_undated(_won(_records_of(state, store)))).get(node_id, 0)


def awaited(state: ControlState) -> dict[str, dict[int, int]]:
    """Return, by store and holder, the slots that wait for the holder: for its report, or for its copy if it has won."""
    return _by_store({names: _won(records) | _unreported(records) for names, records in _groups(state).items()})


def due_reports(state: ControlState, node_id: int) -> list[tuple[str, int, int]]:
    """Return what a holder has yet to report: each store, its slots, and their `Loss.intact_boot`."""
    if not any(each.holder == node_id and each.rank is None for each in state.awaited_copies):
        return []
    unreported = ((names, *each) for names, records in _groups(state).items() for each in _unreported(records).items())
    return [(name, slots, key.intact_boot) for names, key, slots in unreported if key.holder == node_id for name in names]


def is_stored_report_due(state: ControlState, node_id: int) -> bool:
    """Return whether an absence waits for a member's ReportStored. While a slot waits, no report would cover it."""
    if state.feature_level < WAITING_SLOTS_LEVEL or state.awaited_copies:
        return False
    is_lacking = any(not each.is_superseded and node_id not in each.stored_by for each in state.absences.values())
    return is_lacking and node_id in in_sync(state)


def awaited_holders(state: ControlState, may_start_empty: Callable[[str], bool]) -> set[int]:
    """Return the members that must stay in the ring however long they are down, because slots wait for them."""
    waits = (each for each in state.awaited_copies if each.kind is LossKind.WAITING)
    return {each.holder for each in waits if not all(map(may_start_empty, each.stores))}


def _won(records: _Records) -> _Records:
    """Return the records of the winners, each with the slots that it has won."""
    unreported, taken, won = _union(slots for key, slots in records.items() if key.rank is None), 0, {}
    for rank, _, key in sorted(((key.rank, key.holder, key) for key in records if key.rank is not None), key=_order, reverse=True):
        if slots := without(records[key], taken if rank.claim is Claim.INTACT else taken | unreported):
            won[key] = slots
        taken |= records[key]
    return won


def _undated(records: _Records) -> _Records:
    return {key: slots for key, slots in records.items() if key.rank is not None and key.rank.claim is Claim.UNDATED}


def _order(entry: tuple[Rank, int, Loss]) -> tuple[Rank, int]:
    return entry[0], entry[1]


def _unreported(records: _Records) -> _Records:
    """Return the records without a report, each with its slots that have no winner."""
    decided = _union(_won(records).values())
    return {key: some for key, slots in records.items() if key.rank is None and (some := without(slots, decided))}


# Commands


def report(state: ControlState, command: ReportCopies) -> Effect:
    """Record the ranks of a holder's copies."""
    if command.version != state.ring_version:
        return refused(state, Code.STALE, f"ring version {command.version} is outdated")
    groups = _groups(state, *(each.stores for each in command.copies))
    for each in command.copies:
        for records in (records for names, records in groups.items() if names[0] in each.stores):
            slots = from_bitmap(each.slots) & _union(_unreported(records).values())
            if command.is_emptied:
                records |= {key: without(some, slots) for key, some in records.items()}
                _add(records, Loss(LossKind.WAITING, (), holder=command.node_id, rank=each.rank), slots)
                continue
            for key in [key for key in records if key.holder == command.node_id and key.rank is None]:
                # A copy that is not intact does not become so when the winner's has replaced it.
                is_intact = each.rank is not None and each.rank.claim is Claim.INTACT
                _move(records, key, replace(key, rank=each.rank, intact_boot=key.intact_boot if is_intact else 0), slots)
    return Effect(replace(_with_records(state, groups), ring_version=state.ring_version + 1))


def report_stored(state: ControlState, command: ReportStored) -> Effect:
    """Record a primary's report. With those of all members in sync, the storage tier supersedes the copies of the absent ones."""
    if command.version != state.ring_version:
        return refused(state, Code.STALE, f"ring version {command.version} is outdated")
    if not is_stored_report_due(state, command.node_id):
        return Effect(state)
    absences = {}
    for node_id, each in state.absences.items():
        stored_by = {*each.stored_by, command.node_id}
        is_superseded = each.is_superseded or stored_by >= in_sync(state)
        absences[node_id] = replace(each, stored_by=tuple(sorted(stored_by)), is_superseded=is_superseded)
    return Effect(replace(state, absences=absences))


def end_wait(state: ControlState, store: str) -> Effect | None:
    """Let a store's election end without the holders that are down. Return None if none of its slots waits for one.

    The store ``default`` stands for the numbered stores that are not in use too.
    """
    unused = set(ring_stores(state)) - stores_in_use(state) if store == "default" else ()
    accepted = {store, *unused}
    groups, has_ended = _groups(state, accepted), False
    for records in (records for names, records in groups.items() if names[0] in accepted):
        absent = {key: slots for key, slots in _unreported(records).items() if not state.members[key.holder].is_alive}
        records |= {key: without(records[key], slots) for key, slots in absent.items()}
        has_ended |= bool(absent)
    return Effect(replace(_with_records(state, groups), ring_version=state.ring_version + 1)) if has_ended else None


# The steps of each entry


def decide(before: ControlState, after: ControlState) -> ControlState:
    """Return the state after a command, without outdated reports, and without the marks of the holders that must catch up."""
    if after is before or not any(each.kind is LossKind.WAITING for each in after.awaited_copies):
        return after
    groups, earlier = _groups(after, *(each.stores for each in before.awaited_copies)), winners(before)
    for records in groups.values():
        _follow_members(records, before, after)
    marked = {node_id for node_id, each in after.members.items() if each.is_in_sync}
    table_of, losers = tables_of(after), set()
    for (name, *_), records in groups.items():
        for winner, slots in _by_holder(_won(records)).items():
            if new := without(slots, earlier.get(name, {}).get(winner, 0)):
                table, count = table_of(name), after.replicas_of(name)
                # A winner merges only while it is not in sync.
                must_merge = new & _by_holder(_undated(_won(records))).get(winner, 0)
                others = marked if must_merge else marked - {winner}
                losers |= {node_id for node_id in others if new & table.slots_with(node_id, count)}
    members = {node_id: replace(each, synced_boot=0) if node_id in losers else each for node_id, each in after.members.items()}
    return replace(_with_records(after, groups), members=members)


def _follow_members(records: _Records, before: ControlState, after: ControlState) -> None:
    """Drop the records of the holders that have left. If one that has reported fails, all holders of its slots report again."""
    void = 0
    for key in list(records):
        old, new = before.members.get(key.holder), after.members.get(key.holder)
        has_left = new is None or not (new.is_alive or after.in_ring(key.holder))
        is_readmitted = old is not None and new is not None and old.since_index != new.since_index
        if key.rank is not None and (old is None or new is None or is_readmitted or not new.is_alive or new.boot != old.boot):
            void |= records[key]
        if has_left:
            del records[key]
        elif is_readmitted:
            # It may reuse boot numbers.
            _move(records, key, replace(key, intact_boot=0), records[key])
    for key in [key for key in records if key.rank is not None and void]:
        _move(records, key, replace(key, rank=None), void)


def follow(before: ControlState, after: ControlState) -> tuple[ControlState, list[Loss]]:
    """Return the state with its waits updated after a change of the absences, and the possible losses of those that have ended."""
    all_stores, left = ring_stores(after, after.databases_count), after.absences.keys() - before.absences.keys()
    may_begin = bool(left) and len(after.absences) >= min(len(after.ring), *map(after.replicas_of, all_stores))
    if not (may_begin or before.awaited_copies):
        return after, []
    groups, lost = _groups(after, all_stores, *(each.stores for each in before.awaited_copies)), {}
    table_of = tables_of(after)
    for names, records in groups.items():
        holders = Holders(table_of(names[0]), after.replicas_of(names[0]))
        lost[names] = _end_waits(records, _records_of(before, names[0]), holders.held_by(in_sync(after)))
        if may_begin:
            _begin_waits(records, after, holders, left)
    return _with_records(after, groups), _as_losses(lost)


def _end_waits(records: _Records, earlier: _Records, served: int) -> _Records:
    """Drop the records of the slots that have a winner and a holder in sync. Return the possible losses since ``earlier``."""
    partial, held = Loss(LossKind.PARTIAL, ()), _by_holder(records)
    lost = {partial: without(_union(earlier.values()), _union(records.values()))}
    given_up = _union(without(slots, held.get(key.holder, 0)) for key, slots in _unreported(earlier).items())
    won = _won(records)
    _add(lost, partial, given_up & _union(_undated(won).values()))
    for winner, slots in won.items():
        if winner.rank is not None and (kind := _LOSSES.get(winner.rank.claim)):
            _add(lost, Loss(kind, ()), slots & served)
    if ended := served & _union(won.values()):
        records |= {key: without(some, ended) for key, some in records.items()}
    return lost


def _begin_waits(records: _Records, state: ControlState, holders: Holders, left: Collection[int]) -> None:
    """Add the records of the slots whose last holders in sync were among the members that have just ``left``."""
    # The holders that were in sync during a wait have never had those slots.
    waiting = _union(records.values())
    for (node_id, is_latest), slots in _orphaned(holders, state.absences, left).items():
        key = Loss(LossKind.WAITING, (), holder=node_id, intact_boot=state.absences[node_id].boot if is_latest else 0)
        _add(records, key, without(slots, waiting) if node_id in state.members else 0)


def _orphaned(holders: Holders, absences: Mapping[int, Absence], left: Collection[int]) -> dict[tuple[int, bool], int]:
    """Return the slots that have just lost their last holder in sync, by each holder and whether it is in the last half."""
    orders = holders.table.orders
    chosen: dict[tuple[int, bool], list[bool]] = defaultdict(lambda: [False] * len(orders))
    for number, order in enumerate(orders):
        nodes = order[: holders.copies]
        if all(each in absences for each in nodes) and any(each in left for each in nodes):
            for node_id in nodes:
                remaining = sum(absences[each].index > absences[node_id].index for each in nodes)
                chosen[node_id, 2 * remaining < len(nodes)][number] = True
    return {key: holders.table.slots_where(lists) for key, lists in sorted(chosen.items())}


# The records by store


def _groups(state: ControlState, *others: Collection[str]) -> _Groups:
    """Group the stores that wait or are in ``others`` by their holders, their records, and the ``others`` that have them."""
    parts: dict[str, list[int]] = defaultdict(list)
    for number, names in enumerate((*(each.stores for each in state.awaited_copies), *others)):
        for name in names:
            parts[name].append(number)
    alike: dict[object, list[str]] = defaultdict(list)
    for name in sorted(each for each in parts if is_ring_store(state, each)):
        anchor = anchor_slot(state.layout, name) if name in state.layout.unsharded else None
        alike[state.replicas_of(name), anchor, *parts[name]].append(name)
    return {tuple(names): _records_of(state, names[0]) for names in alike.values()}


def _records_of(state: ControlState, store: str) -> _Records:
    waits = (each for each in state.awaited_copies if each.kind is LossKind.WAITING and store in each.stores)
    return {replace(each, stores=(), slots=b""): from_bitmap(each.slots) for each in waits}


def _by_store(groups: _Groups) -> dict[str, dict[int, int]]:
    """Return the slots by store and holder."""
    return {name: slots for names, records in groups.items() for name, slots in dict.fromkeys(names, _by_holder(records)).items()}


def _with_records(state: ControlState, groups: _Groups) -> ControlState:
    others = (each for each in state.awaited_copies if each.kind is not LossKind.WAITING)
    return replace(state, awaited_copies=(*others, *_as_losses(groups)))


def _as_losses(groups: _Groups) -> list[Loss]:
    """Join the equal records of all groups."""
    joined: dict[tuple[Loss, int], list[str]] = defaultdict(list)
    for names, records in groups.items():
        for key, slots in records.items():
            if slots:
                joined[key, slots] += names
    return [replace(key, stores=tuple(sorted(names)), slots=to_bitmap(slots)) for (key, slots), names in joined.items()]


def _by_holder(records: _Records) -> dict[int, int]:
    found: dict[int, int] = {}
    for key, slots in records.items():
        found[key.holder] = found.get(key.holder, 0) | slots
    return found


def _move(records: _Records, old: Loss, new: Loss, slots: int) -> None:
    """Give those of some slots that have one record another one."""
    moved = records[old] & slots
    records[old] ^= moved
    _add(records, new, moved)


def _add(records: _Records, key: Loss, slots: int) -> None:
    records[key] = records.get(key, 0) | slots


def _union(slot_sets: Iterable[int]) -> int:
    return reduce(or_, slot_sets, 0)
