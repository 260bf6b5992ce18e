"""State transitions for members (docs/internals/control-plane.md).

A new node holds no slots until it announces its configured weight. A weight that an operator has set survives restarts, until the
setting changes. A dead member that is leaving leaves the Raft group at once. If it returns while it still has slots, it catches
up and hands them over. The last 1,024 removed ids are remembered.
"""

from typing import TYPE_CHECKING, Final

import msgspec
import xxhash

from hypercache.cluster_state._limits import REMOVED_NODES_MAX_COUNT
from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.feature_level import level_refusal
from hypercache.cluster_state.old_logs import fences
from hypercache.cluster_state.rings import is_last_holder
from hypercache.cluster_state.sharding import with_first_layout
from hypercache.cluster_state.state import ORDERED_SLOTS, ZONES, Member, MemberState, NodeKind, RingMember
from hypercache.cluster_state.zones import uses_zones
from hypercache.limits import MAX_NODES_COUNT, MEMBER_TEXT_MAX_BYTES, STORE_REPLICAS_MAX_COUNT, VNODES_MAX_COUNT
from hypercache.releases import EXPLICIT_SHARDING_LEVEL
from hypercache.slots import Placement

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import (
        AddMember,
        FoundCluster,
        RemoveMember,
        ReportTimeouts,
        SetMemberState,
        UpdateMember,
    )
    from hypercache.cluster_state.state import ControlState

_KINDS: Final = (NodeKind.CACHE, NodeKind.PROXY, NodeKind.STORAGE)
_ID_END: Final = 1 << 64
_TEXTS: Final = ("address", "client_address", "cluster_client_address", "name")


def found(state: ControlState, command: FoundCluster, index: int, when_ms: int) -> Effect:
    """Found the cluster. Repeating the command counts as a restart of the founder."""
    if not 0 < command.cluster_id < _ID_END:
        return refused(state, Code.INVALID, f"{command.cluster_id} is not a valid cluster id")
    if state.cluster_id not in (0, command.cluster_id):
        return refused(state, Code.EXISTS, f"cluster {state.cluster_id} is already founded")
    if not 0 < command.replicas <= STORE_REPLICAS_MAX_COUNT:
        return refused(state, Code.INVALID, f"a store has 1 to {STORE_REPLICAS_MAX_COUNT} replicas")
    if command.placement not in tuple(Placement):
        return refused(state, Code.INVALID, f"{command.placement} is not a valid slot placement")
    founder = command.founder
    if not founder.vnodes:
        return refused(state, Code.INVALID, "the founder of a cluster holds all slots, so its weight cannot be 0")
    effect = add(state, founder, index, when_ms)
    if effect.code is not Code.OK or state.cluster_id:
        return effect
    # The cluster has no data yet, so the founder is in sync.
    synced = msgspec.structs.replace(effect.state.members[founder.node_id], synced_boot=founder.boot)
    founded = msgspec.structs.replace(
        _with(effect.state, synced),
        cluster_id=command.cluster_id,
        # The initial configuration, with the founder as the only voter, is in no log entry.
        voters=state.voters or (founder.node_id,),
        ring=(RingMember(founder.node_id, synced.vnodes),),
        replicas=command.replicas,
        placement=command.placement,
        eager_sharding=command.eager_sharding,
        feature_level=command.feature_level,
        history=xxhash.xxh64_intdigest(f"{when_ms} {founder.node_id} {founder.address}".encode()) or 1,
    )
    if command.feature_level >= EXPLICIT_SHARDING_LEVEL:
        founded = with_first_layout(founded, synced, command.sharding, command.databases)
    return Effect(founded, forget=effect.forget)


def add(state: ControlState, command: AddMember, index: int, when_ms: int) -> Effect:
    """Add a member, or record its restart (consistency.md, rules 13 and 14)."""
    error = _description_error(command)
    if error:
        return refused(state, Code.INVALID, error)
    if command.feature_level and (error := level_refusal(command.feature_level, state.feature_level)):
        return refused(state, Code.UNSUPPORTED, error)
    if command.extended and not _knows_ring(state, command):
        return refused(
            state, Code.INVALID, f"node {command.node_id} runs an older release, which does not know this cluster's ring"
        )
    known = state.members.get(command.node_id)
    if known is None:
        return _newcomer(state, command, index, when_ms)
    if known.extended and not command.extended:
        return refused(state, Code.INVALID, f"node {command.node_id} has sent Hello before, and cannot join as a base peer")
    lost_its_log = known.extended and (command.fresh or command.boot < known.boot or known.state is MemberState.REJOINING)
    if not lost_its_log:
        return _restarted(state, known, command)
    if state.in_group(command.node_id):
        # Its acknowledgements count until it is removed from the Raft group. Before that it must not start empty under the same id.
        rejoining = _in_state(known, MemberState.REJOINING, "it came back without its log", when_ms)
        return Effect(_with(state, rejoining), Code.REJOIN, f"node {command.node_id} must leave the Raft group first; try again")
    vnodes, configured = _weights(known, command)
    member = msgspec.structs.replace(_member(command, index, when_ms), vnodes=vnodes, configured_vnodes=configured, zone=known.zone)
    return Effect(_with(state, member), forget=(command.node_id,))


def update(state: ControlState, command: UpdateMember) -> Effect:
    """Update a member's addresses, name or zone."""
    known = state.members.get(command.node_id)
    if known is None:
        return _unknown(state, command.node_id)
    texts = {field: value for field in (*_TEXTS, "zone") if (value := getattr(command, field)) is not None}
    if any(_too_long(text) for text in texts.values()):
        return refused(state, Code.INVALID, f"addresses and names have at most {MEMBER_TEXT_MAX_BYTES} bytes")
    return Effect(_with(state, msgspec.structs.replace(known, **texts)))


def report_timeouts(state: ControlState, command: ReportTimeouts) -> Effect:
    """Record the timeouts of a member's current boot."""
    known = state.members.get(command.node_id)
    if known is None:
        return _unknown(state, command.node_id)
    if known.boot != command.boot:
        return refused(state, Code.STALE, f"node {known.node_id} has restarted")
    if min(command.failover_ms, command.lease_ms) < 0 or max(command.failover_ms, command.lease_ms) >= _ID_END:
        return refused(state, Code.INVALID, "a timeout is out of range")
    return Effect(_with(state, msgspec.structs.replace(known, failover_ms=command.failover_ms, lease_ms=command.lease_ms)))


def set_state(state: ControlState, command: SetMemberState, when_ms: int) -> Effect:
    """Change a member's state."""
    known = state.members.get(command.node_id)
    if known is None:
        return _unknown(state, command.node_id)
    if command.was is not None and known.state is not command.was:
        return refused(state, Code.STALE, f"node {known.node_id} is now {known.state}")
    if known.state is MemberState.REJOINING:
        return refused(state, Code.STALE, f"node {known.node_id} came back without its log, and must rejoin")
    if command.state in (MemberState.JOINING, MemberState.REJOINING):
        return refused(state, Code.INVALID, f"only a join can set a member to {command.state}")
    if command.state is MemberState.LEAVING and _is_last(state, known):
        return _last(state, known)
    if command.state is MemberState.LEAVING and is_last_holder(state, known):
        return refused(state, Code.LAST, f"node {known.node_id} is the last one that can hold data, and cannot leave")
    member = _in_state(known, command.state, command.reason[:MEMBER_TEXT_MAX_BYTES], when_ms)
    # Only the leader names the former state of a leaving member, and it says whether that member is alive.
    gone = command.state is MemberState.LEAVING and (command.gone or not (known.is_alive or command.was is MemberState.LEAVING))
    return Effect(_with(state, msgspec.structs.replace(member, gone=gone, unfenced_since=fences.unfenced_since(state, command))))


def remove(state: ControlState, command: RemoveMember) -> Effect:
    """Remove a member permanently and drop its cached results. It keeps its slots until a plan moves them."""
    node_id = command.node_id
    known = state.members.get(node_id)
    if known is None:
        return Effect(state) if node_id in state.removed else _unknown(state, node_id)
    if _is_last(state, known):
        return _last(state, known)
    members = {each: member for each, member in state.members.items() if each != node_id}
    removed = (*(each for each in state.removed if each != node_id), node_id)[-REMOVED_NODES_MAX_COUNT:]
    return Effect(msgspec.structs.replace(state, members=members, removed=removed), forget=(node_id,))


def former_selves(state: ControlState, node_id: int) -> list[int]:
    """Return the older members that are down and have a member's name and address. It is their successor with a new directory."""
    own = state.members.get(node_id)
    if own is None or own.state is not MemberState.UP:
        return []
    same = (each for each in state.members.values() if (each.name, each.address) == (own.name, own.address))
    return [each.node_id for each in same if each.state is MemberState.DOWN and each.since_index < own.since_index]


def _knows_ring(state: ControlState, command: AddMember) -> bool:
    """Return True if a node's release can compute the ring. A member's downgrade is recorded, so that a plan drops the zones."""
    if state.placement != Placement.SCATTERED and not command.capabilities & ORDERED_SLOTS:
        return False
    is_exempt = command.node_id in state.members or command.node_type == NodeKind.STORAGE
    return is_exempt or bool(command.capabilities & ZONES) or not uses_zones(state)


def _newcomer(state: ControlState, command: AddMember, index: int, when_ms: int) -> Effect:
    node_id = command.node_id
    if command.extended and node_id in state.removed and not command.fresh:
        return refused(
            state, Code.LEFT, f"node {node_id} has left this cluster; it joins as a new node with an empty data directory"
        )
    if len(state.members) >= min(command.max_nodes, MAX_NODES_COUNT):
        return refused(state, Code.FULL, f"the cluster is full: it has {len(state.members)} members")
    removed = tuple(each for each in state.removed if each != node_id)
    updated = _with(state, _member(command, index, when_ms))
    return Effect(msgspec.structs.replace(updated, removed=removed))


def _restarted(state: ControlState, known: Member, command: AddMember) -> Effect:
    """Update a restarted member's record. Its ring position and its state stay unchanged."""
    if command.boot != known.boot:
        known = msgspec.structs.replace(fences.fenced(known), failover_ms=0, lease_ms=0)
    vnodes, configured = _weights(known, command)
    cluster_client_address = command.cluster_client_address
    if cluster_client_address is None:
        # A member whose client address changed must report this address again.
        cluster_client_address = known.cluster_client_address if command.client_address == known.client_address else ""
    return Effect(
        _with(
            state,
            msgspec.structs.replace(
                known,
                address=command.address,
                node_type=command.node_type,
                capabilities=command.capabilities,
                name=command.name,
                client_address=command.client_address,
                cluster_client_address=cluster_client_address,
                boot=command.boot,
                extended=command.extended,
                vnodes=vnodes,
                configured_vnodes=configured,
                gone=False,
            ),
        )
    )


def _weights(known: Member, command: AddMember) -> tuple[int, int]:
    """Return a member's effective weight and its configured weight. A changed configured weight becomes effective."""
    if command.vnodes in (0, known.configured_vnodes):
        return known.vnodes, known.configured_vnodes
    return command.vnodes, command.vnodes


def _member(command: AddMember, index: int, when_ms: int) -> Member:
    return Member(
        node_id=command.node_id,
        address=command.address,
        node_type=command.node_type,
        capabilities=command.capabilities,
        name=command.name,
        client_address=command.client_address,
        cluster_client_address=command.cluster_client_address or "",
        boot=command.boot,
        extended=command.extended,
        since_index=index,
        changed_ms=when_ms,
        vnodes=command.vnodes,
        configured_vnodes=command.vnodes,
    )


def _in_state(member: Member, state: MemberState, reason: str, when_ms: int) -> Member:
    if member.state is state:
        return member
    return msgspec.structs.replace(member, state=state, reason=reason, changed_ms=when_ms)


def _with(state: ControlState, member: Member) -> ControlState:
    """Return the state with a member added or replaced; the same object if nothing changes."""
    if state.members.get(member.node_id) == member:
        return state
    return msgspec.structs.replace(state, members={**state.members, member.node_id: member})


def _is_last(state: ControlState, leaving: Member) -> bool:
    """Return True if no other member could vote after this one leaves."""
    stay = (MemberState.JOINING, MemberState.UP, MemberState.DOWN)
    others = (member for member in state.members.values() if member.node_id != leaving.node_id)
    return leaving.may_vote and not any(member.may_vote and member.state in stay for member in others)


def _last(state: ControlState, member: Member) -> Effect:
    return refused(state, Code.LAST, f"node {member.node_id} is the last one that can vote, and cannot leave")


def _unknown(state: ControlState, node_id: int) -> Effect:
    return refused(state, Code.UNKNOWN, f"node {node_id} is not a member")


def _too_long(text: str) -> bool:
    return len(text.encode()) > MEMBER_TEXT_MAX_BYTES


def _description_error(command: AddMember) -> str:
    """Validate a node's description; return the error text, or an empty string."""
    if not 0 < command.node_id < _ID_END:
        return f"{command.node_id} is not a valid node id"
    if command.node_type not in _KINDS:
        return f"{command.node_type} is not a valid node type"
    if any(_too_long(getattr(command, field) or "") for field in _TEXTS):
        return f"addresses and names have at most {MEMBER_TEXT_MAX_BYTES} bytes"
    if not 0 <= command.boot < _ID_END:
        return f"{command.boot} is not a valid boot number"
    if not 0 <= command.vnodes <= VNODES_MAX_COUNT:
        return f"a weight is a number of virtual nodes from 0 to {VNODES_MAX_COUNT}"
    return ""
