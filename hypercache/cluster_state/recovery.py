"""The cluster state from which one survivor starts a new majority (docs/guide/disaster-recovery.md)."""

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state._limits import REMOVED_NODES_MAX_COUNT
from hypercache.cluster_state.losses import LOSSES_LEVEL, losses_without_waits
from hypercache.cluster_state.old_logs import fences
from hypercache.cluster_state.state import MemberState, NodeKind, RingMember
from hypercache.limits import VNODES_COUNT

if TYPE_CHECKING:
    from hypercache.cluster_state.state import ControlState

_VERSION_GAP: Final = 1024
"""The versions skip this far, to pass those that the lost majority committed without the survivor."""


def recovered_state(
    state: ControlState, survivor: int, *, index: int, history: int, when_ms: int = 0, is_running: bool = False
) -> ControlState:
    """Return the state in which a member is the only voter and holds all slots.

    The other cache nodes and the proxies are removed. Storage nodes stay, because they would otherwise have to discard their data.
    ``index`` and ``when_ms`` are the log index and the Unix time of the recovery. The new ``history`` makes the handshake refuse
    all nodes that have the old log.
    A boot that ``is_running`` and is not in sync reports that itself, once it has taken over its copies.
    """
    own = state.members[survivor]
    vnodes = own.vnodes or own.configured_vnodes or VNODES_COUNT
    members = {node_id: member for node_id, member in state.members.items() if member.node_type == NodeKind.STORAGE}
    own = replace(fences.fenced(own), state=MemberState.UP, reason="recovered", gone=False, vnodes=vnodes)
    members[survivor] = own if is_running and not own.is_in_sync else replace(own, synced_boot=own.boot, synced_until=0)
    counts_losses = state.feature_level >= LOSSES_LEVEL
    return replace(
        state,
        version=state.version + _VERSION_GAP,
        ring_version=state.ring_version + _VERSION_GAP,
        members=members,
        removed=(*state.removed, *sorted(state.members.keys() - members.keys()))[-REMOVED_NODES_MAX_COUNT:],
        plan=None,
        failovers={},
        past_failovers={},
        voters=(survivor,),
        learners=(),
        ring=(RingMember(survivor, vnodes),),
        history=history,
        data_losses=state.data_losses + counts_losses,
        lineage_id=history if counts_losses else 0,
        absences={},
        losses=losses_without_waits(state, index, when_ms),
        awaited_copies=(),
    )
