"""In-process nodes on an in-memory network with a fake clock."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionDone, ConnectionLost, ConnectionRefusedError
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hypercache.changes.apply import Applier
from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster.control.observer import ClusterObserver
from hypercache.cluster.links.dialer import Dialer
from hypercache.cluster.links.heartbeats import Heartbeats
from hypercache.cluster.nodes.bootstrap import Bootstrap
from hypercache.cluster.nodes.handlers import membership_handlers
from hypercache.cluster.nodes.members import NodeFacts
from hypercache.cluster.nodes.membership import Membership
from hypercache.cluster_state.commands import decode_outcome, proposal
from hypercache.cluster_state.machine import ControlMachine
from hypercache.config import ReplicationSettings, load_settings
from hypercache.errors import HyperCacheError
from hypercache.listeners import Listeners
from hypercache.net.auth.none import NoAuthProvider
from hypercache.net.heartbeat_handler import HeartbeatHandler
from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers.factory import LinkSettings, PeerFactory
from hypercache.net.peers.handler_registry import Router
from hypercache.persistence.disk import DirectoryDisk
from hypercache.persistence.identity import Identity
from hypercache.raft_stores.machine import ClusterMachine
from hypercache.raft_stores.stores import RaftStores
from hypercache.replication.service import Replication
from hypercache.ring import RingMember, SlotTable, View
from hypercache.store import Keyspace
from hypercache.wire import Decoder, NodeType
from hypercache.wire.messages import SCHEMA
from tests.raft_driver.drivers import HeldJournal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.store import Store

LATENCY_SECONDS = 0.001
STEP_SECONDS = 0.01
EPOCH_SECONDS = 1_800_000_000
MAX_FRAME = 1 << 20


class Transport:
    """One end of an in-memory connection."""

    def __init__(self, net: Network, host: str, peer: str) -> None:
        self.net = net
        self.host = host
        self.peer = peer
        self.protocol: Any = None
        self.other: Transport
        self.producer: Any = None
        self.open = True
        self.written = 0
        self.stuck = False
        self._waiting: list[bytes] = []

    def write(self, data: bytes) -> None:
        if not self.open:
            return
        self.written += len(data)
        if self.stuck:
            # The peer is not reading: the data stays in the full send buffer.
            self._waiting.append(data)
            self.producer.pauseProducing()
            return
        self.net.clock.callLater(LATENCY_SECONDS, self.other.deliver, data)

    def unstick(self) -> None:
        self.stuck = False
        waiting, self._waiting = self._waiting, []
        for data in waiting:
            self.write(data)
        if self.open:
            self.producer.resumeProducing()

    def deliver(self, data: bytes) -> None:
        if not self.open or self.net.is_cut(self.host, self.peer):
            return
        for each in self.net.change(self, data):
            if self.open:
                self.protocol.dataReceived(each)

    def loseConnection(self) -> None:
        # As in TCP, buffered data is sent first, so a connection that cannot drain stays open.
        if not self._waiting and not self.net.is_cut(self.host, self.peer):
            self.net.clock.callLater(LATENCY_SECONDS, self.end, ConnectionDone())
            self.net.clock.callLater(LATENCY_SECONDS, self.other.end, ConnectionDone())

    def abortConnection(self) -> None:
        self.net.clock.callLater(0, self.end, ConnectionLost())
        if not self.net.is_cut(self.host, self.peer):
            self.net.clock.callLater(LATENCY_SECONDS, self.other.end, ConnectionLost())

    def end(self, reason: Exception) -> None:
        if self.open:
            self.open = False
            self.protocol.connectionLost(Failure(reason))

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self.producer = producer

    def unregisterProducer(self) -> None:
        self.producer = None

    def pauseProducing(self) -> None:
        """Reading is not modelled."""

    def resumeProducing(self) -> None:
        """Reading is not modelled."""

    def getPeer(self) -> IPv4Address:
        host, _, port = self.peer.rpartition(":")
        return IPv4Address("TCP", host, int(port))


class Endpoint:
    """Client endpoint of the in-memory network."""

    def __init__(self, net: Network, own: str, address: str) -> None:
        self._net = net
        self._own = own
        self._address = address

    def connect(self, factory: Any) -> Deferred[Any]:
        net = self._net
        listener = net.listeners.get(self._address)
        net.dials.append((self._own, self._address))
        if net.is_cut(self._own, self._address):
            return fail(ConnectionLost())
        if listener is None:
            return fail(ConnectionRefusedError())
        near = Transport(net, self._own, self._address)
        far = Transport(net, self._address, self._own)
        near.other, far.other = far, near
        far.protocol = listener(far)
        near.protocol = factory.buildProtocol(None)
        net.transports += [near, far]
        connected: Deferred[Any] = Deferred()

        def establish() -> None:
            if connected.called:
                # The attempt was cancelled.
                near.open = far.open = False
                return
            far.protocol.makeConnection(far)
            near.protocol.makeConnection(near)
            connected.callback(near.protocol)

        net.clock.callLater(LATENCY_SECONDS, establish)
        return connected


class Network:
    """The nodes and the connections between them.

    Attributes:
        change: hook for data in transit. Gets the receiving transport and the bytes, and returns the chunks to deliver.
    """

    def __init__(self, directory: Path) -> None:
        self.clock = Clock()
        self.directory = directory
        self.listeners: dict[str, Callable[[Transport], Any]] = {}
        self.transports: list[Transport] = []
        self.dials: list[tuple[str, str]] = []
        self.nodes: list[Node] = []
        # Takes a node and a seed address, and returns the addresses that DNS gives that node.
        self.resolve: Callable[[Node, str], list[str]] = lambda node, seed: [seed]
        self.change: Callable[[Transport, bytes], list[bytes]] = lambda transport, data: [data]
        self._cuts: set[frozenset[str]] = set()

    def node(self, number: int, **options: Any) -> Node:
        node = Node(self, number, **options)
        self.nodes.append(node)
        return node

    def wall(self) -> float:
        return EPOCH_SECONDS + self.clock.seconds()

    def is_cut(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self._cuts

    def cut(self, one: Node, other: Node) -> None:
        """Silently drop all traffic between two nodes."""
        self._cuts.add(frozenset((one.address, other.address)))

    def heal(self) -> None:
        # A connection that was cut stays dead, because its packets are lost.
        for transport in self.transports:
            if self.is_cut(transport.host, transport.peer):
                transport.deliver = lambda data: None  # type: ignore[method-assign]
        self._cuts.clear()

    def reset(self, one: Node, other: Node) -> None:
        """Reset the connections between two nodes. Both ends are notified."""
        for transport in list(self.transports):
            if {transport.host, transport.peer} == {one.address, other.address}:
                transport.end(ConnectionLost())

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_SECONDS)):
            self.clock.advance(STEP_SECONDS)

    def until(self, condition: Callable[[], object], seconds: float = 10.0) -> None:
        for _ in range(round(seconds / STEP_SECONDS)):
            if condition():
                return
            self.clock.advance(STEP_SECONDS)
        assert condition(), f"did not come true within {seconds:g} s"

    def close(self) -> None:
        for node in self.nodes:
            node.kill()


class NodeClock:
    """A node's reactor. Scheduled calls do not run after the node is killed."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.alive = True

    def seconds(self) -> float:
        return self._clock.seconds()

    def callLater(self, delay: float, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return self._clock.callLater(delay, self._call, function, args, kwargs)

    def _call(self, function: Callable[..., Any], args: Any, kwargs: Any) -> None:
        if self.alive:
            function(*args, **kwargs)


class GivenRing:
    """A ring that the test sets for all its nodes."""

    def __init__(self, replicas: int) -> None:
        self.replicas = replicas
        self._rings: dict[int, OwnRing] = {}
        self._version = 0

    def of(self, node_id: int) -> OwnRing:
        """Return a node's ring. A restarted node starts with its previous view."""
        known = self._rings.get(node_id)
        ring = self._rings[node_id] = OwnRing(node_id)
        if known is not None:
            ring.become(known.view)
        return ring

    def become(
        self,
        members: Iterable[Node],
        *,
        live: Iterable[Node] | None = None,
        syncing: Iterable[Node] = (),
        pending: Iterable[Node] | None = None,
        only: Iterable[Node] | None = None,
        again: bool = False,
    ) -> None:
        """Install a new ring on all nodes, or on ``only``: its members, the live ones, and the members of the pending ring.

        With ``again``, reuse the version that other nodes have already seen.
        """
        self._version += not again
        table = self._table(members)
        to_come = self._table(pending) if pending is not None else None
        there = {node.identity.node_id for node in (members if live is None else live)}
        about = {node.identity.node_id for node in syncing}
        targets = self._rings if only is None else [node.identity.node_id for node in only]
        for node_id in targets:
            view = View(table, node_id, there - about, syncing=about, pending=to_come, version=self._version)
            self._rings[node_id].become(view)

    def _table(self, members: Iterable[Node]) -> SlotTable:
        return SlotTable.of([RingMember(node.identity.node_id, 128) for node in members], self.replicas)


class OwnRing:
    """One node's view of the ring."""

    def __init__(self, own_id: int) -> None:
        self.view = View(SlotTable.of((), 1), own_id, ())
        self.changed = Listeners()

    @property
    def committed(self) -> View:
        return self.view

    def become(self, view: View) -> None:
        before, self.view = self.view, view
        for callback in self.changed:
            callback(before, view)


class Node:
    """A node as roles.node wires it, without clients."""

    def __init__(
        self,
        net: Network,
        number: int,
        *,
        join: tuple[Node | str, ...] = (),
        host: str = "",
        max_nodes: int = 100,
        max_frame: int = MAX_FRAME,
        maxmemory: int = 0,
        outbox: int = 1000,
        ahead: float = 0.0,
        directory: str = "",
        with_consensus: bool = False,
        follows: int = 0,
        overrides: Iterable[str] = (),
        node_id: int = 0,
        cluster_id: int = 0,
        repair: float = 3600.0,
        replication: dict[str, Any] | None = None,
        ring: GivenRing | None = None,
        announces: dict[str, int] | None = None,
    ) -> None:
        self.net = net
        self.number = number
        self.address = f"{host or f'10.0.0.{number}'}:7379"
        self.clock = NodeClock(net.clock)
        self._ahead = ahead
        rng = random.Random(number)
        kept = net.directory / (directory or f"node{number}")
        self.identity = Identity(kept, rng, node_id=node_id, expected_cluster=cluster_id)
        self.keyspace = Keyspace(origin=self.identity.node_id, rng=rng, maxmemory=maxmemory)
        self.keyspace.advance(self.now_ms())

        self.replication = Replication(
            self.keyspace,
            self.identity.node_id,
            ReplicationSettings(outbox=outbox, window=200, repair_interval=repair, **(replication or {})),
            max_frame=max_frame,
            clock=self.clock,
            wall=self.wall,
            ring=ring.of(self.identity.node_id) if ring is not None else None,
        )
        self.replicator = self.replication.replicator
        self.metrics = MessageMetrics(SCHEMA)
        router = Router(SCHEMA)
        settings = LinkSettings(max_frame=max_frame, resync_bytes_max=1 << 20, errors_max=16)
        self.peers = PeerFactory(router, self.metrics, settings, clock=self.clock, wall=self.wall)
        self.peers.after_read = self.replication.changes.dispatch_if_changed
        self.applier = Applier(self.keyspace)
        self.dialer = Dialer(
            self.peers, self.clock, rng, endpoint_for=lambda host, port: Endpoint(net, self.address, f"{host}:{port}")
        )
        facts = NodeFacts(f"n{number}", "", self.address, max_frame, SCHEMA.hash(), node_type=follows or NodeType.CACHE)
        facts = replace(facts, **(announces or {}))
        seeds = [each if isinstance(each, str) else each.address for each in join]
        self.control: Any = None
        self.failures: list[BaseException] = []
        self.left = False
        bootstraps = False
        if with_consensus:
            given = [f"cluster.join={','.join(seeds)}", f"cluster.max_nodes={max_nodes}", f"cluster.id={cluster_id}", *overrides]
            try:
                loaded = load_settings(overrides=given)
                bootstraps = bool(loaded.cluster.bootstrap_expect)
                self.control = self._make_control(kept, loaded, rng)
            except HyperCacheError:
                self.identity.close()
                raise
        self.observer = ClusterObserver(self.identity, self._note_left) if follows else None
        self.membership = Membership(
            self.identity,
            facts,
            () if bootstraps else seeds,
            dialer=self.dialer,
            clock=self.clock,
            rng=rng,
            wall=self.wall,
            provider=NoAuthProvider(),
            watcher=self,
            expects_members=self.replicator.activate,
            max_nodes=max_nodes,
            founds=not with_consensus,
        )
        self.peers.terms = self.membership
        for handler in (
            *membership_handlers(self.membership),
            HeartbeatHandler(),
            *self.replication.handlers(self.applier),
            *(self.control.handlers() if with_consensus else ()),
            *(self.observer.handlers() if self.observer is not None else ()),
        ):
            router.add(handler)
        self.heartbeats = Heartbeats(self.membership, clock=self.clock, wall=self.wall, load=lambda: 1234)
        net.listeners[self.address] = lambda transport: self.peers.buildProtocol(None)
        if with_consensus:
            self.control.attach(self.membership)
        if self.observer is not None:
            self.observer.attach(self.membership)
        if bootstraps:
            Bootstrap(
                loaded.cluster,
                self.membership,
                kept,
                dialer=self.dialer,
                resolve=lambda seed: succeed(net.resolve(self, seed)),
                found=self.control.found,
                clock=self.clock,
            ).start()
        self.membership.start()
        self.heartbeats.start()
        self.replication.start()

    def _make_control(self, kept: Path, settings: Any, rng: random.Random) -> ControlPlane:
        self.machine = ClusterMachine(ControlMachine(), RaftStores(), self.wall, rng)
        control = ControlPlane(
            settings,
            self.identity,
            DirectoryDisk(kept / "raft"),
            self.machine,
            clock=self.clock,
            rng=rng,
            journals=(HeldJournal(self.clock), HeldJournal(self.clock)),
            failed=self.failures.append,
            left=self._note_left,
        )
        self.machine.on_control = control.state_changed
        return control

    def _note_left(self) -> None:
        self.left = True

    def link_up(self, link: PeerLink) -> None:
        self.replicator.link_up(link)
        if self.control is not None:
            self.control.link_up(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        self.replicator.link_moved(old, new)

    def link_down(self, link: PeerLink) -> None:
        self.replicator.link_down(link)
        if self.control is not None:
            self.control.link_down(link)

    @property
    def cluster_state(self) -> ControlState:
        state: ControlState = self.control.state if self.observer is None else self.observer.state
        return state

    @property
    def leads(self) -> bool:
        return bool(self.clock.alive and self.control.leads)

    def propose(self, command: Any) -> Any:
        """Propose a control plane entry and return its outcome."""
        outcomes: list[Any] = []
        self.control.propose(proposal(command)).addCallback(decode_outcome).addBoth(outcomes.append)
        self.net.until(lambda: outcomes)
        return outcomes[0]

    def wall(self) -> float:
        return self.net.wall() + self._ahead

    def now_ms(self) -> int:
        return int(self.wall() * 1000)

    def store(self, name: str = "default") -> Store:
        """Return a store with its clock updated, and schedule replication of the writes to it."""
        self.keyspace.advance(self.now_ms())
        store = self.keyspace.by_name(name, create=True)
        assert store is not None
        self.replicator.poke()
        return store

    def linked(self) -> set[int]:
        return {member.node_id for member in self.membership.members if member.link is not None}

    def contents(self, name: str = "default") -> dict[bytes, tuple[bytes, int]]:
        store = self.store(name)
        return {key: (store.peek(key) or b"", store.deadline(key) or 0) for key in list(store.keys())}

    def is_in_sync(self) -> bool:
        return all(feed.is_in_sync for feed in self.replicator.feeds.values()) and not any(
            store.dirty for store in self.keyspace.all_stores()
        )

    def kill(self) -> None:
        """Simulate kill -9: the peers see a lost connection, and the node sends nothing."""
        if self.clock.alive:
            self.clock.alive = False
            self.net.listeners.pop(self.address, None)
            self.identity.close()
            if self.control is not None:
                self.control.stop()
            for transport in self.net.transports:
                if self.address == transport.host and transport.open:
                    transport.open = False
                    self.net.clock.callLater(LATENCY_SECONDS, transport.other.end, ConnectionLost())


class RawPeer:
    """A peer that speaks only version 0x01. It records received messages and sends those that the test gives it."""

    def __init__(self, transport: Any = None, on_message: Callable[[RawPeer, Any], None] | None = None) -> None:
        self.transport: Any = transport
        self.received: list[Any] = []
        self.lost = False
        self._decoder = Decoder(SCHEMA)
        self._on_message = on_message

    def makeConnection(self, transport: Any) -> None:
        self.transport = transport
        transport.registerProducer(self, True)

    def dataReceived(self, data: bytes) -> None:
        for event in self._decoder.feed(data):
            self.received.append(event)
            if self._on_message is not None:
                self._on_message(self, event)

    def send(self, *messages: Any) -> None:
        self.transport.write(b"".join(message.encode_frame() for message in messages))

    def of(self, cls: type) -> list[Any]:
        return [message for message in self.received if isinstance(message, cls)]

    def connectionLost(self, reason: Failure) -> None:
        self.lost = True

    def pauseProducing(self) -> None:
        """Writes are never held back here."""

    def resumeProducing(self) -> None:
        """Nothing is held back."""


def connect_raw(net: Network, node: Node, own: str = "10.9.9.9:5000", on_message: Any = None) -> RawPeer:
    """Return a base peer that has connected to a node."""

    class Once:
        def buildProtocol(self, addr: object) -> RawPeer:
            return RawPeer(on_message=on_message)

    connected: list[RawPeer] = []
    Endpoint(net, own, node.address).connect(Once()).addCallback(connected.append)
    net.run(0.05)
    return connected[0]
