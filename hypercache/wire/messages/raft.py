"""Consensus: votes, entries, snapshots, proposals, reads (wire-protocol.md, sections 1 and 4)."""

from typing import Final

from hypercache.wire.kinds import blob, count, entries, flag, length, reserved, rest, trailing_flag, u8, u64
from hypercache.wire.message import Message

_VOTE: Final = (u64("term"), u64("candidate_id"), u64("last_log_index"), u64("last_log_term"))


_VOTE_ANSWER: Final = (u64("term"), flag("vote_granted"), reserved(7))


class VoteRequest(Message, frozen=True, gc=False):
    """Raft: a candidate requests a vote; transfer marks a leadership transfer."""

    TYPE, ANSWER, IDEMPOTENT = 0x10, 0x11, True
    PARTS = (*_VOTE, trailing_flag("transfer"))
    term: int
    candidate_id: int
    last_log_index: int
    last_log_term: int
    transfer: bool = False


class VoteResponse(Message, frozen=True, gc=False):
    """Raft: response to VoteRequest."""

    TYPE = 0x11
    PARTS = _VOTE_ANSWER
    term: int
    vote_granted: bool


class LogEntry(Message, frozen=True, gc=False):
    """Raft: one entry of the log; type 0 no-op, 1 data, 2 configuration."""

    PARTS = (u64("term"), u8("type"), length("data", 4), blob("data"))
    term: int
    type: int
    data: bytes


class AppendEntries(Message, frozen=True):
    """Raft: entries for a follower; entry k has index prev_log_index + 1 + k."""

    TYPE, ANSWER, IDEMPOTENT = 0x12, 0x13, True
    PARTS = (
        u64("term"),
        u64("leader_id"),
        u64("prev_log_index"),
        u64("prev_log_term"),
        u64("leader_commit"),
        count("entries", 4),
        entries("entries", LogEntry),
    )
    term: int
    leader_id: int
    prev_log_index: int
    prev_log_term: int
    leader_commit: int
    entries: tuple[LogEntry, ...]


class AppendResponse(Message, frozen=True, gc=False):
    """Raft: a follower's response; on success conflict_index and conflict_term name the last entry known to match."""

    TYPE = 0x13
    PARTS = (u64("term"), flag("success"), u64("conflict_index"), u64("conflict_term"))
    term: int
    success: bool
    conflict_index: int
    conflict_term: int


class InstallSnapshot(Message, frozen=True, gc=False):
    """Raft: one chunk of a snapshot."""

    TYPE, ANSWER, IDEMPOTENT = 0x14, 0x15, True
    PARTS = (
        u64("term"),
        u64("leader_id"),
        u64("last_included_index"),
        u64("last_included_term"),
        u64("offset"),
        flag("done"),
        length("data", 4),
        blob("data"),
    )
    term: int
    leader_id: int
    last_included_index: int
    last_included_term: int
    offset: int
    done: bool
    data: bytes


class SnapshotResponse(Message, frozen=True, gc=False):
    """Raft: the offset at which the next snapshot chunk must start."""

    TYPE = 0x15
    PARTS = (u64("term"), flag("success"), u64("next_offset"))
    term: int
    success: bool
    next_offset: int


class PreVoteRequest(Message, frozen=True, gc=False):
    """Raft: asks whether a vote would be granted; laid out as VoteRequest."""

    TYPE, ANSWER, IDEMPOTENT = 0x16, 0x17, True
    PARTS = _VOTE
    term: int
    candidate_id: int
    last_log_index: int
    last_log_term: int


class PreVoteResponse(Message, frozen=True, gc=False):
    """Raft: response to PreVoteRequest; laid out as VoteResponse."""

    TYPE = 0x17
    PARTS = _VOTE_ANSWER
    term: int
    vote_granted: bool


class TimeoutNow(Message, frozen=True, gc=False):
    """Raft: the leader makes a voter campaign immediately, to transfer leadership."""

    TYPE = 0x18
    PARTS = (u64("term"), u64("leader_id"))
    term: int
    leader_id: int


class Propose(Message, frozen=True, gc=False):
    """Raft: a proposal forwarded to the leader; an entry of type 1 holds this payload."""

    TYPE, ANSWER = 0x19, 0x1A
    PARTS = (u64("client_id"), u64("sequence"), u64("lowest_unanswered"), rest("data"))
    client_id: int
    sequence: int
    lowest_unanswered: int
    data: bytes


class ProposeResponse(Message, frozen=True, gc=False):
    """Raft: the log position of a proposal, which may not be committed yet; status 0 accepted, 1 error, 2 retry later."""

    TYPE = 0x1A
    PARTS = (u8("status"), u8("error_code"), u64("client_id"), u64("sequence"), u64("term"), u64("index"), u64("leader_id"))
    status: int
    error_code: int
    client_id: int
    sequence: int
    term: int
    index: int
    leader_id: int


class ReadIndex(Message, frozen=True, gc=False):
    """Raft: requests the index at which a linearizable read may be served; context identifies the read."""

    TYPE, ANSWER, IDEMPOTENT = 0x1B, 0x1C, True
    PARTS = (u64("context"),)
    context: int


class ReadIndexResponse(Message, frozen=True, gc=False):
    """Raft: the read may be served once this index is applied; status 0 success, 1 error, 2 retry later."""

    TYPE = 0x1C
    PARTS = (u8("status"), u8("error_code"), u64("context"), u64("index"))
    status: int
    error_code: int
    context: int
    index: int
