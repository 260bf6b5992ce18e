"""A simulated cluster with three accounts whose sum shows a torn transaction."""

from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster


class Bank(SimulatedCluster):
    """Three accounts in one slot, or in an unsharded store. `first`, `second` and `third` are their replicas, in order.

    The store is `async` and the lease is new, so that a primary can acknowledge a transfer that its replicas lack.
    """

    def __init__(self, sharding: str, *settings: str, size: int = 3) -> None:
        super().__init__(size, "replication.repair_interval=2", *settings, level="async")
        self.set_sharding(sharding)
        self.accounts = [f"{'{bank}' * (sharding == 'on')}{name}" for name in "abc"]
        view = self.node(1).sharding.ring.view.of("default")
        self.replicas = view.holders(slot_of(self.accounts[0].encode()), 3)
        self.first, self.second, self.third = (*self.replicas, 0)[:3]
        assert self.ask(self.first, "MSET", *[word for key in self.accounts for word in (key, 100)]) == b"OK"
        self.run(0.1)
        self.renew_leases()
