"""The record of former rings, which members of 0.7.0 read and old logs build."""

import pytest

from hypercache.cluster_state.commands import (
    BeginPlan,
    Code,
    CreateStore,
    DropStore,
    EndPlan,
    ForgetRings,
    FoundCluster,
    RaiseFeatureLevel,
    RemoveMember,
    ReportAnySlot,
    ReportUnsaved,
    SetMemberState,
)
from hypercache.cluster_state.old_logs.former_rings import FORMER_RINGS_MAX_COUNT
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.state import Level, MemberState, RingMember
from tests.cluster_state.plane import CLUSTER, Plane, node


class Rings(Plane):
    """Four members, of which three are in the ring, without former rings."""

    def __init__(self, level: int = 5) -> None:
        super().__init__()
        self.run(FoundCluster(CLUSTER, node(1), feature_level=level), *(node(each) for each in (2, 3, 4)))
        self.plan((1, 2, 3))
        self.forget()

    def run(self, *commands) -> None:
        assert [self.code(each) for each in commands] == [Code.OK] * len(commands)

    def plan(self, nodes, *, done: bool = True, vnodes: int = 8) -> None:
        self.run(BeginPlan("", encode_plan(PlanData(tuple(RingMember(each, vnodes) for each in nodes)))))
        self.run(EndPlan(self.index, done=done))

    def forget(self) -> None:
        self.run(ForgetRings(tuple(each.version for each in self.state.former_rings)))

    def former(self) -> list[list[int]]:
        return [[each.node_id for each in former.ring] for former in self.state.former_rings if former.length]

    def with_any_slot(self) -> list[int]:
        return [each.node_id for former in self.state.former_rings if not former.length for each in former.ring]


@pytest.mark.parametrize(("done", "former"), [(True, [1, 2, 3]), (False, [1, 2, 4])])
def test_the_end_of_a_plan_records_the_ring_that_is_not_active(done: bool, former: list[int]) -> None:
    rings = Rings()
    rings.plan((1, 2, 4), done=done)
    assert rings.former() == [former]


def test_a_record_that_was_extended_after_the_reports_stays() -> None:
    rings = Rings()
    rings.run(node(5))
    command = ForgetRings((rings.state.former_rings[0].version,))
    rings.run(node(6), command)
    assert rings.with_any_slot() == [5, 6]


def test_the_members_of_rings_beyond_the_limit_may_have_any_slot() -> None:
    rings = Rings()
    for vnodes in range(10, 12 + FORMER_RINGS_MAX_COUNT):
        rings.plan((1, 2, 3), vnodes=vnodes)
    assert len(rings.former()) == FORMER_RINGS_MAX_COUNT
    assert rings.with_any_slot() == [1, 2, 3]


def test_a_restart_concerns_the_members_that_run() -> None:
    rings = Rings()
    rings.run(SetMemberState(3, MemberState.DOWN), SetMemberState(4, MemberState.DOWN), node(3, boot=2))
    assert rings.with_any_slot() == [1, 2, 3]


def test_the_return_of_a_member_concerns_those_to_which_it_may_send_by_a_forgotten_ring() -> None:
    rings = Rings()
    rings.run(SetMemberState(3, MemberState.DOWN))
    rings.plan((1, 2, 4), done=False)
    rings.forget()
    rings.run(SetMemberState(3, MemberState.UP))
    assert 4 in rings.with_any_slot()


def test_a_report_of_any_slot_ends_with_the_boot_but_its_keys_count_until_they_are_dropped() -> None:
    rings = Rings()
    rings.run(ReportAnySlot(2), ReportAnySlot(3), ReportAnySlot(4), RemoveMember(4))
    assert rings.state.any_slot_takers == (2, 3)
    assert not rings.state.former_rings
    rings.run(node(2, boot=2))
    assert rings.state.any_slot_takers == (3,)
    assert 2 in rings.with_any_slot()


def test_shorter_replica_lists_concern_all_members() -> None:
    rings = Rings()
    rings.run(CreateStore("wide", Level.ASYNC, replicas=5), DropStore("wide"))
    assert rings.with_any_slot() == [1, 2, 3, 4]


def test_a_base_peer_concerns_all_members_also_after_its_removal() -> None:
    rings = Rings()
    rings.run(node(9, extended=False, boot=0))
    rings.run(RemoveMember(9))
    assert rings.with_any_slot() == [1, 2, 3, 4]


def test_nothing_is_recorded_below_level_5_and_its_raise_concerns_all_members() -> None:
    rings = Rings(level=4)
    rings.plan((1, 2, 4))
    rings.run(node(2, boot=2), ReportAnySlot(2))
    assert not (rings.state.former_rings or rings.state.any_slot_takers)
    rings.run(RaiseFeatureLevel(5, tuple((each.node_id, each.boot, 0) for each in rings.state.members.values())))
    assert rings.with_any_slot() == [1, 2, 3, 4]


def test_the_records_end_at_level_8() -> None:
    rings = Rings(level=7)
    rings.plan((1, 2, 4))
    rings.run(ReportAnySlot(2), ReportUnsaved(2, 1000))
    assert rings.state.members[2].unsaved_since_ms == 1000
    rings.run(RaiseFeatureLevel(8, tuple((each.node_id, each.boot, 0) for each in rings.state.members.values())))
    rings.plan((1, 2, 3))
    assert not (rings.state.former_rings or rings.state.any_slot_takers or rings.state.members[2].unsaved_since_ms)
