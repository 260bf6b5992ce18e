"""Which slots wait for a holder, on the state machine."""

import pytest

from hypercache.cluster_state.commands import (
    AcceptLoss,
    Code,
    CreateStore,
    DropStore,
    EndPlan,
    RemoveMember,
    ReportKeys,
    StartEmpty,
)
from hypercache.cluster_state.elections import awaited_holders
from hypercache.cluster_state.recovery import recovered_state
from hypercache.cluster_state.ring_actions import RingView, next_ring_action
from hypercache.cluster_state.state import LossKind, MemberState, decode_state, encode_state
from hypercache.slots import ALL_SLOTS, to_bitmap
from tests.cluster_state.plane import node
from tests.cluster_state.test_losses import Ring

INTACT = {"data_since": 1}


def ring_of(size=3):
    return Ring(size, level=8)


def awaited(ring, store="default", kind=LossKind.WAITING):
    return {each.holder for each in ring.state.awaited_copies if each.kind is kind and store in each.stores}


def outage(*order, away=3):
    """Return three nodes that have ceased to be in sync in some order. One is down, and the others have restarted."""
    ring = ring_of()
    for each in order:
        if each == away:
            ring.mark(MemberState.DOWN, each)
        else:
            ring.restart(each)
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
    ring.sync(*reports, **INTACT)
    assert (awaited(ring), ring.losses) == (set(), 0)


@pytest.mark.parametrize(("order", "since", "losses"), [((1, 2, 3), 1, 0), ((3, 1, 2), 1, 1), ((1, 2, 3), 2, 1)])
def test_nodes_that_are_not_intact_wait_for_the_third_and_only_its_latest_intact_copy_rules_out_a_loss(order, since, losses):
    ring = outage(*order)
    ring.sync(1, 2)
    assert (awaited(ring), ring.losses) == ({3}, 0)
    ring.restart(3)
    ring.sync(3, data_since=since)
    assert (awaited(ring), ring.losses) == (set(), losses)


def test_an_intact_node_that_left_while_the_slots_were_served_does_not_end_the_wait():
    ring = outage(1, 2, 3)
    ring.sync(1, **INTACT)
    ring.sync(2)
    assert awaited(ring) == {3}


def test_nodes_that_were_in_sync_only_during_a_wait_do_not_end_it():
    ring = outage(1, 2, 3)
    ring.sync(1, 2)
    ring.restart(1, 2)
    ring.sync(1, 2, **INTACT)
    assert awaited(ring) == {3}


def test_a_node_that_is_admitted_again_is_not_intact():
    ring = outage(3, 1)
    ring.do(node(2, fresh=True))
    ring.sync(1)
    ring.sync(2, **INTACT)
    assert awaited(ring) == {3}


@pytest.mark.parametrize(("returns", "rest"), [(1, {2}), (2, set())])
def test_of_two_holders_only_the_one_that_was_in_sync_alone_ends_the_wait(returns, rest):
    ring = ring_of(2)
    ring.restart(1, 2)
    ring.sync(returns, **INTACT)
    assert awaited(ring) == rest


def test_a_node_that_was_only_marked_down_ends_the_wait_when_it_is_up():
    ring = outage(1, 2, 3)
    ring.mark(MemberState.UP, 3)
    assert (awaited(ring), ring.losses) == (set(), 0)


@pytest.mark.parametrize(("report", "losses"), [(INTACT, 0), ({}, 1)])
def test_a_single_node_never_waits_and_records_a_loss_unless_it_is_intact(report, losses):
    ring = ring_of(1)
    ring.restart(1)
    ring.sync(1, **report)
    assert (awaited(ring), ring.losses) == (set(), losses)


@pytest.mark.parametrize("is_used", [False, True])
def test_a_database_waits_only_if_it_has_had_a_key(is_used):
    ring = ring_of()
    ring.do(ReportKeys(("db1",) if is_used else ()))
    ring.restart(1, 2, 3)
    assert bool(awaited(ring, "db1")) is is_used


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


@pytest.mark.parametrize("command", ["accept", "start empty", "remove"])
def test_a_wait_that_is_ended_early_records_a_loss(command):
    ring = outage(1, 2, 3)
    ring.sync(1, 2)
    start_empty = StartEmpty("default", to_bitmap(ALL_SLOTS), ring.state.ring_version)
    ring.do({"accept": AcceptLoss("default"), "start empty": start_empty, "remove": RemoveMember(3)}[command])
    assert (awaited(ring), ring.losses, [each.kind for each in ring.state.losses]) == (set(), 1, [LossKind.PARTIAL])
    assert awaited(ring, kind=LossKind.ABANDONED) == (set() if command == "remove" else {3})


def test_slots_that_were_empty_in_an_earlier_ring_keep_waiting():
    ring = outage(1, 2, 3)
    command = StartEmpty("default", to_bitmap(ALL_SLOTS), ring.state.ring_version)
    ring.sync(1, 2)
    assert ring.code(command) is Code.STALE


def test_an_abandoned_copy_is_not_awaited_in_the_next_outage():
    ring = outage(1, 2, 3)
    ring.sync(1, 2)
    ring.do(AcceptLoss("default"))
    ring.restart(1, 2)
    assert awaited(ring) == {1, 2}


def test_accepting_the_loss_of_one_store_or_dropping_it_leaves_the_others_waiting():
    ring = ring_of()
    ring.do(CreateStore("one", "async"), CreateStore("other", "async"))
    ring.restart(1, 2, 3)
    ring.do(AcceptLoss("one"), DropStore("other"))
    assert [awaited(ring, each) for each in ("one", "other", "default")] == [set(), set(), {1, 2, 3}]


def test_a_recovery_ends_the_wait_and_records_the_loss():
    ring = outage(1, 2, 3)
    after = recovered_state(ring.state, 1, index=ring.index + 1, history=5, when_ms=ring.when_ms)
    assert (after.awaited_copies, [(each.kind, each.when_ms) for each in after.losses]) == ((), [(LossKind.PARTIAL, ring.when_ms)])


@pytest.mark.parametrize("is_cache", [False, True])
def test_an_awaited_holder_keeps_its_slots_unless_they_may_start_empty(is_cache):
    ring = outage(1, 2, 3)
    ring.sync(1, 2)
    view = RingView({1, 2}, {3: 100.0}, 60.0, {}, awaited=awaited_holders(ring.state, lambda _: is_cache))
    assert (next_ring_action(ring.state, view) is not None) is is_cache
    ring.begin_plan(1, 2)
    assert is_cache or next_ring_action(ring.state, view) == EndPlan(ring.state.plan.index, done=False)


def test_a_wait_outlasts_a_plan_that_drops_its_holder():
    ring = outage(1, 2, 3)
    ring.sync(1, 2)
    ring.begin_plan(1, 2)
    ring.end_plan(1, 2)
    assert (awaited(ring), ring.losses) == ({3}, 0)
