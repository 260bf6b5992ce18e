"""A simulated node: the production assembly in a simulated environment, with faults for the requests of quorum stores."""

from typing import TYPE_CHECKING, Any, Final, cast

from twisted.internet.defer import Deferred, maybeDeferred

from hypercache.roles.assembly import NodeParts, assemble_node
from hypercache.testing.cluster.control import SimulatedControl
from hypercache.testing.cluster.environment import SimulatedEnvironment
from hypercache.testing.cluster.process import SimulatedProcess

if TYPE_CHECKING:
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import NodeClock

REQUEST_KINDS: Final = ("compare", "write", "packed", "pull", "level")
"""The requests of `hypercache.replication.quorum.manager.QuorumStores.handle`."""

_STALL_POLL_SECONDS: Final = 0.05
_DUPLICATE_DELAY_SECONDS: Final = 0.5


class SimulatedNode(SimulatedProcess):
    """One run of a node, from start to crash."""

    def __init__(self, world: World, host: Host, clock: NodeClock, env: SimulatedEnvironment | None = None) -> None:
        env = env or SimulatedEnvironment(world, host, clock)
        parts = assemble_node(env)
        super().__init__(world, host, clock, env, parts.cluster.port, parts.server.clients, parts.services)
        self.parts: NodeParts = parts
        self.keyspace, self.sharding, self.routing = parts.data.keyspace, parts.data.sharding, parts.cluster.routing
        self.control = cast("SimulatedControl", parts.cluster.consensus.control)
        quorum: Any = self.sharding.quorum
        self._handle, quorum.handle = quorum.handle, self._handle_with_faults
        self._store_for, quorum.store_for = quorum.store_for, self._store_unless_faults

    def end(self) -> None:
        """Leave the Raft group because the process has died."""
        super().end()
        if self.control.consensus is not None:
            self.control.consensus.stop()

    def _store_unless_faults(self, name: str, view: int, size: int, now_ms: int) -> Any:
        """Let the compiled core apply a quorum write, unless a fault of `_handle_with_faults` may concern it."""
        world = self._world
        has_faults = world.loss or world.duplication or any(receiver == self._host.number for _, receiver, _ in world.stalled)
        return None if has_faults else self._store_for(name, view, size, now_ms)

    def _handle_with_faults(self, kind: str, sender: int, message: Any) -> Any:
        """Handle a request for a quorum store, which may be dropped or duplicated. A duplicate arrives after later requests."""
        world = self._world
        if world.loss and world.random.random() < world.loss:
            return Deferred()
        if world.duplication and world.random.random() < world.duplication:
            self._clock.callLater(world.random.random() * _DUPLICATE_DELAY_SECONDS, self._handle, kind, sender, message)
        return self._handle_unless_stalled(kind, sender, message)

    def _handle_unless_stalled(self, kind: str, sender: int, message: Any) -> Any:
        """Handle a request for a quorum store, or defer it while it is in `World.stalled`."""
        route = sender, self._host.number, kind
        if route not in self._world.stalled:
            return self._handle(kind, sender, message)
        response: Deferred[Any] = Deferred()

        def poll() -> None:
            if route in self._world.stalled:
                self._clock.callLater(_STALL_POLL_SECONDS, poll)
            else:
                maybeDeferred(self._handle, kind, sender, message).chainDeferred(response)

        poll()
        return response
