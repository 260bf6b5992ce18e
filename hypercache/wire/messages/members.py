"""Who is a member, how it is, and what all agree on."""

from __future__ import annotations

from hypercache.wire.kinds import count, entries, length, reserved, rest, short_text, text, u8, u16, u32, u64
from hypercache.wire.schema import Message


class NodeJoinRequest(Message, frozen=True, gc=False):
    """A node asks to become a member; host and port are where its cluster port is reached."""

    TYPE, ANSWER, IDEMPOTENT = 0x30, 0x31, True
    PARTS = (u64("node_id"), length("host", 1), u16("port"), u8("node_type"), u32("capabilities"), text("host"))
    node_id: int
    port: int
    node_type: int
    capabilities: int
    host: str


class NodeJoinResponse(Message, frozen=True, gc=False):
    """The answer to NodeJoinRequest."""

    TYPE = 0x31
    PARTS = (u8("status"), u8("error_code"), u64("cluster_id"), reserved(6))
    status: int
    error_code: int
    cluster_id: int


class Heartbeat(Message, frozen=True, gc=False):
    """A node lives; load is CPU in hundredths of a per cent, timestamp Unix nanoseconds."""

    TYPE, ANSWER, IDEMPOTENT = 0x32, 0x33, True
    PARTS = (u64("node_id"), u64("timestamp"), u32("load"), reserved(4))
    node_id: int
    timestamp: int
    load: int


class HeartbeatResponse(Message, frozen=True, gc=False):
    """The answer to Heartbeat, with its timestamp."""

    TYPE = 0x33
    PARTS = (u64("timestamp"), u8("status"), reserved(7))
    timestamp: int
    status: int


class NodeLeaveRequest(Message, frozen=True, gc=False):
    """Asks that a node leave the cluster for good: itself, or one that is dead; answered by NodeLeaveResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x34, 0x35, True
    PARTS = (u64("node_id"), u64("leaving"))
    node_id: int
    leaving: int


class NodeLeaveResponse(Message, frozen=True, gc=False):
    """Whether the node has left: a status, and an error code where that is 1."""

    TYPE = 0x35
    PARTS = (u8("status"), u8("error_code"), reserved(6))
    status: int
    error_code: int


class SuspectedNode(Message, frozen=True, gc=False):
    """One node that is suspected."""

    PARTS = (u64("node_id"),)
    node_id: int


class Suspicion(Message, frozen=True, gc=False):
    """Tells the leader which members the sender has not heard for too long; never answered."""

    TYPE = 0x60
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
    """Tells the leader how far a node is with the slots that a rebalancing plan gives it; never answered."""

    TYPE = 0x65
    PARTS = (u64("node_id"), u64("plan"), u32("slots_done"), u32("slots_total"), u64("records"), u64("bytes"), u64("view"))
    node_id: int
    plan: int
    slots_done: int  # the slots of which it holds all
    slots_total: int  # the slots that it gains
    records: int  # the records that it was sent for them
    bytes: int
    view: int = 0  # the ring version of which that is said, where there are stores of level quorum; else 0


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
    """Asks for the hash ring; answered by HashRingUpdate."""

    TYPE, ANSWER, IDEMPOTENT = 0x41, 0x40, True
    PARTS = (u64("node_id"), reserved(8))
    node_id: int


class ClusterState(Message, frozen=True, gc=False):
    """What HashRingUpdate has no room for, as MessagePack."""

    TYPE = 0x42
    PARTS = (u64("version"), rest("state"))
    version: int
    state: bytes
