"""The records of failovers in the cluster state (consistency.md, rule 21)."""

import pytest

from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import AddMember, Code, Command, ConfirmFailover, MemberLevel, RemoveMember, SetMemberState
from hypercache.cluster_state.state import (
    ControlState,
    LogPosition,
    Member,
    MemberState,
    PastFailover,
    RingMember,
    decode_state,
    encode_state,
)


def after(state: ControlState, *commands: Command) -> ControlState:
    for command in commands:
        applied = apply(state, command, state.version + 1, 0)
        assert applied.outcome.ok, applied.outcome
        state = applied.state
    return state


def failed(feature_level: int = 4, size: int = 3) -> ControlState:
    """Return some members, of which the first is down."""
    members = {node: Member(node, "", state=MemberState.UP, boot=1, synced_boot=1) for node in range(1, size + 1)}
    ring = tuple(RingMember(node, 128) for node in members)
    return after(ControlState(1, members=members, ring=ring, feature_level=feature_level), SetMemberState(1, MemberState.DOWN))


def confirmed(state: ControlState, *replicas: int) -> ControlState:
    return after(state, *(ConfirmFailover(1, state.failovers[1].version, node, 1, LogPosition(1, 1, 100)) for node in replicas))


def test_a_record_counts_once_all_replicas_have_confirmed_and_is_in_the_snapshot() -> None:
    assert not confirmed(failed(), 2).failovers[1].is_agreed
    state = confirmed(failed(), 2, 3)
    assert (state.failovers[1].is_agreed, state.failovers[1].absent) == (True, 1)
    assert decode_state(encode_state(state)) == state


def test_a_cluster_with_an_earlier_release_has_no_records() -> None:
    assert failed(feature_level=0).failovers == {}


def test_a_failover_that_no_replica_has_confirmed_is_dropped() -> None:
    assert 1 not in after(failed(), AddMember(2, "", boot=2), AddMember(3, "", boot=2)).failovers


@pytest.mark.parametrize("command", [SetMemberState(1, MemberState.UP), RemoveMember(1)], ids=["in sync", "removed"])
def test_a_record_ends_with_the_absence_of_its_member(command: Command) -> None:
    assert after(confirmed(failed(), 2, 3), command).failovers == {}


def test_a_confirmation_of_an_earlier_failover_or_from_an_earlier_boot_is_refused() -> None:
    state = failed()
    late = ConfirmFailover(1, state.failovers[1].version, 2, 1)
    for commands in ([SetMemberState(1, MemberState.UP), SetMemberState(1, MemberState.DOWN)], [AddMember(2, "", boot=2)]):
        assert apply(after(state, *commands), late, 9, 0).outcome.code is Code.STALE


@pytest.mark.parametrize("has_log", [False, True])
def test_a_record_outlasts_the_restart_of_all_replicas_only_with_their_logs(has_log: bool) -> None:
    state = after(confirmed(failed(), 2, 3), AddMember(2, "", boot=2), AddMember(3, "", boot=2))
    assert (1 in after(state, MemberLevel(2, 2, has_log=has_log)).failovers) is has_log


def test_a_record_is_dropped_when_its_member_may_serve_again() -> None:
    state = after(confirmed(failed(), 2, 3), *(AddMember(node, "", boot=2) for node in (1, 2, 3)))
    assert 1 in state.failovers
    assert 1 not in after(state, SetMemberState(1, MemberState.UP)).failovers


def declined(state: ControlState, replica: int) -> ControlState:
    return after(state, ConfirmFailover(1, state.failovers[1].version, replica, 1, declines=True))


def two_failed(feature_level: int = 5) -> ControlState:
    return after(failed(feature_level, size=5), SetMemberState(2, MemberState.DOWN))


@pytest.mark.parametrize("command", [SetMemberState(1, MemberState.UP), RemoveMember(1)], ids=["in sync", "removed"])
@pytest.mark.parametrize("replicas", [(), (3, 4, 5)], ids=["undecided", "agreed"])
def test_a_past_failover_lasts_until_the_other_failed_member_is_in_sync(command: Command, replicas: tuple[int, ...]) -> None:
    state = after(confirmed(two_failed(), *replicas), command)
    assert state.past_failovers == {1: PastFailover(1, (2,), 2)}
    assert after(state, SetMemberState(2, MemberState.UP)).past_failovers == {}


def test_there_is_no_past_failover_after_a_decline_or_below_level_5() -> None:
    for state in (declined(two_failed(), 3), confirmed(two_failed(4), 3, 4, 5)):
        assert after(state, SetMemberState(1, MemberState.UP)).past_failovers == {}


def test_a_past_failover_ends_when_a_copy_may_have_had_no_source() -> None:
    state = after(two_failed(), SetMemberState(1, MemberState.UP), AddMember(3, "", boot=2), AddMember(4, "", boot=2))
    assert 1 in state.past_failovers
    assert after(state, MemberLevel(3, 2)).past_failovers == {}


def test_a_past_failover_ends_when_both_nodes_of_a_ring_have_restarted() -> None:
    state = after(confirmed(failed(5, size=2), 2), AddMember(3, "", boot=1), SetMemberState(1, MemberState.UP))
    assert state.past_failovers == {1: PastFailover(1, (3,), 1)}
    assert after(state, AddMember(1, "", boot=2), AddMember(2, "", boot=2), MemberLevel(2, 2)).past_failovers == {}
