"""Data messages between nodes: replication, anti-entropy, forwarded commands, filters, pub/sub and invalidation."""

from typing import Final

from hypercache.wire.codes import Status
from hypercache.wire.kinds import blob, count, entries, fixed, flag, length, reserved, rest, text, u8, u16, u32, u64
from hypercache.wire.message import Message
from hypercache.wire.messages.links import NONCE_BYTES


class ReplicateData(Message, frozen=True, gc=False):
    """A change of one record; operation 1 SET, 2 DELETE, 3 EXPIRE, 4 APPLY, 5 BATCH; ttl in nanoseconds, 0 for none.

    If there is a stamp, ttl is relative to it and in two's complement: with clock skew, the deadline may be before the stamp.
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
    """Response to ReplicateData; status 0 success, 1 error, 2 retry later."""

    TYPE = 0x21
    PARTS = (u8("status"), u8("error_code"), reserved(6))
    status: int
    error_code: int


DONE: Final = ReplicateResponse(Status.SUCCESS, 0)
"""The response to a change that was applied. Senders recognize the object, and reuse its encoding."""


class RecordsTaken(Message, frozen=True, gc=False):
    """Acknowledges several ReplicateData at once, by their exchange numbers, u32 each."""

    TYPE = 0x25
    PARTS = (rest("numbers"),)
    numbers: bytes


class FailoverRequest(Message, frozen=True, gc=False):
    """Asks another replica for a failed primary's changes; only with members of 0.7.0, and answered by FailoverResponse.

    The receiver must have applied the ring version in the request (MORE tag 4). It sends the changes as a unit before it responds.
    """

    TYPE, ANSWER, IDEMPOTENT = 0x26, 0x27, True
    PARTS = (u64("node_id"), u64("position"), flag("torn"))
    node_id: int  # the failed primary
    position: int  # the last unit that the sender has received from it
    torn: bool  # the sender may have a part of a transaction


class FailoverResponse(Message, frozen=True, gc=False):
    """Response to FailoverRequest."""

    TYPE = 0x27
    PARTS = (u64("position"), flag("torn"), flag("supplied"), rest("begun"))
    position: int  # as in the request, for the responder
    torn: bool
    supplied: bool  # the requester now has all changes that the responder has
    begun: bytes = b""  # as in the responder's last unit of the failed primary, with the replies of earlier units too


class CopyReport(Message, frozen=True, gc=False):
    """The histories of the sender's copies of slots; only with members of 0.7.0, and answered by CopyReportResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x2E, 0x2F, True
    PARTS = (u64("ring_version"), flag("is_settled"), flag("is_recipient_in_sync"), rest("copies"))
    ring_version: int
    is_settled: bool  # the sender is in sync, and each of its copies is the primary's or follows it
    is_recipient_in_sync: bool  # in that ring version
    copies: bytes


class CopyReportResponse(Message, frozen=True, gc=False):
    """Response to CopyReport: the recipient judges the sender's changes by it from now on."""

    TYPE = 0x2F
    PARTS = ()


class ReplaceRequest(Message, frozen=True, gc=False):
    """Asks for a store's floor before a copy is replaced; only with members of 0.7.0, and answered by ReplaceResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x57, 0x58, True
    PARTS = (
        length("store", 1),
        length("floor", 1),
        u32("offered"),
        u32("discarded"),
        text("store"),
        blob("floor"),
        rest("offers"),
    )
    offered: int  # 0, except that 0.7.0 asks the primary to take so many writes. It drops them, because the response takes none
    discarded: int  # the number of writes that the sender drops
    store: str
    floor: bytes  # a stamp of 16 bytes, or empty
    offers: bytes = b""  # those of 0.7.0


class ReplaceResponse(Message, frozen=True, gc=False):
    """Response to ReplaceRequest: the store's floor (16 bytes)."""

    TYPE = 0x58
    PARTS = (length("floor", 1), blob("floor"))
    floor: bytes


class MemoryReport(Message, frozen=True, gc=False):
    """Tells a member that the sender is near a memory limit; answered by MemoryReportResponse."""

    TYPE, ANSWER = 0x59, 0x5A
    PARTS = (
        length("store", 1),
        u64("limit"),
        u64("held"),
        u64("room"),
        u64("wanted"),
        u64("keys"),
        u64("idle_ms"),
        u64("position"),
        text("store"),
    )
    limit: int  # in bytes; 0 if the sender is no longer near it
    held: int  # the bytes that it uses; 0 while it gains slots
    room: int  # the bytes that the primaries may add if ``keys`` is 0
    wanted: int  # the bytes that the primaries must evict together
    keys: int  # the number of its keys in stores that can evict
    idle_ms: int  # the longest idle time that a primary has reported for the keys that it evicts
    position: int  # the last unit that it has received from the recipient
    store: str  # the store whose own limit it is; empty for the node's limit


class MemoryReportResponse(Message, frozen=True, gc=False):
    """Response to MemoryReport: the number of keys evicted for it, and the typical idle time of such keys."""

    TYPE = 0x5A
    PARTS = (u32("evicted"), u64("idle_ms"))
    evicted: int
    idle_ms: int


class BranchEnded(Message, frozen=True, gc=False):
    """Only 0.7.0 sends it, after a partition. The recipient ignores it."""

    TYPE = 0x36
    PARTS = (u64("count"),)
    count: int  # how often that has happened in this boot


class FeedRequest(Message, frozen=True, gc=False):
    """Asks a member for the next page of an outbound feed; answered by FeedResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x28, 0x29, True
    PARTS = (rest("poll"),)
    poll: bytes  # a `hypercache.external_replicas.outbound.messages.Poll` as MessagePack


class FeedResponse(Message, frozen=True, gc=False):
    """Response to FeedRequest: a page of the snapshot or the changes, as MessagePack."""

    TYPE = 0x29
    PARTS = (rest("page"),)
    page: bytes


class RemoteRequest(Message, frozen=True, gc=False):
    """A piece of a request of a source or standby cluster; answered by RemoteResponse."""

    TYPE, ANSWER = 0x2A, 0x2B
    PARTS = (u8("place"), rest("piece"))
    place: int  # bit 0: the first piece; bit 1: the last; 4: a whole request, which may come between the pieces of another
    piece: bytes  # of a struct of `hypercache.remote.messages` as MessagePack


class RemoteResponse(Message, frozen=True, gc=False):
    """Response to RemoteRequest: the result as MessagePack, or nothing if more pieces follow."""

    TYPE = 0x2B
    PARTS = (rest("result"),)
    result: bytes


class SlotDigest(Message, frozen=True, gc=False):
    """The digest of one slot of a store."""

    PARTS = (u16("slot"), u64("digest"))
    slot: int
    digest: int


class DigestRequest(Message, frozen=True, gc=False):
    """Asks which of these slots of a store differ between sender and receiver; answered by DigestResponse.

    From feature level 8 on, an attached stamp means that the storage tier has the sender's deletions in the store up to it.
    Without a store and slots, it asks which stores have data.
    """

    TYPE, ANSWER, IDEMPOTENT = 0x22, 0x23, True
    PARTS = (flag("deletions"), length("store", 1), count("slots", 2), text("store"), entries("slots", SlotDigest))
    deletions: bool  # count slots in which the receiver has tombstones as different
    store: str
    slots: tuple[SlotDigest, ...]  # the sender's digests; if empty, the response lists the receiver's non-empty slots


class JointDigest(Message, frozen=True, gc=False):
    """Asks whether the combined digest of these slots of a store matches; answered by DigestResponse, in one byte.

    An attached stamp has the same meaning as in DigestRequest.
    """

    TYPE, ANSWER, IDEMPOTENT = 0x74, 0x23, True
    PARTS = (length("store", 1), u64("digest"), text("store"), rest("slots"))
    digest: int  # the sum of the digests of these slots, modulo 2^64
    store: str
    slots: bytes  # their numbers, u16 each


class SlotDiffRequest(Message, frozen=True, gc=False):
    """Asks a replica in which keys it differs from a slot's primary, from feature level 8 on; answered by SlotDiffResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x37, 0x38, True
    PARTS = (length("store", 1), u16("slot"), text("store"), rest("records"))
    slot: int
    store: str
    records: bytes  # the primary's key hashes and stamps, as in SlotPull


class SlotDiffResponse(Message, frozen=True, gc=False):
    """Response to SlotDiffRequest. It names only as many keys as fit into a small frame, and at least one."""

    TYPE = 0x38
    PARTS = (rest("diff"),)
    # A MessagePack array of two arrays: the replica's keys that the primary has not listed with their stamps, and the hashes of the
    # listed keys that the replica lacks in that version.
    diff: bytes


class DigestResponse(Message, frozen=True, gc=False):
    """Which slots differ."""

    TYPE = 0x23
    PARTS = (length("slots", 2), blob("slots"))
    # One byte per requested slot, in order: 1 if it differs, else 0. If the request had no slots, one byte for every slot: 1 if it
    # is non-empty. Empty if the whole store is. If the request had no store either, a MessagePack array of the stores that are not
    # empty, or no bytes if the node does not list them.
    slots: bytes


class KnownRecord(Message, frozen=True, gc=False):
    """A record or tombstone that a node has: xxh64 of the key (seed 0), and its stamp."""

    PARTS = (u64("key_hash"), u64("hlc"), u64("origin"))
    key_hash: int
    hlc: int
    origin: int


class PulledSlot(Message, frozen=True, gc=False):
    """A requested slot."""

    PARTS = (u16("slot"),)
    slot: int


class SlotPull(Message, frozen=True, gc=False):
    """Lists the sender's records of slots and requests the rest; answered by SlotPullResponse once those are acknowledged.

    The missing records are sent as SlotRecords. Those too large for that are sent as ReplicateData, on a stream if the link has one
    available.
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
    records: tuple[KnownRecord, ...]  # the sender's records in these slots, in any order


class WantedRecord(Message, frozen=True, gc=False):
    """A record that the receiver of a SlotPull lacks, by the hash of its key."""

    PARTS = (u64("key_hash"),)
    key_hash: int


class SlotPullResponse(Message, frozen=True, gc=False):
    """Response to SlotPull."""

    TYPE = 0x64
    PARTS = (u8("status"), u8("error_code"), u32("sent"), flag("everything"), count("wanted", 4), entries("wanted", WantedRecord))
    status: int  # 0 if the requester now has all missing records, 2 to retry later
    error_code: int
    sent: int  # number of records sent
    everything: bool  # the responder lacks too many records to list, and wants all records of these slots
    wanted: tuple[WantedRecord, ...]  # the records that the responder lacks


class Command(Message, frozen=True, gc=False):
    """Commands forwarded to the node that owns their keys; answered by CommandReply, one reply for each."""

    TYPE, ANSWER = 0x50, 0x51
    PARTS = (length("store", 1), u8("resp"), u8("flags"), text("store"), rest("commands"))
    resp: int  # the protocol version of the replies, 2 or 3
    flags: int  # see `hypercache.wire.codes.CommandFlag`
    store: str
    commands: bytes  # concatenated RESP arrays of bulk strings


class CommandReply(Message, frozen=True, gc=False):
    """The RESP replies to a Command, in order.

    If the replies are large, there may be fewer than commands, but at least one. The remaining commands did not run and must be
    sent again.
    """

    TYPE = 0x51
    PARTS = (rest("replies"),)
    replies: bytes


class OutcomeQuery(Message, frozen=True, gc=False):
    """Asks for the outcome of a Command whose link was lost; answered by CommandReply, which is empty if no command has run."""

    TYPE, ANSWER = 0x5B, 0x51
    PARTS = (u64("node_id"), u64("boot"), fixed("nonce", NONCE_BYTES), u32("number"))
    node_id: int  # the receiver of the Command
    boot: int  # its boot number
    nonce: bytes  # its nonce in the handshake of the lost link
    number: int  # the request number of the Command


class AwaitedQuery(Message, frozen=True, gc=False):
    """Asks which of the receiver's Commands on this link still await their response; answered by AwaitedRequests."""

    TYPE, ANSWER = 0x5C, 0x5D


class AwaitedRequest(Message, frozen=True, gc=False):
    """The request number of one Command."""

    PARTS = (u32("number"),)
    number: int


class AwaitedRequests(Message, frozen=True, gc=False):
    """Response to AwaitedQuery. The sender will not ask for the outcome of a request before the end that is not listed."""

    TYPE = 0x5D
    PARTS = (u32("end"), count("requests", 4), entries("requests", AwaitedRequest))
    end: int
    requests: tuple[AwaitedRequest, ...]


class OriginQuery(Message, frozen=True, gc=False):
    """Requests the clients of a Command that the receiver has sent on this link; answered by Origins."""

    TYPE, ANSWER = 0x43, 0x44
    PARTS = (u32("number"),)
    number: int  # the request number of the Command


class Origin(Message, frozen=True, gc=False):
    """The client of consecutive commands in a Command."""

    PARTS = (
        u32("offset"),
        u64("client_id"),
        *(length(name, 2) for name in ("member", "address", "user", "subject", "name")),
        *map(text, ("member", "address", "user", "subject")),
        blob("name"),
    )
    offset: int  # the bytes from the start of its first command to the end of the Command, or more for the first client
    client_id: int
    member: str  # the name of the node or proxy that has the connection
    address: str
    user: str
    subject: str
    name: bytes  # from CLIENT SETNAME


class Origins(Message, frozen=True):
    """Response to OriginQuery."""

    TYPE = 0x44
    PARTS = (count("origins", 4), entries("origins", Origin))
    origins: tuple[Origin, ...]


class FilterUpdate(Message, frozen=True, gc=False):
    """A page or a delta of the sender's cuckoo filter for a store; never answered."""

    TYPE = 0x52
    PARTS = (length("store", 1), u64("sequence"), u8("kind"), text("store"), rest("data"))
    sequence: int  # incremented per update of a store on a link; after a gap the receiver drops the filter
    kind: int  # 0 a page of the filter, 1 a delta since the previous update, 2 the receiver's request for a full copy
    store: str
    data: bytes  # encoded by `hypercache.store.filter_pages`


class Publish(Message, frozen=True, gc=False):
    """A pub/sub message for the receiver's subscribers; never answered, never forwarded (consistency.md, rule 15)."""

    TYPE = 0x54
    PARTS = (u8("kind"), length("channel", 4), length("message", 4), blob("channel"), blob("message"))
    kind: int  # 0 channel, 2 shard channel, 3 key invalidation, 4 wake-up of clients blocked on a key
    channel: bytes  # by kind: the channel name, the key prefix, or the key
    message: bytes  # by kind: the message, a RESP array of keys, or data from `resp.pubsub.remote.RemoteChannels.notify_node`


class Interest(Message, frozen=True, gc=False):
    """The number of subscribers to one name; kind 0 channel, 1 pattern, 2 shard channel, 3 prefix, 5 waiver, 6 tracking, 7 loss."""

    PARTS = (u8("kind"), u32("listeners"), length("name", 4), blob("name"))
    kind: int
    listeners: int
    name: bytes


class Interests(Message, frozen=True):
    """Changes to the sender's subscriptions since its last update on this link; never answered."""

    TYPE = 0x73
    PARTS = (count("interests", 4), entries("interests", Interest))
    interests: tuple[Interest, ...]


class InvalidKey(Message, frozen=True, gc=False):
    """A key that near caches must drop."""

    PARTS = (length("key", 4), blob("key"))
    key: bytes


class Invalidate(Message, frozen=True):
    """Changed keys of one slot, for near caches and tracking clients; never answered (consistency.md, rule 18)."""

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
    slot: int  # 65535 for the whole store, as after a flush
    view: int  # for the whole store, 1 after a flush and otherwise 0
    sequence: int  # number of the first key's change; grows by one per key within a view. A gap flushes the slot.
    store: str
    keys: tuple[InvalidKey, ...]


class BatchedRecord(Message, frozen=True, gc=False):
    """A record or tombstone in a SlotRecords."""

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
    # 0 record, 1 tombstone, 3 evicted record, which the storage tier has; 5 non-string record, whose value is a type code (u8) and
    # that type's encoding. 2 and 4 were used up to 0.7.0.
    kind: int
    hlc: int  # hlc and origin: its stamp; with kind 5 the highest bit of hlc is set
    origin: int
    deadline: int  # Unix milliseconds; 0 for none
    key: bytes
    value: bytes


class SlotRecords(Message, frozen=True, gc=False):
    """A batch of records and tombstones that the receiver lacks; answered by ReplicateResponse once all are stored."""

    TYPE, ANSWER, IDEMPOTENT = 0x70, 0x21, True
    PARTS = (length("store", 1), count("records", 4), text("store"), entries("records", BatchedRecord))
    store: str
    records: tuple[BatchedRecord, ...]


class AwaitReplica(Message, frozen=True, gc=False):
    """Asks a member for its token, or to commit no write without the sender until the ring version (MORE tag 4) changes."""

    TYPE, ANSWER, IDEMPOTENT = 0x5E, 0x4F, True
    PARTS = (u64("token"), flag("merges"))
    token: int  # the one under which the sender has compared its copies; 0 if it is about to compare them
    merges: bool  # the sender merges the member's copies into its own, so they need not be complete


class AwaitResponse(Message, frozen=True, gc=False):
    """Response to AwaitReplica. It has ``opening`` if the token was not the current one, and ``committed`` otherwise."""

    TYPE = 0x4F
    PARTS = (u64("token"), u64("committed"), rest("opening"))
    token: int
    committed: int  # the requester has acknowledged all changes up to this position
    opening: bytes  # a `hypercache.replication.sync.joining.Opening` as MessagePack


class ClosedStream(Message, frozen=True, gc=False):
    """A former primary whose epochs a successor has closed."""

    PARTS = (u64("node_id"), u64("epoch"), u64("position"))
    node_id: int
    epoch: int  # its first epoch that is not closed
    position: int  # the successor has its changes up to this position


class TailRequest(Message, frozen=True, gc=False):
    """Asks a replica in the sender's ring version (MORE tag 4) to close some epochs too; answered by TailResponse."""

    TYPE, ANSWER, IDEMPOTENT = 0x4C, 0x4E, True
    PARTS = (count("streams", 2), entries("streams", ClosedStream))
    streams: tuple[ClosedStream, ...]


class TailResponse(Message, frozen=True, gc=False):
    """Response to TailRequest."""

    TYPE = 0x4E
    PARTS = (rest("tails"),)
    # A MessagePack map by former primary: the replica's position, and the keys of its units after the successor's position, by
    # store. The keys are nil if it cannot name them.
    tails: bytes


class ConfirmLease(Message, frozen=True, gc=False):
    """Asks a replica to confirm that it and the sender are in sync in the sender's ring version (MORE tag 4).

    It is answered by ReplicateResponse, without a wait for earlier changes.
    """

    TYPE, ANSWER, IDEMPOTENT = 0x5F, 0x21, True
    PARTS = ()


class HandoverLagRequest(Message, frozen=True, gc=False):
    """Asks a former primary to resign: to commit its last writes, or to give them up. The sender is its successor.

    It is answered by HandoverLagResponse once the receiver has applied the ring version in the request (MORE tag 4).
    """

    TYPE, ANSWER, IDEMPOTENT = 0x55, 0x56, True
    PARTS = ()


class HandoverLagResponse(Message, frozen=True, gc=False):
    """Response to HandoverLagRequest. Only 0.7.0 fills the lists: of node ids, and of node ids with positions; u64 each."""

    TYPE = 0x56
    PARTS = (flag("has_sent_all"), length("unfinished", 2), blob("unfinished"), rest("lagging"))
    has_sent_all: bool  # the responder has committed all its writes; if false, the replicas' tails may differ
    unfinished: bytes  # the members that the sender was still waiting for when it lost the slots
    lagging: bytes  # the other members in sync that may lack changes; an acknowledged position is 0 if it is unknown
