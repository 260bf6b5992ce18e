"""The Raft driver loop: runs the core with a clock, storage, peers and a state machine.

A *turn* processes the core's `Ready` in the order given in `hypercache.raft.ready`: send messages, start the disk write, apply
committed entries. All input from one reactor iteration shares one turn, and therefore one fsync. Input that arrives during a write
shares the next one.
"""

from enum import Enum
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.logger import Logger

from hypercache.errors import DiskFullError, MalformedMessageError, StorageError
from hypercache.limits import REST_TICK_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import since_due, until_due
from hypercache.persistence._disk_watch import FULL, DiskState, DiskWatch
from hypercache.raft import EntryType, Raft, Ready
from hypercache.raft.candidate import Candidate
from hypercache.raft.leader import Leader
from hypercache.raft.log import UNKNOWN_TERM
from hypercache.raft.ready import PROBE
from hypercache.raft.sessions import proposal_of
from hypercache.raft_driver._limits import RAFT_DISK_RETRY_SECONDS, RAFT_PROPOSAL_SECONDS, RAFT_SPARED_SECONDS
from hypercache.raft_driver.applier import EntryApplier, Loaded
from hypercache.raft_driver.proposals import Proposals
from hypercache.raft_driver.reads import Reads
from hypercache.raft_driver.snapshots import Snapshots
from hypercache.wire.messages import Propose, ReadIndex

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.raft import Chunk, SnapshotMeta
    from hypercache.raft_driver.contracts import Journal, StateMachine, Storage, Transport
    from hypercache.serving import Verdict
    from hypercache.wire.message import Message

_log = Logger()


class Disk(Enum):
    """State of the disk."""

    HEALTHY = "sound"
    FULL = "full"
    """Nothing can be made durable, so this node acknowledges nothing and does not vote."""


class ConsensusLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Timing and log compaction parameters of the driver."""

    tick: float  # seconds per tick of the core
    snapshot_after: int  # bytes of entries applied since the last snapshot that trigger the next one
    keep: int  # number of entries before a snapshot that stay in the log
    patience: float = RAFT_PROPOSAL_SECONDS  # timeout of a proposal or read, in seconds


class Consensus:
    """The driver of one member of the Raft group.

    ``raft`` is the recovered core; other code may only read its properties. The state machine must be empty. ``failed`` is called
    with the invariant violation or disk error that requires the process to exit.
    """

    def __init__(
        self,
        raft: Raft,
        *,
        boot: int,  # the node's start count
        storage: Storage,
        journal: Journal,
        snapshot_journal: Journal,
        machine: StateMachine,
        transport: Transport,
        clock: IReactorTime,
        limits: ConsensusLimits,
        failed: Callable[[BaseException], None],
        prepare_freeze: Callable[[], bool] = lambda: True,  # called while a snapshot is due, until it returns True
    ) -> None:
        self.raft = raft
        self.changed: Listeners[[]] = Listeners()  # called when the leader, term or configuration changes
        self.stopped = True
        # Counts of elections won and of durable log writes.
        self.leaderships = self.writes = 0
        self._storage = storage
        self._journal = journal
        self._machine = machine
        self._transport = transport
        self._clock = clock
        self._limits = limits
        self._failed = failed
        resend = raft.options.election_ticks
        timeout_ticks = max(1, round(limits.patience / limits.tick))
        self._proposals = Proposals(raft, boot, machine.prepare, timeout=timeout_ticks, resend=resend, started=clock.seconds())
        self._reads = Reads(raft, boot, timeout=timeout_ticks, resend=resend)
        self.applying = EntryApplier(machine, raft.node_id, self._proposals.answered)
        self._snapshots = Snapshots(raft, self.applying, storage, journal, snapshot_journal, limits, self._fail, prepare_freeze)
        # The readies being written, and those queued for the next write.
        self._writing: list[Ready] = []
        self._waiting: list[Ready] = []
        self._disk = Disk.HEALTHY
        self.disk_watch = DiskWatch(clock, self._probe_disk, self._bytes_in_write)
        self.disk_watch.changed.subscribe(self._disk_changed)
        self._forced_index = -1  # the index of the snapshot of `force_snapshot`
        self._turning = False
        self._turn_call: Any = None
        self._tick_call: Any = None
        self._retry_call: Any = None
        self._withheld_call: Any = None
        self._next_tick = 0.0
        # When the tick timer is due: later than the next tick while the node is idle.
        self._wake_at = 0.0
        self._rest = idle_detector_of(clock)
        # An idle leader sends one heartbeat per idle tick, so the election timeout must cover two of them.
        self._may_sleep = limits.tick < REST_TICK_SECONDS <= limits.tick * raft.options.election_ticks / 2
        # While True, ticks accumulate, and must be delivered before any other input to the core.
        self._sleeps = False
        self._seen = self._view()

    # Life cycle

    def start(self) -> None:
        """Load the snapshot and start ticking. Raises MalformedMessageError if the snapshot is corrupt."""
        snapshot = self.raft.log.snapshot
        if snapshot.index:
            self.applying.adopt(self.applying.load(iter(self._storage.load_snapshot())), snapshot)
        self.stopped = False
        first = self._limits.tick - since_due(self._clock, self._limits.tick)
        self._next_tick = self._clock.seconds() + first
        self._tick_call = self._clock.callLater(first, self._tick)
        self.schedule_turn()

    def stop(self) -> None:
        """Stop, and fail the pending proposals and reads. The caller must stop the journals."""
        if self.stopped:
            return
        self.stopped = True
        for call in (self._turn_call, self._tick_call, self._retry_call, self._withheld_call):
            if call is not None and call.active():
                call.cancel()
        self.disk_watch.stop()
        self._proposals.stop()
        self._reads.stop()

    # Public interface

    def shrink_log(self, max_bytes: int) -> None:
        """Compact the log early if it takes more memory than a size."""
        if not self.stopped:
            self._snapshots.shrink(max_bytes)

    def shrinkable_bytes(self, max_bytes: int) -> int:
        """Return the memory that `shrink_log` frees."""
        return 0 if self.stopped else self._snapshots.shrinkable_bytes(max_bytes)

    def propose(self, data: bytes, admit: Callable[[], Verdict] | None = None) -> Deferred[bytes]:
        """Propose data, forwarding it to the leader if necessary. It is retried, and applied at most once.

        The Deferred fires with the state machine's result when this node has applied the entry. It fails with BusyError or
        NotLeaderError if the proposal was certainly not applied, and with OutcomeUnknownError if it may have been.
        ``admit`` is as in `Proposals.propose`.
        """
        self._catch_up()
        answer = self._proposals.propose(data, admit)
        self.schedule_turn()
        return answer

    def read(self) -> Deferred[None]:
        """Wait until the local state machine has applied everything committed before this call.

        A read made directly in the callback is linearizable. The Deferred may fail with BusyError or NotLeaderError.
        """
        self._catch_up()
        ready = self._reads.read()
        self.schedule_turn()
        return ready

    def proposals_after(self, index: int, max_count: int) -> list[tuple[int, bytes]] | None:
        """Return the index and data of the proposals in the log after an index, committed or not.

        Returns None if the log does not reach back to that index, ends before it, or has more than ``max_count`` entries after it.
        """
        log = self.raft.log
        if log.term_of(index) == UNKNOWN_TERM or log.last_index - index > max_count:
            return None
        entries = enumerate(log.entries(index + 1, log.last_index), index + 1)
        return [(i, proposal_of(entry.data).data) for i, entry in entries if entry.type == EntryType.DATA]

    def step(self, sender: int, message: Message, exchange: int) -> None:
        """Handle a message from a peer.

        ``sender`` is the authenticated peer. ``exchange`` identifies a request, and its response has the same number. Raises
        MalformedMessageError for a message that no correct member sends; the caller should then close the link.
        """
        if self.stopped or self.raft.log.configuration_index == self._forced_index:
            return
        self._catch_up()
        if self.leads:
            if isinstance(message, Propose):
                data = self._machine.prepare(message.data)
                message = Propose(message.client_id, message.sequence, message.lowest_unanswered, data)
            elif isinstance(message, ReadIndex):
                self._deliver_ticks()
        try:
            self.raft.step(sender, message, exchange)
        except MalformedMessageError:
            self.schedule_turn()
            raise
        except Exception as error:  # noqa: BLE001 - any other exception from the core is an invariant violation
            self._fail(error)
            return
        self.schedule_turn()

    def lost(self, node_id: int) -> None:
        """Report that the link to a peer was replaced, so messages in flight may be lost."""
        self.raft.lost(node_id)
        self.schedule_turn()

    def hung_up(self, node_id: int) -> None:
        """Report that the last link to a peer has closed."""
        self._catch_up()
        self.raft.hung_up(node_id)
        self.schedule_turn()

    def change_members(self, voters: Iterable[int], learners: Iterable[int]) -> None:
        """Start a membership change. `StateMachine.membership_changed` is called when it is complete.

        Raises NotLeaderError if this node is not the leader, ConfigurationChangeError if the change is malformed or another is in
        progress, and BusyError if it must be retried later.
        """
        self.raft.propose_configuration(voters, learners)
        self.schedule_turn()

    def transfer(self, target: int) -> None:
        """Transfer leadership to another voter.

        Raises NotLeaderError if this node is not the leader, RaftError if the target is not a voter, and BusyError if a transfer is
        in progress.
        """
        self._catch_up()
        self.raft.transfer_leadership(target)
        self.schedule_turn()

    def force_snapshot(self, snapshot: SnapshotMeta, chunks: Iterable[Chunk]) -> None:
        """Install a snapshot in which this node is the only member (`Raft.force_snapshot`).

        Until the group changes again, all messages are dropped, because they come from the former group.
        """
        self._catch_up()
        self._forced_index = snapshot.index
        self.raft.force_snapshot(snapshot, chunks)
        self.schedule_turn()

    def load_snapshot(self) -> Iterator[bytes]:
        """Return the data of the log's snapshot. It blocks, and must not be used while `is_snapshot_changing`."""
        return self._storage.load_snapshot()

    @property
    def is_snapshot_changing(self) -> bool:
        """Whether a snapshot is being saved or installed."""
        return self._snapshots.is_saving or self.applying.applied < self.raft.log.snapshot.index

    def send_commits(self) -> None:
        """As leader, send the commit index now instead of with the next entries or heartbeat."""
        self.raft.send_commits()
        self.schedule_turn()

    def save_commit(self) -> None:
        """Write the commit index now instead of with the next entries."""
        self.raft.save_commit()
        self.schedule_turn()

    def campaign(self) -> None:
        """Start an election now. Raises RaftError if this node is not a voter."""
        self._catch_up()
        self.raft.campaign()
        self.schedule_turn()

    def campaign_if_vacant(self, term: int) -> None:
        """Start an election, unless the leader of a term may be alive, or an election is under way that may still succeed."""
        self._catch_up()
        raft = self.raft
        is_electing = all(raft.role.votes.values()) if isinstance(raft.role, Candidate) else raft.term > term and raft.vote
        if raft.promotable and not (self.stopped or raft.has_live_leader or is_electing):
            self.campaign()

    def foreign_boot(self) -> int:
        """Return the boot number of another process with this node's id, if the node's session is still that one's; else 0."""
        return self._proposals.foreign_boot(self.applying.sessions.lowest_of(self.raft.node_id))

    @property
    def leads(self) -> bool:
        """Whether this node considers itself the leader."""
        return isinstance(self.raft.role, Leader)

    @property
    def disk_full(self) -> bool:
        """Whether the disk is full."""
        return self._disk is Disk.FULL

    @property
    def proposals(self) -> int:
        """The number of pending local proposals."""
        return len(self._proposals)

    # Turns

    def schedule_turn(self) -> None:
        """Schedule a turn, which also covers all input that arrives before it runs."""
        if self._turn_call is None and not self.stopped:
            self._turn_call = self._clock.callLater(0, self._scheduled_turn)

    def turn(self) -> None:
        """Run a turn now if there is work. For callers that know that this reactor iteration has no more input."""
        if self.stopped or not (self.raft.has_ready or self._reads.wanted):
            return
        if self._turning:
            self.schedule_turn()
            return
        self._turning = True
        try:
            self._turn()
        finally:
            self._turning = False

    def _scheduled_turn(self) -> None:
        self._turn_call = None
        self.turn()

    def _turn(self) -> None:
        raft = self.raft
        try:
            if self._reads.wanted:
                self._deliver_ticks()
                self._reads.begin()
            while raft.has_ready and not self.stopped:
                self._do(raft.ready())
        except Exception as error:  # noqa: BLE001 - the state machine and the core must not continue after a partial update
            self._fail(error)
            return
        if self._withheld_call is None and raft.withholds and not self.stopped:
            self._withheld_call = self._clock.callLater(RAFT_SPARED_SECONDS, self._send_withheld)
        self._snapshots.make_if_due()
        view = self._view()
        if view != self._seen:
            leader_changed = self._seen[:2] != view[:2]
            self.leaderships += leader_changed and self.leads
            self._seen = view
            if leader_changed:
                self._proposals.leader_changed()
                self._reads.leader_changed()
                self.schedule_turn()
            self.changed()

    def _send_withheld(self) -> None:
        self._withheld_call = None
        self.raft.send_withheld()
        self.turn()

    def _do(self, ready: Ready) -> None:
        # Start the slowest work first: peers, then the disk. Both proceed during the rest of the turn.
        if ready.messages:
            send = self._transport.send
            for outbound in ready.messages:
                send(outbound)
            self._transport.flush()
        if ready.must_sync:
            self._waiting.append(ready)
            self._write()
        if ready.committed:
            self.applying.apply(ready.committed_index, ready.committed)
        for answer in ready.answers:
            self._proposals.placed(answer)
        if ready.reads:
            self._reads.indexed(ready.reads)
            if self._reads.wanted:
                self.schedule_turn()
        self._reads.applied(self.applying.applied)

    def _view(self) -> tuple[int, int, int]:
        raft = self.raft
        return raft.term, raft.leader, raft.log.configuration_index

    # Disk writes

    def _write(self) -> None:
        if self._waiting and not self._writing and self._disk is Disk.HEALTHY:
            self._begin_write()

    def _begin_write(self) -> None:
        batch, self._waiting = self._waiting, []
        self._writing = batch
        self.disk_watch.began()
        self._journal.write(self._storage, batch, self._written)

    def _probe_disk(self) -> None:
        if not (self._writing or self._waiting or self.stopped):
            self._waiting.append(PROBE)
            self._write()

    def _bytes_in_write(self) -> int:
        entries = sum(len(entry.data) for ready in self._writing for entry in ready.entries)
        return entries + sum(len(chunk.data) for ready in self._writing for chunk in ready.chunks)

    def _disk_changed(self) -> None:
        watch = self.disk_watch
        self.raft.report_disk(is_late=watch.is_late, is_blocked=watch.state is DiskState.BLOCKED)
        self.schedule_turn()

    def _written(self, _: Any, error: BaseException | None) -> None:
        if self.stopped:
            return
        self.disk_watch.ended()
        if isinstance(error, DiskFullError):
            self._disk_filled(error)
            return
        if error is not None:
            self._fail(error)
            return
        self.writes += 1
        if self._disk is Disk.FULL:
            self._disk = Disk.HEALTHY
            _log.info("the Raft log is writable again")
            self.disk_watch.set_refusal("")
        self._note_written()

    def _note_written(self) -> None:
        """Report the written readies to the core. A snapshot among them is loaded first, and later readies wait for it."""
        batch = self._writing
        while batch:
            ready = batch[0]
            snapshot = ready.snapshot
            # If a batch has several snapshots, only the last one is on disk.
            if snapshot is not None and not any(later.snapshot for later in batch[1:]) and snapshot.index > self.applying.applied:
                self._snapshots.load(self._loaded)
                return
            self.raft.advance(ready)
            del batch[0]
        self._snapshots.save_if_durable()
        self._write()
        self.turn()

    def _loaded(self, loaded: Loaded) -> None:
        snapshot = self._writing[0].snapshot
        if self.stopped or snapshot is None:
            return
        self.applying.adopt(loaded, snapshot)
        self._note_written()

    def _disk_filled(self, error: BaseException) -> None:
        """Acknowledge nothing until the disk has space. Retry the write periodically."""
        if self._disk is Disk.HEALTHY:
            self._disk = Disk.FULL
            _log.critical("{reason}; this node acknowledges no Raft entry until there is disk space", reason=error)
        self.disk_watch.set_refusal(FULL)
        self._waiting = self._writing + self._waiting
        self._writing = []
        self._retry_call = self._clock.callLater(RAFT_DISK_RETRY_SECONDS, self._begin_write)

    # Ticks

    def _tick(self) -> None:
        self._pass_time()
        if self.stopped:
            return
        seconds = max(0.0, self._next_tick - self._clock.seconds())
        self._sleeps = self._may_sleep and self._rest.is_on
        if self._sleeps:
            self._rest.on_wake(self._wake)
            seconds = min(seconds + (self.raft.ticks_left - 1) * self._limits.tick, until_due(self._clock, REST_TICK_SECONDS))
        self._wake_at = self._clock.seconds() + seconds
        self._tick_call = self._clock.callLater(seconds, self._tick)
        if self.raft.has_ready or self._reads.wanted:
            # Most ticks produce no work. A reactor iteration for each would dominate an idle node's CPU use.
            self.schedule_turn()

    def _wake(self) -> None:
        if not self.stopped:
            self._tick_call.cancel()
            self._tick()

    def _catch_up(self) -> None:
        """Deliver accumulated ticks now. Otherwise they would count as silence after the current input."""
        if self._sleeps and not self.stopped:
            self._pass_time()

    def _pass_time(self) -> None:
        try:
            self._deliver_ticks()
        except Exception as error:  # noqa: BLE001 - a member without ticks can neither lead nor follow
            self._fail(error)

    def _deliver_ticks(self) -> None:
        """Let the ticks pass that are due.

        Time in which this node was stalled is not silence of its peers: their messages may be waiting in its sockets. Counting it
        would make a leader step down, or followers elect another, although all are alive. Only a leader with a lease counts it,
        because the lease may have ended.
        """
        late = self._clock.seconds() - self._next_tick
        if late < 0:
            return
        tick = self._limits.tick
        due = 1 + int(late / tick)
        slept = max(0, round((self._wake_at - self._next_tick) / tick))
        counted = due if self.leads and self.raft.options.lease_ticks else slept + 1
        self._next_tick += due * tick
        # More ticks than this have no further effect on the core.
        for number in range(min(due, 2 * self.raft.options.election_ticks)):
            if number < counted:
                self.raft.tick()
            self._proposals.tick()
            self._reads.tick()

    def _fail(self, error: BaseException) -> None:
        if self.stopped:
            return
        if isinstance(error, StorageError):
            _log.critical("the disk failed: {reason}", reason=error)
        self.stop()
        self._failed(error)
