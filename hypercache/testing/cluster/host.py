"""The machines of a simulated cluster: those of the nodes, which have disks, and those of the proxies."""

from typing import TYPE_CHECKING, Final

from hypercache.testing.cluster._device import Device, DiskFault
from hypercache.testing.cluster._queue import MemoryQueueFile
from hypercache.testing.cluster.disk import HostDisk
from hypercache.testing.cluster.machine import Machine
from hypercache.testing.cluster.node import SimulatedNode
from hypercache.testing.cluster.process import SimulatedProxy

if TYPE_CHECKING:
    from hypercache.testing.cluster.world import World
    from hypercache.testing.sim.clock import NodeClock

_UNCERTAIN_COUNT: Final = 3


class Host(Machine[SimulatedNode]):
    """The machine of a node. A ``member`` is a founder of the cluster; other nodes join it."""

    def __init__(self, world: World, number: int, ahead: float, *, member: bool) -> None:
        super().__init__(world, number, ahead, f"n{number}")
        self.disk = HostDisk()
        self.raft_device = Device(f"{self.name}/raft")
        self.queue_file = MemoryQueueFile()  # used with ``persistence.mode=storage``
        self.applied = 0  # the last log entry on its disk; 0 for none
        if member:
            self.identity.adopt_cluster(world.cluster_id, joined=True)

    @property
    def has_sick_disk(self) -> bool:
        """Whether one of its disks has a fault."""
        return bool(self.raft_device.fault or self.disk.device.fault)

    def set_disk_faults(self, *, raft: DiskFault | None = None, stores: DiskFault | None = None) -> None:
        """Break or repair the disks of the two logs. The faults end with the process."""
        self.raft_device.set_fault(raft)
        self.disk.device.set_fault(stores)
        blocked = self._world.log.blocked
        (blocked.add if self.raft_device.is_blocked else blocked.discard)(self.number)

    def _assemble(self, clock: NodeClock) -> SimulatedNode:
        self.disk.boots.append(self.identity.boot)
        self.node = SimulatedNode(self._world, self, clock)
        self._world.started(self)
        return self.node

    def _crash_disk(self, node: SimulatedNode, *, durable: bool) -> None:
        # The last commits may not be on disk yet. But a restart never finds less than an earlier one did.
        applied = node.control.applied
        self.applied = max(self.applied, min(applied, 1), applied - self._world.random.randrange(_UNCERTAIN_COUNT))
        if not durable:
            self.queue_file = MemoryQueueFile()
        if node.parts.server.tier is None:
            self.disk.crash(durable=durable)
        else:
            # The queue is the only file with records.
            self.disk.boots = []
        self.set_disk_faults()


class ProxyHost(Machine[SimulatedProxy]):
    """The machine of a proxy. ``overrides`` are its own settings, each ``section.key=value``."""

    def __init__(self, world: World, number: int, ahead: float, overrides: tuple[str, ...] = ()) -> None:
        super().__init__(world, number, ahead, f"p{number}")
        self.overrides = overrides

    def _assemble(self, clock: NodeClock) -> SimulatedProxy:
        return SimulatedProxy(self._world, self, clock)
