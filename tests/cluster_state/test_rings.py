"""Applying ring entries (consistency.md, rules 2, 6 and 12)."""

import msgspec
import pytest

from hypercache.cluster_state._limits import PLAN_MAX_BYTES
from hypercache.cluster_state.apply import apply_configuration
from hypercache.cluster_state.commands import (
    BeginPlan,
    Code,
    CreateStore,
    DropStore,
    EndPlan,
    FoundCluster,
    MemberLevel,
    RemoveMember,
    SetMemberState,
    SetUser,
    SetWeight,
    UpdateMember,
)
from hypercache.cluster_state.plans import PlanData, decode_plan, encode_plan, target_of
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind, RingMember
from hypercache.errors import MalformedMessageError
from hypercache.limits import VNODES_COUNT, VNODES_MAX_COUNT
from tests.cluster_state.plane import CLUSTER, Plane, founded, node


def ring(*nodes: int, **weights: int) -> tuple[RingMember, ...]:
    return tuple(RingMember(each, weights.get(f"n{each}", VNODES_COUNT)) for each in nodes)


def begin(*nodes: int) -> BeginPlan:
    return BeginPlan("why", encode_plan(PlanData(ring(*nodes))))


def planned(*nodes: int, of: int = 3) -> tuple[Plane, int]:
    """Return a cluster of `of` nodes with a pending plan, and the plan's index."""
    plane = founded(of)
    assert plane.code(begin(*nodes)) is Code.OK
    return plane, plane.index


# Founding


def test_founder_holds_all_slots_and_is_in_sync() -> None:
    plane = Plane()
    assert plane.code(FoundCluster(CLUSTER, node(1, vnodes=64), 2)) is Code.OK
    assert plane.state.ring == (RingMember(1, 64),)
    assert plane.state.members[1].is_in_sync
    assert plane.state.replicas == 2
    assert (plane.state.in_ring(1), plane.state.in_ring(2)) == (True, False)


@pytest.mark.parametrize("wrong", [FoundCluster(CLUSTER, node(1), 0), FoundCluster(CLUSTER, node(1), 17)], ids=str)
def test_founding_with_an_invalid_replica_count_is_refused(wrong: FoundCluster) -> None:
    assert Plane().code(wrong) is Code.INVALID


def test_a_founder_without_a_weight_founds_nothing() -> None:
    assert Plane().code(FoundCluster(CLUSTER, node(1, vnodes=0))) is Code.INVALID


def test_repeated_founding_does_not_mark_the_new_boot_in_sync() -> None:
    plane = founded()
    plane.apply(FoundCluster(CLUSTER, node(1, boot=2), 5))
    assert not plane.state.members[1].is_in_sync
    assert plane.state.replicas == 3


def test_a_node_that_joins_has_no_slots_before_a_plan_gives_it_some() -> None:
    plane = founded(3)
    assert plane.state.ring == ring(1)


# Sync state (rule 6)


def test_in_sync_mark_applies_to_one_boot() -> None:
    plane = founded(2)
    assert not plane.state.members[2].is_in_sync
    assert plane.code(MemberLevel(2, 1)) is Code.OK
    assert plane.state.members[2].is_in_sync
    after = plane.state
    assert plane.code(MemberLevel(2, 1)) is Code.OK
    assert plane.state is after
    plane.apply(node(2, boot=2))
    assert not plane.state.members[2].is_in_sync
    assert plane.code(MemberLevel(2, 1)) is Code.STALE
    assert plane.code(MemberLevel(9, 1)) is Code.UNKNOWN


def test_member_that_lost_its_log_is_out_of_sync_even_with_the_same_boot() -> None:
    plane = founded(2)
    plane.apply(MemberLevel(2, 1))
    plane.state = apply_configuration(plane.state, (1,), (2,))
    plane.apply(node(2, boot=2, fresh=True))
    assert plane.state.members[2].state is MemberState.REJOINING
    assert plane.code(MemberLevel(2, 1)) is Code.STALE
    plane.state = apply_configuration(plane.state, (1,), ())
    plane.apply(node(2, boot=1, fresh=True))
    assert (plane.state.members[2].boot, plane.state.members[2].is_in_sync) == (1, False)


@pytest.mark.parametrize(
    ("state", "level", "lives", "primary"),
    [
        (MemberState.UP, True, True, True),
        (MemberState.UP, False, True, False),
        (MemberState.JOINING, True, True, False),
        (MemberState.LEAVING, True, True, True),
        (MemberState.LEAVING, False, True, False),
        (MemberState.DOWN, True, False, False),
        (MemberState.REJOINING, True, False, False),
    ],
)
def test_only_in_sync_members_that_are_up_or_leaving_may_be_primary(
    state: MemberState, level: bool, lives: bool, primary: bool
) -> None:
    member = Member(2, "a:1", state=state, boot=4, synced_boot=4 if level else 3)
    assert (member.is_alive, member.may_be_primary) == (lives, primary)


def test_node_without_a_boot_is_never_in_sync() -> None:
    assert not Member(2, "a:1", boot=0, synced_boot=0).is_in_sync


# Weights


def test_set_weight_changes_the_member_but_not_the_ring() -> None:
    plane = founded(2)
    assert plane.code(SetWeight(2, 64)) is Code.OK
    assert plane.state.members[2].vnodes == 64
    assert plane.code(SetWeight(2, 0)) is Code.OK
    assert plane.state.members[2].vnodes == 0
    assert plane.state.ring == ring(1), "a plan moves data, no weight does"


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (SetWeight(9, 1), Code.UNKNOWN),
        (SetWeight(2, -1), Code.INVALID),
        (SetWeight(2, VNODES_MAX_COUNT + 1), Code.INVALID),
        (SetWeight(2, VNODES_MAX_COUNT), Code.OK),
        (SetWeight(2, 0, said=True), Code.INVALID),
        (SetWeight(3, 1), Code.INVALID),
        (SetWeight(4, 1), Code.INVALID),
    ],
    ids=str,
)
def test_weights_are_validated(command: SetWeight, code: Code) -> None:
    plane = founded(2)
    plane.apply(node(3, node_type=NodeKind.PROXY))
    plane.apply(node(4, extended=False, boot=0))
    assert plane.code(command) is code


def test_last_data_node_cannot_be_drained_or_leave() -> None:
    plane = founded(3)
    plane.apply(node(4, node_type=NodeKind.STORAGE))
    plane.apply(SetWeight(1, 0))
    plane.apply(SetMemberState(2, MemberState.LEAVING))
    assert plane.code(SetWeight(3, 0)) is Code.LAST
    assert plane.code(SetMemberState(3, MemberState.LEAVING)) is Code.LAST
    assert plane.code(SetWeight(1, 1)) is Code.OK
    assert plane.code(SetWeight(3, 0)) is Code.OK


def test_operator_weight_survives_a_restart_but_not_a_changed_setting() -> None:
    plane = founded(2)
    plane.apply(SetWeight(2, 0))
    plane.apply(node(2, boot=2, vnodes=0))
    plane.apply(node(2, boot=2, vnodes=VNODES_COUNT))
    assert plane.code(SetWeight(2, VNODES_COUNT, said=True)) is Code.OK
    assert plane.state.members[2].vnodes == 0
    assert plane.code(SetWeight(2, 32, said=True)) is Code.OK
    assert (plane.state.members[2].vnodes, plane.state.members[2].configured_vnodes) == (32, 32)
    plane.apply(node(2, boot=3, vnodes=16))
    assert plane.state.members[2].vnodes == 16


def test_member_has_no_weight_until_it_announces_one() -> None:
    plane = founded()
    plane.apply(node(2, vnodes=0))
    assert plane.state.members[2].vnodes == 0
    plane.apply(SetWeight(2, 128, said=True))
    assert plane.state.members[2].vnodes == 128


def test_rejoining_member_keeps_its_weight() -> None:
    plane = founded(2)
    plane.apply(SetWeight(2, 7))
    plane.apply(node(2, boot=1, fresh=True, vnodes=0))
    assert (plane.state.members[2].vnodes, plane.state.members[2].configured_vnodes) == (7, VNODES_COUNT)


@pytest.mark.parametrize("vnodes", [-1, VNODES_MAX_COUNT + 1])
def test_node_with_an_invalid_weight_is_refused(vnodes: int) -> None:
    assert founded().code(node(2, vnodes=vnodes)) is Code.INVALID


# Plans (rule 12)


def test_completed_plan_makes_its_target_the_ring() -> None:
    plane, index = planned(1, 2, 3)
    assert target_of(plane.state) == ring(1, 2, 3)
    assert plane.state.ring == ring(1)
    assert plane.code(EndPlan(index, done=True, level=((2, 1), (3, 1)))) is Code.OK
    assert (plane.state.ring, plane.state.plan) == (ring(1, 2, 3), None)
    assert [plane.state.members[each].is_in_sync for each in (1, 2, 3)] == [True, True, True]


def test_aborted_plan_leaves_the_ring_unchanged() -> None:
    plane, index = planned(1, 2)
    assert plane.code(EndPlan(index, done=False, level=((2, 1),))) is Code.OK
    assert (plane.state.ring, plane.state.plan) == (ring(1), None)
    assert not plane.state.members[2].is_in_sync


def test_plan_does_not_complete_if_a_synced_member_restarted() -> None:
    plane, index = planned(1, 2)
    plane.apply(node(2, boot=2))
    assert plane.code(EndPlan(index, done=True, level=((1, 1), (2, 1)))) is Code.STALE
    assert plane.code(EndPlan(index, done=True, level=((1, 1), (2, 2)))) is Code.OK


def test_plan_does_not_complete_if_a_target_member_was_removed() -> None:
    plane, index = planned(1, 2)
    plane.apply(RemoveMember(2))
    assert plane.code(EndPlan(index, done=True)) is Code.STALE
    assert plane.code(EndPlan(index, done=False)) is Code.OK


@pytest.mark.parametrize(
    ("target", "code"),
    [
        (ring(1, 2), Code.OK),
        (ring(1, 9), Code.UNKNOWN),
        (ring(1, 4), Code.UNKNOWN),
        (ring(1, 5), Code.UNKNOWN),
        ((), Code.INVALID),
        (ring(2, 1), Code.INVALID),
        (ring(1, 1), Code.INVALID),
        (ring(1, 2, n2=0), Code.INVALID),
        (ring(1, 2, n2=VNODES_MAX_COUNT + 1), Code.INVALID),
    ],
    ids=str,
)
def test_plan_targets_are_validated(target: tuple[RingMember, ...], code: Code) -> None:
    plane = founded(3)
    plane.apply(node(4, node_type=NodeKind.PROXY))
    plane.apply(node(5, extended=False, boot=0))
    assert plane.code(BeginPlan("why", encode_plan(PlanData(target)))) is code


@pytest.mark.parametrize(
    "wrong",
    [
        BeginPlan("why", b""),
        BeginPlan("why", b"\xc1"),
        BeginPlan("why", bytes(PLAN_MAX_BYTES + 1)),
        msgspec.structs.replace(begin(1), reason="x" * 256),
    ],
    ids=["nothing", "damaged", "too long", "long reason"],
)
def test_malformed_plan_is_refused(wrong: BeginPlan) -> None:
    assert founded().code(wrong) is Code.INVALID


@pytest.mark.parametrize("data", [b"", b"\xc1", encode_plan(PlanData(ring(1)))[:-1], encode_plan(PlanData(()))], ids=repr)
def test_decoding_a_damaged_plan_raises(data: bytes) -> None:
    with pytest.raises(MalformedMessageError):
        decode_plan(data)


def test_removed_member_stays_in_the_ring_until_a_plan_moves_its_slots() -> None:
    plane, index = planned(1, 2)
    plane.apply(EndPlan(index, done=True))
    plane.apply(RemoveMember(2))
    assert plane.state.ring == ring(1, 2)
    assert plane.code(begin(1)) is Code.OK
    assert plane.code(EndPlan(plane.index, done=True)) is Code.OK
    assert plane.state.ring == ring(1)


# View numbers (rule 2)


def test_ring_version_grows_only_if_primaries_or_replica_lists_change() -> None:
    plane = founded(2)

    def grows(*commands: object) -> bool:
        before = plane.state.ring_version
        for command in commands:
            assert plane.code(command) is Code.OK  # type: ignore[arg-type]
        assert plane.state.ring_version <= before + len(commands)
        return plane.state.ring_version == before + len(commands)

    assert grows(SetMemberState(2, MemberState.UP), SetMemberState(2, MemberState.DOWN), SetMemberState(2, MemberState.UP))
    assert grows(MemberLevel(2, 1))
    assert grows(node(2, boot=2))
    assert grows(begin(1, 2))
    assert grows(EndPlan(plane.index, done=True))
    assert grows(UpdateMember(2, address="b:1"))
    assert grows(CreateStore("wide", "async", 5))
    assert not grows(CreateStore("narrow", "async", 2))
    assert grows(DropStore("wide"))
    assert not grows(SetWeight(2, 64))
    assert not grows(SetUser("ada", b""))
    assert not grows(UpdateMember(2, client_address="c:1"))
    assert not grows(SetMemberState(2, MemberState.UP, "again"))


def test_lists_are_as_long_as_the_largest_number_of_replicas() -> None:
    plane = Plane()
    plane.apply(FoundCluster(CLUSTER, node(1), 2))
    assert plane.state.longest_list() == 2
    plane.apply(CreateStore("wide", "async", 5))
    plane.apply(CreateStore("usual", "async"))
    plane.apply(CreateStore("bank", "raft"))
    assert plane.state.longest_list() == 5
    assert [plane.state.replicas_of(name) for name in ("wide", "usual", "default")] == [5, 2, 2]


def test_a_state_without_a_cluster_has_no_ring_and_no_plan() -> None:
    assert ControlState().ring == ()
    assert target_of(ControlState()) is None
