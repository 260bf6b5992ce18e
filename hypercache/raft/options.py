"""Options of a Raft group. All members must use the same values."""

import msgspec

from hypercache.errors import ConfigurationError
from hypercache.limits import RAFT_APPEND_MAX_BYTES, RAFT_CHUNK_BYTES, RAFT_READS_MAX_COUNT
from hypercache.raft._limits import (
    RAFT_CATCH_UP_MAX_BYTES,
    RAFT_INFLIGHT_MAX_BYTES,
    RAFT_INFLIGHT_MAX_COUNT,
    RAFT_SNAPSHOT_HEADER_MAX_BYTES,
    RAFT_UNCOMMITTED_MAX_BYTES,
)


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the Raft core.

    Attributes:
        election_ticks: a voter campaigns after a random time of one to two times this without a leader.
        heartbeat_ticks: heartbeat interval for followers that know the commit index. Others get a heartbeat every tick.
        pre_vote: whether a campaign starts with a pre-vote (dissertation, section 9.6).
        check_quorum: whether a leader steps down after `election_ticks` without a majority, and followers with a live leader deny
            votes (dissertation, sections 6.2 and 4.2.3).
        prompt_commits: whether every follower is sent each commit immediately. Otherwise only those waiting for a proposal or a
            read are; the others learn of it with the next entries or heartbeat, which halves the message count.
        spared_max_bytes: up to this many bytes of entries are withheld from followers not needed for a majority, until the next
            tick or `Raft.send_withheld`; 0 disables this. They then get many entries with one message and one fsync ("thrifty", as
            in EPaxos).
        lease_ticks: how long after contact with a majority a leader serves reads without confirmation (dissertation, section
            6.4.1); 0 disables leases. Requires `check_quorum`, and that no member's ticks are stretched by more than
            ``(election_ticks - 1) / lease_ticks``.
        append_max_bytes: maximum size of the entries in one AppendEntries. A larger entry is sent alone.
        inflight_max_count: maximum number of non-empty AppendEntries in transit to a follower.
        inflight_max_bytes: maximum total size of the entries that a follower has not acknowledged as durable.
        uncommitted_max_bytes: size of uncommitted entries above which a leader rejects proposals.
        catch_up_max_bytes: how much log a leader keeps after a snapshot in transfer, so that the follower can continue from it.
        chunk_bytes: size of snapshot chunks.
        reads_max_count: maximum number of linearizable reads waiting for confirmation.

    Raises:
        ConfigurationError: the settings are inconsistent.
    """

    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    prompt_commits: bool = True
    spared_max_bytes: int = 0
    lease_ticks: int = 0
    append_max_bytes: int = RAFT_APPEND_MAX_BYTES
    inflight_max_count: int = RAFT_INFLIGHT_MAX_COUNT
    inflight_max_bytes: int = RAFT_INFLIGHT_MAX_BYTES
    uncommitted_max_bytes: int = RAFT_UNCOMMITTED_MAX_BYTES
    catch_up_max_bytes: int = RAFT_CATCH_UP_MAX_BYTES
    chunk_bytes: int = RAFT_CHUNK_BYTES
    reads_max_count: int = RAFT_READS_MAX_COUNT

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ConfigurationError("heartbeat_ticks must be at least 1 and less than election_ticks")
        if self.lease_ticks and not (self.check_quorum and 0 < self.lease_ticks < self.election_ticks):
            raise ConfigurationError("lease_ticks needs check_quorum and must be less than election_ticks")
        if min(self.append_max_bytes, self.inflight_max_count, self.inflight_max_bytes, self.uncommitted_max_bytes) < 1:
            raise ConfigurationError("the limits of appends and proposals must be at least 1")
        if self.chunk_bytes < RAFT_SNAPSHOT_HEADER_MAX_BYTES // 64:
            raise ConfigurationError(f"chunk_bytes must be at least {RAFT_SNAPSHOT_HEADER_MAX_BYTES // 64}")
