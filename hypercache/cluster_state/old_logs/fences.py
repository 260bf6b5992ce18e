"""The fences of feature levels 6 and 7, in which a primary has no lease.

A member that is marked down is *unfenced* until half of the voters have confirmed that they no longer support it. Only then do
its successors serve its unsharded stores. A confirmation counts only in its *voter epoch*, which numbers the sets of voters.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.releases import COMMITS_LEVEL, FAST_FAILOVER_LEVEL

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import ConfirmFence, SetMemberState
    from hypercache.cluster_state.state import ControlState, Member


def unfenced_since(state: ControlState, command: SetMemberState) -> int:
    """Return `Member.unfenced_since` after a command. One that is committed after the raise begins no fence."""
    if command.unfenced and state.feature_level < COMMITS_LEVEL:
        return state.ring_version + 1
    return state.members[command.node_id].unfenced_since


def confirm(state: ControlState, command: ConfirmFence) -> Effect:
    """Count a voter. With half of them, no majority supports the member."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is not a member")
    if not known.unfenced_since or (known.unfenced_since, state.voter_epoch) != (command.since, command.voter_epoch):
        # Other voters were faster, it has restarted, or the voters have changed.
        return Effect(state)
    confirmed = {*known.fenced_by, command.voter}
    if 2 * len(confirmed.intersection(state.voters)) >= len(state.voters):
        member = fenced(known)
    else:
        member = replace(known, fenced_by=tuple(sorted(confirmed)))
    return Effect(state if member == known else replace(state, members={**state.members, member.node_id: member}))


def fenced(member: Member) -> Member:
    """Return a member for whose fence no node waits."""
    return replace(member, unfenced_since=0, fenced_by=())


def count_voter_change(state: ControlState) -> ControlState:
    """Begin a voter epoch, in which the voters must confirm the fences again."""
    if not FAST_FAILOVER_LEVEL <= state.feature_level < COMMITS_LEVEL:
        return state
    members = {node_id: replace(member, fenced_by=()) for node_id, member in state.members.items()}
    return replace(state, members=members, voter_epoch=state.voter_epoch + 1)


def end(state: ControlState) -> ControlState:
    """Return the state without fences, for the raise to `COMMITS_LEVEL`. All members have leases by then."""
    return replace(state, members={node_id: fenced(member) for node_id, member in state.members.items()}, voter_epoch=0)
