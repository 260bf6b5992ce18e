"""The members of a `Network`: whole nodes, and cluster ports that have only replication or an observer behind them."""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.address import IPv4Address

from hypercache.changes.apply import Applier
from hypercache.cluster.control.observer import ClusterObserver
from hypercache.cluster_state.commands import decode_outcome, proposal
from hypercache.config import load_settings
from hypercache.errors import HyperCacheError
from hypercache.listeners import Listeners
from hypercache.net.addresses import parse_address
from hypercache.replication.service import Replication
from hypercache.ring import RingMember, SlotTable, View
from hypercache.roles.assembly import assemble_node
from hypercache.store import Keyspace
from hypercache.testing.cluster.world import SHARDED
from hypercache.wire import NodeType
from tests.cluster.environment import AnnouncingPort, NetworkEnvironment
from tests.cluster.local_writes import set_locally
from tests.harness.full_mesh import replication_without_control_plane

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.cluster_state.state import ControlState
    from hypercache.store import Store
    from tests.cluster.network import Network

MAX_FRAME = 1 << 20


class Peer(ABC):
    """A running member. It reuses the data directory of an earlier one with its number."""

    keyspace: Keyspace
    replication: Replication
    control: Any

    def __init__(
        self,
        net: Network,
        number: int,
        *,
        join: Iterable[Peer | str] = (),
        host: str = "",
        max_nodes: int = 100,
        max_frame: int = MAX_FRAME,
        outbox: int = 1000,
        ahead: float = 0.0,
        directory: str = "",
        overrides: Iterable[str] = (),
        node_id: int = 0,
        cluster_id: int = 0,
        repair: float = 3600.0,
        replication: dict[str, Any] | None = None,  # settings of that section, which are not validated
        announces: dict[str, int] | None = None,
    ) -> None:
        self.net = net
        self.number = number
        self.address = f"{host or f'10.0.0.{number}'}:7379"
        self.failures: list[BaseException] = []
        self.left = False
        self._ahead = ahead
        seeds = ",".join(each if isinstance(each, str) else each.address for each in join)
        sections = {
            "node": {"id": node_id, "data_dir": net.directory / (directory or f"node{number}")},
            "resp": {"databases": 1},
            # A restart is empty, unless the test asks for files.
            "persistence": {"mode": "none"},
            # A relay would bypass the links that a test cuts.
            "cluster": {"relay": "false", "id": cluster_id, "join": seeds, "max_nodes": max_nodes, "max_frame": max_frame},
            "replication": {"outbox": outbox, "window": 200, "repair_interval": repair},
        }
        given = [f"{section}.{key}={value}" for section, values in sections.items() for key, value in values.items()]
        settings = load_settings(overrides=[SHARDED, *given, *overrides])
        settings = replace(settings, replication=replace(settings.replication, **(replication or {})))
        env = NetworkEnvironment(self, settings, announces or {})
        self.env, self.clock, self.identity = env, env.reactor, env.identity
        try:
            self.port = port = self._start(env)
        except HyperCacheError:
            self.identity.close()
            raise
        self.peers, self.metrics, self.membership, self.dialer = port.peers, port.metrics, port.membership, port.dialer
        self.replicator = self.replication.replicator
        net.listeners[self.address] = lambda transport: self.peers.buildProtocol(None)
        net.nodes.append(self)

    @abstractmethod
    def _start(self, env: NetworkEnvironment) -> AnnouncingPort:
        """Build the components, and return the cluster port once it has begun to join."""

    def note_left(self) -> None:
        self.left = True

    @property
    def cluster_state(self) -> ControlState:
        return self.control.state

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
            self.identity.close()
            self.net.disconnect(self.address)


class Node(Peer):
    """A cache node from the production assembly."""

    def _start(self, env: NetworkEnvironment) -> AnnouncingPort:
        self.parts = parts = assemble_node(env)
        self.keyspace, self.replication = parts.data.keyspace, parts.data.sharding.replication
        self.control = parts.cluster.consensus.control
        errors: list[Any] = []
        parts.services.startService().addErrback(errors.append)
        if parts.data.persistence.loading:
            self.net.until(lambda: errors or parts.cluster.port.membership)
        if errors:
            errors[0].raiseException()
        return parts.cluster.port

    @property
    def leads(self) -> bool:
        return bool(self.clock.alive and self.control.leads)

    def propose(self, command: Any) -> Any:
        """Propose a control plane entry and return its outcome."""
        outcomes: list[Any] = []
        self.control.propose(proposal(command)).addCallback(decode_outcome).addBoth(outcomes.append)
        self.net.until(lambda: outcomes)
        return outcomes[0]

    def kill(self) -> None:
        if self.clock.alive:
            super().kill()
            # Close the files of the Raft log.
            self.control.stop()


class Replica(Peer):
    """Membership and replication without Raft or clients.

    It replicates by ``ring``, or else to all members. With ``follows``, it observes the cluster state as that type of node.
    """

    def __init__(
        self, net: Network, number: int, *, ring: GivenRing | None = None, follows: int = 0, maxmemory: int = 0, **options: Any
    ) -> None:
        self._ring, self._follows, self._maxmemory = ring, follows, maxmemory
        super().__init__(net, number, **options)

    def _start(self, env: NetworkEnvironment) -> AnnouncingPort:
        node_id = self.identity.node_id
        self.keyspace = Keyspace(origin=node_id, rng=env.rng, maxmemory=self._maxmemory)
        self.keyspace.advance(self.now_ms())
        self.replication = replication_without_control_plane(
            self.keyspace,
            node_id,
            env.settings.replication,
            max_frame=env.settings.cluster.max_frame,
            clock=self.clock,
            wall=self.wall,
            ring=self._ring and self._ring.of(node_id),
        )
        self.applier = Applier(self.keyspace)
        self.control = ClusterObserver(self.identity, self.note_left) if self._follows else None
        kind = self._follows or NodeType.CACHE
        port = env.cluster_port(
            self.keyspace,
            control=self.control,
            replication=self.replication,
            applier=self.applier,
            outside=set_locally(self.keyspace),
            node_type=kind,
        )
        port.join(IPv4Address("TCP", *parse_address(self.address)), "")
        return port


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
        members: Iterable[Replica],
        *,
        live: Iterable[Replica] | None = None,
        syncing: Iterable[Replica] = (),
        pending: Iterable[Replica] | None = None,
        only: Iterable[Replica] | None = None,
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

    def _table(self, members: Iterable[Replica]) -> SlotTable:
        return SlotTable.of([RingMember(node.identity.node_id, 128) for node in members], self.replicas)


class OwnRing:
    """One node's view of the ring."""

    def __init__(self, own_id: int) -> None:
        self.view = View(SlotTable.of((), 1), own_id, ())
        self.suspects: frozenset[int] = frozenset()
        self.changed = Listeners()

    def become(self, view: View) -> None:
        before, self.view = self.view, view
        for callback in self.changed:
            callback(before, view)
