"""Decides which slots must wait for a holder, after all their holders have ceased to be in sync (docs/internals/replication.md).

The entry that takes the mark from a slot's last holder records that the slot waits for each of its holders. So the wait begins
before any of them can get in sync again. The holders then merge their copies as usual. Each one's record ends when it is in sync.

A slot is served only while half of its holders are in sync. So the half that has left last has every committed write. If one of
these returns *intact*, with all the data that it had, the whole wait ends. If the wait ends in any other way, writes may be lost.

A wait that is ended early *abandons* the copies of the remaining holders. They are replaced, and not merged, when they return.
"""

from collections import defaultdict
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state._holders import by_holders, ring_stores_in_use, tables_of
from hypercache.cluster_state.commands import Code, MemberLevel
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.state import Loss, LossKind
from hypercache.slots import ALL_SLOTS, from_bitmap, to_bitmap, without

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from hypercache.cluster_state._holders import Holders
    from hypercache.cluster_state.commands import Command, StartEmpty
    from hypercache.cluster_state.state import Absence, ControlState

ELECTION_KINDS: Final = (LossKind.WAITING, LossKind.ABANDONED)

_Records = dict[Loss, int]
"""The records of one store: each without its stores and slots, and those slots as a slot set."""


def awaited_holders(state: ControlState, may_start_empty: Callable[[str], bool]) -> set[int]:
    """Return the members that must stay in the ring however long they are down, because slots wait for them."""
    waits = (each for each in state.awaited_copies if each.kind is LossKind.WAITING)
    return {each.holder for each in waits if not all(map(may_start_empty, each.stores))}


def end_wait(state: ControlState, store: str, slots: int = ALL_SLOTS) -> Effect | None:
    """Let some slots of a store be served without the holders that they wait for. Return None if none of them waits."""
    by_store = _by_store(state.awaited_copies)
    records = by_store[store]
    if not _waiting(records) & slots:
        return None
    for key, waiting in list(records.items()):
        if key.kind is LossKind.WAITING:
            records[key] = without(waiting, slots)
            _add(records, Loss(LossKind.ABANDONED, (), holder=key.holder, version=state.ring_version), waiting & slots)
    return Effect(replace(_with_records(state, by_store), ring_version=state.ring_version + 1))


def start_empty(state: ControlState, command: StartEmpty) -> Effect:
    """End the wait of slots that their primary has emptied."""
    ended = end_wait(state, command.name, from_bitmap(command.slots)) if command.version == state.ring_version else None
    return ended or refused(state, Code.STALE, f"ring version {command.version} is outdated")


def follow(before: ControlState, after: ControlState, command: Command) -> tuple[ControlState, list[Loss]]:
    """Return the state with its waits updated after a change of the absences, and the possible losses of those that have ended."""
    by_store, existing, lost = _by_store(after.awaited_copies), ring_stores_in_use(after), {}
    holders = {each.holder for each in after.awaited_copies if each.kind in ELECTION_KINDS}
    returned = {node_id for node_id in holders if _has_returned(before, after, node_id)}
    intact = {node_id for node_id in returned if _is_intact(before, after, command, node_id)}
    for name, earlier in _by_store(before.awaited_copies).items():
        complete = _union(slots for key, slots in earlier.items() if key.is_latest and key.holder in intact)
        by_store[name] = {
            key: without(slots, complete) if key.kind is LossKind.WAITING else slots
            for key, slots in by_store[name].items()
            if key.holder not in returned
        }
        if name in existing:
            lost[name] = {Loss(LossKind.PARTIAL, ()): without(_waiting(earlier), complete | _waiting(by_store[name]))}
    _begin_waits(by_store, after, after.absences.keys() - before.absences.keys())
    for records in by_store.values():
        # A slot that is served lacks no committed write of an absent holder, or its loss is recorded.
        waiting = _waiting(records)
        records |= {key: slots & waiting for key, slots in records.items() if key.kind is LossKind.BEHIND}
    return _with_records(after, by_store), _as_losses(lost)


def _has_returned(before: ControlState, after: ControlState, node_id: int) -> bool:
    """Return True if a holder has nothing more to give: it is in sync, has handed its slots over, or was removed."""
    if node_id not in after.members:
        return True
    if after.in_ring(node_id):
        return node_id not in after.absences
    return before.in_ring(node_id) and after.members[node_id].is_alive


def _is_intact(before: ControlState, after: ControlState, command: Command, node_id: int) -> bool:
    """Return True if a holder that has just returned has kept the data of the boot in which it was last in sync."""
    if node_id not in before.absences or node_id not in after.members:
        return False
    data_since = command.data_since if isinstance(command, MemberLevel) and command.node_id == node_id else 0
    return (data_since or after.members[node_id].boot) <= before.absences[node_id].boot


def _begin_waits(by_store: defaultdict[str, _Records], state: ControlState, left: Collection[int]) -> None:
    """Add the records of the slots whose last holders in sync were among the members that have just ``left``."""
    names = sorted(ring_stores_in_use(state))
    if not left or len(state.absences) < min(len(state.ring), *map(state.replicas_of, names)):
        return
    for holders, stores in by_holders(state, names, tables_of(state)).items():
        found = _orphaned(holders, state.absences, left)
        for records in (by_store[name] for name in stores):
            # The holders that were in sync during a wait never had its missing writes.
            incomplete = _waiting(records)
            for (node_id, is_latest), slots in found.items() if found else ():
                abandoned = (some for key, some in records.items() if (key.kind, key.holder) == (LossKind.ABANDONED, node_id))
                awaited = without(slots, _union(abandoned)) if node_id in state.members else 0
                _add(records, Loss(LossKind.WAITING, (), holder=node_id), awaited & incomplete)
                _add(records, Loss(LossKind.WAITING, (), holder=node_id, is_latest=is_latest), without(awaited, incomplete))


def _orphaned(holders: Holders, absences: Mapping[int, Absence], left: Collection[int]) -> dict[tuple[int, bool], int]:
    """Return the slots that have just lost their last holder in sync, by each holder and its `Loss.is_latest`."""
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


def _by_store(losses: Iterable[Loss]) -> defaultdict[str, _Records]:
    by_store: defaultdict[str, _Records] = defaultdict(dict)
    for each in losses:
        key, slots = replace(each, stores=(), slots=b""), from_bitmap(each.slots)
        for name in each.stores if slots else ():
            _add(by_store[name], key, slots)
    return by_store


def _with_records(state: ControlState, by_store: Mapping[str, _Records]) -> ControlState:
    unchecked = (each for each in state.awaited_copies if not each.slots)
    return replace(state, awaited_copies=(*unchecked, *_as_losses(by_store)))


def _as_losses(by_store: Mapping[str, _Records]) -> list[Loss]:
    """Join the equal records of all stores."""
    names: dict[tuple[Loss, int], list[str]] = {}
    for name, records in sorted(by_store.items()):
        for key, slots in records.items():
            if slots:
                names.setdefault((key, slots), []).append(name)
    return [replace(key, stores=tuple(stores), slots=to_bitmap(slots)) for (key, slots), stores in names.items()]


def _add(records: _Records, key: Loss, slots: int) -> None:
    records[key] = records.get(key, 0) | slots


def _waiting(records: _Records) -> int:
    return _union(slots for key, slots in records.items() if key.kind is LossKind.WAITING)


def _union(slot_sets: Iterable[int]) -> int:
    return reduce(or_, slot_sets, 0)
