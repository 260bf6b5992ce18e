"""What simulated nodes and proxies have in common, and the simulated proxy."""

from typing import TYPE_CHECKING, Any

from hypercache.roles.proxy_assembly import ProxyParts, assemble_proxy
from hypercache.testing.cluster.connection import Connection
from hypercache.testing.cluster.environment import MachineEnvironment

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.ordered_services import OrderedServices
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.store import Store
    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import NodeClock


class SimulatedProcess:
    """One run of a node or a proxy, from start to crash."""

    def __init__(
        self,
        world: World,
        host: Machine[Any],
        clock: NodeClock,
        env: MachineEnvironment,
        cluster_port: ClusterPort,
        clients: ClientFactory,
        services: OrderedServices,
    ) -> None:
        self.env = env
        self.cluster_port = cluster_port
        self.clients = clients
        self.server = clients.server
        # The slow log measures real time, and sends a query for each forwarded command that it records.
        self.server.monitor.slow.threshold = -1
        self.is_stopping = self.has_ended = False
        self._world = world
        self._host = host
        self._clock = clock
        self._services = services

    def now_ms(self) -> int:
        """Return its time in Unix milliseconds."""
        return int(self._host.wall() * 1000)

    def start(self) -> None:
        """Join or rejoin the cluster."""
        self._services.startService().addErrback(self._world.fail)

    def stop(self) -> Deferred[None]:
        """Shut down gracefully."""
        self.is_stopping = True
        return self._services.stopService().addErrback(self._world.fail)

    def report_busy(self, member: int) -> None:
        """Receive a report on a member's busy connection."""
        link = self.cluster_port.link_to(member)
        if link is not None:
            self.cluster_port.busy.received(link)

    def end(self) -> None:
        """Record that the process has died."""
        self.has_ended = True

    def client(self, done: Callable[[Any], None], *, clustered: bool = False, store: Store | None = None) -> Connection:
        """Return a new client connection. ``done`` gets each reply, or an exception for an error reply."""
        return Connection(self, self._clock, done, clustered=clustered, store=store)


class SimulatedProxy(SimulatedProcess):
    """One run of a proxy: the production assembly in a simulated environment."""

    def __init__(self, world: World, host: Machine[Any], clock: NodeClock) -> None:
        env = MachineEnvironment(world, host, clock)
        parts = assemble_proxy(env, lambda: host.call_soon(world.shut_down_removed, host))
        super().__init__(world, host, clock, env, parts.cluster_port, parts.clients, parts.services)
        self.parts: ProxyParts = parts
        self.keyspace, self.data_path = parts.keyspace, parts.data_path
