"""A node's ring view, derived from the cluster state."""

from typing import Any

import msgspec
import pytest

from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.state import (
    ControlState,
    Layout,
    Level,
    Member,
    MemberState,
    NodeKind,
    Plan,
    RingMember,
    StoreDefinition,
)
from hypercache.replication.ring_view import RingView
from hypercache.ring import NO_NODE, SlotTable, View
from hypercache.slots import SLOTS

BOOT = 7


def member(node_id: int, state: MemberState = MemberState.UP, synced_boot: int = BOOT, **fields: Any) -> Member:
    fields.setdefault("boot", BOOT)
    return Member(node_id, f"10.0.0.{node_id}:7379", state=state, synced_boot=synced_boot, **fields)


def ring_of(*nodes: int) -> tuple[RingMember, ...]:
    return tuple(RingMember(node, 128) for node in nodes)


def state_of(*members: Member, version: int = 1, **fields: Any) -> ControlState:
    fields.setdefault("ring", ring_of(*(each.node_id for each in members)))
    return ControlState(
        cluster_id=1, version=version, ring_version=version, members={each.node_id: each for each in members}, **fields
    )


def then(state: ControlState, *members: Member, **fields: Any) -> ControlState:
    """Return the next state, with the given members replaced."""
    changed = {**state.members, **{each.node_id: each for each in members}}
    return msgspec.structs.replace(state, members=changed, ring_version=state.ring_version + 1, **fields)


def differing(slots: set[int], others: set[int]) -> list[int]:
    """Return a few slots that are in only one set. pytest is slow to diff thousands."""
    return sorted(slots ^ others)[:5]


FIVE = state_of(*map(member, (1, 2, 3, 4, 5)))


def served_counts(state: ControlState) -> dict[int, int]:
    ring = RingView(1, BOOT)
    ring.applied(state)
    return {node: count for node in (NO_NODE, *state.members) if (count := ring.served_by(node, state).bit_count())}


def test_slots_count_only_in_the_stores_that_are_in_use() -> None:
    state = then(FIVE, layout=Layout(("default",)), replicas=1, stores={"bank": StoreDefinition("bank", Level.RAFT)})
    [(primary, count)] = served_counts(state).items()
    assert count == SLOTS
    assert served_counts(then(state, member(primary, MemberState.DOWN))) == {NO_NODE: SLOTS}
    state = then(state, member(primary % 5 + 1, MemberState.DOWN))
    assert served_counts(state) == {primary: SLOTS}
    assert 0 < served_counts(then(state, used_stores=("db1",)))[NO_NODE] < SLOTS


def test_no_slot_has_a_primary_before_the_first_state() -> None:
    ring = RingView(1, BOOT)
    assert ring.served_by(NO_NODE, ControlState()).bit_count() == SLOTS
    assert set(ring.view.primaries) == {NO_NODE}
    assert not any(ring.view.owned)
    assert ring.view_of(3) == 0


def test_table_follows_the_committed_ring_and_the_largest_replica_count() -> None:
    ring = RingView(1, BOOT)
    ring.applied(FIVE)
    assert ring.view.table == SlotTable.of(ring_of(1, 2, 3, 4, 5), 3)
    assert ring.view.version == 1
    ring.applied(then(FIVE, stores={"s": StoreDefinition("s", Level.ASYNC, replicas=4)}))
    assert ring.view.table.length == 4


def test_slots_of_a_down_member_fail_over_to_the_next_replica() -> None:
    ring = RingView(1, BOOT)
    ring.applied(FIVE)
    before = ring.view
    ring.applied(then(FIVE, member(2, MemberState.DOWN)))
    assert ring.view.table is before.table
    for slot in range(SLOTS):
        order = before.table.lists[slot]
        assert before.primaries[slot] == order[0]
        assert ring.view.primaries[slot] == (order[1] if order[0] == 2 else order[0])


def test_out_of_sync_member_is_not_primary_while_another_replica_is_up() -> None:
    ring = RingView(1, BOOT)
    returned = then(FIVE, member(2, synced_boot=BOOT - 1))
    ring.applied(returned)
    assert 2 not in ring.view.primaries
    alone = then(returned, *(member(node, MemberState.DOWN) for node in (1, 3, 4, 5)))
    ring.applied(alone)
    own_slots = {slot for slot in range(SLOTS) if 2 in ring.view.table.lists[slot]}
    assert differing({slot for slot in range(SLOTS) if ring.view.primaries[slot] == 2}, own_slots) == []
    assert len(ring.view.unserved(3)) == SLOTS - len(own_slots)


def test_base_peers_and_members_outside_of_the_ring_hold_no_slot() -> None:
    ring = RingView(1, BOOT)
    others = (member(6, extended=False), member(7, node_type=NodeKind.PROXY), member(8))
    ring.applied(state_of(*map(member, (1, 2)), *others, ring=ring_of(1, 2)))
    assert {node for order in ring.view.table.orders for node in order} == {1, 2}
    assert set(ring.view.primaries) == {1, 2}
    assert ring.view.other_nodes() == (2,)


def test_pending_table_becomes_active_when_the_plan_ends() -> None:
    ring = RingView(1, BOOT)
    plan = Plan(9, "a node joins", encode_plan(PlanData(ring_of(1, 2, 3, 4, 5, 6))))
    ring.applied(FIVE)
    planned = then(FIVE, member(6, synced_boot=0), plan=plan)
    ring.applied(planned)
    pending = ring.view.pending
    assert pending == SlotTable.of(ring_of(1, 2, 3, 4, 5, 6), 3)
    assert ring.view.table == SlotTable.of(ring_of(1, 2, 3, 4, 5), 3)
    ring.applied(then(planned, member(6), plan=None, ring=ring_of(1, 2, 3, 4, 5, 6)))
    assert ring.view.table is pending
    assert ring.view.pending is None


def test_slot_view_number_is_the_version_that_last_changed_its_replicas_or_primary() -> None:
    ring = RingView(1, BOOT)
    ring.applied(FIVE)
    assert {ring.view_of(slot) for slot in range(SLOTS)} == {1}
    down = then(FIVE, member(2, MemberState.DOWN))
    ring.applied(down)
    of_two = {slot for slot in range(SLOTS) if ring.view.table.lists[slot][0] == 2}
    assert differing({slot for slot in range(SLOTS) if ring.view_of(slot) == 2}, of_two) == []
    moved = then(down, msgspec.structs.replace(member(3), address="10.1.1.1:1"))
    ring.applied(moved)
    assert differing({slot for slot in range(SLOTS) if ring.view_of(slot) == 3}, set()) == []
    plan = Plan(9, "out", encode_plan(PlanData(ring_of(1, 3, 4, 5))))
    ring.applied(then(moved, plan=plan))
    touched = {slot for slot in range(SLOTS) if 2 in ring.view.table.lists[slot]}
    assert differing({slot for slot in range(SLOTS) if ring.view_of(slot) == 4}, touched) == []


def test_skipped_versions_change_every_slot_view() -> None:
    ring = RingView(1, BOOT)
    ring.applied(FIVE)
    ring.applied(msgspec.structs.replace(FIVE, ring_version=5))
    assert {ring.view_of(slot) for slot in range(SLOTS)} == {5}


def test_subscribers_are_notified_after_the_view_is_updated() -> None:
    ring = RingView(1, BOOT)
    changes: list[tuple[str, View, View]] = []

    def on_change(what: str, old: View, new: View) -> None:
        assert ring.view is new
        changes.append((what, old, new))

    ring.changed.append(lambda old, new: on_change("changed", old, new))
    ring.changing.append(lambda old, new: on_change("changing", old, new))
    first = ring.view
    ring.applied(FIVE)
    second = ring.view
    assert changes == [("changing", first, second), ("changed", first, second)]
    ring.applied(msgspec.structs.replace(FIVE, version=99))
    assert len(changes) == 2


def test_restarted_node_is_not_primary_before_its_boot_is_committed() -> None:
    ring = RingView(1, BOOT + 1)
    ring.applied(FIVE)
    assert not any(ring.view.owned)
    assert 1 in ring.view.syncing
    ring.applied(then(FIVE, member(1, boot=BOOT + 1, synced_boot=BOOT + 1)))
    assert any(ring.view.owned)


@pytest.mark.parametrize("known", [{"state": MemberState.DOWN}, {"synced_boot": BOOT - 1}], ids=["down", "not level"])
def test_restarted_node_does_not_assume_it_is_the_last_replica_from_a_stale_state(known: dict[str, Any]) -> None:
    others_missing = then(FIVE, *(member(node_id, **known) for node_id in range(2, 6)))
    ring = RingView(1, BOOT + 1)
    ring.applied(others_missing)
    assert not any(ring.view.owned)
    assert NO_NODE not in ring.view.primaries
    ring.applied(then(others_missing, member(1, boot=BOOT + 1, synced_boot=BOOT)))
    assert any(ring.view.owned)


def test_founder_owns_all_slots_until_the_first_state() -> None:
    ring = RingView(1, BOOT)
    ring.begin_alone()
    assert all(ring.view.owned)
    ring.applied(FIVE)
    assert not all(ring.view.owned)
