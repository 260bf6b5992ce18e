"""The fences of feature levels 6 and 7 in the cluster state, and their end at level 8."""

import pytest
from msgspec.structs import replace

from hypercache.cluster.control.old_fences import with_fences
from hypercache.cluster_state.apply import apply, apply_configuration
from hypercache.cluster_state.commands import Command, ConfirmFence, RaiseFeatureLevel, RemoveMember, SetMemberState
from hypercache.cluster_state.leader_actions import GroupView, LeaderAction, Policy, next_action
from hypercache.cluster_state.state import ControlState, Layout, MemberState, RingMember
from tests.cluster_state.test_leader_actions import cluster

UNFENCE = SetMemberState(3, MemberState.DOWN, unfenced=True)


def after(state: ControlState, *commands: Command) -> ControlState:
    for command in commands:
        state = apply(state, command, 1, 0).state
    return state


def action(state: ControlState, view: GroupView) -> LeaderAction | None:
    return with_fences(state, next_action(state, view, Policy()))


@pytest.mark.parametrize("kind", ["suspects", "refusals"])
@pytest.mark.parametrize(("level", "unsharded", "expected"), [(7, ("default",), True), (7, (), False), (8, ("default",), False)])
def test_a_failed_member_is_unfenced_only_below_level_8(kind: str, level: int, unsharded: tuple[str, ...], expected: bool) -> None:
    state, view = cluster("uuu", "123", ring=(RingMember(3, 1),))
    state = replace(state, layout=Layout(unsharded=unsharded), feature_level=level)
    down = action(state, replace(view, **{kind: {3: {1, 2}}}))
    assert isinstance(down, SetMemberState)
    assert (down.node_id, down.state, down.unfenced) == (3, MemberState.DOWN, expected)


def test_an_unfenced_member_stays_down_until_half_of_all_voters_confirm() -> None:
    state, view = cluster("uuuud", "12345")
    state = after(replace(state, feature_level=7), UNFENCE)
    since = state.members[3].unfenced_since
    for command in (ConfirmFence(3, 1, since), ConfirmFence(3, 2, since), ConfirmFence(3, 9, since), ConfirmFence(3, 4, since + 1)):
        state = after(state, command)
        assert action(state, view) is None
    state = after(state, ConfirmFence(3, 4, since))
    assert action(state, view) == SetMemberState(3, MemberState.UP, "it is reachable", MemberState.DOWN)


def test_a_confirmation_counts_only_in_its_voter_epoch() -> None:
    state = after(replace(cluster("uuuuu", "123", "45")[0], feature_level=6), UNFENCE)
    since = state.members[3].unfenced_since
    state = after(state, ConfirmFence(3, 1, since, 0))
    assert apply_configuration(state, state.voters, (4,)).members[3].fenced_by == (1,)
    state = after(apply_configuration(state, (1, 2, 4), (3, 5)), ConfirmFence(3, 2, since, 0), ConfirmFence(3, 4, since, 1))
    assert state.members[3].fenced_by == (4,)
    assert not after(state, ConfirmFence(3, 1, since, 1)).members[3].unfenced_since


def test_an_unfenced_member_is_not_removed() -> None:
    state, view = cluster("uuul", "123")
    assert action(state, view) == RemoveMember(4)
    assert action(after(state, SetMemberState(4, MemberState.LEAVING, gone=True, unfenced=True)), view) is None


def test_the_raise_to_level_8_ends_a_fence_and_a_late_entry_begins_none() -> None:
    state = after(replace(cluster("uuu", "123")[0], feature_level=7), UNFENCE)
    state = after(state, ConfirmFence(3, 1, state.members[3].unfenced_since))
    assert state.members[3].fenced_by
    raised = after(state, RaiseFeatureLevel(8, tuple((node, 1, 0) for node in (1, 2, 3))))
    for each in (raised, after(raised, UNFENCE), apply_configuration(raised, (1,), (2, 3))):
        assert (each.members[3].unfenced_since, each.members[3].fenced_by, each.voter_epoch) == (0, (), 0)
