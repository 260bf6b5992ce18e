"""In-memory cluster with quorum stores and clients, wired like a real node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.task import LoopingCall

from hypercache.cluster_state.commands import CreateStore
from hypercache.config import load_settings
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.raft_stores.command_replay import Replayer
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.replication.quorum.handlers import quorum_handlers
from hypercache.replication.quorum.lease_service import LeaseRenewer, LeaseService
from hypercache.replication.quorum.manager import QuorumStores
from hypercache.replication.ring_view import RingView
from hypercache.resp import RequestParser, ServerContext, Session, built_in_commands, engine_for
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.routing.command_handler import CommandHandler
from hypercache.routing.router import Router
from hypercache.routing.scatter_gather import FlushOptions
from hypercache.slots import SLOTS, slot_of
from hypercache.store import built_in_policies
from tests.cluster.network import Network, Node
from tests.raft_driver.drivers import HeldJournal
from tests.resp.exchange import NoClients, request

if TYPE_CHECKING:
    import random
    from pathlib import Path

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.quorum.store import QuorumStore

LEASE_SECONDS = 2.0
TIMEOUT_SECONDS = 5.0
STORE = "sure"


class QuorumNode(Node):
    """Node that serves clients.

    Args:
        keeps: ``persistence.…`` settings without the section name. If empty, the node has no persistence.
    """

    def __init__(self, net: Network, number: int, *, keeps: tuple[str, ...] = (), **options: Any) -> None:
        self._keeps = keeps
        self.persistence: LocalPersistence | None = None
        super().__init__(net, number, **options)

    def _read_back(self, kept: Path) -> LocalPersistence:
        """Start persistence on a disk with simulated latency and load the existing data."""
        persistence = LocalPersistence(
            load_settings(overrides=[f"persistence.{each}" for each in self._keeps]).persistence,
            self.identity,
            self.keyspace,
            self.replication.changes,
            data_dir=kept,
            reactor=self.clock,
            failed=self.failures.append,
            stop=self.kill,
            wall=self.wall,
            make_journals=lambda _: (HeldJournal(self.clock), HeldJournal(self.clock)),  # type: ignore[arg-type, return-value]
        )
        loaded: list[Any] = []
        persistence.start().addBoth(loaded.append)
        while not loaded:
            self.net.clock.advance(0)
        assert loaded == [None]
        return persistence

    def _make_control(self, kept: Path, settings: Any, rng: random.Random) -> Any:
        control = super()._make_control(kept, settings, rng)
        self.ring = RingView(self.identity.node_id, self.identity.boot)
        self.named = ClusterStores(
            control, self.machine, self.keyspace, built_in_policies(), self.clock, boots_committed=control.boot_barrier.known
        )
        self.quorum = QuorumStores(
            self.identity.boot,
            self.keyspace,
            self.replication.changes,
            self.ring,
            link_to=self.link_to,
            clock=self.clock,
            lease=LEASE_SECONDS,
            timeout=TIMEOUT_SECONDS,
        )
        self.quorum.replay = Replayer(lambda _, failure: self.failures.append(failure)).replay
        if self._keeps:
            self.persistence = self._read_back(kept)
            self.quorum.persistence = self.persistence.levels
        self.service = LeaseService(control, seconds=LEASE_SECONDS, clock=self.clock)
        renewer = LeaseRenewer(self.quorum, self.identity.boot, control, self.service, link_to=self.link_to, seconds=LEASE_SECONDS)
        self.quorum.renew_lease = renewer.renew_if_due
        table = built_in_commands()
        self.server = ServerContext(
            version="0",
            run_id="0" * 40,
            started_ms=self.now_ms(),
            password=b"",
            clients=NoClients(),
            keyspace=self.keyspace,
            rng=rng,
            report_failure=lambda _, failure: self.failures.append(failure),
            sections={},
        )
        self.server.table = table
        self.server.stores = self.named
        self.router = self.server.router = Router(
            self.ring,
            replicas=3,
            link_to=self.link_to,
            clock=self.clock,
            client_address=lambda node_id: None,
            timeout=TIMEOUT_SECONDS,
            quorum=self.quorum,
            flush=FlushOptions(self.named.empty),
        )
        self.quorum.opened = lambda: self.keyspace.own_slots(self.router.owned)
        poke = self.replication.changes.schedule_dispatch
        for handler in (
            *quorum_handlers(self.quorum, self.service),
            CommandHandler(self.server, table, clock=self.clock, wall=self.wall, after=poke),
        ):
            self.peers.router.add(handler)
        self.machine.on_control = self._agreed
        control.data.is_in_sync, control.data.is_fit = self.quorum.is_in_sync, self.quorum.can_reach_majority
        control.data.hand_over = self.quorum.hand_over
        control.data.plan_stats = lambda plan: (0, self.quorum.unready(plan), 0, 0)
        # Advance the stores' time even without traffic, as a real node does.
        clock: Any = self.clock
        ticking = LoopingCall(lambda: self.keyspace.advance(self.now_ms()))
        ticking.clock = clock
        ticking.start(EXPIRY_TICK_SECONDS, now=False)
        return control

    def _agreed(self, before: ControlState, behind: ControlState) -> None:
        self.named.changed(before, behind)
        self.ring.applied(behind)
        self.control_agreed(before, behind)
        self.quorum.applied(before, behind)

    def control_agreed(self, before: ControlState, behind: ControlState) -> None:
        if self.control is not None:
            self.control.state_changed(before, behind)

    def link_to(self, node_id: int) -> Any:
        return self.membership.link_to(node_id)

    @property
    def id(self) -> int:
        return self.identity.node_id

    @property
    def part(self) -> QuorumStore:
        """This node's state for the quorum store."""
        return self.quorum.stores[STORE]

    def stored(self, key: bytes) -> bytes | None:
        """Return this node's local value of a key, as a replica or as the primary."""
        record = self.part.store.record(key)
        return None if record is None else record.value

    def client(self) -> Client:
        return Client(self)


class Client:
    """Client with blocking and non-blocking commands."""

    def __init__(self, node: QuorumNode) -> None:
        self._node = node
        self._replies: list[bytes] = []
        self.session = Session(1, node.keyspace, node.server, node.now_ms())
        self._engine = engine_for(self.session, node.server.table, RequestParser(), self._ready)
        store = node.keyspace.named(STORE)
        assert store is not None
        self.session.store = store

    def send(self, *arguments: bytes | str | int) -> None:
        """Send a command without waiting for the reply."""
        self._feed(request(*arguments))

    def _feed(self, data: bytes) -> None:
        self._replies.append(self._engine.feed(data, self._node.now_ms()))
        self._node.replication.changes.schedule_dispatch()

    def _ready(self) -> None:
        self._feed(b"")

    @property
    def waits(self) -> bool:
        return self._engine.stalled

    def replies(self) -> bytes:
        """Return and clear the replies received so far."""
        replies, self._replies = b"".join(self._replies), []
        return replies

    def run(self, *arguments: bytes | str | int, seconds: float = 12.0) -> bytes:
        """Run one command and return its reply."""
        self.send(*arguments)
        self._node.net.until(lambda: not self.waits, seconds)
        return self.replies()


class Cluster:
    """Nodes that serve one quorum store.

    Args:
        net: the test network.
        size: number of nodes.
        keeps: persistence settings (see `QuorumNode`).
    """

    def __init__(self, net: Network, size: int = 3, *, keeps: tuple[str, ...] = ()) -> None:
        self.net = net
        self.keeps = keeps
        self.nodes: list[QuorumNode] = []
        first = self.add()
        net.until(lambda: first.leads)
        for _ in range(size - 1):
            self.add()
        self.settle()

    def add(self, number: int = 0, **options: Any) -> QuorumNode:
        """Start a new node, or restart node ``number``."""
        known = number or len(self.nodes) + 1
        join = () if known == 1 else (self.nodes[0].address,)
        # Few virtual nodes keep ring computation fast.
        options.setdefault("overrides", ("cluster.vnodes=16",))
        options.setdefault("keeps", self.keeps)
        node = QuorumNode(self.net, known, with_consensus=True, join=join, **options)
        self.net.nodes.append(node)
        if number:
            self.nodes[number - 1] = node
        else:
            self.nodes.append(node)
        return node

    def settle(self, seconds: float = 40.0) -> None:
        """Wait until all live nodes are in the ring and in sync, and no plan is in progress."""
        self.net.until(self._is_settled, seconds)

    def _is_settled(self) -> bool:
        alive = [node for node in self.nodes if node.clock.alive]
        states = [node.cluster_state for node in alive]
        ids = {node.id for node in alive}
        return all(
            state == states[0]
            and state.plan is None
            and ids <= {each.node_id for each in state.ring}
            and all(state.members[node_id].may_be_primary for node_id in ids)
            for state in states
        )

    def make(self, replicas: int = 0) -> None:
        """Create the store and wait until every slot is served."""
        leader = next(node for node in self.nodes if node.leads)
        assert leader.propose(CreateStore(STORE, "quorum", replicas)).ok
        self.served()

    def served(self, seconds: float = 20.0) -> None:
        """Wait until every slot is served."""
        self.net.until(lambda: self.serving() == SLOTS and self.leased(), seconds)

    def serving(self) -> int:
        """Return the number of slots served by live nodes."""
        parts = [node.quorum.stores.get(STORE) for node in self.nodes if node.clock.alive]
        return sum(sum(part.primary.owned) for part in parts if part is not None)

    def leased(self) -> bool:
        return all(node.quorum.holds_lease() for node in self.nodes if node.clock.alive)

    def primary_of(self, key: bytes) -> QuorumNode:
        """Return the node that serves a key."""
        slot = slot_of(key)
        (found,) = [node for node in self.nodes if node.clock.alive and node.part.primary.owned[slot]]
        return found

    def others(self, *nodes: QuorumNode) -> list[QuorumNode]:
        return [node for node in self.nodes if node not in nodes]

    def cut(self, node: QuorumNode) -> None:
        """Partition a node from all others."""
        for other in self.others(node):
            self.net.cut(node, other)
