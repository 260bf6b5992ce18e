"""A simulated cluster with a storage tier."""

from typing import TYPE_CHECKING

from hypercache.testing.cluster._storage import add_storage_node
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from hypercache.roles.wiring.storage_tier import StorageTier


class TierCluster(SimulatedCluster):
    """Cache nodes and one storage node, which is complete."""

    def __init__(self, size: int, *settings: str, level: str = "") -> None:
        super().__init__(size, "persistence.mode=storage", *settings, level=level)
        self.storage = add_storage_node(self.world)
        self.drain()

    def tier(self, number: int) -> StorageTier:
        tier = self.node(number).parts.server.tier
        assert tier is not None
        return tier

    def drain(self, *numbers: int) -> None:
        """Wait until the storage nodes have everything from some nodes, by default from all that run."""

        def is_drained(number: int) -> bool:
            stats = self.tier(number).stats()
            busy = ("storage_slots_unsettled", "storage_slots_unfilled", "storage_warming_up")
            return bool(stats["storage_nodes"]) and not self.tier(number).queue.length and not any(stats[name] for name in busy)

        self.wait(lambda: all(map(is_drained, numbers or self.running())), 60.0, 0.1)

    def stored(self, key: bytes, store: str = "default") -> bytes | None:
        """Return a key's value in the tier."""
        record = self.storage.backend.record(store, key)
        return None if record is None else record.value

    def ever_stored(self, key: bytes) -> list[bytes | None]:
        """Return all values of a key that were sent to the tier."""
        return [record.value for records in self.storage.backend.history for record in records if record.key == key]
