"""The count of data losses, on the state machine."""

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.commands import (
    AcceptLoss,
    BeginPlan,
    ChangeRemote,
    CreateStore,
    EndPlan,
    FoundCluster,
    MemberLevel,
    RaiseFeatureLevel,
    RemoveMember,
    SetMemberState,
)
from hypercache.cluster_state.losses import lineage_of
from hypercache.cluster_state.old_logs.estimated_losses import is_settled
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.recovery import recovered_state
from hypercache.cluster_state.remotes import hold_reason
from hypercache.cluster_state.state import Level, Loss, LossKind, MemberState, Remote, RingMember, Role
from hypercache.slots import SLOTS, flags_of, from_bitmap, to_bitmap
from tests.cluster_state.plane import CLUSTER, Plane, node


class Ring(Plane):
    """A cluster whose nodes are all in the ring and in sync."""

    def __init__(self, size, level=5, zones=1):
        super().__init__()
        self.zones = zones
        ids = range(1, size + 1)
        self.do(FoundCluster(CLUSTER, node(1), feature_level=level), *map(node, ids[1:]))
        self.mark(MemberState.UP, *ids)
        self.begin_plan(*ids)
        self.end_plan(*ids)

    @property
    def losses(self):
        return self.state.data_losses

    def boot(self, node_id):
        return self.state.members[node_id].boot

    def do(self, *commands):
        for command in commands:
            assert self.apply(command).outcome.ok

    def mark(self, state, *ids):
        self.do(*(SetMemberState(each, state) for each in ids))

    def restart(self, *ids):
        self.do(*(node(each, boot=self.boot(each) + 1) for each in ids))
        self.mark(MemberState.UP, *ids)

    def sync(self, *ids, **report):
        self.do(*(MemberLevel(each, self.boot(each), **report) for each in ids))

    def begin_plan(self, *ids):
        self.do(BeginPlan("test", encode_plan(PlanData(tuple(RingMember(each, 128, each % self.zones) for each in ids)))))

    def end_plan(self, *ids):
        self.do(EndPlan(self.state.plan.index, done=bool(ids), level=tuple((each, self.boot(each)) for each in ids)))


@pytest.mark.parametrize(
    ("size", "restarted", "losses"), [(1, 1, 1), (2, 1, 0), (2, 2, 1), (3, 2, 0), (3, 3, 1), (9, 2, 0), (9, 3, 1)]
)
def test_the_first_node_in_sync_counts_a_restart_of_as_many_nodes_as_a_slot_has_copies(size, restarted, losses):
    ring, ids = Ring(size), range(1, restarted + 1)
    ring.restart(*ids)
    for each in ids:
        ring.sync(each)
        assert ring.losses == losses
    assert ring.state.absences == {}


@pytest.mark.parametrize(("level", "losses"), [("async", 1), ("quorum", 1), ("raft", 0)])
def test_the_store_with_the_fewest_replicas_decides(level, losses):
    ring = Ring(3)
    ring.do(CreateStore("few", "async"))
    few = replace(ring.state.stores["few"], level=Level(level), replicas=1)
    ring.state = replace(ring.state, stores={"few": few})
    ring.restart(2)
    ring.sync(2)
    assert ring.losses == losses


@pytest.mark.parametrize(("restarted", "losses"), [((1, 4, 7, 2, 5, 8), 0), ((1, 2, 3), 1)])
def test_a_loss_needs_a_node_of_each_zone(restarted, losses):
    ring = Ring(9, zones=3)
    ring.restart(*restarted)
    ring.sync(*restarted)
    assert ring.losses == losses


def test_a_source_whose_restart_is_not_committed_yet_does_not_count():
    ring = Ring(3)
    ring.restart(1, 2)
    ring.sync(1, unconfirmed=(1, 2, 3))
    assert ring.losses == 1


def test_nodes_that_stepped_down_return_with_their_data():
    ring = Ring(3)
    ring.sync(1, 2, level=False)
    ring.restart(1, 2, 3, 1)
    ring.sync(1, 2, 3, data_since=1)
    assert ring.losses == 0


@pytest.mark.parametrize(("unconfirmed", "losses"), [((1, 2), 0), ((1, 2, 3), 1)])
def test_a_node_that_stepped_down_is_a_source_while_it_runs(unconfirmed, losses):
    ring = Ring(3)
    ring.restart(1, 2)
    ring.sync(3, level=False)
    ring.sync(1, unconfirmed=unconfirmed)
    assert ring.losses == losses


def test_the_log_of_a_boot_that_never_caught_up_is_not_enough():
    ring = Ring(1)
    ring.restart(1, 1)
    ring.sync(1, data_since=2)
    assert ring.losses == 1


def test_a_node_that_is_admitted_again_has_lost_its_data():
    ring = Ring(3)
    ring.do(CreateStore("single", "async", replicas=1), node(2, fresh=True))
    ring.sync(2, data_since=1)
    assert ring.losses == 1
    ring.mark(MemberState.UP, 2)
    assert ring.losses == 1


def test_the_node_with_the_most_recent_copy_may_report_last():
    ring = Ring(2)
    ring.restart(1)
    ring.sync(1, data_since=1, unconfirmed=(1, 2))
    ring.restart(2)
    assert (ring.losses, is_settled(ring.state)) == (0, False)
    ring.sync(2)
    assert (ring.losses, is_settled(ring.state)) == (1, True)


def test_a_node_that_a_plan_began_to_replace_has_outdated_data():
    ring = Ring(5)
    ring.mark(MemberState.DOWN, 1)
    ring.begin_plan(2, 3, 4, 5)
    ring.mark(MemberState.DOWN, 2, 3)
    ring.end_plan()
    ring.restart(1)
    ring.sync(1, data_since=1)
    assert ring.losses == 1


def test_a_node_may_be_late_after_a_restart_of_the_cluster():
    ring = Ring(3)
    ring.restart(1, 2)
    ring.mark(MemberState.DOWN, 3)
    ring.sync(1, 2, data_since=1)
    assert is_settled(ring.state)
    ring.begin_plan(1, 2)
    ring.restart(3)
    ring.end_plan()
    ring.sync(3, data_since=1)
    assert ring.losses == 0


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize(("failed", "losses"), [(2, 0), (3, 1)])
def test_a_plan_that_continues_without_all_copies_counts(failed, losses, is_removed):
    ring, dead, others = Ring(7), range(1, failed + 1), range(failed + 1, 8)
    ring.mark(MemberState.DOWN, *dead)
    if is_removed:
        ring.do(*map(RemoveMember, dead))
    ring.begin_plan(*others)
    assert ring.losses == 0
    ring.end_plan(*others)
    assert (ring.losses, ring.state.absences) == (losses, {})


def test_nodes_that_return_from_a_partition_have_their_data():
    ring = Ring(7)
    ring.mark(MemberState.DOWN, 1, 2, 3)
    ring.sync(1, 2, level=False)
    ring.mark(MemberState.UP, 1, 2, 3)
    ring.sync(1, 2)
    assert (ring.losses, ring.state.absences) == (0, {})


def test_an_accepted_loss_and_a_recovery_count():
    ring = Ring(3)
    ring.do(CreateStore("safe", "quorum"))
    lineages = {lineage_of(ring.state)}
    assert not ring.apply(AcceptLoss("unknown")).outcome.ok
    ring.do(AcceptLoss("safe"))
    recovered = recovered_state(ring.state, 1, index=99, history=5)
    assert (ring.losses, recovered.data_losses) == (1, 2)
    assert len(lineages | {lineage_of(ring.state), lineage_of(recovered)}) == 3


def test_clusters_with_the_same_id_and_members_differ_in_lineage():
    one, other = Plane(), Plane()
    other.when_ms += 1
    for each in (one, other):
        each.apply(FoundCluster(CLUSTER, node(1), feature_level=5))
    assert lineage_of(one.state) != lineage_of(other.state)
    assert len(lineage_of(one.state)) == 8


def test_members_agree_from_level_5_on_whatever_release_wrote_their_snapshots():
    ring = Ring(3, level=4)
    ring.restart(1, 2, 3)
    ring.sync(1, 2)
    for state in (ring.state, recovered_state(ring.state, 1, index=99, history=5)):
        assert (state.data_losses, state.lineage_id, state.absences) == (0, 0, {})
    other = Plane(replace(ring.state, history=0))
    other.index, other.when_ms = ring.index, ring.when_ms
    for each in (ring, other):
        assert each.apply(RaiseFeatureLevel(5, ((1, 2, 0), (2, 2, 0), (3, 2, 0)))).outcome.ok
        each.apply(MemberLevel(3, 2))
    assert (lineage_of(other.state), ring.losses) == (lineage_of(ring.state), 0)


# Feature level 6


def test_a_restart_at_level_6_is_no_loss_without_a_finding():
    ring = Ring(3, level=6)
    ring.restart(1, 2, 3)
    ring.sync(1, 2, 3)
    assert (ring.losses, ring.state.absences) == (0, {})


def test_an_absence_from_before_level_6_is_still_estimated():
    ring = Ring(1)
    ring.restart(1)
    ring.do(RaiseFeatureLevel(6, ((1, 2, 0),)))
    ring.sync(1)
    ring.restart(1)
    ring.sync(1)
    assert ring.losses == 1


@pytest.mark.parametrize(("later", "losses"), [([1], 1), ([1, 2], 2)])
def test_a_holder_counts_a_loss_only_for_slots_that_were_not_recorded_during_its_absence(later, losses):
    ring = Ring(3, level=6)
    ring.restart(1, 2)
    for node_id, slots in ((1, [1]), (2, later)):
        ring.sync(node_id, findings=(Loss(LossKind.TOTAL, ("default",), to_bitmap(flags_of(slots))),))
    assert (ring.losses, [from_bitmap(each.slots) for each in ring.state.losses]) == (losses, [flags_of(later)])


def test_a_second_loss_of_the_same_slots_counts_again():
    ring = Ring(1, level=6)
    for _ in range(2):
        ring.restart(1)
        ring.sync(1, findings=(Loss(LossKind.TOTAL, ("default",), to_bitmap(flags_of([0, SLOTS - 1]))),))
    assert ring.losses == 2


@pytest.mark.parametrize(("is_removed", "kind"), [(False, LossKind.PARTIAL), (True, LossKind.TOTAL)])
def test_a_plan_loses_only_the_stores_whose_holders_are_all_dead(is_removed, kind):
    ring = Ring(4, level=6)
    ring.do(CreateStore("single", "async", replicas=1))
    ring.mark(MemberState.DOWN, 1)
    if is_removed:
        ring.do(RemoveMember(1))
    before = lineage_of(ring.state)
    ring.begin_plan(2, 3, 4)
    ring.end_plan(2, 3, 4)
    assert [(each.kind, each.stores) for each in ring.state.losses] == [(kind, ("single",))]
    assert (ring.losses, lineage_of(ring.state)) == (1, before)


def test_an_accepted_loss_of_a_quorum_store_does_not_hold_a_standby():
    ring, remote = Ring(3, level=6), Remote("dr", 1, Role.SOURCE, ())
    ring.do(CreateStore("safe", "quorum"), ChangeRemote("dr", None, remote), AcceptLoss("safe"))
    assert (ring.losses, hold_reason(ring.state, remote)) == (1, "")
    assert hold_reason(recovered_state(ring.state, 1, index=99, history=5), remote)
    ring.do(ChangeRemote("dr", remote, None))
    assert ring.state.unrelated_losses == {}


@pytest.mark.parametrize(("kind", "losses"), [(LossKind.UNCHECKED, 0), (LossKind.BEHIND, 1)])
@pytest.mark.parametrize("is_raised", [False, True])
def test_the_record_of_an_awaited_holder_ends_with_its_return_or_with_the_raise_to_level_8(kind, losses, is_raised):
    ring = Ring(3, level=7)
    ring.restart(1, 2)
    ring.sync(1, findings=(Loss(kind, ("default",), to_bitmap(flags_of([1])), holder=2),))
    assert [each.holder for each in ring.state.awaited_copies] == [2]
    if is_raised:
        ring.do(RaiseFeatureLevel(8, tuple((each, ring.boot(each), 0) for each in (1, 2, 3))))
    else:
        ring.sync(2)
    assert (ring.state.awaited_copies, ring.losses) == ((), losses * is_raised)
