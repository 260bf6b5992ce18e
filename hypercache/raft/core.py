"""Raft state machine of one node: terms, votes and roles (Raft paper, figure 2).

It has no clock, socket or disk: `tick` advances time, `step` handles a message, and `ready` returns the work to do.
"""

from collections import deque
from enum import Enum
from typing import TYPE_CHECKING, Final

from hypercache.errors import ConsistencyError, NotLeaderError, RaftError
from hypercache.raft import elections, forwarding
from hypercache.raft._limits import RAFT_HELD_RESPONSES_MAX_COUNT
from hypercache.raft.candidate import Candidate
from hypercache.raft.follower import Follower
from hypercache.raft.leader import Leader, require_leader
from hypercache.raft.log import RaftLog
from hypercache.raft.options import Options
from hypercache.raft.outbox import Outbox
from hypercache.raft.reads import Read
from hypercache.raft.ready import HardState, ReadState, Ready
from hypercache.raft.snapshot import NoSnapshots, SnapshotMeta
from hypercache.wire.messages import (
    AppendEntries,
    AppendResponse,
    InstallSnapshot,
    PreVoteRequest,
    PreVoteResponse,
    Propose,
    ProposeResponse,
    ReadIndex,
    ReadIndexResponse,
    SnapshotResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.raft.configuration import Configuration
    from hypercache.raft.progress import Progress
    from hypercache.raft.snapshot import Chunk, SnapshotReader
    from hypercache.wire.message import Message
    from hypercache.wire.messages import LogEntry


class State(Enum):
    """A node's role in the current term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Raft:
    """One node of one Raft group.

    ``hard_state`` is the last durable hard state, ``snapshot`` the newest durable snapshot (in a new group, index 0 with the first
    configuration), and ``entries`` the durable entries after it. The state machine has applied entries up to ``applied``, at least
    the snapshot's index. Raises MalformedMessageError if a configuration entry is corrupt.
    """

    def __init__(
        self,
        node_id: int,
        options: Options,
        random: random.Random,
        snapshots: SnapshotReader | None = None,
        *,
        hard_state: HardState | None = None,
        snapshot: SnapshotMeta | None = None,
        entries: Iterable[LogEntry] = (),
        applied: int = 0,
    ) -> None:
        state = hard_state or HardState()
        self.node_id = node_id
        self.options = options
        self.snapshots = snapshots or NoSnapshots()
        self.log = RaftLog(snapshot or SnapshotMeta(), entries)
        self.log.commit_to(min(max(state.commit, applied), self.log.last_index))
        self.log.applied = max(self.log.applied, applied)
        self.term = state.term
        self.vote = state.vote  # the node voted for in this term; 0 for none
        self.leader = 0  # the term's leader; 0 if unknown
        self.durable_vote = (state.term, state.vote)  # term and vote as stored on disk
        self.is_disk_blocked = False  # whether no vote could be made durable now, so that the node stays out of elections
        self.outbox = Outbox()
        self.reads: list[ReadState] = []  # reads for the next Ready
        self.answers: list[ProposeResponse] = []  # responses to forwarded proposals, for the next Ready
        self.role: Follower | Candidate | Leader = Follower(self)
        self._random = random
        self._elapsed = 0
        # Ticks since the last contact with a leader. A restart loses this, so with leases assume a recent contact: the node must
        # not help elect a new leader before the old lease has expired.
        self._contact = 0 if options.lease_ticks and state.term else options.election_ticks
        self._timeout = 0
        # Whether the election timeout is shortened because the link to the leader closed.
        self._short_timeout = False
        self._restart_timer()
        self._chunks: tuple[Chunk, ...] = ()
        self._snapshot: SnapshotMeta | None = None
        self._handed_state = HardState(state.term, state.vote, self.log.committed)
        self._saved_commit = self._commit_to_save = self.log.committed
        # The readies waiting for their fsync, each with the vote that it makes durable.
        self._awaited: deque[tuple[int, tuple[int, int]]] = deque()
        self._number = 0
        self.has_ready = True  # whether the next `ready` may contain work

    # State

    @property
    def state(self) -> State:
        """This node's role in the current term."""
        if isinstance(self.role, Leader):
            return State.LEADER
        if isinstance(self.role, Candidate):
            return State.PRE_CANDIDATE if self.role.pre else State.CANDIDATE
        return State.FOLLOWER

    @property
    def commit(self) -> int:
        """The commit index."""
        return self.log.committed

    @property
    def configuration(self) -> Configuration:
        """The latest configuration in the log."""
        return self.log.configuration

    @property
    def promotable(self) -> bool:
        """Whether this node may campaign: it is a voter, or its removal is not yet committed (dissertation, section 4.2.2)."""
        return self.log.may_campaign(self.node_id)

    @property
    def has_live_leader(self) -> bool:
        """Whether this node leads, or heard from a leader within an election timeout.

        If so it denies votes (dissertation, 4.2.3).
        """
        if not self.options.check_quorum:
            return False
        return isinstance(self.role, Leader) or self._contact < self.options.election_ticks

    @property
    def ticks_left(self) -> int:
        """How many ticks may be batched without delaying a campaign. A leader's heartbeats are delayed by that much."""
        if isinstance(self.role, Leader) or not (self.promotable or self.leader):
            return self.options.election_ticks
        return max(1, self._timeout - self._elapsed)

    @property
    def progress(self) -> Mapping[int, Progress]:
        """The leader's `Progress` for each follower; empty on other nodes."""
        return self.role.progress if isinstance(self.role, Leader) else {}

    # Driver interface

    def tick(self) -> None:
        """Advance time by one tick."""
        self.has_ready = True
        self._elapsed += 1
        self._contact += 1
        self.role.tick()

    def step(self, sender: int, message: Message, exchange: int = 0) -> None:
        """Handle a message from a peer.

        ``sender`` is the authenticated peer; ids inside the message must match it. For a request, ``exchange`` is the number to
        echo in the response. For a response, it is the number of its request, or 0 for the oldest unanswered one.

        Raises:
            ConsistencyError: a Raft invariant is violated; the node must stop.
            MalformedMessageError: a configuration entry is corrupt.
            RaftError: this is not a Raft message.
        """
        handler = _HANDLERS.get(type(message))
        if handler is None:
            raise RaftError(f"{type(message).__name__} is not a Raft message")
        changed, self.has_ready = self.has_ready, True
        if handler(self, sender, message, exchange) is _QUIET:
            self.has_ready = changed

    def campaign(self) -> None:
        """Start a campaign. Raises RaftError if this node is not a voter or a leader's lease may still be valid."""
        if isinstance(self.role, Leader):
            return
        if not self.promotable:
            raise RaftError("a node that does not vote cannot lead")
        if self.options.lease_ticks and self.has_live_leader and self.log.configuration.members() != (self.node_id,):
            raise RaftError("the previous leader's lease may still be valid")
        self.has_ready = True
        if not (self.options.pre_vote or self.is_disk_blocked):
            self.elect()
            return
        self.leader = 0
        self._restart_timer()
        self.role = Candidate(self, pre=True)
        self.role.start()

    def propose(self, data: bytes, *, client_id: int = 0, sequence: int = 0, lowest_unanswered: int = 0) -> int:
        """Propose data. A follower forwards the proposal to the leader.

        ``client_id`` is 0 for a proposal without a session (`sessions`). ``lowest_unanswered`` is the client's lowest sequence
        number without a response. Returns the entry's index, or 0 if the proposal was forwarded; the leader's response then arrives
        in a Ready.

        Raises:
            NotLeaderError: no leader is known.
            BusyError: the leader has too much uncommitted data, or is transferring leadership.
        """
        role = self.role
        self.has_ready = True
        if isinstance(role, Leader):
            return role.propose(client_id, sequence, lowest_unanswered, data)
        if not self.leader:
            raise NotLeaderError(0)
        self.outbox.request(self.leader, Propose(client_id, sequence, lowest_unanswered, data))
        return 0

    def propose_configuration(self, voters: Iterable[int], learners: Iterable[int] = (), *, auto_leave: bool = True) -> int:
        """Propose a membership change, by joint consensus if the voters change. Return the entry's index.

        With ``auto_leave`` the leader leaves the joint configuration automatically.

        Raises:
            NotLeaderError: this node is not the leader.
            ConfigurationChangeError: the change is invalid, or another is in progress.
            BusyError: leadership is being transferred, or no entry of this term is committed yet.
        """
        role = require_leader(self.role, self.leader)
        self.has_ready = True
        return role.propose_configuration(voters, learners, auto_leave=auto_leave)

    def leave_joint(self) -> int:
        """Complete a membership change that was started without ``auto_leave``. Return the entry's index.

        Raises:
            NotLeaderError: this node is not the leader.
            ConfigurationChangeError: there is no joint configuration, or it is not committed yet.
            BusyError: leadership is being transferred, or no entry of this term is committed yet.
        """
        role = require_leader(self.role, self.leader)
        self.has_ready = True
        return role.leave_joint()

    def read_index(self, context: int) -> None:
        """Request a linearizable read. A later Ready contains a `ReadState` with this context.

        A request forwarded to the leader may be lost; the caller then retries with a new context. ``context`` identifies the read
        and must never be reused, even across restarts.

        Raises:
            NotLeaderError: no leader is known.
            BusyError: too many reads are waiting.
        """
        self.has_ready = True
        if isinstance(self.role, Leader):
            self.role.read_index(Read(context, 0, 0))
        elif self.leader:
            self.outbox.request(self.leader, ReadIndex(context))
        else:
            raise NotLeaderError(0)

    def transfer_leadership(self, target: int) -> None:
        """Transfer leadership to another voter. Proposals are rejected until that succeeds or an election timeout passes.

        Raises:
            NotLeaderError: this node is not the leader.
            RaftError: the target is not a voter.
            BusyError: a transfer is in progress.
        """
        role = require_leader(self.role, self.leader)
        self.has_ready = True
        role.transfer(target)

    def force_snapshot(self, snapshot: SnapshotMeta, chunks: Iterable[Chunk]) -> None:
        """Replace the log and the configuration without consensus, for disaster recovery. Its term and index must be new."""
        self.has_ready = True
        self.become_follower(snapshot.term, 0)
        for chunk in chunks:
            self.receive_chunk(chunk, snapshot if chunk.done else None)

    def send_commits(self) -> None:
        """On the leader, send the commit index to all followers now, regardless of `Options.prompt_commits`."""
        if isinstance(self.role, Leader):
            self.has_ready = True
            self.role.replication.await_commit(self.log.committed)

    def save_commit(self) -> None:
        """Write the commit index now instead of with the next entries, so that a restart applies what is applied now."""
        self._commit_to_save = self.log.applied
        self.has_ready = True

    @property
    def withholds(self) -> bool:
        """Whether the last `ready` withheld messages from followers not needed for a majority (`Options.spared_max_bytes`)."""
        return isinstance(self.role, Leader) and self.role.withholds

    def send_withheld(self) -> None:
        """Make the next `ready` send the withheld messages."""
        if isinstance(self.role, Leader) and self.role.withholds:
            self.has_ready = True
            self.role.send_withheld()

    def compact(self, index: int, keep: int = 0) -> None:
        """Drop the log up to an applied index for which a durable snapshot exists.

        At least ``keep`` earlier entries remain for slightly lagging followers. A leader also keeps up to ``catch_up_max_bytes`` of
        the entries after a snapshot that it is sending. Raises RaftError if the entry is not applied yet.
        """
        log = self.log
        log.check_applied(index)
        if isinstance(self.role, Leader) and index > log.snapshot.index:
            needed = self.role.replication.needed(index)
            if log.bytes_between(needed, index) <= self.options.catch_up_max_bytes:
                keep = max(keep, index - needed)
        log.compact(index, keep)

    def lost(self, node_id: int) -> None:
        """Report that the link to a peer was lost or replaced, so that unanswered requests are lost.

        A leader then probes that peer immediately instead of at the next heartbeat. The caller must retry forwarded proposals and
        reads.
        """
        if isinstance(self.role, Leader):
            self.has_ready = True
            self.role.replication.lost(node_id)

    def busy(self, node_id: int) -> None:
        """Report that a peer is alive but cannot respond now. It counts for the leader's quorum check, and for nothing else."""
        if node_id in self.progress:
            self.progress[node_id].active = True

    def report_disk(self, *, is_late: bool, is_blocked: bool) -> None:
        """Report whether the disk delays or refuses a write, and whether that is likely to last.

        While it is late, the node follows its leader and applies committed entries from memory, and acknowledges none of them.
        """
        self.log.is_write_late, self.is_disk_blocked = is_late, is_blocked
        self.has_ready = self.has_ready or self.log.can_apply

    def hung_up(self, node_id: int) -> None:
        """Report that a peer closed its link, which most likely means that its process has exited.

        If that peer was the leader, this node shortens its election timeout and grants pre-votes again. If the leader is in fact
        alive, its other followers deny the pre-vote and nothing changes. With leases the node waits, because a lease may still be
        valid.
        """
        self.lost(node_id)
        options = self.options
        if node_id and node_id == self.leader != self.node_id and options.pre_vote and not options.lease_ticks:
            self._contact = options.election_ticks
            self._timeout = self._elapsed + 1 + self._random.randrange(max(1, options.election_ticks // 3))
            self._short_timeout = True

    def ready(self) -> Ready:
        """Return the pending work (see `hypercache.raft.ready`)."""
        log = self.log
        if isinstance(self.role, Leader):
            self.role.flush()
        handed = self._handed_state
        hard_state = None
        voted = handed.term != self.term or handed.vote != self.vote
        # Limit the hint to durable entries: after a torn write it could otherwise cover old entries that were being replaced.
        commit = min(log.committed, log.durable)
        if voted or commit > handed.commit:
            hard_state = self._handed_state = HardState(self.term, self.vote, max(commit, handed.commit))
        number = 0
        first = 0
        entries: tuple[LogEntry, ...] = ()
        chunks, snapshot = self._chunks, self._snapshot
        saves_commit = self._saved_commit < self._commit_to_save <= commit
        if saves_commit:
            self._saved_commit = commit
        if voted or chunks or saves_commit or log.handed < log.last_index:
            number = self._number = self._number + 1
            # A hint that changed on its own was not written.
            hard_state = self._handed_state
            first, entries = log.hand_out(number)
            self._awaited.append((number, (self.term, self.vote)))
            self._chunks, self._snapshot = (), None
        self.outbox.bind(self._awaited[-1][0] if self._awaited else 0)
        committed_index, committed = log.take_committed()
        ready = Ready(
            number,
            hard_state,
            chunks,
            snapshot,
            first,
            entries,
            self.outbox.take(),
            committed_index,
            committed,
            tuple(self.reads),
            tuple(self.answers),
            saves_commit,
        )
        self.reads, self.answers = [], []
        self.has_ready = False
        return ready

    def advance(self, ready: Ready) -> None:
        """Report that a Ready's writes are durable, which releases the messages held for it.

        Readies must be advanced in order, except those that need no fsync. Raises RaftError otherwise.
        """
        if not ready.number:
            return
        if not self._awaited or self._awaited[0][0] != ready.number:
            raise RaftError("readies are advanced in the order in which they came, each once")
        _, self.durable_vote = self._awaited.popleft()
        log = self.log
        log.made_durable(ready.number)
        released = self.outbox.release(ready.number)
        role, committed = self.role, log.committed
        if not isinstance(role, Follower):
            role.made_durable()
        # An fsync that released, committed and changed nothing needs no new Ready.
        if released or log.can_apply or log.committed > committed or self.role is not role:
            self.has_ready = True

    # Called by the roles

    def timed_out(self) -> bool:
        """Whether an election timeout has passed."""
        return self._elapsed >= self._timeout

    def _restart_timer(self) -> None:
        self._short_timeout = False
        self._elapsed = 0
        self._timeout = self.options.election_ticks + self._random.randrange(self.options.election_ticks)

    def become_follower(self, term: int, leader: int) -> None:
        """Become a follower. A new term clears the vote."""
        if term > self.term:
            self.term = term
            self.vote = 0
        elif isinstance(self.role, Follower):
            self.leader = leader
            return
        if isinstance(self.role, Leader):
            self.role.refuse_reads()
        if not isinstance(self.role, Follower):
            self._restart_timer()
            self.role = Follower(self)
        self.leader = leader

    def elect(self, *, transfer: bool = False) -> None:
        """Start an election: increment the term and vote for this node (Raft paper, section 5.2)."""
        self.term += 1
        self.vote = self.node_id
        self.leader = 0
        self._restart_timer()
        self.role = Candidate(self, pre=False, transfer=transfer)
        self.role.start()

    def vote_for(self, candidate: int) -> None:
        """Cast this term's vote."""
        self.vote = candidate
        self._restart_timer()

    def become_leader(self) -> None:
        """Become the leader of the current term."""
        self.leader = self.node_id
        self.role = Leader(self)
        self.role.start()

    def receive_chunk(self, chunk: Chunk, snapshot: SnapshotMeta | None) -> None:
        """Queue a snapshot chunk for the next Ready. With the last chunk, the snapshot replaces the log."""
        self._chunks += (chunk,)
        if snapshot is not None:
            self._snapshot = snapshot
            self.log.restore(snapshot)

    # The log

    def _follow_leader(self, sender: int, term: int) -> None:
        """Accept ``sender`` as the leader of a term that is at least this node's."""
        if term == self.term and self.leader not in (0, sender):
            raise ConsistencyError(f"nodes {self.leader} and {sender} both lead term {term}")
        if term > self.term or self.leader != sender or not isinstance(self.role, Follower):
            self.become_follower(term, sender)
        if self._short_timeout:
            self._restart_timer()
        self._elapsed = self._contact = 0

    def _on_append_entries(self, sender: int, message: AppendEntries, exchange: int) -> None:
        if message.term < self.term:
            self.outbox.promise(sender, AppendResponse(self.term, False, 0, 0), exchange)
            return
        self._follow_leader(sender, message.term)
        assert isinstance(self.role, Follower)
        response = self.role.append(message)
        log, has_term = self.log, self.durable_vote[0] == self.term
        if has_term or log.is_write_late:
            kept = log.durable if has_term else self._durable_in_any_term()
            if not response.success or response.conflict_index <= kept:
                self.outbox.reply(sender, response, exchange)
                return
            may_wait = message.entries and has_term and self.outbox.held_count < RAFT_HELD_RESPONSES_MAX_COUNT
            if not may_wait and kept and kept >= log.first_index - 1:
                # A slow disk must not look like a dead node or delay reads: answer at once with the durable index.
                self.outbox.reply(sender, AppendResponse(self.term, True, kept, log.term_of(kept)), exchange)
                return
        self.outbox.promise(sender, response, exchange)

    def _durable_in_any_term(self) -> int:
        """Return the last index that stays on disk even if a crash loses the term, and an earlier leader is followed again."""
        return min(self.log.durable, self.log.committed)

    def _on_append_response(self, sender: int, message: AppendResponse, exchange: int) -> object:
        if message.term > self.term:
            self.become_follower(message.term, 0)
        elif (
            message.term == self.term and isinstance(self.role, Leader) and not self.role.append_response(sender, message, exchange)
        ):
            return _QUIET
        return None

    def _on_install_snapshot(self, sender: int, message: InstallSnapshot, exchange: int) -> None:
        if message.term < self.term:
            self.outbox.promise(sender, SnapshotResponse(self.term, False, 0), exchange)
            return
        self._follow_leader(sender, message.term)
        assert isinstance(self.role, Follower)
        self.outbox.promise(sender, self.role.install(message), exchange)

    def _on_snapshot_response(self, sender: int, message: SnapshotResponse, exchange: int) -> None:
        if message.term > self.term:
            self.become_follower(message.term, 0)
        elif message.term == self.term and isinstance(self.role, Leader):
            self.role.snapshot_response(sender, message, exchange)


_QUIET: Final = object()
"""Returned by a handler if the message caused no work for a Ready."""

_HANDLERS: Final[dict[type[Message], Callable[..., object]]] = {
    VoteRequest: elections.on_vote_request,
    VoteResponse: elections.on_vote_response,
    PreVoteRequest: elections.on_pre_vote_request,
    PreVoteResponse: elections.on_pre_vote_response,
    AppendEntries: Raft._on_append_entries,
    AppendResponse: Raft._on_append_response,
    InstallSnapshot: Raft._on_install_snapshot,
    SnapshotResponse: Raft._on_snapshot_response,
    TimeoutNow: elections.on_timeout_now,
    Propose: forwarding.on_propose,
    ProposeResponse: forwarding.on_propose_response,
    ReadIndex: forwarding.on_read_index,
    ReadIndexResponse: forwarding.on_read_index_response,
}
