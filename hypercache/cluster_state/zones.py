"""How the members' zones (``node.zone``) affect the ring and the choice of voters.

A ring records zones only if they have an effect and all cache nodes and proxies support them, so that all members compute the
same replica lists.
"""

from collections import Counter
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.state import ZONES, NodeKind, RingMember
from hypercache.slots import spread_over_zones

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.cluster_state.state import ControlState

_FEWEST_VOTERS: Final = 3
"""The fewest voters that survive a failure."""


def supports_zones(state: ControlState) -> bool:
    """Return True if all members that compute the ring know about zones."""
    routers = (each for each in state.members.values() if each.extended and each.node_type != NodeKind.STORAGE)
    return all(each.capabilities & ZONES for each in routers)


def uses_zones(state: ControlState) -> bool:
    """Return True if the active or the pending ring depends on zones."""
    return any(each.zone for each in (*state.ring, *(target_of(state) or ())))


def with_zones(state: ControlState, ring: tuple[RingMember, ...]) -> tuple[RingMember, ...]:
    """Return a ring of members with their zones. Zones are numbered by their lowest node id, so renaming one moves no data."""
    zones = _zones(state, [each.node_id for each in ring])
    if not zones or not supports_zones(state):
        return ring
    numbers: dict[str, int] = {}
    return tuple(RingMember(each.node_id, each.vnodes, numbers.setdefault(zones[each.node_id], each.node_id)) for each in ring)


def choose_voters(state: ControlState, candidates: Sequence[int], count: int) -> list[int]:
    """Return ``count`` candidates, spread over the zones, or fewer if only then a majority survives the loss of any zone.

    Earlier candidates are preferred.
    """
    zones = _zones(state, candidates)
    if not zones:
        return list(candidates[:count])
    spread = spread_over_zones(candidates, zones)
    for size in range(count, _FEWEST_VOTERS - 1, -2):
        if max(Counter(zones[node] for node in spread[:size]).values()) <= size // 2:
            return spread[:size]
    return spread[:count]


def _zones(state: ControlState, nodes: Sequence[int]) -> dict[int, str]:
    """Return the nodes' zones; nothing if one is unknown, or if they have no effect because all are equal or all differ."""
    zones = {node: state.members[node].zone for node in nodes}
    return zones if all(zones.values()) and 1 < len(set(zones.values())) < len(zones) else {}
