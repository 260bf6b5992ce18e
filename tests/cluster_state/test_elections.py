"""Which slots wait for a holder, and which copy wins, on the state machine."""

import pytest

from hypercache.cluster_state import elections
from hypercache.cluster_state._holders import in_sync
from hypercache.cluster_state.commands import (
    AcceptLoss,
    Code,
    CreateStore,
    DropStore,
    EndPlan,
    MemberLevel,
    RemoveMember,
    ReportCopies,
    ReportDatabases,
    ReportKeys,
    ReportStored,
)
from hypercache.cluster_state.elections import awaited_holders
from hypercache.cluster_state.recovery import recovered_state
from hypercache.cluster_state.ring_actions import RingView, next_ring_action
from hypercache.cluster_state.sharding import numbered_stores
from hypercache.cluster_state.state import Claim, Loss, LossKind, MemberState, Rank, Sharding, decode_state, encode_state
from hypercache.slots import ALL_SLOTS, to_bitmap
from tests.cluster_state.plane import node
from tests.cluster_state.test_losses import Ring

pytestmark = pytest.mark.few_slots
DATED = Rank(Claim.DATED, 5, is_whole=True)


def ring_of(size=3):
    return Ring(size, level=8)


def awaited(ring, store="default"):
    return set(elections.awaited(ring.state).get(store, ()))


def winners(ring):
    return set(elections.winners(ring.state).get("default", ()))


def kinds(ring):
    return [each.kind for each in ring.state.losses]


def outage(*order, away=3, ring=None):
    """Return three nodes that have ceased to be in sync in some order. One is down, and the others have restarted."""
    ring = ring or ring_of()
    for each in order:
        if each == away:
            ring.mark(MemberState.DOWN, each)
        else:
            ring.restart(each)
    return ring


def report(ring, *ids, rank=DATED, data_since=99):
    """Make the reports that are due, as `Candidacy` does. By default the nodes have lost their last writes."""
    for node_id in ids:
        copies = tuple(
            Loss(LossKind.WAITING, (name,), to_bitmap(slots), rank=Rank(Claim.INTACT) if data_since <= boot else rank)
            for name, slots, boot in elections.due_reports(ring.state, node_id)
        )
        ring.do(ReportCopies(node_id, copies, ring.state.ring_version))


def wait_for_third(ring, rank=DATED):
    """Let the nodes 1 and 2 report copies that are not intact, and get in sync without the slots."""
    report(ring, 1, 2, rank=rank)
    ring.sync(1, 2)
    return ring


def test_the_wait_begins_with_the_entry_that_takes_the_last_mark():
    ring = outage(1, 2)
    assert not ring.state.awaited_copies
    ring.mark(MemberState.DOWN, 3)
    assert awaited(ring) == {1, 2, 3}
    assert decode_state(encode_state(ring.state)) == ring.state


@pytest.mark.parametrize("order", [(1, 2, 3), (1, 3, 2), (3, 1, 2), (3, 2, 1)])
@pytest.mark.parametrize("reports", [(1, 2), (2, 1)])
def test_two_intact_nodes_of_three_never_wait_for_the_third(order, reports):
    ring = outage(*order)
    report(ring, *reports, data_since=1)
    ring.sync(*winners(ring))
    assert (awaited(ring), ring.losses) == (set(), 0)


@pytest.mark.parametrize(("order", "since", "losses"), [((1, 2, 3), 1, 0), ((3, 1, 2), 1, 1), ((1, 2, 3), 2, 1)])
def test_nodes_that_are_not_intact_wait_for_the_third_and_only_its_latest_intact_copy_rules_out_a_loss(order, since, losses):
    ring = wait_for_third(outage(*order))
    assert (awaited(ring), ring.losses) == ({3}, 0)
    ring.restart(3)
    report(ring, 3, data_since=since)
    assert (winners(ring), in_sync(ring.state)) == ({3}, set())
    ring.sync(3)
    assert (awaited(ring), ring.losses) == (set(), losses)


@pytest.mark.parametrize("best", [Rank(Claim.DATED, 6), Rank(Claim.DATED, 5, is_whole=True, position=1)])
def test_the_latest_epoch_wins_and_then_the_latest_position(best):
    ring = outage(1, 2, 3, away=None)
    report(ring, 1, rank=best)
    report(ring, 2, 3)
    assert winners(ring) == {1}


def test_an_intact_node_that_left_while_the_slots_were_served_does_not_end_the_wait():
    ring = outage(1, 2, 3)
    report(ring, 1, data_since=1)
    report(ring, 2)
    assert awaited(ring) == {3}


def test_nodes_that_were_in_sync_only_during_a_wait_do_not_end_it():
    ring = wait_for_third(outage(1, 2, 3))
    ring.restart(1, 2)
    report(ring, 1, 2, data_since=2)
    assert (awaited(ring), winners(ring)) == ({3}, set())


def test_a_node_that_is_admitted_again_is_not_intact():
    ring = outage(3, 1)
    ring.do(node(2, fresh=True))
    report(ring, 1)
    report(ring, 2, data_since=1)
    assert (awaited(ring), winners(ring)) == ({3}, set())


def test_a_node_that_is_still_joining_loses_its_mark_too():
    ring = outage(1, 3)
    ring.do(node(2, fresh=True))
    wait_for_third(ring)
    ring.restart(3)
    report(ring, 3, data_since=1)
    assert not ring.state.members[2].is_in_sync


def test_if_the_winner_fails_the_slots_wait_for_it_and_a_replaced_copy_has_not_become_intact():
    ring = outage(1, 2, 3, away=None)
    report(ring, 1, 2, 3)
    assert winners(ring) == {3}
    ring.mark(MemberState.DOWN, 3)
    assert awaited(ring) == {1, 2, 3}
    report(ring, 1, 2, data_since=1)
    assert (awaited(ring), winners(ring)) == ({3}, set())


def test_if_an_intact_winner_fails_another_intact_copy_wins():
    ring = outage(1, 2, 3, away=None)
    report(ring, 3, 2, data_since=1)
    ring.mark(MemberState.DOWN, 3)
    report(ring, 2, data_since=1)
    assert winners(ring) == {2}


@pytest.mark.parametrize(("returns", "won"), [(1, set()), (2, {2})])
def test_of_two_holders_only_the_one_that_was_in_sync_alone_ends_the_wait(returns, won):
    ring = ring_of(2)
    ring.restart(1, 2)
    report(ring, returns, data_since=1)
    assert winners(ring) == won


@pytest.mark.parametrize(
    ("claim", "lost"), [(Claim.INTACT, []), (Claim.UNDATED, []), (Claim.DATED, [LossKind.PARTIAL]), (Claim.EMPTY, [LossKind.TOTAL])]
)
def test_the_claim_of_the_winner_decides_which_loss_is_recorded(claim, lost):
    ring = ring_of(1)
    ring.restart(1)
    report(ring, 1, rank=Rank(claim))
    ring.sync(1)
    assert (awaited(ring), kinds(ring)) == (set(), lost)


@pytest.mark.parametrize(("accepted", "waiting"), [("default", {"db2"}), ("db2", set(numbered_stores(20)) - {"db2"})])
def test_all_databases_wait_and_the_default_store_stands_for_those_that_are_not_in_use(accepted, waiting):
    ring = ring_of()
    ring.do(ReportDatabases(20), ReportKeys(("db2",)))
    wait_for_third(outage(1, 2, 3, ring=ring)).do(AcceptLoss(accepted))
    assert set(elections.awaited(ring.state)) == waiting


@pytest.mark.parametrize(("level", "holders"), [("async", {1, 2, 3}), ("quorum", {1, 2, 3}), ("raft", set())])
def test_the_stores_on_the_ring_wait(level, holders):
    ring = ring_of()
    ring.do(CreateStore("named", level))
    ring.restart(1, 2, 3)
    assert awaited(ring, "named") == holders


def test_nothing_waits_below_level_8():
    ring = Ring(3, level=7)
    ring.restart(1, 2, 3)
    assert not ring.state.awaited_copies


@pytest.mark.parametrize("rank", [DATED, Rank(Claim.UNDATED)])
@pytest.mark.parametrize("command", ["accept", "start empty", "remove"])
def test_a_wait_that_is_ended_early_records_a_loss(command, rank):
    ring = wait_for_third(outage(1, 2, 3), rank)
    copies = (Loss(LossKind.WAITING, ("default",), to_bitmap(ALL_SLOTS), rank=Rank(Claim.DATED)),)
    start_empty = ReportCopies(2, copies, ring.state.ring_version, is_emptied=True)
    ring.do({"accept": AcceptLoss("default"), "start empty": start_empty, "remove": RemoveMember(3)}[command])
    # An undated winner merges the other copies first.
    ring.sync(*winners(ring))
    assert (awaited(ring), ring.losses, kinds(ring), in_sync(ring.state)) == (set(), 1, [LossKind.PARTIAL], {2})


def test_a_report_of_an_earlier_ring_is_refused():
    ring = outage(1, 2, 3)
    command = ReportCopies(1, (), ring.state.ring_version)
    report(ring, 2)
    assert ring.code(command) is Code.STALE


def test_the_tier_supersedes_a_copy_once_all_members_in_sync_have_reported_in_one_ring_version():
    ring = ring_of(4)
    ring.mark(MemberState.DOWN, 4)
    early = ring.state.ring_version
    ring.do(ReportStored(1, early))
    ring.mark(MemberState.DOWN, 3)
    assert ring.code(ReportStored(2, early)) is Code.STALE
    ring.do(ReportStored(2, ring.state.ring_version))
    assert not any(each.is_superseded for each in ring.state.absences.values())
    ring.do(ReportStored(1, ring.state.ring_version))
    ring.restart(1, 4)
    absences = decode_state(encode_state(ring.state)).absences
    assert {node_id for node_id, each in absences.items() if each.is_superseded} == {3, 4}


def test_the_tier_supersedes_no_copy_while_a_slot_waits():
    ring = wait_for_third(outage(1, 2, 3))
    ring.do(*(ReportStored(each, ring.state.ring_version) for each in (1, 2)))
    assert not ring.state.absences[3].is_superseded


def test_a_copy_that_was_given_up_is_not_intact_in_the_next_outage():
    ring = wait_for_third(outage(1, 2, 3))
    ring.do(AcceptLoss("default"))
    ring.sync(1)
    ring.restart(1, 2, 3)
    report(ring, 3, data_since=1)
    assert not winners(ring)


def test_accepting_the_loss_of_one_store_or_dropping_it_leaves_the_others_waiting():
    ring = ring_of()
    ring.do(CreateStore("one", "async"), CreateStore("other", "async"))
    ring.mark(MemberState.DOWN, 1, 2, 3)
    ring.do(AcceptLoss("one"), DropStore("other"))
    assert [awaited(ring, each) for each in ("one", "other", "default")] == [set(), set(), {1, 2, 3}]


def test_a_recovery_ends_the_wait_and_records_the_loss():
    ring = outage(1, 2, 3)
    after = recovered_state(ring.state, 1, index=ring.index + 1, history=5, when_ms=ring.when_ms)
    assert (after.awaited_copies, [(each.kind, each.when_ms) for each in after.losses]) == ((), [(LossKind.PARTIAL, ring.when_ms)])


@pytest.mark.parametrize("is_cache", [False, True])
def test_an_awaited_holder_keeps_its_slots_unless_they_may_start_empty(is_cache):
    ring = outage(1, 2, 3)
    wait_for_third(ring)
    view = RingView({1, 2}, {3: 100.0}, 60.0, {}, awaited=awaited_holders(ring.state, lambda _: is_cache))
    assert (next_ring_action(ring.state, view) is not None) is is_cache
    ring.begin_plan(1, 2)
    assert is_cache or next_ring_action(ring.state, view) == EndPlan(ring.state.plan.index, done=False)


def test_a_plan_that_drops_a_holder_that_is_down_ends_the_wait_and_records_a_loss():
    ring = wait_for_third(outage(1, 2, 3))
    ring.begin_plan(1, 2)
    ring.end_plan(1, 2)
    assert (awaited(ring), kinds(ring), in_sync(ring.state)) == (set(), [LossKind.PARTIAL], {2})


@pytest.mark.parametrize(("level", "code"), [(7, Code.OK), (8, Code.STALE)])
def test_a_new_sharded_store_voids_the_mark_of_a_joining_replica(level, code):
    ring = Ring(3, level=level)
    ring.restart(3)
    mark = MemberLevel(3, ring.boot(3), version=ring.state.ring_version)
    ring.do(CreateStore("sharded", "async", sharding=Sharding.ON))
    assert ring.code(mark) is code
