"""Records and commands between nodes: replication, comparison, forwarded commands, filters, near caches."""

from __future__ import annotations

from hypercache.wire.kinds import blob, count, entries, flag, length, reserved, rest, text, u8, u16, u32, u64
from hypercache.wire.messages.quorum import QuorumRecord
from hypercache.wire.schema import Message


class ReplicateData(Message, frozen=True, gc=False):
    """A change of one record; operation 1 SET, 2 DELETE, 3 EXPIRE, 4 APPLY, 5 BATCH; ttl in nanoseconds, 0 for none.

    Where there is a stamp, ttl counts from there, in two's complement: the deadline may lie before the stamp of a node whose clock
    is behind others'.
    """

    TYPE, ANSWER = 0x20, 0x21
    PARTS = (
        u8("operation"),
        length("store", 1),
        length("key", 4),
        length("value", 4),
        u64("ttl"),
        text("store"),
        blob("key"),
        blob("value"),
    )
    operation: int
    ttl: int
    store: str
    key: bytes
    value: bytes


class ReplicateResponse(Message, frozen=True, gc=False):
    """The answer to ReplicateData; status 0 success, 1 error, 2 retry later."""

    TYPE = 0x21
    PARTS = (u8("status"), u8("error_code"), reserved(6))
    status: int
    error_code: int


class RecordsTaken(Message, frozen=True, gc=False):
    """Answers several ReplicateData at once, by their exchanges' numbers, u32 each: all that they tell of was taken."""

    TYPE = 0x25
    PARTS = (rest("numbers"),)
    numbers: bytes


class SlotDigest(Message, frozen=True, gc=False):
    """The digest of one slot of a store."""

    PARTS = (u16("slot"), u64("digest"))
    slot: int
    digest: int


class DigestRequest(Message, frozen=True, gc=False):
    """Asks which of these slots of a store the receiver holds otherwise than the sender; answered by DigestResponse.

    A stamp with it says that all holders were in sync up to it: the receiver may forget what was deleted until then in slots that
    are the same in both.
    """

    TYPE, ANSWER, IDEMPOTENT = 0x22, 0x23, True
    PARTS = (flag("deletions"), length("store", 1), count("slots", 2), text("store"), entries("slots", SlotDigest))
    deletions: bool  # slots in which the receiver remembers deletions count as different
    store: str
    slots: tuple[SlotDigest, ...]  # what the sender holds; none: the answer tells of which slots the receiver holds anything


class JointDigest(Message, frozen=True, gc=False):
    """Asks whether the receiver holds the same in all of these slots of a store; answered by DigestResponse, in one byte.

    A stamp with it means what it means with DigestRequest.
    """

    TYPE, ANSWER, IDEMPOTENT = 0x74, 0x23, True
    PARTS = (length("store", 1), u64("digest"), text("store"), rest("slots"))
    digest: int  # the sum of the digests of these slots, modulo 2^64
    store: str
    slots: bytes  # their numbers, u16 each


class DigestResponse(Message, frozen=True, gc=False):
    """Which slots differ."""

    TYPE = 0x23
    PARTS = (length("slots", 2), blob("slots"))
    # A byte for each slot that was asked about, in that order: 1 where it differs, else 0. Where none was named, one for every
    # slot: 1 where anything is held of it; it is empty where there is nothing at all.
    slots: bytes


class KnownRecord(Message, frozen=True, gc=False):
    """A record or a tombstone that a node holds: xxh64 of the key (seed 0), and its stamp."""

    PARTS = (u64("key_hash"), u64("hlc"), u64("origin"))
    key_hash: int
    hlc: int
    origin: int


class PulledSlot(Message, frozen=True, gc=False):
    """A slot that is asked for."""

    PARTS = (u16("slot"),)
    slot: int


class SlotPull(Message, frozen=True, gc=False):
    """Says what the sender holds of slots, and asks for the rest; answered by SlotPullResponse when all of that is acknowledged.

    What is owed to the sender comes as SlotRecords; what is too large for that as ReplicateData, on a stream where the link has one
    to give.
    """

    TYPE, ANSWER, IDEMPOTENT = 0x24, 0x64, True
    PARTS = (
        length("store", 1),
        count("slots", 2),
        count("records", 4),
        text("store"),
        entries("slots", PulledSlot),
        entries("records", KnownRecord),
    )
    store: str
    slots: tuple[PulledSlot, ...]
    records: tuple[KnownRecord, ...]  # what the sender holds of them, in any order


class WantedRecord(Message, frozen=True, gc=False):
    """A record that the receiver of a SlotPull lacks, by the hash of its key."""

    PARTS = (u64("key_hash"),)
    key_hash: int


class SlotPullResponse(Message, frozen=True, gc=False):
    """The answer to SlotPull."""

    TYPE = 0x64
    PARTS = (u8("status"), u8("error_code"), u32("sent"), flag("everything"), count("wanted", 4), entries("wanted", WantedRecord))
    status: int  # 0 where the asker has all it lacked, 2 where it should ask again later
    error_code: int
    sent: int  # how many records were sent to it
    everything: bool  # the answerer lacks more than fits here: it wants all that the asker holds of the slots
    wanted: tuple[WantedRecord, ...]  # what the answerer lacks


class Command(Message, frozen=True, gc=False):
    """Commands for the node that holds their keys; answered by CommandReply, one reply for each."""

    TYPE, ANSWER = 0x50, 0x51
    PARTS = (length("store", 1), u8("resp"), u8("flags"), text("store"), rest("commands"))
    resp: int  # the protocol version of the replies, 2 or 3
    flags: int  # see `hypercache.wire.codes.CommandFlag`
    store: str
    commands: bytes  # RESP arrays of bulk strings, one behind the other


class CommandReply(Message, frozen=True, gc=False):
    """The replies to the commands of a Command, in their order, in RESP.

    They may be fewer than the commands, one at least: the others were not run, for these are long, and are to be sent again.
    """

    TYPE = 0x51
    PARTS = (rest("replies"),)
    replies: bytes


class FilterUpdate(Message, frozen=True, gc=False):
    """A store's cuckoo filter at the sender, or what changed of it; never answered."""

    TYPE = 0x52
    PARTS = (length("store", 1), u64("sequence"), u8("kind"), text("store"), rest("data"))
    sequence: int  # grows by one an update of a store over a link; behind a gap the receiver forgets the filter
    kind: int  # 0 a page of the filter, 1 what changed since the update before, 2 the receiver's wish for the whole again
    store: str
    data: bytes  # as `hypercache.store.filter_pages` writes it


class Publish(Message, frozen=True, gc=False):
    """A message to the receiver's clients that listen to a channel; never answered, never passed on (consistency.md, rule 15)."""

    TYPE = 0x54
    PARTS = (u8("kind"), length("channel", 4), length("message", 4), blob("channel"), blob("message"))
    kind: int  # 0 a channel, 2 a shard channel; 3: keys have changed; 4: a key for which clients of the receiver wait
    channel: bytes  # its name; what the keys begin with; the key
    message: bytes  # the message; the names of the keys, an array in RESP; as `resp.pubsub.channels.Channels.tell_node` has it


class Interest(Message, frozen=True, gc=False):
    """How many clients listen to one name: of kind 0 a channel, 1 a pattern, 2 a shard channel; 3: changes of keys."""

    PARTS = (u8("kind"), u32("listeners"), length("name", 4), blob("name"))
    kind: int
    listeners: int
    name: bytes


class Interests(Message, frozen=True):
    """What the sender's clients listen to, as far as it has changed since it was told over this link; never answered."""

    TYPE = 0x73
    PARTS = (count("interests", 4), entries("interests", Interest))
    interests: tuple[Interest, ...]


class InvalidKey(Message, frozen=True, gc=False):
    """A key that near caches must forget."""

    PARTS = (length("key", 4), blob("key"))
    key: bytes


class Invalidate(Message, frozen=True):
    """Keys of one slot that have changed, for near caches and clients that track them; never answered (consistency.md, rule 18)."""

    TYPE = 0x53
    PARTS = (
        length("store", 1),
        u16("slot"),
        u64("view"),
        u64("sequence"),
        count("keys", 4),
        text("store"),
        entries("keys", InvalidKey),
    )
    slot: int  # the slot; 65535 for all of the store (it was flushed)
    view: int
    sequence: int  # of the first of these keys' changes; it grows by one a key within a view. A gap flushes the slot.
    store: str
    keys: tuple[InvalidKey, ...]


class SlotRecords(Message, frozen=True, gc=False):
    """Records and deletions that the receiver lacks, many at a time; answered by ReplicateResponse when all of them are held."""

    TYPE, ANSWER, IDEMPOTENT = 0x70, 0x21, True
    PARTS = (length("store", 1), count("records", 4), text("store"), entries("records", QuorumRecord))
    store: str
    records: tuple[QuorumRecord, ...]  # what is held of each key; of kind 3 are evictions: the storage tier has the record


class HandoverRequest(Message, frozen=True, gc=False):
    """Asks who was the primary of slots whether the sender, which is that by now, has been told all that was taken.

    It is answered by HandoverResponse once the receiver goes by the ring that the sender names (MORE tag 4).
    """

    TYPE, ANSWER, IDEMPOTENT = 0x71, 0x72, True
    PARTS = (reserved(4),)


class HandoverResponse(Message, frozen=True, gc=False):
    """The answer to HandoverRequest."""

    TYPE = 0x72
    PARTS = (flag("told"),)
    told: bool  # every change that the answerer has taken went out before this; else the slots must be compared
