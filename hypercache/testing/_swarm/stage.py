"""The cluster of a run, and everything that its faults and checks share."""

from collections import Counter
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from zope.interface import implementer

from hypercache.config import PluginSettings, Settings
from hypercache.interfaces import IConflictResolver
from hypercache.plugin_loader import Plugins, load_plugins
from hypercache.store import DEFAULT_STORE
from hypercache.testing._swarm.checks.copies import CopyWatch
from hypercache.testing._swarm.checks.losses import Losses
from hypercache.testing._swarm.checks.tails import TailWatch
from hypercache.testing._swarm.health import Health
from hypercache.testing._swarm.load import Load
from hypercache.testing._swarm.scenario import SMALL_MAXMEMORY_BYTES
from hypercache.testing._swarm.subscribers import Subscribers
from hypercache.testing._swarm.workloads.registers import INDEX, SWAPPED_STORES
from hypercache.testing.cluster._storage import add_storage_node
from hypercache.testing.cluster._whole.world import WholeWorld
from hypercache.testing.cluster.standby.pair import NAME, REMOTE, Pair

if TYPE_CHECKING:
    from hypercache.testing._swarm.history import Command
    from hypercache.testing._swarm.scenario import StoreSpec, SwarmScenario
    from hypercache.testing.cluster._whole.host import WholeHost
    from hypercache.testing.cluster.host import Host

STORE: Final = "HYPERCACHE.STORE"
NUMBERED_STORES: Final = (DEFAULT_STORE, *SWAPPED_STORES)

_VNODES_COUNT: Final = 64
_STORAGE_NODES_COUNT: Final = 2
_OBSERVE_SECONDS: Final = 0.1
_START_SECONDS: Final = 0.6


@implementer(IConflictResolver)
class _LaterWrite:
    name = "later-write"

    def resolve(self, store: str, key: bytes, earlier: Any, later: Any) -> Any:
        return later


class Stage:
    """The cluster, its clients and its operator."""

    def __init__(self, seed: int, scenario: SwarmScenario) -> None:
        size, settings = scenario.nodes, scenario.settings()
        bundled = load_plugins(PluginSettings()) if scenario.has_index else Plugins()
        plugins = replace(bundled, resolvers={_LaterWrite.name: _LaterWrite()})
        self.scenario = scenario
        self.world = world = WholeWorld(seed, [_VNODES_COUNT] * size, [0.0] * size, settings, plugins)
        for host in world.hosts.values():
            host.ahead = world.random.random() * scenario.skew
        standby = (
            WholeWorld(seed, [_VNODES_COUNT], [0.0], scenario.standby_settings(), plugins, world) if scenario.has_standby else world
        )
        self.operator = Pair(world, standby)
        self.health = Health(world)
        self.losses = Losses(scenario)
        self.load = Load(world, self.losses)
        # It must learn of an exit before `copies`, which then knows that the history is no longer exact.
        self._tails = TailWatch(self)
        self.copies = CopyWatch(self)
        self.subscribers = Subscribers(world)
        self.cuts: Counter[tuple[int, int]] = Counter()  # how many faults block each link
        self.restored: set[int] = set()  # the nodes that may exit once, because they have an old data directory
        self.reserved_until = 0.0  # no step begins before this time
        self.has_mapping = False  # whether the operator has mapped a database number
        world.started.subscribe(self._limit_memory)

    @property
    def now(self) -> float:
        """The true time in seconds."""
        return self.world.clock.seconds()

    @property
    def hosts(self) -> list[WholeHost]:
        """The nodes that have not left the cluster."""
        return [each for each in self.world.hosts.values() if not each.left]

    def set_up(self) -> None:
        """Form the cluster, create the stores and start the workloads."""
        world, operator, scenario = self.world, self.operator, self.scenario
        for each in world.link.worlds:
            each.start()
        operator.await_settled(*world.link.worlds)
        for _ in range(scenario.proxies):
            world.add_proxy()
        for _ in range(_STORAGE_NODES_COUNT if scenario.has_tier else 0):
            add_storage_node(world)
        operator.run(_START_SECONDS)
        for store in scenario.stores:
            operator.require(world, *creation_of(store))
            if store.name in NUMBERED_STORES and store.is_async and not scenario.is_held:
                operator.require(world, STORE, "SET", store.name, "LEVEL", store.level)
            self.load.add_store(store)
        if scenario.has_index:
            operator.require(world, "FT.CREATE", INDEX, "SCHEMA", "v", "NUMERIC")
        if scenario.has_standby:
            operator.require(world, REMOTE, "ADD", NAME, *(each.address for each in operator.standby.hosts.values()))
        operator.run(_START_SECONDS)
        operator.await_settled(world)
        self._observe_periodically()
        self.load.start()
        self._tails.poll()
        if scenario.has_subscribers:
            self.subscribers.connect()

    def restart(self, host: WholeHost) -> None:
        """Start a node unless it is up or has left."""
        if not host.alive and not host.left:
            self.world.trace(f"node {host.number} starts")
            self.health.stopped.discard(host.number)
            host.start()
            self.health.observe()

    def _limit_memory(self, host: Host) -> None:
        if self.scenario.has_small_node and host.number == 2 and host.node is not None:
            host.node.keyspace.maxmemory = SMALL_MAXMEMORY_BYTES

    def _observe_periodically(self) -> None:
        self.health.observe()
        self.world.clock.schedule(_OBSERVE_SECONDS, self._observe_periodically)


def creation_of(store: StoreSpec) -> Command:
    """Return the command that creates a named store, or configures a numbered one."""
    if store.name in NUMBERED_STORES:
        return (STORE, "SET", store.name, "SHARDING", store.sharding)
    command: list[str | int] = [STORE, "CREATE", store.name, "LEVEL", store.level]
    if store.is_on_ring:
        command += ["REPLICAS", store.replicas]
    if store.is_on_ring and store.sharding != Settings().cluster.sharding:
        command += ["SHARDING", store.sharding]
    if store.has_resolver:
        command += ["CONFLICT", "version-vector", "RESOLVER", _LaterWrite.name]
    return command
