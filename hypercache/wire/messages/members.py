"""Membership, failure detection and cluster state messages."""

import msgspec

from hypercache.wire.kinds import count, entries, flag, length, reserved, rest, short_text, text, u8, u16, u32, u64
from hypercache.wire.message import Message


class NodeJoinRequest(Message, frozen=True, gc=False):
    """A request to join the cluster; host and port are the address of the node's cluster port."""

    TYPE, ANSWER, IDEMPOTENT = 0x30, 0x31, True
    PARTS = (u64("node_id"), length("host", 1), u16("port"), u8("node_type"), u32("capabilities"), text("host"))
    node_id: int
    port: int
    node_type: int
    capabilities: int
    host: str


class NodeJoinResponse(Message, frozen=True, gc=False):
    """Response to NodeJoinRequest."""

    TYPE = 0x31
    PARTS = (u8("status"), u8("error_code"), u64("cluster_id"), reserved(6))
    status: int
    error_code: int
    cluster_id: int


class Heartbeat(Message, frozen=True, gc=False):
    """A heartbeat; load is CPU use in hundredths of a percent, timestamp is in Unix nanoseconds."""

    TYPE, ANSWER, IDEMPOTENT = 0x32, 0x33, True
    PARTS = (u64("node_id"), u64("timestamp"), u32("load"), reserved(4))
    node_id: int
    timestamp: int
    load: int


class HeartbeatResponse(Message, frozen=True, gc=False):
    """Response to Heartbeat, echoing its timestamp. Status 2 means that the receiver suspects the sender or knows it as down."""

    TYPE = 0x33
    PARTS = (u64("timestamp"), u8("status"), reserved(7))
    timestamp: int
    status: int


class NodeLeaveRequest(Message, frozen=True, gc=False):
    """Requests the permanent removal of the sender or of a dead node; answered by NodeLeaveResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x34, 0x35, True
    PARTS = (u64("node_id"), u64("leaving"))
    node_id: int
    leaving: int


class NodeLeaveResponse(Message, frozen=True, gc=False):
    """Response to NodeLeaveRequest: a status, and an error code if the status is 1."""

    TYPE = 0x35
    PARTS = (u8("status"), u8("error_code"), reserved(6))
    status: int
    error_code: int


class SuspectedNode(Message, frozen=True, gc=False):
    """A node suspected of having failed."""

    PARTS = (u64("node_id"),)
    node_id: int


class Suspicion(Message, frozen=True, gc=False):
    """Reports to the leader the members that the sender suspects of having failed; never answered."""

    TYPE = 0x60
    PARTS = (count("nodes", 4), entries("nodes", SuspectedNode))
    nodes: tuple[SuspectedNode, ...]


class ClosedPorts(Message, frozen=True, gc=False):
    """Reports to the leader the members whose link has ended without Goodbye and whose port refuses connections; never answered."""

    TYPE = 0x3A
    PARTS = (count("nodes", 4), entries("nodes", SuspectedNode))
    nodes: tuple[SuspectedNode, ...]


class Relay(Message, frozen=True, gc=False):
    """Part of a link between two nodes that cannot reach each other; a third node passes it on to the target. Never answered."""

    TYPE = 0x7A
    PARTS = (u8("kind"), u64("source"), u64("target"), u64("tunnel"), u64("offset"), rest("data"))
    kind: int  # see `hypercache.wire.codes.RelayKind`
    source: int
    target: int
    tunnel: int  # chosen by the node that opens it
    offset: int
    data: bytes


class PlanReport(Message, frozen=True, gc=False):
    """Reports to the leader a node's progress on the slots that it gains in a rebalancing plan; never answered."""

    TYPE = 0x65
    PARTS = (u64("node_id"), u64("plan"), u32("slots_done"), u32("slots_total"), u64("records"), u64("bytes"), u64("view"))
    node_id: int
    plan: int
    slots_done: int  # slots fully received
    slots_total: int  # the slots that it gains
    records: int  # records received for them
    bytes: int
    view: int = 0  # the ring version that the report refers to


class Barrier(Message, frozen=True, gc=False):
    """Asks for a response once the receiver has handled the sender's earlier messages and reached a cluster state."""

    TYPE, ANSWER, IDEMPOTENT = 0x76, 0x77, True
    PARTS = (u64("index"), u64("version"), flag("near_caches"))
    index: int  # the log index that a cache node must have applied
    version: int  # the version of the cluster state that a proxy must have
    near_caches: bool  # a proxy must have the invalidations that any node has sent so far


class ImportBarrier(Message, frozen=True, gc=False):
    """Asks for a response once the commands have ended of the importers that the sender's earlier messages have stopped."""

    TYPE, ANSWER, IDEMPOTENT = 0x79, 0x77, True


class BarrierPassed(Message, frozen=True, gc=False):
    """Response to Barrier, ImportBarrier and LeaseBarrier."""

    TYPE = 0x77


class DiskReport(Message, frozen=True, gc=False):
    """Gives a cache node the state of the sender's disks, for 2 s; never answered."""

    TYPE = 0x3D
    PARTS = (u8("raft"), u8("data"))
    raft: int  # the disk of the Raft log: 0 healthy, 1 doubtful, 2 sick, 3 blocked
    data: int  # likewise, for the log of the stores or the write-behind queue


class ParameterOverride(Message, frozen=True, gc=False):
    """The latest cluster-wide CONFIG SET or reset of one parameter. The higher stamp wins, then the higher origin."""

    PARTS = (u64("stamp"), u64("origin"), flag("is_set"), short_text("name"), short_text("value"))
    stamp: int  # Unix milliseconds, or higher to follow an earlier change
    origin: int  # the member that made the change
    is_set: bool  # False after a reset
    name: str
    value: str


class ParameterOverrides(Message, frozen=True, gc=False):
    """Cluster-wide values from CONFIG SET: all on a new link, then the changes; never answered."""

    TYPE = 0x78
    PARTS = (count("overrides", 4), entries("overrides", ParameterOverride))
    overrides: tuple[ParameterOverride, ...]


class InspectRequest(Message, frozen=True, gc=False):
    """A member's query for its admin port, such as the topic "report"; the arguments are a MessagePack map."""

    TYPE, ANSWER = 0x7E, 0x7F
    PARTS = (short_text("topic"), rest("arguments"))
    topic: str
    arguments: bytes


class InspectResponse(Message, frozen=True, gc=False):
    """Response to InspectRequest: the result in MessagePack, or an error text if the query failed."""

    TYPE = 0x7F
    PARTS = (flag("failed"), rest("result"))
    failed: bool
    result: bytes


class RingNode(Message, frozen=True, gc=False):
    """One node of the hash ring; host is host:port, or [v6]:port."""

    PARTS = (u64("node_id"), u64("hash"), u32("vnodes"), short_text("host"))
    node_id: int
    hash: int
    vnodes: int
    host: str


class HashRingUpdate(Message, frozen=True):
    """The nodes of the hash ring, as of a version."""

    TYPE = 0x40
    PARTS = (u64("version"), count("nodes", 4), reserved(3), entries("nodes", RingNode))
    version: int
    nodes: tuple[RingNode, ...]


class HashRingQuery(Message, frozen=True, gc=False):
    """Requests the hash ring; answered by HashRingUpdate."""

    TYPE, ANSWER, IDEMPOTENT = 0x41, 0x40, True
    PARTS = (u64("node_id"), reserved(8))
    node_id: int


class ClusterState(Message, frozen=True, gc=False):
    """The cluster state that HashRingUpdate does not carry, as MessagePack."""

    TYPE = 0x42
    PARTS = (u64("version"), rest("state"))
    version: int
    state: bytes


class PauseState(msgspec.Struct, frozen=True):
    """The cluster's CLIENT PAUSE, as one member knows it (`hypercache.cluster.clients.pause`)."""

    paused: int  # the stamp of the latest PAUSE; 0 for none
    unpaused: int  # likewise of UNPAUSE
    remaining_ms: int
    writes_only: bool


class ClientCommand(Message, frozen=True):
    """A CLIENT command for the receiver's clients; without a request, the sender redirects invalidations to these ids."""

    TYPE, ANSWER = 0x45, 0x46
    request: list[bytes]
    ids: list[int]  # the clients that it names
    pause: PauseState | None = None  # sent with PAUSE and UNPAUSE, and alone over a new link


class ClientCommandReply(Message, frozen=True):
    """Response to ClientCommand: how many of its ids were connected, and the reply in RESP2."""

    TYPE = 0x46
    found: int
    reply: bytes


class RedirectedInvalidation(Message, frozen=True):
    """A client's invalidation for its REDIRECT target; without keys or a flush, some were missed; never answered."""

    TYPE = 0x47
    reader: int
    target: int
    keys: list[bytes]
    is_flush: bool = False


class RedirectBarrier(Message, frozen=True, gc=False):
    """Asks for a BarrierPassed once the receiver has handled the sender's earlier RedirectedInvalidation messages."""

    TYPE, ANSWER, IDEMPOTENT = 0x4D, 0x77, True


class RedirectLost(Message, frozen=True):
    """The target of a RedirectedInvalidation has disconnected; never answered."""

    TYPE = 0x48
    reader: int
    target: int
