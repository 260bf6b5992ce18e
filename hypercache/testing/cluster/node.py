"""A simulated node: the production assembly in a simulated environment."""

from typing import TYPE_CHECKING, cast

from hypercache.roles.assembly import NodeParts, assemble_node
from hypercache.testing.cluster.control import SimulatedControl
from hypercache.testing.cluster.environment import SimulatedEnvironment
from hypercache.testing.cluster.process import SimulatedProcess

if TYPE_CHECKING:
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import NodeClock


class SimulatedNode(SimulatedProcess):
    """One run of a node, from start to crash."""

    def __init__(self, world: World, host: Host, clock: NodeClock, env: SimulatedEnvironment | None = None) -> None:
        env = env or SimulatedEnvironment(world, host, clock)
        parts = assemble_node(env)
        super().__init__(world, host, clock, env, parts.cluster.port, parts.server.clients, parts.services)
        self.parts: NodeParts = parts
        self.keyspace, self.sharding, self.routing = parts.data.keyspace, parts.data.sharding, parts.cluster.routing
        self.control = cast("SimulatedControl", parts.cluster.consensus.control)

    def end(self) -> None:
        """Leave the Raft group because the process has died."""
        super().end()
        if self.control.consensus is not None:
            self.control.consensus.stop()
