"""Message types used only on disk: file headers, Raft hard state and batch markers."""

from hypercache.wire.kinds import u8, u16, u64
from hypercache.wire.message import Message


class LogSegment(Message, frozen=True, gc=False):
    """The first record of a Raft log segment; on disk only."""

    TYPE = 0x61
    PARTS = (u64("cluster_id"), u64("node_id"), u64("number"), u64("prev_index"), u64("prev_term"))
    cluster_id: int  # cluster_id and node_id: the log's owner
    node_id: int
    number: int  # segment number, ascending without gaps
    prev_index: int  # prev_index and prev_term: the entry that precedes the segment
    prev_term: int


class LogState(Message, frozen=True, gc=False):
    """Term, vote and commit index in the Raft log; on disk only."""

    TYPE = 0x62
    PARTS = (u64("term"), u64("vote"), u64("commit"))
    term: int
    vote: int
    commit: int


class LogBatch(Message, frozen=True, gc=False):
    """The end marker of a batch in a log; on disk only."""

    TYPE = 0x63
    PARTS = (u64("begin"),)
    begin: int  # file offset at which the batch starts; in a store log, the durable offset


class StoreFile(Message, frozen=True, gc=False):
    """The first record of a store log segment or snapshot, and the last if it was closed cleanly; on disk only."""

    TYPE = 0x68
    PARTS = (u8("kind"), u8("fsync"), u16("format"), u64("node_id"), u64("boot"), u64("number"), u64("hlc"))
    kind: int  # 1 log segment, 2 standalone snapshot, 3 snapshot followed by the segments from its number on, 4 end marker
    fsync: int  # the writer's fsync policy: 0 no, 1 everysec, 2 always
    format: int  # file format version; 1
    node_id: int  # node_id and boot: the node and the run that wrote the file
    boot: int
    number: int  # segment number; for a snapshot, the first segment that it does not cover
    hlc: int  # the node's clock: all stamps that it had issued are lower
