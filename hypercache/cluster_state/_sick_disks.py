"""Pure functions that decide whether other nodes can take the work of a node with a sick disk (docs/internals/disk-faults.md)."""

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from hypercache.cluster_state.state import ControlState


class Disks(msgspec.Struct, frozen=True):
    """The disk states of one node and of the cache nodes that it reaches, as that node sees them."""

    reached: frozenset[int]
    healthy: frozenset[int]  # those with no doubt about any disk
    fast_logs: frozenset[int]  # those with no doubt about the disk of the Raft log
    blocked_logs: frozenset[int]  # those that cannot write the Raft log now


def may_step_down(state: ControlState, lists: Iterable[Sequence[int]], disks: Disks, node_id: int) -> bool:
    """Return whether some slots of a member would take writes again without it. ``lists`` are the ring's replica lists."""
    successors = {each for each in disks.healthy if each in state.members and state.members[each].may_be_primary}
    can_move = (not successors.isdisjoint(each) for each in lists if node_id in each)
    return state.members[node_id].may_be_primary and _is_majority(disks.fast_logs, state.voters) and any(can_move)


def may_resign(state: ControlState, disks: Disks) -> bool:
    """Return whether a voter with healthy disks can be elected. Each vote must be written."""
    return not disks.healthy.isdisjoint(state.voters) and _is_majority(disks.fast_logs, state.voters)


def is_needed(state: ControlState, lists: Iterable[Sequence[int]], node_id: int) -> bool:
    """Return whether a member must get in sync although its disk is sick, because some of its slots have no replica that is."""
    in_sync = {each.node_id for each in state.members.values() if each.may_be_primary}
    return any(node_id in each and in_sync.isdisjoint(each) for each in lists)


def blocking_voters(state: ControlState, disks: Disks) -> list[int]:
    """Return the voters whose disks keep the log from committing; none if it can commit, or lacks a majority anyway."""
    is_blocked = _is_majority(disks.reached, state.voters) and not _is_majority(disks.reached - disks.blocked_logs, state.voters)
    return sorted(disks.blocked_logs.intersection(state.voters)) if is_blocked else []


def _is_majority(nodes: Collection[int], group: Sequence[int]) -> bool:
    return 2 * sum(each in nodes for each in group) > len(group)
