"""The follower and learner role: receives entries and snapshots from the leader (Raft paper, figures 2 and 13)."""

from typing import TYPE_CHECKING

from hypercache.errors import MalformedMessageError
from hypercache.raft.snapshot import HAVE_ALL, Assembly, Chunk, SnapshotMeta
from hypercache.wire.messages import AppendEntries, AppendResponse, InstallSnapshot, SnapshotResponse

if TYPE_CHECKING:
    from hypercache.raft.core import Raft


class Follower:
    """The role of a node that neither leads nor campaigns."""

    __slots__ = ("_assembly", "_raft")

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._assembly = Assembly()

    def tick(self) -> None:
        """Campaign after an election timeout. A learner forgets its leader instead, so that it too notices a partition."""
        raft = self._raft
        if raft.timed_out():
            if raft.promotable:
                raft.campaign()
            else:
                raft.become_follower(raft.term, 0)

    def append(self, message: AppendEntries) -> AppendResponse:
        """Handle AppendEntries from the current leader and return the response (figure 2, AppendEntries RPC)."""
        raft = self._raft
        log = raft.log
        prev = message.prev_log_index
        if prev > log.last_index:
            return AppendResponse(raft.term, False, log.last_index + 1, 0)
        if prev >= log.first_index - 1 and log.term_of(prev) != message.prev_log_term:
            return AppendResponse(raft.term, False, log.first_index_of_term(prev), log.term_of(prev))
        entries = message.entries
        last = prev + len(entries)
        if entries:
            log.merge(prev, entries)
        # After `last`, this log may still have entries that the leader does not.
        log.commit_to(min(message.leader_commit, last))
        return AppendResponse(raft.term, True, last, entries[-1].term if entries else message.prev_log_term)

    def install(self, message: InstallSnapshot) -> SnapshotResponse:
        """Handle a snapshot chunk and return the response (figure 13)."""
        raft = self._raft
        log = raft.log
        index, term = message.last_included_index, message.last_included_term
        if log.term_of(index) == term and index > log.committed:
            # The log already has everything that the snapshot covers (figure 13, rule 6).
            log.commit_to(index)
        if index <= log.committed:
            return SnapshotResponse(raft.term, True, HAVE_ALL)
        key = (message.leader_id, message.term, index, term)
        try:
            accepted = self._assembly.take(key, message.offset, message.data)
        except MalformedMessageError:
            return SnapshotResponse(raft.term, False, 0)
        if accepted:
            chunk = Chunk(index, term, message.offset, message.data, message.done)
            snapshot = SnapshotMeta(index, term, self._assembly.configuration) if message.done else None
            raft.receive_chunk(chunk, snapshot)
            if snapshot is not None:
                self._assembly = Assembly()
                return SnapshotResponse(raft.term, True, HAVE_ALL)
        return SnapshotResponse(raft.term, accepted, self._assembly.next_offset)
