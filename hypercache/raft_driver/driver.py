"""One node's part in a Raft group: the core, given time, a disk, peers and a state machine.

A *turn* does what the core's `Ready` wants (`hypercache.raft.ready` has the order): messages leave, the disk begins to write,
what is committed is applied. All that comes in one turn of the reactor shares one, and so one fsync; what comes while the disk
writes shares the next.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.logger import Logger

from hypercache.errors import DiskFullError, MalformedMessageError, StorageError
from hypercache.limits import RAFT_DISK_RETRY_SECONDS, RAFT_PROPOSAL_SECONDS, RAFT_SPARED_SECONDS, REST_TICK_SECONDS
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import since_due, until_due
from hypercache.raft import Raft, Ready
from hypercache.raft.leader import Leader
from hypercache.raft_driver.applier import Applying, Loaded
from hypercache.raft_driver.proposals import Proposals
from hypercache.raft_driver.reads import Reads
from hypercache.raft_driver.snapshots import Snapshots
from hypercache.wire.messages import Propose, ReadIndex

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.defer import Deferred

    from hypercache.raft_driver.contracts import Journal, StateMachine, Storage, Transport
    from hypercache.wire.schema import Message

_log = Logger()


class Disk(Enum):
    """What can be said of the disk."""

    SOUND = "sound"
    FULL = "full"
    """Nothing can be promised: this node leads nobody, and votes for nobody."""


class ConsensusLimits(msgspec.Struct, frozen=True, kw_only=True):
    """How a node takes part."""

    tick: float  # seconds; the core counts time in it
    snapshot_after: int  # bytes of applied entries behind the last snapshot that make the next one due
    keep: int  # how many entries before a snapshot stay in the log
    patience: float = RAFT_PROPOSAL_SECONDS  # seconds after which a proposal or a read without an answer is given up


class Consensus:
    """A node's part in the group.

    ``raft`` is the recovered core; others may only read its properties. The state machine must be empty. ``failed`` is called with
    the violation or disk error for which the process must end.
    """

    def __init__(
        self,
        raft: Raft,
        *,
        boot: int,  # counts the node's starts
        storage: Storage,
        journal: Journal,
        snapshot_journal: Journal,
        machine: StateMachine,
        transport: Transport,
        clock: Any,
        limits: ConsensusLimits,
        failed: Callable[[BaseException], None],
    ) -> None:
        self.raft = raft
        self.changed: Callable[[], None] = lambda: None  # called when the leader, the term, or the configuration is another one
        self.stopped = True
        # `leaderships`: how often this node came to lead.
        # `writes`: how often the log was written, and made durable.
        self.leaderships = self.writes = 0
        self._storage = storage
        self._journal = journal
        self._machine = machine
        self._transport = transport
        self._clock = clock
        self._limits = limits
        self._failed = failed
        resend = raft.options.election_ticks
        patience = max(1, round(limits.patience / limits.tick))
        self._proposals = Proposals(raft, boot, machine.prepare, patience=patience, resend=resend)
        self._reads = Reads(raft, boot, patience=patience, resend=resend)
        self.applying = Applying(machine, raft.node_id, self._proposals.answered)
        self._snapshots = Snapshots(raft, self.applying, storage, journal, snapshot_journal, limits, self._fail)
        # The readies that the journal has, and those that wait until it is done with them.
        self._writing: list[Ready] = []
        self._waiting: list[Ready] = []
        self._disk = Disk.SOUND
        self._turning = False
        self._turn_call: Any = None
        self._tick_call: Any = None
        self._retry_call: Any = None
        self._withheld_call: Any = None
        self._next_tick = 0.0
        # When the tick timer is due: later than the next tick while the node is idle.
        self._wake_at = 0.0
        self._rest = idle_detector_of(clock)
        # A leader that rests is heard once in a rest's tick: followers must wait for two of those.
        self._may_sleep = limits.tick < REST_TICK_SECONDS <= limits.tick * raft.options.election_ticks / 2
        # Ticks pile up: whoever tells the core anything lets them pass first.
        self._sleeps = False
        self._seen = self._view()

    # Life

    def start(self) -> None:
        """Load the state machine from the disk, and take part. Raises MalformedMessageError if the snapshot is damaged."""
        snapshot = self.raft.log.snapshot
        if snapshot.index:
            self.applying.adopt(self.applying.load(iter(self._storage.load_snapshot())), snapshot)
        self.stopped = False
        first = self._limits.tick - since_due(self._clock, self._limits.tick)
        self._next_tick = self._clock.seconds() + first
        self._tick_call = self._clock.callLater(first, self._tick)
        self.stir()

    def stop(self) -> None:
        """Take part no more; what was proposed and not answered fails. The journals are the caller's to stop."""
        if self.stopped:
            return
        self.stopped = True
        for call in (self._turn_call, self._tick_call, self._retry_call, self._withheld_call):
            if call is not None and call.active():
                call.cancel()
        self._proposals.stop()
        self._reads.stop()

    # What others ask

    def propose(self, data: bytes) -> Deferred[bytes]:
        """Propose data, here or at the leader, until it is applied; it is applied once.

        Fires with the state machine's answer, when this node has applied it; fails with a BusyError or a NotLeaderError where it
        was certainly not done, with an OutcomeUnknownError where it may have been.
        """
        self._catch_up()
        answer = self._proposals.propose(data)
        self.stir()
        return answer

    def read(self) -> Deferred[None]:
        """Wait until this node's state machine holds all that was committed before now.

        Fires then: what is read before anything else is let in is linearizable. Fails with a BusyError or a NotLeaderError.
        """
        self._catch_up()
        ready = self._reads.read()
        self.stir()
        return ready

    def step(self, sender: int, message: Message, exchange: int) -> None:
        """Take a message from a peer.

        ``sender`` is the authenticated peer. ``exchange`` numbers a request, and its answer carries the same number. Raises
        MalformedMessageError for what no member would send; the link should end then.
        """
        if self.stopped:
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
            self.stir()
            raise
        except Exception as error:  # noqa: BLE001 - what the core raises here means that a promise is broken
            self._fail(error)
            return
        self.stir()

    def lost(self, node_id: int) -> None:
        """Take note that there is another link to a peer: what was on its way over the one before may be lost."""
        self.raft.lost(node_id)
        self.stir()

    def hung_up(self, node_id: int) -> None:
        """Take note that the link to a peer ended, and there is no other."""
        self._catch_up()
        self.raft.hung_up(node_id)
        self.stir()

    def change_members(self, voters: Iterable[int], learners: Iterable[int]) -> None:
        """Begin to change who takes part; `StateMachine.membership_changed` tells when that is done.

        Raises NotLeaderError where this node does not lead, ConfigurationChangeError where the change is malformed, or one is under
        way, BusyError where it must wait.
        """
        self.raft.propose_configuration(voters, learners)
        self.stir()

    def transfer(self, target: int) -> None:
        """Hand the leadership to another voter.

        Raises NotLeaderError where this node does not lead, RaftError where the target does not vote, BusyError where a transfer is
        under way.
        """
        self._catch_up()
        self.raft.transfer_leadership(target)
        self.stir()

    def send_commits(self) -> None:
        """Have the others hear at once of what is committed, if this node leads: else with the next entries or heartbeat."""
        self.raft.send_commits()
        self.stir()

    def campaign(self) -> None:
        """Try to lead now. Raises RaftError where this node does not vote."""
        self._catch_up()
        self.raft.campaign()
        self.stir()

    @property
    def leads(self) -> bool:
        """Whether this node leads, as far as it knows."""
        return isinstance(self.raft.role, Leader)

    @property
    def disk_full(self) -> bool:
        """Whether the disk takes nothing more."""
        return self._disk is Disk.FULL

    @property
    def proposals(self) -> int:
        """How many proposals of this node wait for their answers."""
        return len(self._proposals)

    # Turns

    def stir(self) -> None:
        """Have a turn soon, with all else that comes until then."""
        if self._turn_call is None and not self.stopped:
            self._turn_call = self._clock.callLater(0, self._scheduled_turn)

    def turn(self) -> None:
        """Have a turn now, if there is something to do: whoever knows that nothing else comes in this turn of the reactor."""
        if self.stopped or not (self.raft.has_ready or self._reads.wanted):
            return
        if self._turning:
            self.stir()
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
        except Exception as error:  # noqa: BLE001 - the state machine and the core must not go on half done
            self._fail(error)
            return
        if self._withheld_call is None and raft.withholds and not self.stopped:
            self._withheld_call = self._clock.callLater(RAFT_SPARED_SECONDS, self._send_withheld)
        self._snapshots.make_if_due()
        view = self._view()
        if view != self._seen:
            led = self._seen[:2] != view[:2]
            self.leaderships += led and self.leads
            self._seen = view
            if led:
                self._proposals.leader_changed()
                self._reads.leader_changed()
                self.stir()
            self.changed()

    def _send_withheld(self) -> None:
        self._withheld_call = None
        self.raft.send_withheld()
        self.turn()

    def _do(self, ready: Ready) -> None:
        # What peers must do takes longest, then the disk: both work while the rest of the turn is done.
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
                self.stir()
        self._reads.applied(self.applying.applied)

    def _view(self) -> tuple[int, int, int]:
        raft = self.raft
        return raft.term, raft.leader, raft.log.configuration_index

    # The disk

    def _write(self) -> None:
        if self._waiting and not self._writing and self._disk is Disk.SOUND:
            self._begin_write()

    def _begin_write(self) -> None:
        batch, self._waiting = self._waiting, []
        self._writing = batch
        self._journal.write(self._storage, batch, self._written)

    def _written(self, _: Any, error: BaseException | None) -> None:
        if self.stopped:
            return
        if isinstance(error, DiskFullError):
            self._disk_filled(error)
            return
        if error is not None:
            self._fail(error)
            return
        self.writes += 1
        if self._disk is Disk.FULL:
            self._disk = Disk.SOUND
            _log.info("the disk takes the log again")
        self._note_written()

    def _note_written(self) -> None:
        """Let out what the batch promises; a snapshot in it is loaded first, and all behind it waits for that."""
        batch = self._writing
        while batch:
            ready = batch[0]
            snapshot = ready.snapshot
            # Of several snapshots in one batch the last is what the disk holds.
            if snapshot is not None and not any(later.snapshot for later in batch[1:]) and snapshot.index > self.applying.applied:
                self._snapshots.load(self._loaded)
                return
            self.raft.advance(ready)
            del batch[0]
        self._write()
        self.turn()

    def _loaded(self, loaded: Loaded) -> None:
        snapshot = self._writing[0].snapshot
        if self.stopped or snapshot is None:
            return
        self.applying.adopt(loaded, snapshot)
        self._note_written()

    def _disk_filled(self, error: BaseException) -> None:
        """Promise nothing and lead nobody until the disk has room; try again now and then."""
        if self._disk is Disk.SOUND:
            self._disk = Disk.FULL
            _log.critical("{reason}; this node takes no part in decisions until there is room", reason=error)
        self.raft.become_follower(self.raft.term, 0)
        self._waiting = self._writing + self._waiting
        self._writing = []
        self._retry_call = self._clock.callLater(RAFT_DISK_RETRY_SECONDS, self._begin_write)
        self.stir()

    # Time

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
            # Most ticks bring nothing: a turn of the reactor for each would be the most of what an idle node costs.
            self.stir()

    def _wake(self) -> None:
        if not self.stopped:
            self._tick_call.cancel()
            self._tick()

    def _catch_up(self) -> None:
        """Let the ticks pass that have piled up: else they would count as silence after what is heard now."""
        if self._sleeps and not self.stopped:
            self._pass_time()

    def _pass_time(self) -> None:
        try:
            self._deliver_ticks()
        except Exception as error:  # noqa: BLE001 - a member for whom time stands still neither leads nor follows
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
        # More than that teaches the core nothing.
        for number in range(min(due, 2 * self.raft.options.election_ticks)):
            # A node that can write no vote calls no election.
            if number < counted and self._disk is Disk.SOUND:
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
