"""Messages of quorum stores: leases, comparison and writes."""

from hypercache.wire.kinds import blob, count, entries, flag, length, text, u8, u16, u32, u64
from hypercache.wire.schema import Message


class LeaseRequest(Message, frozen=True, gc=False):
    """Requests a lease from the leader, counted from the time of sending (consistency.md, rule 4); answered by LeaseResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x66, 0x67, True
    PARTS = (u64("node_id"), u64("boot"), u64("applied"))
    node_id: int
    boot: int
    applied: int


class LeaseResponse(Message, frozen=True, gc=False):
    """Response to LeaseRequest."""

    TYPE = 0x67
    PARTS = (u8("status"), u8("error_code"), u32("lease_ms"), u64("view"))
    status: int  # 0 granted, 1 refused (see error_code), 2 retry later
    error_code: int
    lease_ms: int  # lease duration in milliseconds
    view: int  # the ring version that the requester must have applied


class LeaseBarrier(Message, frozen=True, gc=False):
    """Reports that the sender has applied a ring version. The leader responds when no lease for an older one is valid."""

    TYPE, ANSWER, IDEMPOTENT = 0x3B, 0x77, True
    PARTS = (u64("view"), u64("term"), u64("quiet_ms"))
    view: int  # the ring version
    term: int  # the sender's Raft term
    quiet_ms: int  # for how long the sender has neither followed a leader of an earlier term, nor been one


class ComparedSlots(Message, frozen=True, gc=False):
    """The primary's digests of slots of a `quorum` store."""

    PARTS = (u64("tenure"), flag("repair"), length("slots", 4), length("digests", 4), blob("slots"), blob("digests"))
    tenure: int  # the primary's synced epoch; 0 until it has taken the slots over
    repair: bool  # whether the receiver must pull any differences, whatever its synced epoch
    slots: bytes  # the slots, u16 each
    digests: bytes  # the digest of each, u64


class QuorumCompare(Message, frozen=True, gc=False):
    """Asks a replica of `quorum` slots for its synced epochs and whether its digests match; answered by QuorumCompared."""

    TYPE, ANSWER, IDEMPOTENT = 0x69, 0x6A, True
    PARTS = (length("store", 1), u64("view"), count("slots", 2), text("store"), entries("slots", ComparedSlots))
    view: int  # the sender's ring version; the receiver responds under the same one
    store: str
    slots: tuple[ComparedSlots, ...]  # the sender's digests


class HeldSlots(Message, frozen=True, gc=False):
    """A replica's synced epoch for slots (u16 each), and whether their digests match the requester's."""

    PARTS = (u64("level"), flag("equal"), length("slots", 4), blob("slots"))
    level: int
    equal: bool
    slots: bytes


class QuorumCompared(Message, frozen=True, gc=False):
    """Response to QuorumCompare."""

    TYPE = 0x6A
    PARTS = (count("slots", 2), entries("slots", HeldSlots))
    slots: tuple[HeldSlots, ...]


class LevelSlot(Message, frozen=True, gc=False):
    """A slot and its synced epoch."""

    PARTS = (u16("slot"), u64("level"))
    slot: int
    level: int


class KnownKey(Message, frozen=True, gc=False):
    """The key and stamp of a record or tombstone that a node has."""

    PARTS = (length("key", 4), u64("hlc"), u64("origin"), blob("key"))
    hlc: int
    origin: int
    key: bytes


class QuorumRecord(Message, frozen=True, gc=False):
    """A record of a `quorum` store."""

    PARTS = (
        length("key", 4),
        length("value", 4),
        u8("kind"),
        u64("hlc"),
        u64("origin"),
        u64("deadline"),
        blob("key"),
        blob("value"),
    )
    # 0 record, 1 tombstone, 2 key unknown; 4 delta (QuorumWrite only), whose value is the base version's stamp (hlc u64, origin
    # u64) followed by RESP commands; 5 non-string record, whose value is a type code (u8) and that type's encoding.
    kind: int
    hlc: int  # hlc and origin: its stamp; with kind 5 the highest bit of hlc is set
    origin: int
    deadline: int  # Unix milliseconds; 0 for none
    key: bytes
    value: bytes


class QuorumPull(Message, frozen=True, gc=False):
    """Lists the sender's records of slots of a `quorum` store and requests the differences; answered by QuorumRecords."""

    TYPE, ANSWER, IDEMPOTENT = 0x6B, 0x6C, True
    PARTS = (
        length("store", 1),
        u64("view"),
        u8("kind"),
        count("slots", 2),
        count("records", 4),
        text("store"),
        entries("slots", LevelSlot),
        entries("records", KnownKey),
    )
    view: int  # the sender's ring version
    # 0 a replica pulls from the primary; 1 a new primary pulls later versions from a replica; 2 it pulls all differences.
    kind: int
    store: str
    slots: tuple[LevelSlot, ...]  # with kind 1 or 2, each with the synced epoch that the receiver must have
    records: tuple[KnownKey, ...]  # the sender's records in these slots


class QuorumRecords(Message, frozen=True, gc=False):
    """Response to QuorumPull."""

    TYPE = 0x6C
    PARTS = (u64("number"), count("slots", 2), count("records", 4), entries("slots", LevelSlot), entries("records", QuorumRecord))
    number: int  # identifies this response in a QuorumLevel; 0 if none is wanted
    slots: tuple[LevelSlot, ...]  # the slots covered completely, with the sender's synced epoch
    records: tuple[QuorumRecord, ...]  # the records that differ in them


class QuorumWrite(Message, frozen=True, gc=False):
    """The primary's changes to a `quorum` store; answered by QuorumWritten once all are stored."""

    TYPE, ANSWER, IDEMPOTENT = 0x6D, 0x6E, True
    PARTS = (length("store", 1), u64("view"), count("records", 4), text("store"), entries("records", QuorumRecord))
    view: int
    store: str
    records: tuple[QuorumRecord, ...]


class LaterRecord(Message, frozen=True, gc=False):
    """The index of a record in a QuorumWrite that was not applied, and the receiver's stamp for that key."""

    PARTS = (u32("place"), u64("hlc"), u64("origin"))
    place: int
    hlc: int
    origin: int


class QuorumWritten(Message, frozen=True, gc=False):
    """Response to QuorumWrite."""

    TYPE = 0x6E
    PARTS = (u8("status"), count("later", 4), entries("later", LaterRecord))
    status: int  # 0 if all were stored except those in ``later``; 2 to retry later
    # Records for which the receiver has a later stamp. An earlier stamp means that a delta's base is missing, so the full record
    # must be sent.
    later: tuple[LaterRecord, ...]


class QuorumLevel(Message, frozen=True, gc=False):
    """Confirms to the primary of `quorum` slots that a QuorumRecords is fully stored; never answered."""

    TYPE = 0x6F
    PARTS = (length("store", 1), u64("view"), u64("number"), text("store"))
    view: int  # the sender's ring version
    number: int  # the number of that QuorumRecords
    store: str


class QuorumPause(Message, frozen=True, gc=False):
    """Asks a primary to hold back new commands on `quorum` stores, because the sender is about to propose other primaries."""

    TYPE, ANSWER, IDEMPOTENT = 0x7B, 0x7C, True


class QuorumPaused(Message, frozen=True, gc=False):
    """The answer to QuorumPause, sent when no reply waits for a majority any more."""

    TYPE = 0x7C


class QuorumResume(Message, frozen=True, gc=False):
    """Ends the sender's QuorumPause once the receiver has applied that ring version; never answered."""

    TYPE = 0x7D
    PARTS = (u64("view"),)
    view: int
