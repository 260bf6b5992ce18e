"""Stores of level quorum: leases, comparison, writes."""

from __future__ import annotations

from hypercache.wire.kinds import blob, count, entries, flag, length, text, u8, u16, u32, u64
from hypercache.wire.schema import Message


class LeaseRequest(Message, frozen=True, gc=False):
    """Asks the leader for a lease, which runs from the sending of this (consistency.md, rule 4); answered by LeaseResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x66, 0x67, True
    PARTS = (u64("node_id"), u64("boot"), u64("applied"))
    node_id: int
    boot: int
    applied: int


class LeaseResponse(Message, frozen=True, gc=False):
    """The answer to LeaseRequest."""

    TYPE = 0x67
    PARTS = (u8("status"), u8("error_code"), u32("lease_ms"), u64("view"))
    status: int  # 0 granted, 1 refused (see error_code), 2 ask again later
    error_code: int
    lease_ms: int  # how long it runs, in milliseconds
    view: int  # the ring version that the asker must have applied


class ComparedSlots(Message, frozen=True, gc=False):
    """What the primary of slots of a `quorum` store holds of them."""

    PARTS = (u64("tenure"), flag("repair"), length("slots", 4), length("digests", 4), blob("slots"), blob("digests"))
    tenure: int  # the epoch that this is in sync with; 0 while the primary has yet to take them over
    repair: bool  # whether the receiver is to pull what differs, whatever its synced epoch
    slots: bytes  # the slots, u16 each
    digests: bytes  # the digest of each, u64


class QuorumCompare(Message, frozen=True, gc=False):
    """Asks a replica of `quorum` slots for its synced epochs, and whether it holds the same; answered by QuorumCompared."""

    TYPE, ANSWER, IDEMPOTENT = 0x69, 0x6A, True
    PARTS = (length("store", 1), u64("view"), count("slots", 2), text("store"), entries("slots", ComparedSlots))
    view: int  # the ring version that the sender goes by: the receiver goes by the same one when it answers
    store: str
    slots: tuple[ComparedSlots, ...]  # what the sender holds


class HeldSlots(Message, frozen=True, gc=False):
    """A replica's synced epoch of slots, u16 each, and whether it holds the same of them as the asker did."""

    PARTS = (u64("level"), flag("equal"), length("slots", 4), blob("slots"))
    level: int
    equal: bool
    slots: bytes


class QuorumCompared(Message, frozen=True, gc=False):
    """The answer to QuorumCompare."""

    TYPE = 0x6A
    PARTS = (count("slots", 2), entries("slots", HeldSlots))
    slots: tuple[HeldSlots, ...]


class LevelSlot(Message, frozen=True, gc=False):
    """A slot, and the epoch that what is held of it is in sync with."""

    PARTS = (u16("slot"), u64("level"))
    slot: int
    level: int


class KnownKey(Message, frozen=True, gc=False):
    """A record or a tombstone that a node holds, by its key."""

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
    # 0 a record, 1 a tombstone, 2 nothing is held of the key; 4, in QuorumWrite alone, a change of the record before: in the place
    # of the value stand that one's stamp, hlc u64 and origin u64, and commands in RESP that make the new value; 5 a record whose
    # value is no string: its type u8, then what that makes of it.
    kind: int
    hlc: int  # hlc and origin: its stamp; with kind 5 the highest bit of hlc is set
    origin: int
    deadline: int  # Unix milliseconds; 0 for none
    key: bytes  # key and value: what it is
    value: bytes


class QuorumPull(Message, frozen=True, gc=False):
    """Says what the sender holds of slots of a `quorum` store, and asks for what differs; answered by QuorumRecords."""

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
    view: int  # the ring version that the sender goes by
    # 0 a replica asks the primary; 1 a primary that takes over asks for what is later at a replica, 2 for all that differs.
    kind: int
    store: str
    slots: tuple[LevelSlot, ...]  # the slots; with kind 1 or 2 the synced epoch that the receiver must have of each
    records: tuple[KnownKey, ...]  # what the sender holds of them


class QuorumRecords(Message, frozen=True, gc=False):
    """The answer to QuorumPull."""

    TYPE = 0x6C
    PARTS = (u64("number"), count("slots", 2), count("records", 4), entries("slots", LevelSlot), entries("records", QuorumRecord))
    number: int  # names this answer, for QuorumLevel; 0 where none is wanted
    slots: tuple[LevelSlot, ...]  # those that are answered in full, with the epoch that the sender is in sync with
    records: tuple[QuorumRecord, ...]  # what differs in them


class QuorumWrite(Message, frozen=True, gc=False):
    """Changes of a `quorum` store that its primary has made; answered by QuorumWritten when all of them are held."""

    TYPE, ANSWER, IDEMPOTENT = 0x6D, 0x6E, True
    PARTS = (length("store", 1), u64("view"), count("records", 4), text("store"), entries("records", QuorumRecord))
    view: int
    store: str
    records: tuple[QuorumRecord, ...]


class LaterRecord(Message, frozen=True, gc=False):
    """Which of the records of a QuorumWrite is held under a later stamp, and under which."""

    PARTS = (u32("place"), u64("hlc"), u64("origin"))
    place: int
    hlc: int
    origin: int


class QuorumWritten(Message, frozen=True, gc=False):
    """The answer to QuorumWrite."""

    TYPE = 0x6E
    PARTS = (u8("status"), count("later", 4), entries("later", LaterRecord))
    status: int  # 0 where all are held but those named in ``later``; 2 where they should be sent again later
    # Those that are held under a later stamp; under an earlier one where the record that a change was made of is not held: then the
    # whole is to be sent.
    later: tuple[LaterRecord, ...]


class QuorumLevel(Message, frozen=True, gc=False):
    """Tells the primary of slots of a `quorum` store that all of a QuorumRecords is held; never answered."""

    TYPE = 0x6F
    PARTS = (length("store", 1), u64("view"), u64("number"), text("store"))
    view: int  # the ring version that the sender goes by
    number: int  # which QuorumRecords that was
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
