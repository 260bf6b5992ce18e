"""The data directory of a whole node."""

from copy import deepcopy
from typing import TYPE_CHECKING

from hypercache.persistence.directory_probe import STORES_DIRECTORY
from hypercache.persistence.identity import _SKIPPED_BOOTS_COUNT
from hypercache.testing.cluster._queue import MemoryQueueFile
from hypercache.testing.cluster.machine import MemoryIdentity
from hypercache.testing.sim.disk import SimulatedDisk

if TYPE_CHECKING:
    import random

    from hypercache.testing.sim.crashes import CrashPoints


class StoredIdentity(MemoryIdentity):
    """An identity with the members that the real logs use. Each change is durable at once."""

    manifests_count: bool = True
    skipped_until: int = 0  # the next boot number must exceed this one

    def skip_boots(self, used: int) -> None:
        """Make the next boot number exceed a used one by far."""
        self.skipped_until = max(used, self.boot) + _SKIPPED_BOOTS_COUNT

    def leave_cluster(self) -> None:
        """Leave the cluster, expecting to rejoin the same one."""
        self.expected_cluster, self.cluster_id = self.cluster_id, 0

    def saved(self) -> StoredIdentity:
        """Return the part that the identity file has."""
        boot = max(self.boot, self.skipped_until)
        return StoredIdentity(self.node_id, boot, self.cluster_id, clustered=self.clustered, feature_level=self.feature_level)


class DataDirectory:
    """All files of a node. A new directory is empty, and ``node_id`` stands for the setting ``node.id``."""

    def __init__(self, node_id: int, points: CrashPoints) -> None:
        self.identity = StoredIdentity(node_id)
        self.root = SimulatedDisk(points)  # has the manifests
        self.raft = SimulatedDisk(points)
        self.stores = SimulatedDisk(points)
        self.queue = MemoryQueueFile()
        self.power_losses = 0  # stands for the boot id of its machine
        self._points = points

    def copy(self) -> DataDirectory:
        """Return a copy, in which the same data is still unsynced."""
        other = DataDirectory(self.identity.node_id, self._points)
        other.identity, other.power_losses = self.identity.saved(), self.power_losses
        other.root, other.raft, other.stores = deepcopy((self.root, self.raft, self.stores), {id(self._points): self._points})
        other.raft.full = other.stores.full = False
        other.queue.entries.update(self.queue.entries)
        return other

    def lose_power(self, rng: random.Random) -> None:
        """Lose or tear the data that is not synced."""
        self.power_losses += 1
        self.root, self.raft, self.stores = (disk.crash(rng) for disk in (self.root, self.raft, self.stores))

    def remove_stores(self) -> None:
        """Remove the files with keys, and keep the identity and the Raft log."""
        self.stores, self.queue = SimulatedDisk(self._points), MemoryQueueFile()
        for name in self.root.names():
            if name.startswith(STORES_DIRECTORY):
                self.root.remove(name)
        self.root.sync()
