"""The cluster's feature level: how it is derived, held back and raised (docs/internals/formats.md).

The members' levels are not in the log. An older leader would not record them, and older followers would count the state's version
differently. So each node knows them only from the Hellos on its current links, and a member without a link has announced nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster_state.commands import Code, RaiseFeatureLevel
from hypercache.cluster_state.effects import Effect, refused
from hypercache.releases import COPY_HISTORIES_LEVEL, FIRST_COMMITTED_LEVEL, describe_level

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.cluster_state.state import ControlState, Member

# Bits of `hypercache.wire.Capability`. None of them depends on a setting.
_TYPES: Final = 1 << 7
_FIELDS: Final = 1 << 8
_USERS: Final = 1 << 9
_FEATURE_BITS: Final = {2: _TYPES | _FIELDS | _USERS, 3: 1 << 14}
"""The bits that gate the features of each level."""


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


def level_of_bits(capabilities: int) -> int:
    """Return the level of a node that announces none."""
    if not capabilities & _USERS:
        return 1
    # Since level 3, a storage node withholds the other bits if its backend plug-in holds only strings.
    return 3 if capabilities & _FEATURE_BITS[3] or not capabilities & _TYPES else 2


def cluster_level(state: ControlState) -> int:
    """Return the committed level or, while there is none, the lowest level of the members' bits; 0 without members."""
    return state.feature_level or min((level_of_bits(each.capabilities) for each in _counted(state)), default=0)


def recorded_capabilities(announced: Announcement, level: int) -> int:
    """Return the bits to record for a node in a cluster of this level.

    A hold below 3 hides the bits of later levels, so that all members, older ones too, keep those features disabled.
    """
    allowed = max(announced.allowed, level)
    return announced.capabilities & ~sum(bits for since, bits in _FEATURE_BITS.items() if announced.hold and since > allowed)


def loses_features(recorded: int, reported: int) -> bool:
    """Return whether a member's new bits lack one that gates features. Other bits come and go with its settings."""
    return any(recorded & ~reported & bits for bits in _FEATURE_BITS.values())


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
    if state.feature_level < COPY_HISTORIES_LEVEL and _catching_up(state):
        level = min(level, COPY_HISTORIES_LEVEL - 1)
    if level < FIRST_COMMITTED_LEVEL or level <= state.feature_level:
        return None
    return RaiseFeatureLevel(level, tuple((node_id, each.boot, each.capabilities) for node_id, each in members.items()))


def obstacles(state: ControlState, announced: Mapping[int, Announcement], *, forced: bool = False) -> dict[int, str]:
    """Return the members that keep the cluster below the highest announced level, each with the reason."""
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
        elif state.feature_level < COPY_HISTORIES_LEVEL <= highest and member.node_id in _catching_up(state):
            reasons[member.node_id] = "is catching up"
    return reasons


def raise_level(state: ControlState, command: RaiseFeatureLevel) -> Effect:
    """Commit a level, unless a member has joined, restarted or failed since the proposer saw the announcements. It never falls."""
    if command.level <= state.feature_level:
        return Effect(state)
    # 0.6.0 does not check this, and may apply or have applied an entry for its own level. The leader checks before it appends one.
    if state.feature_level < COPY_HISTORIES_LEVEL < command.level and (failed := _catching_up(state)):
        return refused(state, Code.STALE, f"node {min(failed)} has just failed; try again once it is in sync")
    bits = {(node_id, boot): capabilities for node_id, boot, capabilities in command.members}
    members = dict(state.members)
    for each in _counted(state):
        if (each.node_id, each.boot) not in bits:
            return refused(state, Code.STALE, f"node {each.node_id} has just joined or restarted; try again")
        members[each.node_id] = msgspec.structs.replace(each, capabilities=bits[each.node_id, each.boot])
    return Effect(msgspec.structs.replace(state, feature_level=command.level, members=members))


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
