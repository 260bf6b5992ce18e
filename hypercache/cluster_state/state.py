"""The replicated cluster state as immutable values, and its snapshot encoding. The data of `raft` stores is kept separately.

The default replica count is the first node's ``replication.replicas``.
"""

from bisect import bisect_left
from collections.abc import Mapping
from enum import IntEnum, StrEnum
from operator import attrgetter
from typing import Final

import msgspec

from hypercache import levels
from hypercache.errors import MalformedMessageError
from hypercache.limits import REPLICAS_COUNT, VNODES_COUNT
from hypercache.releases import COMMITS_LEVEL
from hypercache.scripting.libraries import Library
from hypercache.slots import Placement

ORDERED_SLOTS: Final = 1 << 10
"""The capability that every member needs if the cluster uses ordered slot placement."""

ZONES: Final = 1 << 14
"""The capability that every cache node and proxy needs before replicas are spread over zones."""

UNSHARDED_STORES: Final = 1 << 14
"""The capability that every cache node and proxy needs before a store is unsharded."""

_NODE_ID: Final = attrgetter("node_id")


class MemberState(StrEnum):
    """The committed state of a member."""

    JOINING = "joining"
    """Admitted, but not in sync yet."""
    UP = "up"
    """In service."""
    DOWN = "down"
    """Suspected by a majority of the voters. It keeps its data and its ring position."""
    LEAVING = "leaving"
    """Handing over its slots and its Raft role, before it is removed."""
    REJOINING = "rejoining"
    """Restarted without its log. It must leave the Raft group before it is admitted again."""


class NodeKind:
    """The node types (wire-protocol.md, section 1)."""

    CACHE = 1
    PROXY = 2
    STORAGE = 3


class Level(StrEnum):
    """A store's consistency level (docs/guide/stores.md)."""

    ASYNC = levels.ASYNC
    QUORUM = levels.QUORUM
    RAFT = levels.RAFT


class Sharding(StrEnum):
    """Whether a store's slots are spread over the nodes (docs/guide/stores.md)."""

    AUTO = "auto"
    """Only below feature level 8 (`hypercache.cluster_state.old_logs.auto_sharding`)."""
    ON = "on"
    OFF = "off"


class Use(IntEnum):
    """The most demanding use of a store that the cluster has recorded for the mode ``auto``."""

    NONE = 0
    SCRIPT = 1
    """It runs scripts, which may access any key."""
    CROSS_SLOT = 2
    """A command, transaction or script has accessed several slots atomically."""


class Member(msgspec.Struct, frozen=True):
    """A node of the cluster. Snapshots and messages contain the fields' encoded names, which must never change."""

    node_id: int  # never changes
    address: str  # its cluster address; empty if it cannot be dialled
    node_type: int = NodeKind.CACHE  # its role (`NodeKind`)
    state: MemberState = MemberState.JOINING
    capabilities: int = 0  # as announced in Hello
    name: str = ""
    client_address: str = ""
    boot: int = 0  # its last committed boot number; 0 for a base peer
    extended: bool = True  # False for a base peer, which does not support Raft
    since_index: int = 0  # index of the entry that admitted it
    changed_ms: int = 0  # when its state last changed, Unix milliseconds by the leader's clock
    reason: str = ""  # human-readable reason for its state
    vnodes: int = VNODES_COUNT  # its weight in virtual nodes; 0 if it should own no slots
    # The last configured weight that it reported; 0 before the first report.
    configured_vnodes: int = msgspec.field(default=0, name="said_vnodes")
    synced_boot: int = msgspec.field(default=0, name="level_boot")  # the boot whose data is known to be in sync; 0 for none
    gone: bool = False  # it is leaving and dead, so no node waits for its data
    cluster_client_address: str = ""  # address for Redis Cluster clients; empty to use `client_address`
    configured_sharding: Sharding = Sharding.AUTO  # the last `cluster.sharding` that it reported; ``auto`` for none
    zone: str = ""  # its failure domain; empty until it has reported one
    unsaved_since_ms: int = 0  # `ReportUnsaved.since_ms`; 0 from feature level 8 on
    plugins: tuple[str, ...] = ()  # the names of the store plug-ins that it last reported, sorted
    synced_until: int = 0  # the ring version in which it ceased to be in sync; 0 while it is, and below feature level 6
    # The silence after which this boot may be replaced, and its longest lease; 0 until it has reported them.
    failover_ms: int = 0
    lease_ms: int = 0
    # Below feature level 8, the ring version in which it was marked down, while it may still serve its unsharded stores; else 0.
    unfenced_since: int = 0
    fenced_by: tuple[int, ...] = ()  # the voters of this epoch that have confirmed since then that their promises have ended
    # Whether a plan has ended after the storage tier had superseded its copies (`Absence`), until it is in sync again.
    is_superseded: bool = False

    @property
    def may_vote(self) -> bool:
        """Whether it may join the Raft group and own slots."""
        return self.extended and self.node_type == NodeKind.CACHE

    @property
    def may_own_slots(self) -> bool:
        """Whether it has a weight and is not leaving."""
        return self.may_vote and self.vnodes > 0 and self.state is not MemberState.LEAVING

    @property
    def wants_slots(self) -> bool:
        """Whether it should own slots: it is a cache node that is neither drained nor leaving."""
        return self.may_vote and self.state is not MemberState.LEAVING and bool(self.vnodes or not self.configured_vnodes)

    @property
    def is_alive(self) -> bool:
        """Whether the cluster considers it alive and not known to have lost its data."""
        return self.state not in (MemberState.DOWN, MemberState.REJOINING) and not self.gone

    @property
    def is_in_sync(self) -> bool:
        """Whether its current boot is known to have all its data (consistency.md, rule 6)."""
        return self.synced_boot == self.boot != 0

    @property
    def may_be_primary(self) -> bool:
        """Whether it may be a primary while other replicas are alive. A leaving member serves until a plan moves its slots."""
        return self.state in (MemberState.UP, MemberState.LEAVING) and self.is_alive and self.is_in_sync


class RingMember(msgspec.Struct, frozen=True, order=True, omit_defaults=True):
    """A node that owns slots."""

    node_id: int
    vnodes: int  # its number of ring positions
    zone: int = 0  # equal for nodes in one zone; 0 for all nodes of a ring that ignores zones


class StoreDefinition(msgspec.Struct, frozen=True):
    """A named store."""

    name: str
    level: Level  # its consistency level
    replicas: int = 0  # copies of each key; 0 for the cluster's default (`ControlState.replicas`)
    maxmemory: int = 0  # memory limit in bytes; 0 for no limit of its own
    eviction: str = "none"
    ttl_ms: int = 0  # default TTL for keys written without one; 0 for no expiry
    created_index: int = 0  # index of the entry that created it; distinguishes stores with the same name
    accepted_index: int = 0  # index of the last `AcceptLoss` entry below feature level 8; 0 for none
    # The resolver for concurrent writes. If set, the store keeps version vectors; if empty, the later stamp wins.
    resolver: str = ""
    copy_of: int = 0  # identifies the store of another cluster that it was copied from; 0 if it was created here


class StoreLimits(msgspec.Struct, frozen=True):
    """The options of a store that can change: those of a numbered store, or that part of a `StoreDefinition`."""

    name: str
    maxmemory: int = 0
    eviction: str = ""  # empty for each node's `memory.policy`
    ttl_ms: int = 0


class StoreSharding(msgspec.Struct, frozen=True):
    """The choices that determine whether a store is to be unsharded, and where."""

    name: str
    mode: Sharding | None = None  # None for the cluster's default
    use: Use = Use.NONE
    eager: bool = False  # whether ``auto`` unshards it before its first script; False if an earlier release created it
    anchor: int | None = None  # the anchor slot, if it is not the one that the name selects


class Layout(msgspec.Struct, frozen=True):
    """The stores that use the replica list of one slot, their anchor slot, for all their slots."""

    unsharded: tuple[str, ...] = ()  # their names, sorted
    anchors: tuple[tuple[str, int], ...] = ()  # the anchor slots that names do not select, sorted by name


class Plan(msgspec.Struct, frozen=True):
    """A rebalancing plan in progress."""

    index: int  # index of the entry that started it; identifies the plan
    reason: str  # its purpose, for operators
    data: bytes  # the encoded plan (`hypercache.cluster_state.plans`)


class FormerRing(msgspec.Struct, frozen=True):
    """A placement that is no longer in use (`hypercache.cluster_state.old_logs.former_rings`)."""

    version: int  # the version of the state that recorded it; identifies the record
    ring: tuple[RingMember, ...]
    layout: Layout = Layout()
    length: int = 0  # the length of its replica lists; 0 if its members may have any slot


class LogPosition(msgspec.Struct, frozen=True, array_like=True):
    """A place in the log of a node's stores."""

    boot: int  # the boot that wrote it
    segment: int = 0
    offset: int = 0


class FailoverRecord(msgspec.Struct, frozen=True):
    """A member that was in sync, and has not caught up since (`hypercache.cluster_state.old_logs.failovers`)."""

    node_id: int
    boot: int  # the boot that failed
    version: int  # the ring version in which it did; identifies the failover
    awaited: tuple[int, ...]  # the ring members that have been in sync since then, and have not confirmed the failover
    confirmed: bool = False  # whether one of them has
    logged: tuple[tuple[int, LogPosition], ...] = ()  # by id, the members whose logs have the agreed history, and where it ends
    absent: int = 0  # the most ring members that were out of sync while a copy needed a source
    declined: bool = False  # whether one of the awaited members will not confirm it; never below feature level 5

    @property
    def is_agreed(self) -> bool:
        """Whether the replicas have agreed on the member's last write."""
        return self.confirmed and not self.awaited


class PastFailover(msgspec.Struct, frozen=True):
    """Only in old logs: a failed node that has caught up or was removed, while other members may still have its stale writes."""

    node_id: int
    holders: tuple[int, ...]  # the cache members that have been out of sync since then, sorted
    absent: int  # as in `FailoverRecord`


class Absence(msgspec.Struct, frozen=True):
    """A ring member that is out of sync, or may be (`hypercache.cluster_state.losses`)."""

    node_id: int
    boot: int  # the boot in which it was last in sync; 0 if the data of that boot is outdated
    in_outage: bool = False  # whether it was absent in an outage (`hypercache.cluster_state.old_logs.estimated_losses`)
    index: int = 0  # the entry that began it; 0 if that was below feature level 6
    # The next three fields are set only at levels 6 and 7 (`hypercache.cluster_state.old_logs.reported_losses`).
    version: int = 0  # the ring version of that entry. Unlike `Member.synced_until`, it outlasts a new admission
    witnesses: tuple[int, ...] = ()  # the ring members that have been in sync ever since
    left_index: int = 0  # the entry that marked it down, or in which it stepped down; 0 if it has only restarted
    # From level 8 on:
    stored_by: tuple[int, ...] = ()  # the members that have proposed ReportStored in this ring version, sorted
    is_superseded: bool = False  # whether the storage tier has all committed writes that the member had


class LossKind(StrEnum):
    """The known state of the copies of some slots."""

    TOTAL = "total"
    """No copy is left."""
    PARTIAL = "partial"
    """They were served from an empty or older copy, while the holder of the latest one was down or had lost it."""
    BEHIND = "behind"
    """They are served without the copy of a holder that may have later writes. Only below feature level 8."""
    UNCHECKED = "unchecked"
    """A holder that failed together with the others has yet to report whether it still has its data. Likewise."""
    WAITING = "waiting"
    """They are not served until an election has chosen a copy. From feature level 8 on."""


class Claim(IntEnum):
    """What a holder knows about its copy of some slots. A higher one wins an election."""

    EMPTY = 0
    """It has lost all data."""
    UNDATED = 1
    """It has data without a standing: the files of an earlier release, or the queue of a storage tier."""
    DATED = 2
    """It was in sync in `Rank.epoch`, but may lack committed writes."""
    INTACT = 3
    """It has every committed write."""


class Rank(msgspec.Struct, frozen=True, order=True, array_like=True):
    """How good a copy of some slots is (`hypercache.cluster_state.elections`)."""

    claim: Claim = Claim.EMPTY
    epoch: int = 0  # the last ring version in which the copy was in sync
    is_whole: bool = False  # False if a comparison has changed it since
    position: int = 0  # the clock value of the last change in the holder's files; for `Claim.EMPTY`, its number of keys


class Loss(msgspec.Struct, frozen=True, omit_defaults=True):
    """Slots of stores that have lost data, or may have (`hypercache.cluster_state.losses`)."""

    kind: LossKind
    stores: tuple[str, ...]
    slots: bytes = b""  # one bit per slot; empty for `LossKind.UNCHECKED`
    holder: int = 0  # the member that is awaited
    is_empty: bool = False  # whether the holders that are not awaited had no copy at all; only below feature level 8
    # For `LossKind.WAITING`: the boot in which the holder had every committed write, or 0; and its report, if it has made one.
    intact_boot: int = 0
    rank: Rank | None = None
    # `LossKind.TOTAL` and `LossKind.PARTIAL` have these fields instead.
    index: int = 0  # the entry that first recorded it
    when_ms: int = 0  # the Unix time of its last report
    reported: tuple[str, ...] = ()  # the stores that had held keys, until an operator accepts their loss


class PluginMetadata(msgspec.Struct, frozen=True):
    """The entries that one store plug-in keeps for one store (`hypercache.cluster_state.metadata`)."""

    store: str
    plugin: str
    entries: dict[bytes, bytes]  # sorted by name; never empty
    survives_flush: bool = False


class Role(StrEnum):
    """This cluster's role towards a remote."""

    SOURCE = "source"
    STANDBY = "standby"


class Remote(msgspec.Struct, frozen=True):
    """Another cluster with which this one forms a pair of source and standby (`hypercache.cluster_state.remotes`)."""

    name: str
    pair_id: int  # equal on both sides, and unique
    role: Role
    addresses: tuple[str, ...]  # of the other cluster's remote port, as an operator has given them
    stores: tuple[str, ...] = ()  # the stores of the pair; empty for all that can be copied
    advertised: tuple[str, ...] = ()  # the addresses that the other cluster has last reported
    epoch: int = 1  # increases with each promotion
    # `hypercache.cluster_state.remotes.losses_of` when the data was last known to be whole. With more losses, a source is held.
    losses: int = 0
    peer_losses: int | None = None  # the same for the other cluster, if both had equal data when this epoch began
    # A source increases it periodically, and its standby copies it. A source with a lower one was restored from older files.
    checkpoint: int = 0
    resumes: int = 0  # how often an operator has accepted the source as it is
    stop_token: int = 0  # identifies the planned promotion for which a source has stopped its writes; 0 for none
    is_diverged: bool = False  # a former source that may have writes which the new one lacks
    # A standby has all writes up to this Unix time, unless it has had more losses. At a source it dates the lag after a restart.
    complete_ms: int = 0
    copied_stores: tuple[str, ...] = ()  # the named stores that a standby has from its source
    copied_libraries: tuple[str, ...] = ()
    copied_databases: tuple[int, ...] = ()  # the numbers of the mappings
    # These three are empty below feature level 6.
    flushed_ms: int | None = None  # the Unix time of the last flush before a forced promotion of this cluster, if that is known
    expired_ms: int = 0  # about the highest Unix time at which a source has expired a key
    peer_uncopied: tuple[tuple[str, str], ...] = ()  # the other cluster's stores that are not copied, each with the reason

    @property
    def term(self) -> tuple[int, int, int]:
        """Changes whenever an operator accepts the source's data: by a new pair, a promotion or RESUME."""
        return self.pair_id, self.epoch, self.resumes


class Definitions(msgspec.Struct, frozen=True):
    """The part of its source's cluster state that a standby copies."""

    stores: tuple[StoreDefinition, ...] = ()  # each with the level ``async``, because 0.7.0 copies no other
    sharding: tuple[StoreSharding, ...] = ()
    databases: tuple[tuple[int, str], ...] = ()
    libraries: tuple[Library, ...] = ()
    metadata: tuple[PluginMetadata, ...] = ()
    database_limits: tuple[StoreLimits, ...] = ()
    async_stores: tuple[str, ...] = ()  # the named and numbered stores that have chosen that level. The others have the default


class Import(msgspec.Struct, frozen=True):
    """How much of a server or a file the cluster has imported (`hypercache.cluster_state._imports`)."""

    source: str  # its address or its path
    keys: int = -1  # the number of its keys; -1 if that is not known
    offsets: dict[str, int] = {}  # by its replication ids: the offset up to which the cluster has its data; -1 if that is not known
    shortfall: str = ""  # why the cluster lacks some of that data; empty if it has all
    host: str = ""  # its IP address; empty for any, if the importer has reached it on its own machine
    port: int = 0  # 0 for a file
    followed_until: int | None = None  # the offset at which it has stopped following the cluster; -1 while it does, None before
    when_ms: int = 0  # of the entry that has recorded it
    lineage: bytes = b""  # the cluster's at the end of the import (`hypercache.cluster_state.losses.lineage_of`)
    taken_ms: int = 0  # when a file with `offsets` was saved
    index: int = 0  # of the importer's entry. A gateway's change repeats it, and has no effect on the record of a later import


class ControlState(msgspec.Struct, frozen=True):
    """The cluster state after one entry. It is immutable: each change creates a new object."""

    cluster_id: int = 0  # 0 before the cluster is founded
    version: int = 0  # increases with every change
    # Numbers the slot views (consistency.md, rule 2). Increases with every change to the ring, the current plan, the member set, or
    # a member's address, state or in-sync mark.
    ring_version: int = 0
    members: Mapping[int, Member] = {}  # by id
    stores: Mapping[str, StoreDefinition] = {}  # by name
    users: Mapping[str, bytes] = {}  # the rules of each ACL user, opaque here
    plan: Plan | None = None
    removed: tuple[int, ...] = ()  # ids of recently removed members, oldest first
    voters: tuple[int, ...] = ()  # from the last committed non-joint configuration
    learners: tuple[int, ...] = ()  # from the same configuration
    # The active ring, sorted by id. A removed member stays in it until a plan has moved its slots.
    ring: tuple[RingMember, ...] = ()
    replicas: int = REPLICAS_COUNT  # the default replica count of stores; fixed when the cluster is founded
    libraries: Mapping[str, Library] = {}  # by name
    placement: int = Placement.SCATTERED  # how slots map to the ring (`hypercache.slots.Placement`); fixed likewise
    # Identifies the founding, which a configured cluster id does not; 0 if the state comes from a snapshot of an earlier release.
    history: int = 0
    layout: Layout = Layout()  # for existing stores, it changes only at the end of a plan
    sharding: Mapping[str, StoreSharding] = {}  # by name; see `hypercache.cluster_state.sharding.sharding_of`
    default_sharding: Sharding = Sharding.AUTO
    eager_sharding: bool = False  # `StoreSharding.eager` of the numbered stores; fixed when the cluster is founded
    databases: Mapping[int, str] = {}  # the named stores that database numbers select
    feature_level: int = 0  # the committed level, which never falls; 0 for none (`hypercache.cluster_state.feature_level`)
    failovers: Mapping[int, FailoverRecord] = {}  # by the id of the failed member
    metadata: Mapping[tuple[str, str], PluginMetadata] = {}  # by store and plug-in
    data_losses: int = 0  # increases when all copies of a slot may have been lost; 0 below feature level 5
    # Like `history`, but equal on all members also if an earlier release has founded the cluster; 0 below feature level 5.
    lineage_id: int = 0
    absences: Mapping[int, Absence] = {}  # by id
    remotes: Mapping[str, Remote] = {}  # by name
    former_rings: tuple[FormerRing, ...] = ()  # oldest first; only at feature levels 5 to 7
    any_slot_takers: tuple[int, ...] = ()  # the members whose current boots apply the changes of non-members, sorted
    past_failovers: Mapping[int, PastFailover] = {}  # by the id of the failed node; none below feature level 5
    # These seven are empty below feature level 6.
    used_stores: tuple[str, ...] = ()  # the stores that have held a key, sorted; none of level ``raft``
    losses: tuple[Loss, ...] = ()  # oldest first
    awaited_copies: tuple[Loss, ...] = ()  # from level 8 on, only `LossKind.WAITING`
    unrelated_losses: Mapping[str, int] = {}  # by remote, how many of `data_losses` concerned none of its stores
    unmapped_losses: int = 0  # how many of them concerned no store that a database number selects
    imports: tuple[Import, ...] = ()  # oldest first
    voter_epoch: int = 0  # below feature level 8, it increases with each change of `voters`
    database_limits: Mapping[str, StoreLimits] = {}  # of numbered stores, by name; empty below feature level 7
    user_sources: bytes = b""  # the record of the members' users files and passwords, opaque here; empty below feature level 8
    databases_count: int = 0  # the highest `resp.databases` that a member has reported; 0 below feature level 8
    # These three are sorted, and empty below feature level 8.
    async_databases: tuple[str, ...] = ()  # the numbered stores that have chosen that level
    unmerged_stores: tuple[str, ...] = ()  # see `hypercache.cluster_state.old_logs.old_quorum`
    unmerged_nodes: tuple[int, ...] = ()

    def name_of(self, node_id: int) -> str:
        """Return a node's name, or "node <id>" if it has none."""
        member = self.members.get(node_id)
        return (member.name if member is not None else "") or f"node {node_id}"

    def format_nodes(self, *nodes: int) -> str:
        """Format nodes for a log line, each with its name and id."""
        return ", ".join(format_node(node_id, self.members[node_id].name if node_id in self.members else "") for node_id in nodes)

    def has_left(self, node_id: int) -> bool:
        """Return True if a node was removed from the cluster."""
        return node_id in self.removed and node_id not in self.members

    def in_group(self, node_id: int) -> bool:
        """Return True if a node is a voter or a learner."""
        return node_id in self.voters or node_id in self.learners

    def in_ring(self, node_id: int) -> bool:
        """Return True if a node owns slots in the active ring."""
        index = bisect_left(self.ring, node_id, key=_NODE_ID)
        return index < len(self.ring) and self.ring[index].node_id == node_id

    @property
    def default_level(self) -> Level:
        """The level of the stores that have chosen none."""
        return Level.QUORUM if self.feature_level >= COMMITS_LEVEL else Level.ASYNC

    def level_of(self, store: str) -> Level:
        """Return the level of a named or numbered store."""
        if store in self.stores:
            return self.stores[store].level
        return Level.ASYNC if store in self.async_databases else self.default_level

    def replicas_of(self, store: str) -> int:
        """Return a store's replica count."""
        definition = self.stores.get(store)
        return (definition.replicas if definition is not None else 0) or self.replicas

    def limits_of(self, store: str) -> StoreLimits:
        """Return the limits of a named or numbered store."""
        definition = self.stores.get(store)
        if definition is None:
            return self.database_limits.get(store) or StoreLimits(store)
        return StoreLimits(store, definition.maxmemory, definition.eviction, definition.ttl_ms)

    def longest_list(self) -> int:
        """Return the length of each slot's replica list: the highest replica count of any store."""
        return max((self.replicas, *(store.replicas for store in self.stores.values() if store.level is not Level.RAFT)))


def format_node(node_id: int, name: str) -> str:
    """Format a node for a log line: its name, if any, for the reader, and its id for use in settings and commands."""
    return f"{name} ({node_id})" if name else str(node_id)


class _Stored(msgspec.Struct, frozen=True):
    """The serialized form of a state. Mappings become sorted lists, so that equal states have equal bytes."""

    cluster_id: int
    version: int
    ring_version: int
    members: list[Member]
    stores: list[StoreDefinition]
    users: list[tuple[str, bytes]]
    plan: Plan | None = None
    removed: tuple[int, ...] = ()
    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    ring: tuple[RingMember, ...] = ()
    replicas: int = REPLICAS_COUNT
    libraries: tuple[Library, ...] = ()
    placement: int = Placement.SCATTERED
    history: int = 0
    layout: Layout = Layout()
    sharding: tuple[StoreSharding, ...] = ()
    default_sharding: Sharding = Sharding.AUTO
    eager_sharding: bool = False
    databases: tuple[tuple[int, str], ...] = ()
    feature_level: int = 0
    failovers: tuple[FailoverRecord, ...] = ()
    metadata: tuple[PluginMetadata, ...] = ()
    data_losses: int = 0
    lineage_id: int = 0
    absences: tuple[Absence, ...] = ()
    remotes: tuple[Remote, ...] = ()
    former_rings: tuple[FormerRing, ...] = ()
    any_slot_takers: tuple[int, ...] = ()
    past_failovers: tuple[PastFailover, ...] = ()
    used_stores: tuple[str, ...] = ()
    losses: tuple[Loss, ...] = ()
    awaited_copies: tuple[Loss, ...] = ()
    unrelated_losses: tuple[tuple[str, int], ...] = ()
    unmapped_losses: int = 0
    imports: tuple[Import, ...] = ()
    voter_epoch: int = 0
    database_limits: tuple[StoreLimits, ...] = ()
    user_sources: bytes = b""
    databases_count: int = 0
    async_databases: tuple[str, ...] = ()
    unmerged_stores: tuple[str, ...] = ()
    unmerged_nodes: tuple[int, ...] = ()


def encode_state(state: ControlState) -> bytes:
    """Encode a state as msgpack. Equal states give equal bytes, regardless of insertion order."""
    return msgspec.msgpack.encode(
        _Stored(
            state.cluster_id,
            state.version,
            state.ring_version,
            [state.members[node_id] for node_id in sorted(state.members)],
            [state.stores[name] for name in sorted(state.stores)],
            sorted(state.users.items()),
            state.plan,
            state.removed,
            state.voters,
            state.learners,
            state.ring,
            state.replicas,
            tuple(state.libraries[name] for name in sorted(state.libraries)),
            state.placement,
            state.history,
            state.layout,
            tuple(state.sharding[name] for name in sorted(state.sharding)),
            state.default_sharding,
            state.eager_sharding,
            databases=tuple(sorted(state.databases.items())),
            feature_level=state.feature_level,
            failovers=tuple(state.failovers[node_id] for node_id in sorted(state.failovers)),
            metadata=tuple(state.metadata[key] for key in sorted(state.metadata)),
            data_losses=state.data_losses,
            lineage_id=state.lineage_id,
            absences=tuple(state.absences[node_id] for node_id in sorted(state.absences)),
            remotes=tuple(state.remotes[name] for name in sorted(state.remotes)),
            former_rings=state.former_rings,
            any_slot_takers=state.any_slot_takers,
            past_failovers=tuple(state.past_failovers[node_id] for node_id in sorted(state.past_failovers)),
            used_stores=state.used_stores,
            losses=state.losses,
            awaited_copies=state.awaited_copies,
            unrelated_losses=tuple(sorted(state.unrelated_losses.items())),
            unmapped_losses=state.unmapped_losses,
            imports=state.imports,
            voter_epoch=state.voter_epoch,
            database_limits=tuple(state.database_limits[name] for name in sorted(state.database_limits)),
            user_sources=state.user_sources,
            databases_count=state.databases_count,
            async_databases=state.async_databases,
            unmerged_stores=state.unmerged_stores,
            unmerged_nodes=state.unmerged_nodes,
        )
    )


def decode_state(data: bytes) -> ControlState:
    """Decode the state in a snapshot or a ClusterState message. Raises MalformedMessageError if it is corrupt."""
    try:
        stored = msgspec.msgpack.decode(data, type=_Stored)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"the control plane's state is damaged: {error}") from None
    return ControlState(
        stored.cluster_id,
        stored.version,
        stored.ring_version,
        {member.node_id: member for member in stored.members},
        {store.name: store for store in stored.stores},
        dict(stored.users),
        stored.plan,
        stored.removed,
        stored.voters,
        stored.learners,
        stored.ring,
        stored.replicas,
        {library.name: library for library in stored.libraries},
        stored.placement,
        stored.history,
        stored.layout,
        {each.name: each for each in stored.sharding},
        stored.default_sharding,
        stored.eager_sharding,
        databases=dict(stored.databases),
        feature_level=stored.feature_level,
        failovers={each.node_id: each for each in stored.failovers},
        metadata={(each.store, each.plugin): each for each in stored.metadata},
        data_losses=stored.data_losses,
        lineage_id=stored.lineage_id,
        absences={each.node_id: each for each in stored.absences},
        remotes={each.name: each for each in stored.remotes},
        former_rings=stored.former_rings,
        any_slot_takers=stored.any_slot_takers,
        past_failovers={each.node_id: each for each in stored.past_failovers},
        used_stores=stored.used_stores,
        losses=stored.losses,
        awaited_copies=stored.awaited_copies,
        unrelated_losses=dict(stored.unrelated_losses),
        unmapped_losses=stored.unmapped_losses,
        imports=stored.imports,
        voter_epoch=stored.voter_epoch,
        database_limits={each.name: each for each in stored.database_limits},
        user_sources=stored.user_sources,
        databases_count=stored.databases_count,
        async_databases=stored.async_databases,
        unmerged_stores=stored.unmerged_stores,
        unmerged_nodes=stored.unmerged_nodes,
    )
