"""The records of failovers in the cluster state (consistency.md, rule 21)."""

from __future__ import annotations

import pytest

from hypercache.cluster_state.apply import apply
from hypercache.cluster_state.commands import AddMember, Code, Command, ConfirmFailover, MemberLevel, RemoveMember, SetMemberState
from hypercache.cluster_state.state import ControlState, LogPosition, Member, MemberState, RingMember, decode_state, encode_state


def after(state: ControlState, *commands: Command) -> ControlState:
    for command in commands:
        applied = apply(state, command, state.version + 1, 0)
        assert applied.outcome.ok, applied.outcome
        state = applied.state
    return state


def failed(feature_level: int = 4) -> ControlState:
    """Return three members, of which the first is down."""
    members = {node: Member(node, "", state=MemberState.UP, boot=1, synced_boot=1) for node in (1, 2, 3)}
    ring = tuple(RingMember(node, 128) for node in members)
    return after(ControlState(1, members=members, ring=ring, feature_level=feature_level), SetMemberState(1, MemberState.DOWN))


def confirmed(state: ControlState, *replicas: int) -> ControlState:
    return after(state, *(ConfirmFailover(1, state.failovers[1].version, node, 1, LogPosition(1, 1, 100)) for node in replicas))


def test_a_record_counts_once_all_replicas_have_confirmed_and_is_in_the_snapshot() -> None:
    assert not confirmed(failed(), 2).failovers[1].covers(3)
    state = confirmed(failed(), 2, 3)
    assert [state.failovers[1].covers(replicas) for replicas in (1, 2, 3)] == [False, True, True]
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
