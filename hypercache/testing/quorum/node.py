"""A node of the quorum simulator: its life cycle, links and client commands.

The primary and replica logic is the real `hypercache.replication.quorum.manager.QuorumStores`.
"""

from __future__ import annotations

import random
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, maybeDeferred

from hypercache.changes.dispatcher import Changes, Sink
from hypercache.cluster_state.state import ControlState
from hypercache.errors import LinkLostError
from hypercache.limits import LEASE_SECONDS
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.replication.quorum.lease_service import LeaseRenewer
from hypercache.replication.quorum.manager import QuorumStores
from hypercache.replication.quorum.model.takeover import Epoch
from hypercache.replication.quorum.records import SYNC_PULL, PackedWrite, digest_of
from hypercache.resp import built_in_commands
from hypercache.store import Keyspace, Store, built_in_policies
from hypercache.testing.quorum.control import CONTROL, EPOCH_MS, START_SECONDS, STORE, Entries, ReadyFor, Register, Synced
from hypercache.testing.quorum.disk import DataDisk
from hypercache.testing.sim.clock import NodeClock
from hypercache.wire.messages import QuorumCompare, QuorumLevel, QuorumPull, QuorumWrite

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.replication.quorum.model.views import SlotViews
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.testing.checker.histories import Call
    from hypercache.testing.quorum.world import Envelope, World

_POLL_INTERVAL_SECONDS: Final = 0.25
_SILENCE_SECONDS: Final = 1.0
_TIMEOUT_SECONDS: Final = (1.0, 2.5)
_RATE_ERROR: Final = 0.04
_SKEW_MS: Final = 10_000
_TABLE: Final = built_in_commands()
_POLICIES: Final = built_in_policies()
_NAMES: Final = {"get": b"GET", "set": b"SET", "incr": b"INCR", "delete": b"DEL"}
_ASKED: Final[dict[Any, str]] = {
    QuorumCompare: "compare",
    QuorumWrite: "write",
    PackedWrite: "packed",
    QuorumPull: "pull",
    QuorumLevel: "level",
}


class DataLink:
    """A link from one run of a node to another node's run or the control plane. Stands in for `net.peers.protocol.PeerLink`."""

    def __init__(self, world: World, node: DataNode, to: int, boot: int) -> None:
        self.boot = boot
        self.usable = True
        self._world = world
        self._node = node
        self._to = to
        self._number = 0
        # Pending requests by number: send time in seconds, and callback.
        self._asked: dict[int, tuple[float, Callable[[int, Any], None]]] = {}

    def ask(self, message: Any, answered: Callable[[int, Any], None], *, timeout: float) -> None:
        """Send a request. If it stays unanswered for too long, the node drops the link."""
        self._number += 1
        self._asked[self._number] = self._node.quorum.seconds(), answered
        self._world.send(self._node.id, self._to, message, self._number)

    def send(self, message: Any) -> None:
        """Send a one-way message."""
        self._world.send(self._node.id, self._to, message)

    @property
    def has_pending_request(self) -> bool:
        """Whether any request is pending."""
        return bool(self._asked)

    def answered(self, number: int, answer: Any) -> None:
        """Handle a response, ignoring duplicates."""
        _, sink = self._asked.pop(number, (0.0, None))
        if sink is not None:
            sink(number, answer)

    def is_silent(self, now: float) -> bool:
        """Return whether a request has been pending for too long."""
        return any(now - asked > _SILENCE_SECONDS for asked, _ in self._asked.values())

    def lose(self) -> None:
        """Close the link and fail all pending requests."""
        self.usable = False
        asked, self._asked = self._asked, {}
        for number, (_, sink) in asked.items():
            sink(number, LinkLostError("the link was lost"))


class DataNode(Sink):
    """A node, across all its restarts."""

    leader = CONTROL  # the node that grants its leases
    clock: NodeClock  # its reactor; replaced at each start
    keyspace: Keyspace
    quorum: QuorumStores

    def __init__(self, node_id: int, world: World) -> None:
        self.id = node_id
        self.boot = 0  # number of starts
        self.applied = 0  # the last entry that it has applied
        self.alive = self.asleep = False
        self.disk = DataDisk(self, world)  # survives crashes
        self._world = world
        self._random = random.Random(world.random.getrandbits(32))
        self._rate = 1.0 + self._random.uniform(-_RATE_ERROR, _RATE_ERROR)
        self._ahead_ms = self._random.randint(-_SKEW_MS, _SKEW_MS)
        self._backlog: list[Callable[[], None]] = []

    # Life cycle

    def _wire(self) -> None:
        """Create fresh, empty components."""
        rng, world = self._random, self._world
        own: Any = self
        clock = self.clock = NodeClock(world.clock, rate=self._rate, run=self.enter)
        self.keyspace = Keyspace(origin=self.id, rng=random.Random(rng.getrandbits(32)))
        self.keyspace.advance(self.wall_ms())
        changes = Changes(self.keyspace, clock)
        self.links: dict[int, Any] = {CONTROL: DataLink(world, self, CONTROL, 0)}
        self._ring = _stand_in(own_id=self.id, committed=None)
        self._machine = _stand_in(applying_index=0, stores=_stand_in(stores={}, now_ms=0))
        self._named = ClusterStores(own, self._machine, self.keyspace, _POLICIES, clock)
        self.quorum = QuorumStores(
            self.boot,
            self.keyspace,
            changes,
            self._ring,
            link_to=self.links.get,
            clock=clock,
            timeout=rng.choice(_TIMEOUT_SECONDS),
        )
        self.quorum.keeping = own.disk
        self.quorum.opened = lambda: self.keyspace.own_slots(self._owned)
        # No node is ever the leader, so the local lease service is never used.
        self.quorum.wants_lease = LeaseRenewer(self.quorum, self.boot, own, own, link_to=self.links.get, seconds=LEASE_SECONDS).look
        changes.add(self, received=False)
        self._state = ControlState()
        self._deleted: set[bytes] = set()

    def start(self, *, founding: bool = False) -> None:
        """Start the node with what its disk holds."""
        self.boot += 1
        self.alive, self.asleep = True, False
        self._wire()
        self.disk.begin(self.keyspace)
        log = self._world.control.log
        # The last applied entries may not be on disk, so the new run starts slightly earlier.
        self.applied = 0 if founding else max(1, self.applied - 1 - self._random.randrange(3))
        self._apply(log[0 if founding else self.applied + 1 : 3 if founding else self.applied + 2])
        if founding:
            self.disk.settle()
        self.clock.callLater(self._random.random() * _POLL_INTERVAL_SECONDS, self._look)

    def die(self, *, durable: bool, stale: bool) -> None:
        """Crash the node.

        With ``durable``, all acknowledged writes survive. Otherwise, with ``stale``, some of them do.
        """
        if self.alive:
            self._world.trace(f"{self.id} dies, {'durable' if durable else 'stale' if stale else 'empty'}")
            self.disk.crash(durable=durable, stale=stale)
            self.alive = self.asleep = False
            self._backlog.clear()
            self.clock.stop()

    def sleep(self) -> None:
        """Pause the node. Events wait until it wakes."""
        self.asleep = self.alive

    def wake(self) -> None:
        """Resume the node."""
        self.asleep = False
        backlog, self._backlog = self._backlog, []
        for call in backlog:
            self.enter(call)

    def enter(self, call: Callable[[], None]) -> None:
        """Run a call on the node, or defer it while the node is paused."""
        if self.asleep:
            self._backlog.append(call)
        elif self.alive:
            self.keyspace.advance(self.wall_ms())
            call()

    @property
    def is_running(self) -> bool:
        """Whether it is alive and not paused."""
        return self.alive and not self.asleep

    @property
    def has_pending_request(self) -> bool:
        """Whether a lease request is pending."""
        return self.alive and self.links[CONTROL].has_pending_request

    def wall_ms(self) -> int:
        """Return its wall clock time in Unix milliseconds."""
        since = self._world.clock.seconds() - START_SECONDS
        return EPOCH_MS + int(since * self._rate * 1000) + self._ahead_ms

    def jump(self) -> None:
        """Make the wall clock jump."""
        self._ahead_ms = self._random.randint(-_SKEW_MS, _SKEW_MS)

    # Store state

    @property
    def store(self) -> Store:
        """Its store."""
        return self.quorum.stores[STORE].store

    @property
    def made(self) -> int:
        """The creation index of the store that it holds."""
        return self.quorum.stores[STORE].created

    @property
    def levels(self) -> SlotViews:
        """The synced epochs of its slots."""
        return self.quorum.stores[STORE].synced

    @property
    def primary(self) -> QuorumPrimary:
        """Its primary-side component."""
        return self.quorum.stores[STORE].primary

    @property
    def epochs(self) -> Mapping[int, Epoch]:
        """The epoch state of the slots of which it is the primary."""
        return self.primary.epochs if self.alive else {}

    def _owned(self, store: Store) -> bytearray | None:
        part = self.quorum.of(store)
        return None if part is None else part.primary.owned

    def serves(self, slot: int) -> bool:
        """Return whether it would run commands on a slot now, ignoring its lease."""
        return self.is_running and bool(self.primary.owned[slot])

    def digest(self, slot: int) -> int:
        """Return the digest of a slot."""
        return digest_of(self.store, slot)

    # Messages

    def _look(self) -> None:
        """Maintain the links, and report this node's state to the control plane (`hypercache.cluster.reconciler`)."""
        self.clock.callLater(_POLL_INTERVAL_SECONDS, self._look)
        world, quorum = self._world, self.quorum
        for other, node in world.nodes.items():
            link = self.links.get(other)
            cut = world.network.is_cut(self.id, other) or world.network.is_cut(other, self.id)
            if link is None:
                if node.is_running and not cut and other != self.id:
                    self.links[other] = DataLink(world, self, other, node.boot)
            elif cut or not (link.usable and node.alive) or link.boot != node.boot or link.is_silent(quorum.seconds()):
                del self.links[other]
                link.lose()
                if node.alive and self.id in node.links:
                    # Close the other end too.
                    node.links[self.id].usable = False
        control = self.links[CONTROL]
        member = self._state.members[self.id]
        if member.boot != self.boot:
            control.send(Register(self.boot))
        elif not quorum.can_reach_majority():
            control.send(Synced(self.boot, level=False))
        elif not member.is_in_sync and quorum.is_in_sync():
            control.send(Synced(self.boot, level=True))
        plan = self._world.control.log[self.applied].plan
        if plan and not self.primary.unready(lost=False):
            control.send(ReadyFor(plan, self.applied))

    def receive(self, sender: int, envelope: Envelope) -> None:
        """Handle a message from the network."""
        if self.alive and envelope.boot_to == self.boot:
            self.enter(partial(self._take, sender, envelope))

    def _take(self, sender: int, envelope: Envelope) -> None:
        message = envelope.message
        if isinstance(message, Entries):
            self._apply(self._world.control.log[self.applied + 1 : message.upto + 1])
        elif envelope.answers:
            link = self.links.get(sender)
            if link is not None and link.boot == envelope.boot:
                link.answered(envelope.number, message)
        elif self._world.pace and not self._world.faults_stopped and isinstance(message, QuorumPull) and message.kind == SYNC_PULL:
            # Simulate waiting in line after other nodes' transfers.
            self.clock.callLater(self._random.random() * self._world.pace, self._answer, sender, envelope)
        else:
            self._answer(sender, envelope)

    def _answer(self, sender: int, envelope: Envelope) -> None:
        answer: Deferred[Any] = maybeDeferred(self.quorum.handle, _ASKED[type(envelope.message)], sender, envelope.message)
        if envelope.number:
            answer.addCallback(self._world.answer_to, self.id, sender, envelope)
        answer.addErrback(self._world.fail)

    def _apply(self, entries: list[Any]) -> None:
        """Apply entries of the log, in the order of `hypercache.roles.wiring.consensus`."""
        for committed in entries:
            before, state = self._state, committed.state
            self._state = state
            self.applied = self._machine.applying_index = committed.index
            self._machine.stores.now_ms = committed.when_ms
            self._named.changed(before, state)
            self._ring.committed = committed.view(self.id, self._ring.committed)
            self.quorum.applied(before, state)

    # Commands

    def execute(self, call: Call, key: bytes, slot: int, done: Callable[[object, str | None], None]) -> None:
        """Run a client's command. ``done`` gets the result and an error reply or None."""
        quorum, world = self.quorum, self._world
        if not self.serves(slot) or not quorum.holds_lease():
            done(None, "CLUSTERDOWN")
            return
        result = self._run(key, call)
        if self._random.random() < world.naps:
            # Pause between reading the value and checking the lease.
            world.nap(self)
        self.enter(partial(self._hold, call, key, partial(done, result)))

    def _hold(self, call: Call, key: bytes, done: Callable[[str | None], None]) -> None:
        name = _NAMES[call[0]]
        guard: Any = self.store.guard
        if not guard.hold([_TABLE.find(name)], [[name, key]], done):
            done(None)

    def _run(self, key: bytes, call: Call) -> object:
        """Run a command on the store and return its result."""
        store = self.store
        before, value = store.record(key), store.get(key)
        if before is not None and value is None:
            self._world.expires(key)
        name, *arguments = call
        if name == "get":
            return value
        if name == "delete":
            if value is not None:
                self._deleted.add(key)
            return store.delete(key)
        if name == "incr":
            total = int(value or b"0") + 1
            store.replace(key, b"%d" % total)
            return total
        deadline = arguments[1] if len(arguments) > 1 else 0
        store.put(key, arguments[0], store.now_ms + deadline if deadline else 0)
        return True

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Report keys that vanished without a client's delete as expired (`Sink`)."""
        for key in whole:
            if key not in self._deleted and store.record(key) is None:
                self._world.expires(key)
        self._deleted.clear()


def _stand_in(**attributes: Any) -> Any:
    """Return a stub with these attributes."""
    return SimpleNamespace(**attributes)
