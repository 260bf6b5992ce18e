"""The cluster's feature level: how it is held back and raised (docs/internals/formats.md).

The members' levels are not in the log. An older leader would not record them, and older followers would count the state's version
differently. So each node knows them only from the Hellos on its current links, and a member without a link has announced nothing.
"""

from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state.commands import Code, RaiseFeatureLevel
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.old_logs import auto_sharding, fences, old_quorum
from hypercache.cluster_state.state import MemberState
from hypercache.releases import COMMITS_LEVEL, COPY_HISTORIES_LEVEL, EXPLICIT_SHARDING_LEVEL, LOWEST_LEVEL, describe_level

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.cluster_state.state import ControlState, Member


class Announcement(msgspec.Struct, frozen=True):
    """The release that one boot of a node announces in Hello."""

    boot: int
    capabilities: int
    level: int  # the feature level of its release
    hold: int = 0  # its `cluster.max_feature_level`; 0 for none

    @property
    def allowed(self) -> int:
        """The highest level that the leader may commit without an operator's command."""
        return min(self.level, self.hold or self.level)


def level_refusal(level: int, required: int) -> str:
    """Return why a node of a level cannot be a member of a cluster of the ``required`` level; empty if it can."""
    if level >= required:
        return ""
    return f"the cluster requires {describe_level(required)}, but the node has {describe_level(level)}; upgrade the node"


def next_raise(state: ControlState, announced: Mapping[int, Announcement], *, forced: bool = False) -> RaiseFeatureLevel | None:
    """Return the command that raises the level as far as all members allow, or None. ``forced`` ignores their holds."""
    members = _current(state, announced)
    if len(members) < len(_counted(state)):
        return None
    level = min((each.level if forced else each.allowed for each in members.values()), default=0)
    if level <= state.feature_level:
        return None
    return RaiseFeatureLevel(level, tuple((node_id, each.boot, each.capabilities) for node_id, each in members.items()))


def lowest_level(state: ControlState) -> int:
    """Return the level that a cluster must have before this release serves it."""
    return COMMITS_LEVEL if old_quorum.stores(state) else LOWEST_LEVEL


def raise_of_old_data(state: ControlState, announced: Mapping[int, Announcement]) -> RaiseFeatureLevel | None:
    """Return the next step towards `lowest_level`, or None. It names the boots of the old release, which the state still has."""
    if state.feature_level >= lowest_level(state) or absent_nodes(state, announced) or holding_members(state, announced):
        return None
    # Only a raise to exactly that level applies in spite of a failover record.
    level = COPY_HISTORIES_LEVEL if state.feature_level < COPY_HISTORIES_LEVEL else lowest_level(state)
    return RaiseFeatureLevel(level, tuple((each.node_id, each.boot, each.capabilities) for each in _counted(state)))


def absent_nodes(state: ControlState, announced: Mapping[int, Announcement]) -> list[int]:
    """Return the cache nodes that `raise_of_old_data` waits for. Each may still serve on its old release, or have the only copy."""
    staying = (each for each in _counted(state) if each.state not in (MemberState.LEAVING, MemberState.REJOINING))
    return [each.node_id for each in staying if each.may_vote and each.node_id not in announced]


def holding_members(state: ControlState, announced: Mapping[int, Announcement]) -> list[int]:
    """Return the members whose `cluster.max_feature_level` forbids `raise_of_old_data`."""
    lowest = lowest_level(state)
    return sorted(node_id for node_id, each in announced.items() if node_id in state.members and 0 < each.hold < lowest)


def obstacles(state: ControlState, announced: Mapping[int, Announcement], *, forced: bool = False) -> dict[int, str]:
    """Return the members that keep the cluster below the highest announced level, each with the reason."""
    if state.feature_level < lowest_level(state):
        holds = {each: f"has cluster.max_feature_level = {announced[each].hold}" for each in holding_members(state, announced)}
        return dict.fromkeys(absent_nodes(state, announced), "is down or runs an older release") | holds
    highest = max((each.level for node_id, each in announced.items() if node_id in state.members), default=0)
    if highest <= state.feature_level:
        return {}
    current, reasons = _current(state, announced), {}
    for member in _counted(state):
        each = current.get(member.node_id)
        if each is None:
            reasons[member.node_id] = "is down or restarting, so its release is unknown"
        elif each.level < highest:
            reasons[member.node_id] = f"has {describe_level(each.level)}"
        elif each.allowed < highest and not forced:
            reasons[member.node_id] = f"has cluster.max_feature_level = {each.hold}"
    return reasons


def raise_level(state: ControlState, command: RaiseFeatureLevel) -> Effect:
    """Commit a level, unless a member has joined, restarted or failed since the proposer saw the announcements. It never falls."""
    if command.level <= state.feature_level:
        return Effect(state)
    # Old logs replay with this rule, which 0.6.0 did not have for its own level.
    if state.feature_level < COPY_HISTORIES_LEVEL < command.level and (failed := _catching_up(state)):
        return refused(state, Code.STALE, f"node {min(failed)} has just failed; try again once it is in sync")
    bits = {(node_id, boot): capabilities for node_id, boot, capabilities in command.members}
    members = dict(state.members)
    for each in _counted(state):
        if (each.node_id, each.boot) not in bits:
            return refused(state, Code.STALE, f"node {each.node_id} has just joined or restarted; try again")
        members[each.node_id] = msgspec.structs.replace(each, capabilities=bits[each.node_id, each.boot])
    return Effect(at_level(msgspec.structs.replace(state, members=members), command.level))


def at_level(state: ControlState, level: int) -> ControlState:
    """Return the state at a higher level, without what only lower levels have."""
    if state.feature_level < EXPLICIT_SHARDING_LEVEL <= level:
        state = auto_sharding.end(state)
    if state.feature_level < COMMITS_LEVEL <= level:
        state = fences.end(old_quorum.end(state))
    return msgspec.structs.replace(state, feature_level=level)


def _catching_up(state: ControlState) -> set[int]:
    """Return the ring members that may have stale writes. Their copies would have no history at `COPY_HISTORIES_LEVEL`."""
    holders = (node_id for each in state.past_failovers.values() for node_id in each.holders)
    return set(filter(state.in_ring, (*state.failovers, *holders))) & state.members.keys()


def _counted(state: ControlState) -> list[Member]:
    """Return the members whose release matters, by id: all but base peers, which have neither the log nor slots."""
    return [each for _, each in sorted(state.members.items()) if each.extended]


def _current(state: ControlState, announced: Mapping[int, Announcement]) -> dict[int, Announcement]:
    """Return the announcements of the members' committed boots."""
    found = ((member, announced.get(member.node_id)) for member in _counted(state))
    return {member.node_id: each for member, each in found if each is not None and each.boot == member.boot}
