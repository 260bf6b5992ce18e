"""The environment of a node on a `Network`: a fake clock and fake sockets, but real Raft and real files."""

import random
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.address import IPv4Address

from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.net.addresses import parse_address
from hypercache.net.tracing import Tracer
from hypercache.persistence._site_file import SiteFile
from hypercache.persistence.identity import Identity
from hypercache.persistence.overrides import OverridesFile
from hypercache.plugin_loader.stopwatch import Stopwatch
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.roles.wiring.persistence import LocalPersistence
from hypercache.store import built_in_policies
from hypercache.testing.cluster.environment import SimulatedPorts
from tests.cluster.disks import FaultyDisk

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.cluster.nodes.members import NodeFacts
    from hypercache.config import Settings
    from hypercache.net.dialer import Dialer
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.store import Keyspace
    from tests.cluster.nodes import Peer


class NodeReactor:
    """A node's clock and DNS. Scheduled calls do not run after the node is killed."""

    def __init__(self, node: Peer) -> None:
        self._node = node
        self._clock = node.net.clock
        self.seconds = self._clock.seconds
        self.nameResolver = self
        self.alive = True

    def callLater(self, delay: float, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return self._clock.callLater(delay, self._call, function, args, kwargs)

    def _call(self, function: Callable[..., Any], args: Any, kwargs: Any) -> None:
        if self.alive:
            function(*args, **kwargs)

    def resolveHostName(self, receiver: Any, host: str, port: int) -> None:
        for address in self._node.net.resolve(self._node, f"{host}:{port}"):
            receiver.addressResolved(IPv4Address("TCP", *parse_address(address)))
        receiver.resolutionComplete()


class AnnouncingPort(ClusterPort):
    """A cluster port that can pose as another release: ``announces`` replaces fields of its `NodeFacts`."""

    def __init__(self, *arguments: Any, announces: dict[str, int], **parts: Any) -> None:
        super().__init__(*arguments, **parts)
        self._announces = announces

    def _facts(self, *addresses: Any) -> NodeFacts:
        return replace(super()._facts(*addresses), **self._announces)

    def _make_dialer(self) -> Dialer:
        self.dialer = super()._make_dialer()
        return self.dialer


class NetworkEnvironment:
    """A `hypercache.roles.environment.NodeEnvironment`. Fatal errors and removal are recorded in the node, and do not stop it."""

    def __init__(self, node: Peer, settings: Settings, announces: dict[str, int]) -> None:
        self._node = node
        self._announces = announces
        self._directory = Path(settings.node.data_dir)
        self.name = f"n{node.number}"
        self.settings = settings
        self.machine_boot = str(node.net.power_losses)
        self.reactor = self.script_clock = NodeReactor(node)
        self.wall, self.timer = node.wall, self.reactor.seconds
        self.rng = random.Random(node.number)
        self.identity = Identity(self._directory, self.rng, node_id=settings.node.id, expected_cluster=settings.cluster.id)
        self.plugins = node.net.plugins
        self.policies = built_in_policies()
        self.stopwatch = Stopwatch(self.reactor)
        self.tracer = Tracer(settings.tracing, rng=self.rng, wall=self.wall, node_id=self.identity.node_id)
        self.ports = SimulatedPorts(settings, self.reactor, node.address)
        self.overrides_file = OverridesFile(self._directory)
        self.raft_disk, self.stores_disk = FaultyDisk(self.reactor), FaultyDisk(self.reactor)

    def cluster_port(self, keyspace: Keyspace, **parts: Any) -> AnnouncingPort:
        return AnnouncingPort(
            self.settings,
            self.identity,
            self.name,
            self.plugins,
            keyspace=keyspace,
            reactor=self.reactor,
            rng=self.rng,
            wall=self.wall,
            tracer=self.tracer,
            default_zone=str,
            endpoint_for=self.endpoint_for,
            announces=self._announces,
            site_file=SiteFile(self._directory),
            **parts,
        )

    def persistence(self, keyspace: Keyspace, changes: Changes) -> LocalPersistence:
        return LocalPersistence(
            self.settings.persistence,
            self.identity,
            keyspace,
            changes,
            data_dir=self._directory,
            reactor=self.reactor,
            failed=self._node.failures.append,
            stop=self._node.kill,
            machine_boot=self.machine_boot,
            wall=self.wall,
            timer=self.timer,
            make_disk=self.stores_disk.open,
            make_journals=self.stores_disk.journals,
        )

    def control_plane(self, machine: ClusterMachine, data: DataPlane, drain_clients: Callable[[], Deferred[None]]) -> ControlPlane:
        return ControlPlane(
            self.settings,
            self.identity,
            self.raft_disk.open(self._directory / "raft"),
            machine,
            clock=self.reactor,
            rng=self.rng,
            journals=self.raft_disk.journals(),
            failed=self._node.failures.append,
            data=data,
            drain_clients=drain_clients,
            left=self._node.note_left,
        )

    def endpoint_for(self, host: str, port: int) -> Any:
        return self._node.net.endpoint(self._node.address, f"{host}:{port}")

    def block(self, seconds: float) -> None:
        raise NotImplementedError("only a SimulatedCluster can block one node")

    def command_failed(self, command: str, error: Exception) -> None:
        self._node.failures.append(error)
