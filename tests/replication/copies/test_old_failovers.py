"""A failover record from below level 6 decides whether the failed node's old copy is replaced or merged."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import RaiseFeatureLevel
from hypercache.cluster_state.state import ControlState, FailoverRecord, LogPosition, Member, MemberState, RingMember
from hypercache.replication._copies.rule import Copy
from hypercache.replication._copies.starting_data import StartingData
from hypercache.replication._copies.store_copies import StoreCopies
from hypercache.replication._copies.table import SlotCopies
from hypercache.slots import ALL_SLOTS

AGREED = FailoverRecord(3, 1, 9, (), confirmed=True, logged=((1, LogPosition(1)), (2, LogPosition(1))), absent=1)


def first_copy(node_id: int, record: FailoverRecord | None, *, has_data: bool = True, skipped: int = 0) -> Copy:
    """Return the history with which a node begins after the raise, if node 3 has failed before it."""
    members = {each: Member(each, "", state=MemberState.UP, boot=1, synced_boot=1) for each in (1, 2, 3)}
    members[3] = replace(members[3], state=MemberState.DOWN)
    ring, failovers = tuple(RingMember(each, 1) for each in members), {} if record is None else {3: record}
    before = ControlState(members=members, ring=ring, voters=(1, 2, 3), ring_version=9, feature_level=5, failovers=failovers)
    after = apply(before, RaiseFeatureLevel(6, tuple((each, 1, 0) for each in members)), 20, 0).state
    store = SimpleNamespace(name="default", nonempty_slots=lambda: ALL_SLOTS if has_data else 0)
    keyspace: Any = SimpleNamespace(undefined={}, stores={"default": store})
    placement: Any = SimpleNamespace(view=SimpleNamespace(has=lambda _: ALL_SLOTS), count=3, held=ALL_SLOTS)
    data, copies = StartingData(keyspace, 5), StoreCopies(SlotCopies(), placement)
    data.load(None, has_queue=False)  # type: ignore[arg-type]
    data.follow_raise(before, replace(after, ring_version=after.ring_version + skipped), node_id)
    if node_id != 3:
        after = replace(after, absences={})
    data.begin(copies, ["default"], after, members[node_id])
    return copies.table.at(0)


def test_a_survivor_replaces_the_failed_copy_but_not_another_survivor() -> None:
    primary = first_copy(1, AGREED).elected(12)
    assert primary.replaces(first_copy(3, AGREED))
    assert not primary.replaces(first_copy(2, AGREED))


@pytest.mark.parametrize(
    ("record", "options"),
    [
        (None, {}),
        (replace(AGREED, awaited=(2,)), {}),
        (replace(AGREED, logged=AGREED.logged[1:]), {}),
        (replace(AGREED, absent=3), {}),
        (AGREED, {"has_data": False}),
        (AGREED, {"skipped": 1}),
    ],
    ids=["no record", "not agreed", "not in its log", "no source", "lost files", "snapshot"],
)
def test_the_failed_copy_is_merged_without_that_proof(record: FailoverRecord | None, options: dict[str, Any]) -> None:
    assert not first_copy(1, record, **options).elected(12).replaces(first_copy(3, record))
