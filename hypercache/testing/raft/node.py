"""A node of a simulated group: real driver, core and storage on a simulated disk, clock and network. It can crash anywhere."""

import random
import traceback
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import LogDamagedError, StorageError
from hypercache.persistence.raft.log import RaftStorage, Recovered, open_raft_storage
from hypercache.raft import Configuration, Options, Outbound, Raft
from hypercache.raft_driver.driver import Consensus, ConsensusLimits
from hypercache.testing.raft.invariants import InvariantError, Invariants
from hypercache.testing.raft.spies import WatchedMachine, WatchedStorage
from hypercache.testing.sim.clock import HeapClock, NodeClock
from hypercache.testing.sim.crashes import CrashPoints, SimulatedCrash
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.testing.sim.journal import SimulatedJournal

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.raft_driver.contracts import StateMachine
    from hypercache.testing.sim.network import SimulatedNetwork

_CLUSTER_ID: Final = 1
_EVENTS_MAX_COUNT: Final = 1_000_000


class NodeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a group's nodes."""

    options: Options  # for the core
    limits: ConsensusLimits  # for the driver
    disk_seconds: float = 0.001  # minimum duration of a disk write
    disk_jitter: float = 0.008  # maximum additional duration, in seconds
    segment_bytes: int = 4096  # log segment size


class SimulatedNode:
    """A simulated Raft node, across its restarts."""

    consensus: Consensus
    machine: WatchedMachine
    raft: Raft
    time: NodeClock

    def __init__(
        self,
        node_id: int,
        settings: NodeSettings,
        machine: Callable[[], StateMachine],
        clock: HeapClock,
        network: SimulatedNetwork,
        invariants: Invariants,
        random: random.Random,
        died: Callable[[SimulatedNode, str], None],
    ) -> None:
        self.id = node_id
        self.settings = settings  # changes take effect at the next start
        self.points = CrashPoints()  # its crash points
        self.disk = SimulatedDisk(self.points)
        self.boot = 0  # number of starts
        self.alive = False  # whether it is up, even if paused
        self.slowness = 1.0  # multiplier of its disk latency
        self.hung_until = 0.0  # no write that begins before this time ends before it
        self.offset = 0.0
        self.rate = 1.0
        self._make_machine = machine
        self._clock = clock
        self._network = network
        self._invariants = invariants
        self._random = random
        self._died = died  # called with the reason when it dies
        self._asleep = False
        self._backlog: list[tuple[Callable[..., Any], tuple[Any, ...]]] = []
        self._crash_soon: str | None = None
        self._events = 0

    # Life cycle

    def found(self, configuration: Configuration) -> None:
        """Write the initial configuration to the empty disk."""
        self._open()[0].found(configuration)

    def start(self) -> None:
        """Start the node from its disk."""
        assert not self.alive
        self.boot += 1
        self.alive = True
        self._crash_soon = None
        self.time = NodeClock(self._clock, self.offset, self.rate, self.enter)
        self.enter(self._begin)

    def _begin(self) -> None:
        settings = self.settings
        try:
            storage, found = self._open()
        except LogDamagedError as error:
            self._invariants.broken(f"node {self.id} finds its disk damaged: {error}")
        except StorageError as error:
            # The disk is full or failing, so the node cannot start until that is repaired.
            self._crash_soon = repr(error)
            return
        self.raft = Raft(
            self.id,
            settings.options,
            random.Random(self._random.getrandbits(32)),
            storage,
            hard_state=found.hard_state,
            snapshot=found.snapshot,
            entries=found.entries,
        )
        self.machine = WatchedMachine(self._make_machine(), self.id, self._invariants, self.points)
        self._journals = (self._journal(), self._journal())
        self.consensus = Consensus(
            self.raft,
            boot=self.boot,
            storage=WatchedStorage(storage, self.id, self._invariants, self.points),
            journal=self._journals[0],
            snapshot_journal=self._journals[1],
            machine=self.machine,
            transport=self,
            clock=self.time,
            limits=settings.limits,
            failed=self._failed,
        )
        self._invariants.started(self, found.hard_state, found.snapshot, found.entries)
        self.consensus.start()

    def _open(self) -> tuple[RaftStorage, Recovered]:
        return open_raft_storage(self.disk, _CLUSTER_ID, self.id, segment_bytes=self.settings.segment_bytes)

    def _journal(self) -> SimulatedJournal:
        return SimulatedJournal(self._clock, self.enter, self.points, self._disk_seconds, self._callback_delay)

    def die(self, reason: str) -> None:
        """Crash the node now. Unsynced data may be lost."""
        if not self.alive:
            return
        self.alive = self._asleep = False
        self._backlog.clear()
        self.points.spare()
        self.disk = self.disk.crash(self._random)
        self.time.stop()
        for journal in getattr(self, "_journals", ()):
            journal.stop()
        self._invariants.ended(self.id)
        self._died(self, reason)

    def empty(self) -> None:
        """Replace the disk with an empty one. The node must be down."""
        assert not self.alive
        self.disk = SimulatedDisk(self.points)
        self._invariants.emptied(self.id)

    def sleep(self) -> None:
        """Pause the node, as with SIGSTOP. Events wait until it wakes."""
        self._asleep = True

    def wake(self) -> None:
        """Resume the node."""
        if not self._asleep:
            return
        self._asleep = False
        backlog, self._backlog = self._backlog, []
        for call, arguments in backlog:
            self.enter(call, *arguments)

    def enter(self, call: Callable[..., Any], *arguments: Any) -> None:
        """Run a call on the node, which may crash it, and check the invariants. Raises InvariantError on a violation."""
        if not self.alive:
            return
        if self._asleep:
            self._backlog.append((call, arguments))
            return
        try:
            call(*arguments)
        except SimulatedCrash as crash:
            self.die(f"at the point {crash.point!r}")
        except InvariantError:
            raise
        except Exception as error:  # noqa: BLE001 - a reactor would log this and leave the node in an inconsistent state
            self._invariants.broken(f"node {self.id} raises {error!r} at {_location_of(error)}")
        invariants = self._invariants
        self._events += 1
        if self._events > _EVENTS_MAX_COUNT:
            invariants.broken(f"node {self.id} does not become idle")
        if invariants.violation is not None:
            raise invariants.violation
        if self._crash_soon is not None:
            self.die(self._crash_soon)
        elif self.alive:
            invariants.check(self)

    def _failed(self, error: BaseException) -> None:
        self._crash_soon = repr(error)
        if self._invariants.violation is None and not isinstance(error, StorageError):
            self._invariants.broken(f"node {self.id} gives up: {error!r}")

    # Environment

    def _disk_seconds(self) -> float:
        settings = self.settings
        seconds = (settings.disk_seconds + self._random.random() * settings.disk_jitter) * self.slowness
        return max(seconds, self.hung_until - self._clock.seconds())

    def _callback_delay(self) -> float:
        return self._random.random() * 0.001

    def send(self, outbound: Outbound) -> None:
        """Send a message for the driver (`hypercache.raft_driver.contracts.Transport`)."""
        if not self.alive:
            return
        name = type(outbound.message).__name__
        points = self.points
        points.reach("send " + name)
        self._invariants.sent(self.id, outbound)
        self._network.send(self.id, outbound)
        points.reach("sent " + name)

    def flush(self) -> None:
        """Do nothing: messages are not buffered."""

    def receive(self, sender: int, outbound: Outbound) -> None:
        """Handle a message from the network."""
        if self.alive:
            self.enter(self._step, sender, outbound)

    def _step(self, sender: int, outbound: Outbound) -> None:
        self._invariants.offered(self.id, sender, outbound)
        self.consensus.step(sender, outbound.message, outbound.exchange)

    # Observed state

    @property
    def applied(self) -> int:
        """The applied index that it reports."""
        return self.consensus.applying.applied

    @property
    def digest(self) -> int:
        """A digest of all applied entries."""
        return self.machine.digest

    @property
    def synced(self) -> bool:
        """Whether its disk has no unsynced data."""
        return self.disk.clean

    @property
    def running(self) -> bool:
        """Whether it is up and not paused."""
        return self.alive and not self._asleep

    @property
    def leads(self) -> bool:
        """Whether it is up and the leader."""
        return self.alive and self.consensus.leads


def _location_of(error: BaseException) -> str:
    """Return the file and line at which an exception was raised."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{frame.filename}:{frame.lineno}"
