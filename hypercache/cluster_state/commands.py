"""Control plane commands, their results, and the encoding of both."""

from enum import StrEnum

import msgspec

from hypercache.cluster_state.entries import EntryKind, with_blank_header
from hypercache.cluster_state.state import Definitions, Import, LogPosition, Loss, MemberState, NodeKind, Remote, Sharding, Use
from hypercache.errors import MalformedMessageError
from hypercache.limits import DATABASES_COUNT, MAX_NODES_COUNT, REPLICAS_COUNT, VNODES_COUNT
from hypercache.scripting.libraries import Library
from hypercache.slots import Placement


class _Command(msgspec.Struct, frozen=True, tag=True):
    """Base class of the commands. Class names are stored in the log as tags, so they must never change."""


class AddMember(_Command, frozen=True):
    """Add a member, or record a member's restart."""

    node_id: int
    address: str  # its cluster address; empty if it cannot be dialled
    node_type: int = NodeKind.CACHE
    capabilities: int = 0
    name: str = ""
    client_address: str = ""
    boot: int = 0  # its boot number
    extended: bool = True  # False for a base peer
    fresh: bool = False  # its Hello has no cluster id, so it has lost any data that it had
    max_nodes: int = MAX_NODES_COUNT  # the member limit in the proposer's settings
    # Its configured weight; 0 if the proposer does not know it. The node then owns no slots until it proposes `SetWeight` itself.
    vnodes: int = VNODES_COUNT
    cluster_client_address: str | None = None  # address for Redis Cluster clients; None if the proposer does not know it
    feature_level: int = 0  # the level of its release, which is checked but not recorded; 0 if the proposer does not know it


class FoundCluster(_Command, frozen=True):
    """The first entry of a cluster: its id and its founder, which owns all slots."""

    cluster_id: int
    founder: AddMember
    replicas: int = REPLICAS_COUNT  # the default replica count of stores
    placement: int = Placement.SCATTERED  # how slots map to the ring (`hypercache.slots.Placement`)
    eager_sharding: bool = False  # see `hypercache.cluster_state.state.ControlState`
    feature_level: int = 0  # the initial level; 0 commits none
    # The founder's `cluster.sharding` and `resp.databases`. Both are ignored below feature level 8.
    sharding: Sharding = Sharding.OFF
    databases: int = DATABASES_COUNT


class RaiseFeatureLevel(_Command, frozen=True):
    """Commit a higher feature level."""

    level: int
    # Node id, boot and capabilities of each member that supports it. The command is refused if a member's boot is not among them.
    members: tuple[tuple[int, int, int], ...]


class UpdateMember(_Command, frozen=True):
    """Change a member's addresses, name or zone. Fields that are None stay unchanged."""

    node_id: int
    address: str | None = None
    client_address: str | None = None
    name: str | None = None
    cluster_client_address: str | None = None
    zone: str | None = None


class SetMemberState(_Command, frozen=True):
    """Change a member's state."""

    node_id: int
    state: MemberState  # never REJOINING, which only `AddMember` sets
    reason: str = ""  # human-readable
    was: MemberState | None = None  # the expected current state; the command is refused on a mismatch. None for any.
    gone: bool = False  # the leaving member is dead; implied if it was down before it began to leave
    unfenced: bool = False  # below feature level 8, the dead member may still serve its unsharded stores, until `ConfirmFence`


class ConfirmFence(_Command, frozen=True):
    """Record that a voter knows a member as down, and that its promises to it have ended. At feature levels 6 and 7."""

    node_id: int
    voter: int
    since: int  # its `Member.unfenced_since`; the command has no effect on a mismatch
    voter_epoch: int = 0  # likewise, `ControlState.voter_epoch`


class ReportTimeouts(_Command, frozen=True):
    """Record how long the others must wait for a boot of a member. From feature level 6 on."""

    node_id: int
    boot: int
    failover_ms: int  # see `Member`
    lease_ms: int


class RemoveMember(_Command, frozen=True):
    """Remove a member permanently."""

    node_id: int


class MemberLevel(_Command, frozen=True):
    """Mark a boot of a member as in sync (consistency.md, rule 6), or clear the mark."""

    node_id: int
    boot: int
    # False hands its primary roles to other nodes, and no primary waits for it: it is about to stop, lacks writes, or is late.
    level: bool = True
    # Of the other fields, only `version` counts from feature level 8 on (`hypercache.cluster_state.old_logs`).
    has_log: bool = False  # whether it has recovered its log up to each position that it has confirmed (`ConfirmFailover`)
    data_since: int = 0  # the first boot whose data it has kept through all restarts; 0 for this boot
    # The ring members that it may not have been able to copy from. The state can show a member as in sync that has restarted.
    unconfirmed: tuple[int, ...] = ()
    version: int = 0  # the ring version in which it has found itself in sync; 0 for any
    findings: tuple[Loss, ...] = ()  # what the history of its slots lacks; from feature level 6 on
    was_empty: bool = False  # whether this boot has started without any copy; likewise


class ConfirmFailover(_Command, frozen=True):
    """Only in old logs: a replica has the history of a failed member (`hypercache.cluster_state.old_logs.failovers`)."""

    node_id: int  # the failed member
    version: int  # `hypercache.cluster_state.state.FailoverRecord.version`
    replica: int
    boot: int  # the replica's
    logged: LogPosition | None = None  # where that history ends in the replica's log; None unless it is durable there
    declines: bool = False  # it has no such history: the member has stepped down, or no replica was in sync


class ReportUnsaved(_Command, frozen=True):
    """Report since when a member's disk lacks deletions. Only releases up to 0.7.0 propose it."""

    node_id: int
    since_ms: int  # Unix milliseconds; 0 if it lacks none


class SetWeight(_Command, frozen=True):
    """Set a member's weight, which determines its share of the slots."""

    node_id: int
    vnodes: int  # 0 drains the member
    # True if this is the member's configured weight. It applies only if it differs from the previous configured weight, so that a
    # restart does not undo an operator's change.
    said: bool = False


class CreateStore(_Command, frozen=True):
    """Create a store (`hypercache.cluster_state.state.StoreDefinition`)."""

    name: str
    level: str
    replicas: int = 0
    maxmemory: int = 0
    eviction: str = "none"
    ttl_ms: int = 0
    resolver: str = ""
    sharding: Sharding | None = None  # None for the cluster's default
    eager_sharding: bool = False  # see `hypercache.cluster_state.state.StoreSharding`
    has_default_level: bool = False  # whether `ControlState.default_level` replaces ``level``, which must then be ``async``


class SetLevel(_Command, frozen=True):
    """Change the level of a named or numbered store between ``async`` and ``quorum``. From feature level 8 on."""

    name: str
    level: str


class SetStoreLimits(_Command, frozen=True):
    """Change a store's limits (`hypercache.cluster_state.state.StoreLimits`). None keeps a value."""

    name: str
    maxmemory: int | None = None
    eviction: str | None = None
    ttl_ms: int | None = None


class SetSharding(_Command, frozen=True):
    """Choose whether a store is sharded. A plan then carries out the choice."""

    name: str
    mode: Sharding


class SetDefaultSharding(_Command, frozen=True):
    """Report a member's `cluster.sharding`. It becomes the cluster's default if it differs from the member's previous report."""

    node_id: int
    mode: Sharding


class ReportDatabases(_Command, frozen=True):
    """Report a member's `resp.databases`, so that the default sharding applies to all of its numbered stores."""

    count: int


class RecordUse(_Command, frozen=True):
    """Record how clients use a store in mode ``auto`` (`hypercache.cluster_state.old_logs.auto_sharding`)."""

    name: str
    use: Use


class SetAnchor(_Command, frozen=True):
    """Choose a store's anchor slot, and so its primary. A plan then carries out the choice."""

    name: str
    slot: int


class DropStore(_Command, frozen=True):
    """Drop a store and its data."""

    name: str


class MapDatabase(_Command, frozen=True):
    """Make a database number select a named store."""

    number: int
    name: str  # empty removes the mapping


class AcceptLoss(_Command, frozen=True):
    """End a store's wait for its holders, or else the report of its loss. For an old quorum store, accept its surviving data."""

    name: str


class ReportCopies(_Command, frozen=True):
    """Report a holder's copies of waiting slots (`hypercache.cluster_state.elections`). From feature level 8 on."""

    node_id: int
    copies: tuple[Loss, ...]  # their stores, slots and ranks
    version: int  # the command is refused in any other ring version
    is_emptied: bool = False  # whether they are caches that the holder has emptied, so that they need no other copy


class ReportStored(_Command, frozen=True):
    """Report that the storage tier has a primary's slots as they were when a ring version began. From feature level 8 on."""

    node_id: int
    version: int  # the command is refused in any other ring version


class EmptyStore(_Command, frozen=True):
    """Empty a quorum store below feature level 8: discard all writes before this entry."""

    name: str


class SetUser(_Command, frozen=True):
    """Set the rules of an ACL user."""

    name: str
    rules: bytes


class DropUser(_Command, frozen=True):
    """Delete an ACL user."""

    name: str


class UserChange(msgspec.Struct, frozen=True):
    """A user to create or change."""

    name: str
    was: bytes | None  # the expected current rules; the command is refused on a mismatch. None for a new user.
    rules: bytes  # the new rules


class ChangeUsers(_Command, frozen=True):
    """Create, change and delete ACL users atomically."""

    put: tuple[UserChange, ...] = ()
    drop: tuple[str, ...] = ()  # names to delete; unknown names are ignored
    sources: tuple[bytes, bytes] | None = None  # the expected and the new `ControlState.user_sources`; from feature level 8 on


class ChangeLibraries(_Command, frozen=True):
    """Add and delete function libraries atomically."""

    add: tuple[Library, ...] = ()
    drop: tuple[str, ...] = ()  # names to delete first
    clear: bool = False  # whether to delete all libraries first
    replace: bool = False  # whether an added library may replace one with the same name


class ChangeMetadata(_Command, frozen=True):
    """Set or delete a metadata entry of a store plug-in."""

    store: str
    plugin: str
    name: bytes
    expected: bytes | None  # the current value; the command is refused on a mismatch. None if the entry must not exist.
    value: bytes | None  # None deletes the entry
    survives_flush: bool = False  # applies to all entries of this plug-in and store; ignored in a deletion


class FlushMetadata(_Command, frozen=True):
    """Delete the metadata entries of flushed stores."""

    stores: tuple[str, ...]


class ReportPlugins(_Command, frozen=True):
    """Report a member's store plug-ins."""

    node_id: int
    plugins: tuple[str, ...]  # their names, sorted


class ChangeRemote(_Command, frozen=True):
    """Add, change or remove a remote."""

    name: str
    expected: Remote | None  # the current record; the command is refused on a mismatch. None if there must be none.
    remote: Remote | None  # None removes it


class CopyFromRemote(_Command, frozen=True):
    """Make the definitions of a standby equal to those of its source."""

    name: str
    epoch: int  # the command is refused in any other
    definitions: Definitions
    copies_limits: bool = False  # whether changed limits are copied too; only from feature level 7 on


class BeginPlan(_Command, frozen=True):
    """Start a rebalancing plan (`hypercache.cluster_state.plans.PlanData`). The entry's index identifies the plan."""

    reason: str
    data: bytes


class EndPlan(_Command, frozen=True):
    """Complete or abort a rebalancing plan."""

    index: int  # identifies the plan
    done: bool  # True makes the plan's target the active ring; False aborts the plan
    # Node id and boot of each node that has all its data under the target. The command is refused if one has restarted since.
    level: tuple[tuple[int, int], ...] = ()
    # The ring version in which all nodes were ready; the command is refused on a mismatch. 0 for any.
    view: int = 0


class ForgetRings(_Command, frozen=True):
    """Drop the records of some former rings (`hypercache.cluster_state.old_logs.former_rings`)."""

    versions: tuple[int, ...]  # identify the records


class ReportAnySlot(_Command, frozen=True):
    """Record that a member may get keys of any slot until it restarts, because it applies the changes of a non-member.

    Only members of 0.7.0 and earlier propose it.
    """

    node_id: int


class ReportKeys(_Command, frozen=True):
    """Record that some stores have held keys, so that their losses are reported (`hypercache.cluster_state.losses`)."""

    stores: tuple[str, ...]


class RecordImport(_Command, frozen=True):
    """Record how much of a source has been imported (`hypercache.cluster_state._imports`)."""

    record: Import | None  # None forgets all imports


Command = (
    AddMember
    | AcceptLoss
    | FoundCluster
    | RaiseFeatureLevel
    | UpdateMember
    | SetMemberState
    | RemoveMember
    | MemberLevel
    | ConfirmFailover
    | ReportUnsaved
    | SetWeight
    | CreateStore
    | SetSharding
    | SetDefaultSharding
    | ReportDatabases
    | RecordUse
    | SetAnchor
    | DropStore
    | EmptyStore
    | MapDatabase
    | SetUser
    | DropUser
    | ChangeUsers
    | ChangeLibraries
    | ChangeMetadata
    | FlushMetadata
    | ReportPlugins
    | ChangeRemote
    | CopyFromRemote
    | BeginPlan
    | EndPlan
    | ForgetRings
    | ReportAnySlot
    | ConfirmFence
    | ReportTimeouts
    | ReportKeys
    | RecordImport
    | SetStoreLimits
    | ReportCopies
    | SetLevel
    | ReportStored
)

_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    """Encode a command as msgpack."""
    return msgspec.msgpack.encode(command)


def decode_command(data: bytes) -> Command:
    """Decode a command. Raises MalformedMessageError if it is malformed or unknown to this release."""
    try:
        return _decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"a control plane entry is not a valid command: {error}") from None


def proposal(command: Command) -> bytes:
    """Encode a command as proposal data. The leader fills in the timestamp and the seed."""
    return with_blank_header(EntryKind.CONTROL, encode_command(command))


class Code(StrEnum):
    """Result code of a command."""

    OK = "ok"
    REJOIN = "rejoin"
    """The node has lost its log, and must retry after it is removed from the Raft group."""
    EXISTS = "exists"
    UNKNOWN = "unknown"
    INVALID = "invalid"
    RESERVED = "reserved"
    FULL = "full"
    UNSUPPORTED = "unsupported"
    PENDING = "pending"
    LEFT = "left"
    LAST = "last"
    STALE = "stale"
    MALFORMED = "malformed"


class Outcome(msgspec.Struct, frozen=True):
    """The result of a command."""

    code: Code  # with any code but OK, the requested change was not made
    text: str = ""  # the reason for a refusal; only characters that are valid in a RESP error
    index: int = 0  # the entry's index, which identifies a new plan or store
    version: int = 0  # the state version after the entry

    @property
    def ok(self) -> bool:
        """Whether the command succeeded."""
        return self.code is Code.OK


def encode_outcome(outcome: Outcome) -> bytes:
    """Encode an outcome as msgpack."""
    return msgspec.msgpack.encode(outcome)


def decode_outcome(data: bytes) -> Outcome:
    """Decode a proposal's result. Raises MalformedMessageError if it is malformed."""
    try:
        return msgspec.msgpack.decode(data, type=Outcome)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MalformedMessageError(f"the result of a control plane command is damaged: {error}") from None
