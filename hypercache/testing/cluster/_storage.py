"""Simulated storage nodes: the production handlers on a backend in memory.

The cache nodes need ``persistence.mode=storage``. A storage node is one of `World.machines`, so partitions can name its number.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater
from zope.interface import implementer

from hypercache.cluster.control.observer import ClusterObserver
from hypercache.interfaces import IStorageBackend
from hypercache.roles.ordered_services import OrderedServices, Step
from hypercache.roles.wiring.client_port import make_client_factory, make_server
from hypercache.roles.wiring.stats import ProcessStats
from hypercache.slots import slot_of
from hypercache.storage_tier.server.reads import ReadHandler
from hypercache.storage_tier.server.units import UnitHandler
from hypercache.storage_tier.server.writes import WriteHandler
from hypercache.store import Keyspace
from hypercache.testing.cluster.environment import MachineEnvironment
from hypercache.testing.cluster.machine import IDS_PER_CLUSTER, Machine
from hypercache.testing.cluster.process import SimulatedProcess
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.storage_tier.records import StoredRecord
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import NodeClock

FIRST_STORAGE_NODE: Final = 201
"""The node id of the first storage node."""


@implementer(IStorageBackend)
class MemoryBackend:
    """A backend that applies each write atomically, survives all crashes, and collects no garbage."""

    name = "memory"
    clock: IReactorTime  # that of the running process

    def __init__(self) -> None:
        self.seconds = 0.001  # the duration of each operation
        self.history: list[Sequence[StoredRecord]] = []  # all writes in order, also those that lost by their stamp
        self._slots: dict[tuple[str, int], dict[bytes, StoredRecord]] = {}
        self._floors: dict[str, int] = {}

    def record(self, store: str, key: bytes) -> StoredRecord | None:
        """Return a key's record or tombstone."""
        record = self._slots.get((store, slot_of(key)), {}).get(key)
        return record if record is not None and record.stamp > self._floors.get(store, 0) else None

    def open(self) -> Deferred[None]:
        """Do nothing."""
        return succeed(None)

    def close(self) -> Deferred[None]:
        """Do nothing."""
        return succeed(None)

    def write(self, records: Sequence[StoredRecord]) -> Deferred[None]:
        """Write records. The later stamp wins."""
        return self._later(partial(self._write, records))

    def read(self, store: str, keys: Sequence[bytes]) -> Deferred[list[StoredRecord | None]]:
        """Look up keys."""
        return self._later(lambda: [self.record(store, key) for key in keys])

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> Deferred[list[tuple[bytes, list[StoredRecord]]]]:
        """Return a page of each slot."""
        return self._later(lambda: [self._page(store, slot, cursor, count) for slot, cursor in places])

    def set_floor(self, store: str, stamp: int) -> Deferred[None]:
        """Raise a store's floor."""
        return self._later(lambda: self._floors.update({store: max(stamp, self._floors.get(store, 0))}))

    def floors(self) -> Deferred[dict[str, int]]:
        """Return the floor of each store."""
        return self._later(self._floors.copy)

    def collect(self, before_ms: int, count: int) -> Deferred[int]:
        """Do nothing."""
        return succeed(0)

    def health(self) -> Deferred[dict[str, str | int]]:
        """Return no fields."""
        return succeed({})

    def _later(self, work: Callable[[], Any]) -> Deferred[Any]:
        return deferLater(self.clock, self.seconds, work)

    def _write(self, records: Sequence[StoredRecord]) -> None:
        self.history.append(records)
        for record in records:
            slot = self._slots.setdefault((record.store, slot_of(record.key)), {})
            if record.key not in slot or record.stamp > slot[record.key].stamp:
                slot[record.key] = record

    def _page(self, store: str, slot: int, cursor: bytes, count: int) -> tuple[bytes, list[StoredRecord]]:
        keys = sorted(key for key in self._slots.get((store, slot), ()) if key >= cursor)
        records = [record for key in keys[:count] if (record := self.record(store, key)) is not None]
        return keys[count] if len(keys) > count else b"", records


class SimulatedStorageNode(SimulatedProcess):
    """One run of a storage node."""

    def __init__(self, world: World, host: StorageHost, clock: NodeClock) -> None:
        env = MachineEnvironment(world, host, clock)
        settings, ports, backend = env.settings, env.ports, host.backend
        backend.clock = clock
        writes = WriteHandler(backend, node_id=host.number, batch=settings.storage.batch, wall=host.wall, clock=clock)
        reads = ReadHandler(backend, settings.cluster.max_frame, node_id=host.number, wall=host.wall, clock=clock)
        keyspace = Keyspace(origin=host.number, rng=env.rng)
        observer = ClusterObserver(env.identity, lambda: host.call_soon(world.shut_down_removed, host))
        port = env.cluster_port(keyspace, control=observer, after_read=writes.schedule_flush, node_type=NodeType.STORAGE)
        port.add_handler(UnitHandler(writes), reads)
        services = OrderedServices(
            "storage",
            Step("cluster port", partial(ports.listen, "cluster", port.port_factory), partial(ports.close, "cluster")),
            Step("membership", lambda: port.join(ports.host_of("cluster"), ""), port.leave),
            Step("accepted writes", stop=writes.flush),
        )
        # Every simulated process has a client factory. This one never gets a port.
        clients = make_client_factory(env)
        make_server(env, clients, keyspace, ProcessStats(keyspace, clients), {})
        super().__init__(world, host, clock, env, port, clients, services)


class StorageHost(Machine[SimulatedStorageNode]):
    """The machine of a storage node. Replace `backend` while it is down to lose its data."""

    def __init__(self, world: World, number: int) -> None:
        super().__init__(world, number, 0.0, f"s{number}")
        self.backend = MemoryBackend()

    def _assemble(self, clock: NodeClock) -> SimulatedStorageNode:
        return SimulatedStorageNode(self._world, self, clock)


def add_storage_node(world: World) -> StorageHost:
    """Start a new storage node that joins the nodes."""
    number = world.link.worlds.index(world) * IDS_PER_CLUSTER + FIRST_STORAGE_NODE + len(world.storage_nodes)
    host = world.storage_nodes[number] = StorageHost(world, number)
    host.start()
    return host
