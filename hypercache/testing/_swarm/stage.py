"""The cluster of a run, and everything that its faults and checks share."""

from collections import Counter
from math import inf
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from zope.interface import implementer

from hypercache.config import PluginSettings, Settings
from hypercache.interfaces import IConflictResolver
from hypercache.plugin_loader import Plugins, load_plugins
from hypercache.store import DEFAULT_STORE
from hypercache.testing._swarm.checks.copies import CopyWatch
from hypercache.testing._swarm.checks.losses import Losses
from hypercache.testing._swarm.checks.timeline import Conditions, Timeline
from hypercache.testing._swarm.load import Load
from hypercache.testing._swarm.scenario import SMALL_MAXMEMORY_BYTES, Memory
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
_FULL_SECONDS: Final = 9.0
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
        self.timeline = Timeline(scenario.out_after or inf)
        self.losses = Losses(scenario, self.timeline)
        self.load = Load(world, self.losses)
        self.copies = CopyWatch(self)
        self.cuts: Counter[tuple[int, int]] = Counter()  # how many faults block each link
        self.stopped: set[int] = set()  # the nodes that are stopping or have stopped gracefully
        self.slow: set[int] = set()  # the nodes whose acks may be so late that they are taken out of sync
        self.restored: set[int] = set()  # the nodes that may exit once, because they have an old data directory
        self.reserved_until = 0.0  # no step begins before this time
        self.has_mapping = False  # whether the operator has mapped a database number
        self.elections: list[tuple[float, int, str]] = []  # the time, node and store of each slot election
        world.started.subscribe(self._watch_elections, self._limit_memory)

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
        if scenario.memory is Memory.REFUSING:
            self.timeline.full_until = self.now + _FULL_SECONDS
        # A founder begins with one.
        self.elections.clear()
        self._observe_periodically()
        self.load.start()

    def observe(self) -> None:
        """Record the current faults in the timeline."""
        hosts = self.hosts
        nodes = frozenset(each.number for each in hosts)
        conditions = Conditions(
            nodes,
            voters=frozenset(self.world.log.state.voters),
            dead=frozenset(each.number for each in hosts if not each.alive) - self.stopped,
            stopped=nodes & self.stopped,
            paused=frozenset(each.number for each in hosts if each.is_asleep),
            sick=frozenset(each.number for each in hosts if each.has_sick_disk),
            slow=nodes & self.slow,
            cut=frozenset(pair for pair in self.world.wires.cut if nodes.issuperset(pair)),
        )
        self.timeline.record(self.now, conditions)

    def note_exit(self, host: WholeHost, *, loses_files: bool = False) -> None:
        """Record what a node may have lost, now that its process has ended or begun to stop."""
        self.observe()
        outage = self.timeline.current
        if outage is not None and (loses_files or self.scenario.persistence != "log"):
            outage.emptied.add(host.number)

    def restart(self, host: WholeHost) -> None:
        """Start a node unless it is up or has left."""
        if not host.alive and not host.left:
            self.world.trace(f"node {host.number} starts")
            self.stopped.discard(host.number)
            host.start()
            self.observe()

    def _limit_memory(self, host: Host) -> None:
        if self.scenario.has_small_node and host.number == 2 and host.node is not None:
            host.node.keyspace.maxmemory = SMALL_MAXMEMORY_BYTES

    def _watch_elections(self, host: Host) -> None:
        assert host.node is not None, "it has just started"
        host.node.sharding.replication.copies.elected.subscribe(
            lambda name, slots, empty: self.elections.append((self.now, host.number, name))
        )

    def _observe_periodically(self) -> None:
        self.observe()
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
