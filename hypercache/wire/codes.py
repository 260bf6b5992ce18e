"""The numbers of the protocol that have names: error codes, statuses, operations, node types, capabilities."""

from __future__ import annotations

from enum import IntEnum, IntFlag


class ErrorCode(IntEnum):
    """Error codes of a GenericError; their low byte in one-byte fields."""

    UNKNOWN_MESSAGE_TYPE = 0x0001
    INVALID_VERSION = 0x0002
    CHECKSUM_MISMATCH = 0x0003
    MESSAGE_TOO_LARGE = 0x0004
    NOT_AUTHORIZED = 0x0005
    CLUSTER_FULL = 0x0006
    INTERNAL_ERROR = 0x0007
    MALFORMED_MESSAGE = 0x0100
    RATE_LIMITED = 0x0101
    NOT_LEADER = 0x0102
    STALE_RING = 0x0103
    SHUTTING_DOWN = 0x0104
    """Of a ReplicateResponse: the receiver holds a later stamp (consistency.md, rule 7)."""
    REPLACED = 0x0108
    """Of a NodeJoinResponse: another process runs as the same node, and stays (consistency.md, rule 14)."""


class Status(IntEnum):
    """The status of a ReplicateResponse, NodeJoinResponse or HeartbeatResponse."""

    SUCCESS = 0
    ERROR = 1
    RETRY_LATER = 2


class Operation(IntEnum):
    """What a ReplicateData does."""

    SET = 1
    DELETE = 2
    EXPIRE = 3
    APPLY = 4
    BATCH = 5
    RECORDS = 6
    SET_TYPED = 7
    SET_KEPT = 8


class NodeType(IntEnum):
    """The role of a node."""

    CACHE = 1
    PROXY = 2
    STORAGE = 3


class Capability(IntFlag):
    """What a node can do, as it says in Hello and NodeJoinRequest."""

    CUCKOO_FILTERS = 1 << 0
    COMPRESSION = 1 << 1
    TLS = 1 << 2
    MULTIPLEXING = 1 << 3
    SIGNING = 1 << 4
    TRACING = 1 << 5
    STAMPS = 1 << 6
    TYPES = 1 << 7
    """Values that are no strings, and what comes with them: transactions, and channels."""
    FIELDS = 1 << 8
    """Hashes some of whose fields expire."""
    USERS = 1 << 9
    """It minds what users may do, and knows the entries that change them."""
    ORDERED_SLOTS = 1 << 10
    """It knows rings in which the slots lie in their order."""
    JOINT_ANSWERS = 1 << 11
    """It takes one RecordsTaken for several ReplicateData."""
    # Bit 12 is not to be used: there are nodes that mean seals by HMAC with it.
    SEALS = 1 << 13
    """Where frames are signed, it takes one Seal for all of a write."""
    DRAINING = 1 << 14
    """It knows QuorumPause, and closes its clients before it is removed from the cluster."""
    RELAY = 1 << 15
    """It relays the links of other nodes, and accepts relayed links."""
    FIELD_OPTIONS = 1 << 20
    """It accepts the options of HEXPIRE, HGETEX and HSETEX in any order."""


class RelayKind(IntEnum):
    """The purpose of a Relay message."""

    PROBE = 0
    """Asks whether the target can be reached through the relay."""
    PROBE_REPLY = 1
    OPEN = 2
    DATA = 3
    """Bytes of the tunnel, from the offset on."""
    ACK = 4
    """The sender has read the tunnel up to the offset."""
    CLOSE = 5


class CommandFlag(IntFlag):
    """What a Command says of the commands in it."""

    READ_REPLICA = 1 << 0
    """They are reads, and any replica of their slots may answer."""
    TRACKED = 1 << 1
    """The sender's clients are to hear when what is read changes: it is told once, by Invalidate."""
    TELLS_OWN = 1 << 2
    """Of what these commands write the sender tells its clients itself, since one of them wants to hear nothing of it."""
    KEPT = 1 << 3
    """The sender keeps them for a moment: a ReplicateData to it may refer to a value in them."""
