"""Ring views: each slot's primary is its first live replica in the active table; write targets and slot sets."""

import random
from collections.abc import Sequence
from itertools import zip_longest
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.ring import NO_NODE, RingMember, SlotTable, View, changed_slots, difference, moved_slots
from hypercache.slots import SLOTS, flags_of, slots_in

NODES = (1, 2, 3, 4, 5)
SOME_SLOTS = range(0, SLOTS, 61)


def table_of(*nodes: int, length: int = 3, vnodes: int = 16) -> SlotTable:
    return SlotTable.of([RingMember(node, vnodes) for node in nodes], length)


TABLES = (table_of(1, 2, 3), table_of(1, 2, 3, 4, 5), table_of(2, 3, 4, 5), table_of(1, 2, 3, 4, length=2))


def differing(slots: Sequence[int], others: Sequence[int]) -> list[tuple[int | None, int | None]]:
    """Return a few differences between two lists. pytest is slow to diff thousands."""
    return [pair for pair in zip_longest(slots, others) if pair[0] != pair[1]][:5]


node_sets = st.frozensets(st.sampled_from(NODES))
views = st.builds(
    View,
    st.sampled_from(TABLES),
    st.sampled_from((1, 4, 9)),
    node_sets,
    syncing=node_sets,
    pending=st.one_of(st.none(), st.sampled_from(TABLES)),
    version=st.integers(1, 100),
)


@pytest.mark.medium
@given(views, st.integers(1, 5))
@settings(max_examples=60, deadline=None)
def test_primary_is_the_first_eligible_replica(view: View, count: int) -> None:
    owned = view.owned_by(count)
    for slot in SOME_SLOTS:
        order = view.table.lists[slot][:count]
        able = [node for node in order if node in view.live] or [node for node in order if node in view.syncing] or [NO_NODE]
        assert view.primaries_by(count)[slot] == able[0]
        assert owned[slot] == (able[0] == view.own_id)
    unserved = [slot for slot, primary in enumerate(view.primaries_by(count)) if not primary]
    assert differing(view.unserved(count), unserved) == []


@given(views)
@settings(max_examples=20, deadline=None)
def test_primary_lookups_agree(view: View) -> None:
    assert view.primaries == view.primaries_by(view.table.length) == view.primaries_by(view.table.length + 1)
    assert [view.primary(slot) for slot in SOME_SLOTS] == [view.primaries[slot] for slot in SOME_SLOTS]
    assert view.owned == view.owned_by(view.table.length)
    assert len(view.owned) == SLOTS


@pytest.mark.medium
@given(views, st.integers(1, 5))
@settings(max_examples=60, deadline=None)
def test_write_targets_are_the_other_replicas_of_both_tables(view: View, count: int) -> None:
    for slot in SOME_SLOTS:
        now = view.table.lists[slot][:count]
        then = view.pending.lists[slot][:count] if view.pending is not None else ()
        targets = view.targets(slot, count)
        assert len(targets) == len(set(targets))
        assert set(targets) == {*now, *then} - {view.own_id}
        assert targets[: len(set(now) - {view.own_id})] == tuple(node for node in now if node != view.own_id)
        assert view.holders(slot, count) == now
        assert view.newcomers(slot, count) == then
        assert view.holds(slot, count) == (view.own_id in {*now, *then})
    if view.is_uniform(count):
        assert {frozenset(view.targets(slot, count)) for slot in SOME_SLOTS} == {frozenset(view.other_nodes())}


@pytest.mark.medium
@given(views, views)
@settings(max_examples=60, deadline=None)
def test_derived_view_equals_a_fresh_one(first: View, second: View) -> None:
    for count in (1, 2, 3):
        first.targets(0, count)
        first.holders(0, count)
        first.owned_by(count)
    derived = View(
        second.table,
        first.own_id,
        second.live,
        syncing=second.syncing,
        pending=second.pending,
        version=second.version,
        before=first,
    )
    fresh = View(second.table, first.own_id, second.live, syncing=second.syncing, pending=second.pending, version=second.version)
    assert derived.version == second.version
    assert derived.primaries == fresh.primaries
    assert derived.owned == fresh.owned
    assert derived.uniform == fresh.uniform
    for slot in SOME_SLOTS:
        for count in (1, 2, 3):
            assert derived.targets(slot, count) == fresh.targets(slot, count)
            assert derived.holders(slot, count) == fresh.holders(slot, count)
            assert derived.primaries_by(count)[slot] == fresh.primaries_by(count)[slot]


def test_derived_view_reuses_unchanged_results() -> None:
    view = View(TABLES[1], 1, NODES)
    view.targets(0, 3)
    same = View(table_of(1, 2, 3, 4, 5), 1, NODES, version=2, before=view)
    assert same.table is view.table
    assert same.primaries is view.primaries
    assert same.owned is view.owned
    dead = View(TABLES[1], 1, NODES[1:], version=3, before=same)
    assert dead.targets(0, 3) is view.targets(0, 3)
    assert dead.primaries != view.primaries


def test_syncing_node_serves_only_if_no_other_replica_is_live() -> None:
    table = TABLES[1]
    view = View(table, 1, {2, 3}, syncing={1})
    for slot in range(SLOTS):
        order = table.lists[slot]
        others = [node for node in order if node in (2, 3)]
        assert view.primaries[slot] == (others[0] if others else 1 if 1 in order else NO_NODE)


def test_a_slot_whose_replicas_are_all_gone_has_no_primary() -> None:
    table = table_of(1, 2, 3, length=1)
    view = View(table, 1, {1, 2})
    gone = [slot for slot in range(SLOTS) if table.lists[slot] == (3,)]
    assert gone
    assert differing(view.unserved(1), gone) == []
    assert View(table, 1, {1, 2, 3}).unserved(1) == []


def test_a_store_with_fewer_replicas_has_no_primary_that_lacks_its_data() -> None:
    table = TABLES[1]
    view = View(table, 1, {4, 5})
    for slot in range(SLOTS):
        order = table.lists[slot][:2]
        assert view.primaries_by(2)[slot] in (*order, NO_NODE)


def test_view_is_uniform_if_every_node_holds_every_slot() -> None:
    assert View(TABLES[0], 1, NODES).uniform
    assert not View(TABLES[1], 1, NODES).uniform
    assert not View(TABLES[0], 1, NODES, pending=TABLES[1]).uniform
    assert View(TABLES[0], 1, NODES, pending=table_of(1, 2)).uniform
    assert not View(TABLES[0], 1, NODES).is_uniform(2)
    assert View(TABLES[0], 2, NODES).other_nodes() == (1, 3)


@pytest.mark.medium
@given(views, views)
@settings(max_examples=40, deadline=None)
def test_changed_slots_are_those_with_new_replicas_or_a_new_primary(before: View, after: View) -> None:
    def facts(view: View, slot: int) -> Any:
        pending = view.pending or view.table
        return view.table.lists[slot], view.primaries[slot], pending.lists[slot]

    expected = [slot for slot in range(SLOTS) if facts(before, slot) != facts(after, slot)]
    assert differing(list(slots_in(changed_slots(before, after))), expected) == []


@pytest.mark.medium
@given(views, views, st.integers(0, 3))
@settings(max_examples=40, deadline=None)
def test_moved_slots_are_those_with_a_new_primary(before: View, after: View, count: int) -> None:
    old, new = (view.primaries_by(count or view.table.length) for view in (before, after))
    expected = [slot for slot in range(SLOTS) if old[slot] != new[slot]]
    assert differing(list(slots_in(moved_slots(before, after, count))), expected) == []


@pytest.mark.slow
@given(views, st.integers(1, 5), st.sampled_from(NODES))
@settings(max_examples=40, deadline=None)
def test_slot_sets_match_per_slot_lookups(view: View, count: int, other: int) -> None:
    def has(node: int, slot: int) -> bool:
        return node in view.holders(slot, count) or node in view.newcomers(slot, count)

    for found, holds in (
        (view.has(count), lambda slot: view.own_id in view.holders(slot, count)),
        (view.slots_of(count), lambda slot: view.holds(slot, count)),
        (view.shared_with(other, count), lambda slot: has(other, slot) and has(view.own_id, slot)),
        (view.served_by((other, NO_NODE), count), lambda slot: view.primaries_by(count)[slot] in (other, NO_NODE)),
    ):
        assert differing(list(slots_in(found)), list(filter(holds, range(SLOTS)))) == []


def test_unsharded_stores_with_the_same_replicas_share_a_table() -> None:
    table = table_of(1, 2, 3)
    anchored = [table.anchored_at(slot, count) for slot in SOME_SLOTS for count in (3, 4)]
    assert [(each.orders, each.length) for each in anchored] == [((table.lists[s],), c) for s in SOME_SLOTS for c in (3, 4)]
    assert len(set(map(id, anchored))) == len(set(anchored))


@pytest.mark.parametrize("nodes", [5, 11])
def test_slots_are_grouped_by_primary(nodes: int) -> None:
    view = View(table_of(*range(1, nodes + 1)), 1, range(2, nodes + 1))
    some = range(0, SLOTS, 3)
    found = view.by_primary(flags_of(some))
    assert found.keys() == {view.primaries[slot] for slot in some}
    for node, slots in found.items():
        assert differing(list(slots_in(slots)), [slot for slot in some if view.primaries[slot] == node]) == []


def test_table_with_more_than_256_replica_lists() -> None:
    table = table_of(*range(1, 12), vnodes=64)
    assert len(table.orders) > 256
    before, after = View(table, 1, range(1, 12)), View(table, 1, range(2, 12))
    assert list(before.owned) == [order[0] == 1 for order in table.lists]
    assert differing(list(slots_in(moved_slots(before, after))), [slot for slot in range(SLOTS) if before.owned[slot]]) == []
    every = View(table_of(*range(1, 12), vnodes=65), 1, range(1, 12))
    expected = [slot for slot, lists in enumerate(zip(table.lists, every.table.lists, strict=True)) if lists[0] != lists[1]]
    assert differing(list(slots_in(changed_slots(before, every))), expected) == []


def test_a_plan_that_becomes_active_changes_the_slots_that_it_moved() -> None:
    old, new = table_of(1, 2, 3, 4, vnodes=128), table_of(1, 2, 3, 4, 5, vnodes=128)
    pending, active = View(old, 1, NODES, pending=new), View(new, 1, NODES)
    assert differing(list(slots_in(changed_slots(pending, active))), difference(old, new).changed) == []
    assert differing(list(slots_in(changed_slots(View(old, 1, NODES), pending))), difference(old, new).changed) == []


@pytest.mark.parametrize("count", [0, 1, 2])
def test_difference_lists_gained_and_lost_slots_per_node(count: int) -> None:
    rng = random.Random(count)
    members = [RingMember(rng.randrange(1, 1 << 64), rng.randrange(1, 100)) for _ in range(7)]
    before, after = SlotTable.of(members[:6], 3), SlotTable.of(members[1:], 3)
    found = difference(before, after, count)
    pairs = [(old[: count or 3], new[: count or 3]) for old, new in zip(before.lists, after.lists, strict=True)]
    for node in {member.node_id for member in members}:
        gained = tuple(slot for slot, (old, new) in enumerate(pairs) if node in new and node not in old)
        lost = tuple(slot for slot, (old, new) in enumerate(pairs) if node in old and node not in new)
        assert (found.gained.get(node, ()), found.lost.get(node, ())) == (gained, lost)
    assert found.changed == tuple(slot for slot, (old, new) in enumerate(pairs) if old != new)
    assert found.copies == sum(len(slots) for slots in found.gained.values())
    assert found.moved == sum(old[0] != new[0] for old, new in pairs) / SLOTS
    assert difference(before, before).changed == ()
