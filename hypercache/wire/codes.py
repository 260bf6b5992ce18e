"""Named constants of the protocol: error codes, statuses, operations, node types, capabilities."""

from enum import IntEnum, IntFlag


class ErrorCode(IntEnum):
    """Error codes of a GenericError. One-byte fields carry the low byte."""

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
    """In a ReplicateResponse: the receiver has a later stamp (consistency.md, rule 7)."""
    REPLACED = 0x0108
    """In a NodeJoinResponse: another process runs as the same node and takes precedence (consistency.md, rule 14)."""
    RELEASE_TOO_OLD = 0x0109
    """In response to a NodeJoinRequest: the node is below the cluster's feature level."""
    HANDLER_ERROR = 0x010A
    """The handler of a custom message raised `hypercache.errors.HandlerError`. The text is ``ClassName: text``."""
    CANCELLED = 0x010B
    """The handler of a custom request was cancelled, at the request's timeout or by CancelRequest."""
    UNAVAILABLE = 0x010C
    """The primary of a message's key has not responded. The handler may have run, so resend it only with the same stamp."""
    COMMAND_REFUSED = 0x010D
    """The primary of a message's key has refused it, and nothing has changed. The text is the error of a Redis command."""


class Status(IntEnum):
    """The status of a ReplicateResponse, NodeJoinResponse or HeartbeatResponse."""

    SUCCESS = 0
    ERROR = 1
    RETRY_LATER = 2


class Operation(IntEnum):
    """The operation of a ReplicateData."""

    SET = 1
    DELETE = 2
    EXPIRE = 3
    APPLY = 4
    BATCH = 5
    RECORDS = 6
    SET_TYPED = 7
    SET_KEPT = 8
    UNIT = 9
    MOVE = 10
    SWAP = 11
    FORGET = 12
    PART = 0x80
    """A flag for the other operations: the change takes effect with the next UNIT."""


class NodeType(IntEnum):
    """The role of a node."""

    CACHE = 1
    PROXY = 2
    STORAGE = 3


class Capability(IntFlag):
    """Features that a node advertises in Hello and NodeJoinRequest."""

    CUCKOO_FILTERS = 1 << 0
    COMPRESSION = 1 << 1
    TLS = 1 << 2
    MULTIPLEXING = 1 << 3
    SIGNING = 1 << 4
    TRACING = 1 << 5
    STAMPS = 1 << 6
    # Do not reuse bits 7 to 12 and 14 (`hypercache.cluster.nodes.members.CAPABILITIES`). Some nodes read bit 12 as HMAC seals.
    SEALS = 1 << 13
    """On signed links, accepts one Seal per write."""
    RELAY = 1 << 15
    """Relays the links of other nodes, and accepts relayed links."""
    # Bits 16 to 31 belong to plug-ins. A feature has no bit, but a level (`hypercache.cluster.control.features`).


class RelayKind(IntEnum):
    """The purpose of a Relay message."""

    PROBE = 0
    """Asks whether the target can be reached through the relay."""
    PROBE_REPLY = 1
    OPEN = 2
    DATA = 3
    """Bytes of the tunnel, starting at the offset."""
    ACK = 4
    """The sender has read the tunnel up to the offset."""
    CLOSE = 5


class CommandFlag(IntFlag):
    """Flags of a Command."""

    READ_REPLICA = 1 << 0
    """The commands are reads that any replica of their slots may serve."""
    TRACKED = 1 << 1
    """The sender's clients track the keys that they read: send one Invalidate when a key changes."""
    TELLS_OWN = 1 << 2
    """The sender itself notifies its clients of these writes, because one of them uses NOLOOP."""
    KEPT = 1 << 3
    """The sender briefly retains the commands, so a ReplicateData to it may refer to a value in them."""
    IMPORT_SOURCE = 1 << 4
    """The commands are an importer's, and see expired keys."""
    POSITIONS = 1 << 5
    """From now on, replies on this link may begin with a position (`hypercache.wire.positions`)."""
    RESENT = 1 << 6
    """A `hypercache.wire._lost_requests.LostRequest` precedes the commands, which may have run there."""
    KEEP_REPLY = 1 << 7
    """The commands may write, so the sender asks for their outcome if the link is lost."""
