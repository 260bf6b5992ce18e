"""Pure functions that choose the leader's next action from the cluster state and the leader's view.

Actions run one at a time: each is committed or abandoned before the next is chosen. A finished action shows in the state or in the
Raft configuration, so none runs twice.
"""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster_state._limits import RAFT_LEVEL_ENTRIES_COUNT
from hypercache.cluster_state.commands import (
    BeginPlan,
    EndPlan,
    MemberLevel,
    RaiseFeatureLevel,
    RemoveMember,
    SetMemberState,
)
from hypercache.cluster_state.feature_level import Announcement, next_raise
from hypercache.cluster_state.pairs import PAIR, voters_in_sync
from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.ring_actions import PlanProgress, RingView, next_ring_action
from hypercache.cluster_state.state import MemberState, NodeKind
from hypercache.cluster_state.worker_ids import workers_among
from hypercache.cluster_state.zones import choose_voters
from hypercache.limits import DATABASES_COUNT, RAFT_OUT_AFTER_SECONDS, RAFT_VOTERS_MAX_COUNT
from hypercache.releases import WAITING_SLOTS_LEVEL

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.state import ControlState, Member

_BELONGS: Final = (MemberState.JOINING, MemberState.UP, MemberState.DOWN)


class Policy(msgspec.Struct, frozen=True):
    """The operator's settings for the Raft group."""

    voters: int = RAFT_VOTERS_MAX_COUNT  # maximum number of voters, at most 7
    # How long a node may be down before it loses its vote and its slots to other nodes.
    out_after_seconds: float = RAFT_OUT_AFTER_SECONDS
    max_lag_entries: int = RAFT_LEVEL_ENTRIES_COUNT  # a follower at most this many entries short of the commit index is in sync
    databases: int = DATABASES_COUNT  # the number of numbered stores


class GroupView(msgspec.Struct, frozen=True):
    """The leader's view of its Raft group."""

    node_id: int  # the leader
    # `voters`, `learners`: the latest configuration in its log.
    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()
    changing: bool = False  # that configuration is joint or not applied yet, so it cannot be changed now
    configured: int = 0  # that configuration's index; a follower without it may know no configuration, and then grants no vote
    commit: int = 0
    match: Mapping[int, int] = {}  # each follower's match index; 0 while it receives a snapshot
    reachable: Collection[int] = frozenset()  # the members that are linked and not suspected
    suspects: Mapping[int, Collection[int]] = {}  # each suspected node, with the nodes that suspect it
    down_seconds: Mapping[int, float] = {}  # how long this leader has seen each member down or rejoining
    progress: Mapping[int, PlanProgress] = {}  # recent progress reports on the current plan
    draining: Collection[int] = frozenset()  # leaving members that own no slots but still serve clients
    announced: Mapping[int, Announcement] = {}  # from the leader itself and from its linked members
    refusals: Mapping[int, Collection[int]] = {}  # each node whose port is closed, with the nodes that it has refused
    awaited: Collection[int] = frozenset()  # as in `RingView`


class ChangeGroup(msgspec.Struct, frozen=True):
    """Action that changes the Raft configuration to these voters and learners."""

    voters: tuple[int, ...]
    learners: tuple[int, ...]


LeaderAction = SetMemberState | MemberLevel | RemoveMember | ChangeGroup | BeginPlan | EndPlan | RaiseFeatureLevel


def next_action(state: ControlState, view: GroupView, policy: Policy) -> LeaderAction | None:
    """Return the leader's next action, or None if there is nothing to do."""
    if view.node_id not in state.members:
        # The founder is not a member until its own entry is applied. A removed leader's proposals are ignored, so it can only leave
        # the Raft configuration.
        return _change_group(state, view, policy) if view.node_id in state.removed else None
    ring_view = RingView(view.reachable, view.down_seconds, policy.out_after_seconds, view.progress, policy.databases, view.awaited)
    return (
        _update_member_state(state, view, policy)
        or _change_group(state, view, policy)
        or next_ring_action(state, ring_view)
        or _remove_drained(state, view)
        or _dismiss_worker(state)
        or next_raise(state, view.announced)
    )


# Member states


def _update_member_state(state: ControlState, view: GroupView, policy: Policy) -> SetMemberState | MemberLevel | None:
    # Of two members that return together, the one with the later data must serve first.
    for node_id, member in sorted(state.members.items(), key=lambda each: (-each[1].synced_until, each[0])):
        leaves = member.state is MemberState.LEAVING
        if not leaves and member.state not in _BELONGS:
            continue
        suspected = node_id != view.node_id and _majority_suspects(state, view, node_id)
        if suspected and member.is_alive:
            reason = f"suspected by {state.format_nodes(*sorted(_reporters(view, node_id)))}"
            return mark_down(member, f"{reason}; its port is closed" if node_id in view.refusals else reason)
        may_return = _may_resume_leaving(state, member) if leaves else member.state is not MemberState.UP
        if not suspected and may_return and _serves(view, policy, member):
            if _must_catch_up(state, member):
                return MemberLevel(node_id, member.boot, level=False)
            return SetMemberState(node_id, MemberState.LEAVING if leaves else MemberState.UP, "it is reachable", member.state)
    return None


def mark_down(member: Member, reason: str) -> SetMemberState:
    """Return the command that starts a member's failover."""
    leaves = member.state is MemberState.LEAVING
    return SetMemberState(member.node_id, MemberState.LEAVING if leaves else MemberState.DOWN, reason, member.state, gone=leaves)


def _may_resume_leaving(state: ControlState, member: Member) -> bool:
    """Return True for a leaving member that was taken for dead and still has slots. It may have their only copy."""
    return member.gone and state.in_ring(member.node_id)


def _must_catch_up(state: ControlState, member: Member) -> bool:
    """Return True if a member returns without a restart, and must not be a primary before it has caught up.

    It has missed writes, and may have some that must be discarded (consistency.md, rules 6 and 21). Without a successor, it must
    report its copies to their election first.
    """
    has_successor = any(each.may_be_primary or each.synced_until > member.synced_until for each in state.members.values())
    was_replaced = not member.is_alive and (has_successor or state.feature_level >= WAITING_SLOTS_LEVEL)
    # A member that has lost its slots after `raft.out_after` still has their old copies.
    has_data = state.in_ring(member.node_id) or bool(member.synced_until)
    return was_replaced and member.is_in_sync and has_data


def _majority_suspects(state: ControlState, view: GroupView, node_id: int) -> bool:
    """Return True if a majority of the other voters that are up suspects the node."""
    others = [voter for voter in view.voters if voter != node_id and not _is_down(state, voter)]
    return len(_reporters(view, node_id).intersection(others)) > len(others) // 2


def _reporters(view: GroupView, node_id: int) -> set[int]:
    return {*view.suspects.get(node_id, ()), *view.refusals.get(node_id, ())}


def _serves(view: GroupView, policy: Policy, member: Member) -> bool:
    """Return True if a member can be marked up: it is reachable and, if it is a cache node, its log is in sync."""
    if member.node_id == view.node_id:
        return True
    return member.node_id in view.reachable and (not member.may_vote or _is_in_sync(view, policy, member.node_id))


def _is_in_sync(view: GroupView, policy: Policy, node_id: int) -> bool:
    if node_id == view.node_id:
        return True
    match = view.match.get(node_id, 0)
    return match > 0 and match >= view.configured and match + policy.max_lag_entries >= view.commit


def _is_down(state: ControlState, node_id: int) -> bool:
    member = state.members.get(node_id)
    return member is None or member.state is MemberState.DOWN


# Raft configuration


def _change_group(state: ControlState, view: GroupView, policy: Policy) -> ChangeGroup | None:
    if view.changing:
        return None
    belongs = {node_id for node_id, member in state.members.items() if member.may_vote and _belongs(state, view, member)}
    # Learners are added and removed in a step of their own, and only a learner can become a voter. A joint configuration thus never
    # has a new node, and `ControlState.learners` names all non-voters that may have acknowledged an entry (consistency.md, rule
    # 14).
    learners = {each for each in view.learners if each in belongs}
    learners |= {each for each in belongs if each in view.reachable and each not in view.voters}
    if learners != set(view.learners):
        return ChangeGroup(view.voters, tuple(sorted(learners)))
    voters = _desired_voters(state, view, policy, belongs)
    if not voters or voters == set(view.voters):
        return None
    learners = {each for each in (*view.voters, *view.learners) if each in belongs and each not in voters}
    return ChangeGroup(tuple(sorted(voters)), tuple(sorted(learners)))


def _belongs(state: ControlState, view: GroupView, member: Member) -> bool:
    """Return True if a cache node belongs in the Raft group. A leaving node stays while it has slots or clients."""
    if member.state is not MemberState.LEAVING:
        return member.state in _BELONGS
    needed = state.in_ring(member.node_id) or member.node_id in view.draining
    return needed and (member.node_id == view.node_id or member.node_id in view.reachable)


def _desired_voters(state: ControlState, view: GroupView, policy: Policy, belongs: Collection[int]) -> set[int]:
    """Return the desired voters: an odd number, spread over the zones, with preference for the current voters."""
    present = [voter for voter in view.voters if voter in belongs]
    out = {voter for voter in present if view.down_seconds.get(voter, -1.0) >= policy.out_after_seconds}
    stay = _by_preference(state, view, (voter for voter in present if voter not in out))
    ready = _by_preference(
        state, view, (each for each in view.learners if _is_alive(state, view, each) and _is_in_sync(view, policy, each))
    )
    limit = min(policy.voters, RAFT_VOTERS_MAX_COUNT)
    wanted = choose_voters(state, [*stay, *ready], _odd(min(limit, len(stay) + len(ready))))
    if out and _failures_tolerated(state, view, wanted) <= _failures_tolerated(state, view, present):
        # No node can replace the voters that are out, so they stay.
        wanted = present
    if len(wanted) == PAIR:
        wanted = list(voters_in_sync(state, [*stay, *ready]) or _current_if_fewer(view, wanted))
    # A change to voters without a live majority would block the log until they have one.
    return set(wanted) if _failures_tolerated(state, view, wanted) >= 0 else set()


def _current_if_fewer(view: GroupView, wanted: Collection[int]) -> Collection[int]:
    """Keep a single voter while no node is in sync. The other node may be stopping."""
    return view.voters if set(view.voters) < set(wanted) else wanted


def _by_preference(state: ControlState, view: GroupView, nodes: Iterable[int]) -> list[int]:
    """Sort nodes by preference as voters: the leader, then nodes that are up, then the longest log."""
    return sorted(nodes, key=lambda node: (node != view.node_id, _is_down(state, node), -view.match.get(node, 0), node))


def _odd(count: int) -> int:
    """Round a voter count down to odd, which tolerates as many failures. Two voters are kept, as better than one."""
    return count if count <= 2 else count - 1 + count % 2


def _is_alive(state: ControlState, view: GroupView, node_id: int) -> bool:
    return node_id == view.node_id or (node_id in view.reachable and not _is_down(state, node_id))


def _failures_tolerated(state: ControlState, view: GroupView, voters: Collection[int]) -> int:
    """Return how many more voters can fail without losing the majority; negative if it is lost already."""
    return sum(_is_alive(state, view, voter) for voter in voters) - (len(voters) // 2 + 1)


def _remove_drained(state: ControlState, view: GroupView) -> RemoveMember | None:
    """Remove a leaving member once it has no slots and no clients and is out of the Raft group.

    A plan delays that, unless it waits for a member that is down, which can last for `Policy.out_after_seconds`.
    """
    target = target_of(state)
    if view.changing or (target is not None and not any(_is_down(state, each.node_id) for each in target)):
        return None
    for node_id in sorted(state.members):
        leaves = state.members[node_id].state is MemberState.LEAVING and not state.in_ring(node_id)
        if node_id in view.draining and node_id in view.reachable:
            continue
        if leaves and not state.in_group(node_id) and node_id not in view.voters and node_id not in view.learners:
            return RemoveMember(node_id)
    return None


def _dismiss_worker(state: ControlState) -> SetMemberState | None:
    """Make a worker leave that is down and whose proxy was removed."""
    down = [each.node_id for each in state.members.values() if each.node_type == NodeKind.PROXY and each.state is MemberState.DOWN]
    orphans = workers_among(set(state.removed) - state.members.keys(), down) if down else []
    return (
        SetMemberState(min(orphans), MemberState.LEAVING, "its proxy was removed", MemberState.DOWN, gone=True) if orphans else None
    )
