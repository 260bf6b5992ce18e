"""The machine of a whole node."""

from typing import TYPE_CHECKING

from hypercache.listeners import Listeners
from hypercache.testing.cluster._device import DiskFault
from hypercache.testing.cluster._whole.directory import DataDirectory
from hypercache.testing.cluster._whole.environment import WholeEnvironment
from hypercache.testing.cluster.host import Host
from hypercache.testing.cluster.node import SimulatedNode
from hypercache.testing.sim.crashes import CrashPoints

if TYPE_CHECKING:
    from hypercache.testing.cluster._whole.world import WholeWorld
    from hypercache.testing.sim.clock import NodeClock


class DiskPoints(CrashPoints):
    """Reports each step of a disk operation, such as ``append snapshot.part done``."""

    def __init__(self) -> None:
        super().__init__()
        self.reached: Listeners[[str]] = Listeners()

    def reach(self, name: str) -> None:
        """Pass a point."""
        self.reached(name)


class WholeHost(Host):
    """A machine whose node keeps real files in `directory`. Change or replace the directory only while the node is down."""

    _world: WholeWorld

    def __init__(self, world: WholeWorld, number: int, ahead: float, *, member: bool) -> None:
        super().__init__(world, number, ahead, member=False)
        self.points = DiskPoints()
        self.directory = DataDirectory(number, self.points)

    def start(self) -> None:
        """Start the process on the files in `directory`."""
        self.identity, self.queue_file = self.directory.identity, self.directory.queue
        self.identity.node_id = self.number
        super().start()

    def exit(self, error: BaseException) -> None:
        """End the process because of a fatal error. The rest of the running callback reaches no client and no other node."""
        node, world = self.node, self._world
        if node is None or node.has_ended:
            return

        def end() -> None:
            if self.node is node:
                self.die(durable=True)
            world.exited(self, error)

        node.has_ended = True
        world.wires.drop_ends_of(self)
        world.link.drop_ends_of(self)
        self.sleep()
        world.clock.schedule(0.0, end)

    def set_disk_faults(self, *, raft: DiskFault | None = None, stores: DiskFault | None = None) -> None:
        """Break or repair the disks of the two logs. The faults end with the process."""
        self.raft_device.set_fault(raft)
        self.disk.device.set_fault(stores)
        self.directory.raft.full = raft is DiskFault.FULL
        self.directory.stores.full = stores is DiskFault.FULL

    def _assemble(self, clock: NodeClock) -> SimulatedNode:
        self.node = _WholeNode(self._world, self, clock, WholeEnvironment(self._world, self, clock))
        self._world.started(self)
        return self.node

    def _crash_disk(self, node: SimulatedNode, *, durable: bool) -> None:
        self._world.ended(self, node, durable)
        # The objects of the dead process keep the original, so their finalizers cannot change the next process's files.
        self.directory = self.directory.copy()
        if not durable:
            self.directory.remove_stores()
        self.set_disk_faults()


class _WholeNode(SimulatedNode):
    def end(self) -> None:
        """Record that the process has died. Its Raft driver gets no chance to stop."""
        self.has_ended = True
