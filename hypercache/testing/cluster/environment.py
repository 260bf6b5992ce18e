"""The environments of simulated nodes and proxies: virtual time, a simulated network and disk, and an idealized Raft log."""

import random
from typing import TYPE_CHECKING, Any, Final, cast

from twisted.internet.address import IPv4Address

from hypercache.net.endpoints import endpoint_string
from hypercache.net.tracing import Tracer
from hypercache.persistence.overrides import OverridesFile
from hypercache.plugin_loader.stopwatch import Stopwatch
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.roles.wiring.ports import Ports
from hypercache.store import built_in_policies
from hypercache.testing.cluster._queue import MemoryQueueFile, SimulatedJournal
from hypercache.testing.cluster.control import SimulatedControl
from hypercache.testing.cluster.persistence import SimulatedPersistence
from hypercache.testing.cluster.wires import Endpoint
from hypercache.testing.sim.clock import WorkClock

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster.control.data_plane import DataPlane
    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.persistence.identity import Identity
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.store import Keyspace
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import NodeClock

_SCRIPT_STEP_SECONDS: Final = 0.01
"""The virtual time that a script runs between two checks of its time slice."""


class MachineEnvironment:
    """The `hypercache.roles.environment.Environment` of one run of a machine's process."""

    def __init__(self, world: World, host: Machine[Any], clock: NodeClock) -> None:
        self._world = world
        self._host = host
        self._clock = clock
        self.name = host.name
        self.settings = world.settings_of(host)
        self.identity = cast("Identity", host.identity)
        self.reactor = cast("IReactor", clock)
        self.wall, self.timer = host.wall, clock.seconds
        self.script_clock: IReactorTime = WorkClock(clock, _SCRIPT_STEP_SECONDS)
        self.rng = random.Random(f"{world.seed} {host.number} {host.starts}")
        self.plugins = world.plugins
        self.policies = {**built_in_policies(), **world.plugins.policies}
        self.stopwatch = Stopwatch(clock)
        self.tracer = Tracer(self.settings.tracing, rng=self.rng, wall=host.wall, node_id=host.number)
        self.ports: Ports = SimulatedPorts(self.settings, self.reactor, host.address)
        self.overrides_file: OverridesFile = host.overrides_file

    def cluster_port(self, keyspace: Keyspace, **parts: Any) -> ClusterPort:
        """Build a cluster port on the simulated network."""
        world = self._world
        return ClusterPort(
            self.settings,
            self.identity,
            self.name,
            self.plugins,
            keyspace=keyspace,
            reactor=self.reactor,
            rng=self.rng,
            wall=self.wall,
            tracer=self.tracer,
            # A simulation must not depend on the name of the machine.
            default_zone=str,
            endpoint_for=lambda address, _port: Endpoint(world.wires, self._host, lambda: world.host_at(address)),
            **parts,
        )

    def endpoint_for(self, host: str, port: int) -> Any:
        """Return the endpoint of a node of another cluster."""
        return self._world.link.endpoint(self._host, host)

    def block(self, seconds: float) -> None:
        """Let virtual time pass while the node does nothing else."""
        self._host.block(seconds)

    def command_failed(self, command: str, error: Exception) -> None:
        """End the run."""
        self._world.command_failed(command, error)


class SimulatedEnvironment(MachineEnvironment):
    """The `hypercache.roles.environment.NodeEnvironment` of one run of a host's node."""

    _host: Host
    machine_boot = ""  # `HostDisk` itself knows what a crash has lost

    def persistence(self, keyspace: Keyspace, changes: Changes) -> SimulatedPersistence:
        """Keep the stores on the host's disk."""
        persistence = SimulatedPersistence(self._host, self._clock)
        if self.settings.persistence.mode == "storage":
            # The stores have no log.
            persistence.mode, persistence.sync = "storage", lambda done: done(False)
        return persistence

    def queue_file(self) -> MemoryQueueFile:
        """Keep the write-behind queue on the host's disk."""
        return self._host.queue_file

    def queue_journal(self) -> SimulatedJournal:
        """Write the queue in virtual time."""
        return SimulatedJournal(self._clock, self.rng)

    def control_plane(
        self, machine: ClusterMachine, data: DataPlane, drain_clients: Callable[[], Deferred[None]]
    ) -> SimulatedControl:
        """Build a control plane on the world's log."""
        world, host = self._world, self._host
        return SimulatedControl(
            self.settings,
            self.identity,
            world.log,
            clock=self._clock,
            rng=self.rng,
            since=host.applied,
            data=data,
            left=lambda: host.call_soon(world.shut_down_removed, host),
            machine=machine,
            drain_clients=drain_clients,
            disk=host.raft_device.watched(self._clock),
        )


class SimulatedPorts(Ports):
    """Ports without sockets. They all have the host's address."""

    def __init__(self, settings: Settings, reactor: IReactor, address: str) -> None:
        super().__init__(settings, (), reactor)
        host, _, port = address.partition(":")
        self._address = IPv4Address("TCP", host, int(port))

    async def listen(self, section: str, factory: Any, *, is_optional: bool = False) -> None:
        """Open a port unless it is off."""
        if endpoint_string(getattr(self._settings, section).listen, section) is not None:
            self._open[section] = _Port(factory, self._address)

    async def listen_for_cluster_clients(self, factory: Any, released: Callable[[], None] | None = None) -> None:
        """Do nothing: Redis Cluster clients use the main client port."""


class _Port:
    def __init__(self, factory: Any, address: IPv4Address) -> None:
        self.factory = factory
        self._address = address
        factory.doStart()

    def getHost(self) -> IPv4Address:
        return self._address

    def stopListening(self) -> None:
        self.factory.doStop()
