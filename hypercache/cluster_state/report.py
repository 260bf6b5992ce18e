"""The JSON report of `hypercache status`."""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.cluster_state.feature_level import Announcement, obstacles
from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.ring_actions import PlanProgress
from hypercache.cluster_state.sharding import mode_of, unsharded_in_use
from hypercache.cluster_state.state import MemberState, NodeKind, StoreDefinition

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.state import ControlState, Member, Plan, RingMember, StoreDefinition

_KINDS: Final = {NodeKind.CACHE: "cache", NodeKind.PROXY: "proxy", NodeKind.STORAGE: "storage"}
_PHI_MAX: Final = 1000.0


class GroupStatus(msgspec.Struct, frozen=True):
    """One node's current Raft status."""

    node_id: int
    name: str = ""
    role: str = "follower"  # follower, pre-candidate, candidate or leader
    leader: int = 0  # the leader known to the node; 0 for none
    # `term`, `commit`, `applied`: the node's own values.
    term: int = 0
    commit: int = 0
    applied: int = 0
    # `voters`, `outgoing`, `learners`: the latest configuration in its log.
    voters: tuple[int, ...] = ()
    outgoing: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    match: Mapping[int, int] = {}  # on a leader, each follower's match index
    suspects: Mapping[int, Collection[int]] = {}  # each suspected node, with the nodes known to suspect it
    phi: Mapping[int, float] = {}  # the failure detector's phi for each member
    disk_full: bool = False  # whether the node's disk is full
    progress: Mapping[int, PlanProgress] = {}  # the known progress of each node on the current plan
    slots: Mapping[int, int] = {}  # slot count per node in the active ring; empty if unknown
    unreachable: Collection[int] = ()  # the members to which the node has no link, or that it suspects
    announced: Mapping[int, Announcement] = {}  # from the node itself and from its linked members
    recovered: Collection[int] = ()  # the members that have left with ``hypercache recover``

    @property
    def has_majority(self) -> bool:
        """Whether the node reaches a majority of the voters, and of the outgoing voters during a membership change."""
        groups = (self.voters, self.outgoing) if self.outgoing else (self.voters,)
        return all(2 * sum(each not in self.unreachable for each in group) > len(group) for group in groups)


def status_report(state: ControlState, status: GroupStatus) -> dict[str, Any]:
    """Return this node's report on the cluster, in a deterministic order."""
    return {
        "cluster_id": state.cluster_id,
        "node": {
            "id": status.node_id,
            "name": status.name,
            "role": status.role,
            "term": status.term,
            "commit": status.commit,
            "applied": status.applied,
            "disk_full": status.disk_full,
        },
        "leader": status.leader,
        "majority": status.has_majority,
        **({"recovered": sorted(status.recovered)} if status.recovered else {}),
        "version": state.version,
        "ring_version": state.ring_version,
        "feature_level": state.feature_level,
        "feature_level_held_by": [
            {"id": node_id, "reason": reason}
            for node_id, reason in obstacles(state, status.announced).items()
            # Proxies and storage nodes have no links to each other, which says nothing about their state.
            if node_id in status.announced or node_id in status.unreachable
        ],
        "voters": list(status.voters),
        "outgoing": list(status.outgoing),
        "learners": list(status.learners),
        "members": [_member(state.members[node_id], status) for node_id in sorted(state.members)],
        "stores": [_store(state.stores[name]) for name in sorted(state.stores)],
        "database_limits": [_database(state, name) for name in sorted({*state.database_limits, *state.async_databases})],
        "default_level": str(state.default_level),
        "default_sharding": str(state.default_sharding),
        "unsharded": [_unsharded(state, name) for name in unsharded_in_use(state)],
        "replicas": state.replicas,
        "ring": _ring(state.ring),
        "placement": state.placement,
        "plan": None if state.plan is None else _plan(state, state.plan, status),
    }


def _unsharded(state: ControlState, name: str) -> dict[str, Any]:
    return {
        "name": name,
        "sharding": str(mode_of(state, name)),
        "nodes": min(state.replicas_of(name), len(state.ring)),
    }


def _ring(ring: Iterable[RingMember]) -> list[dict[str, int]]:
    return [{"id": each.node_id, "vnodes": each.vnodes} for each in ring]


def _plan(state: ControlState, plan: Plan, status: GroupStatus) -> dict[str, Any]:
    return {
        "index": plan.index,
        "reason": plan.reason,
        "target": _ring(target_of(state) or ()),
        "progress": [
            {
                "id": node_id,
                "slots_done": each.slots_done,
                "slots_total": each.slots_total,
                "records": each.records,
                "bytes": each.bytes,
            }
            for node_id, each in sorted(status.progress.items())
            if each.plan == plan.index
        ],
    }


def _member(member: Member, status: GroupStatus) -> dict[str, Any]:
    node_id = member.node_id
    own = node_id == status.node_id
    # Only a majority can commit that a member is down, so the committed state of an unreachable member may be stale.
    is_unknown = node_id in status.unreachable and member.state is not MemberState.DOWN
    # The in-sync mark stays while a member is down, and until its restart is committed.
    has_restarted = node_id in status.announced and status.announced[node_id].boot != member.boot
    return {
        "id": node_id,
        "name": member.name,
        "type": _KINDS.get(member.node_type, str(member.node_type)),
        "state": "unknown" if is_unknown else str(member.state),
        "committed_state": str(member.state),
        "reason": member.reason,
        "changed_ms": member.changed_ms,
        "role": _role(node_id, status),
        "zone": member.zone,
        "address": member.address,
        "client_address": member.client_address,
        "cluster_client_address": member.cluster_client_address,
        "boot": member.boot,
        "vnodes": member.vnodes,
        "level": None if is_unknown else member.is_in_sync and member.is_alive and not has_restarted,
        "feature_level": status.announced[node_id].level if node_id in status.announced else None,
        "slots": status.slots.get(node_id),
        "match": status.commit if own and status.leader == node_id else status.match.get(node_id),
        "suspected_by": sorted(status.suspects.get(node_id, ())),
        "phi": 0.0 if own else round(min(status.phi.get(node_id, 0.0), _PHI_MAX), 2),
    }


def _role(node_id: int, status: GroupStatus) -> str:
    """Return a member's Raft role; "none" if it is outside the group."""
    if node_id == status.leader:
        return "leader"
    if node_id in status.voters or node_id in status.outgoing:
        return "voter"
    return "learner" if node_id in status.learners else "none"


def _store(store: StoreDefinition) -> dict[str, Any]:
    return {
        "name": store.name,
        "level": str(store.level),
        "replicas": store.replicas,
        "maxmemory": store.maxmemory,
        "eviction": store.eviction,
        "ttl_ms": store.ttl_ms,
        "resolver": store.resolver,
    }


def _database(state: ControlState, name: str) -> dict[str, Any]:
    limits = state.limits_of(name)
    return _store(StoreDefinition(name, state.level_of(name), 0, limits.maxmemory, limits.eviction or "default", limits.ttl_ms))
