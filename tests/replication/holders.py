"""A simulated cluster whose nodes are named by their place in a replica list, and whose copies can be compared."""

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from hypercache.cluster_state.commands import MemberLevel
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster
from tests.replication.outages import is_in_sync

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from hypercache.replication.service import Replication

ARRIVAL_SECONDS = 0.02


class Holders(SimulatedCluster):
    """`first`, `second` and `third` hold the keys with the tag ``{k}``, in that order. No background repair hides a difference."""

    def __init__(self, *settings: str, size: int = 3, sharded: bool = False, **options: Any) -> None:
        super().__init__(size, "replication.repair_interval=86400", *settings, sharded=sharded, **options)
        self.find_holders()
        assert self.ask(self.first, "SET", "{k}", "old") == b"OK"

    def find_holders(self, store: str = "default") -> None:
        replicator = self.replication(self.running()[0]).replicator
        self.holders = replicator.ring.view.of(store).holders(slot_of(b"k"), replicator.count_of(store))
        self.first, self.second, self.third = (*self.holders, 0)[:3]

    def replication(self, number: int) -> Replication:
        return self.node(number).sharding.replication

    def copy(self, number: int) -> dict[tuple[str, bytes], tuple[int, int, int]]:
        """Return the stamp, the deadline and the size of each record in a node's memory."""
        stores = self.node(number).keyspace.stores
        records = {(name, key): store.record(key) for name, store in stores.items() for key in store.keys()}  # noqa: SIM118
        return {key: (record.stamp, record.deadline, record.size) for key, record in records.items() if record is not None}

    def values(self, key: str = "{k}") -> set[Any]:
        """Return the values that the running holders have for a key."""
        stores = (self.node(each).keyspace.stores["default"] for each in self.running() if each in self.holders)
        return {store.peek(key.encode()) for store in stores}

    def write_only_to(self, replicas: Collection[int], *commands: Sequence[object], store: object = None) -> list[Any]:
        """Run commands at `first`, whose messages from now on reach only some replicas. Return the list of the replies."""
        client = self.client(self.first, store)
        self.partition([self.first], set(self.holders) - {self.first, *replicas}, one_way=True)
        replies = client.send_all(*commands)
        self.run(ARRIVAL_SECONDS)
        return replies

    @contextmanager
    def stalling(self, number: int) -> Iterator[None]:
        """Keep the units of `first` from a replica, but not its other messages."""
        replicator = self.replication(self.first).replicator
        with patch.object(replicator.feeds[number].window, "max_count", 0):
            replicator.poke()
            yield
        replicator.poke()

    def crash(self, number: int) -> None:
        """Kill a node, which keeps its log. The messages that a partition has blocked are lost."""
        self.kill(number, durable=True)
        self.heal()

    def take_out_of_sync(self, number: int) -> None:
        self.world.log.append(MemberLevel(number, self.state.members[number].boot, level=False, version=self.state.ring_version))

    def await_takeover(self, number: int) -> None:
        """Wait until a node's next takeover has ended."""
        slots = self.replication(number).slots
        taken = slots.taken
        self.wait(lambda: slots.taken > taken, step=0.0005)

    def in_sync(self) -> set[int]:
        return {each for each in self.running() if is_in_sync(self, each)}

    def await_marks(self) -> None:
        """Wait until all running nodes are marked as in sync, and no longer."""
        self.wait(lambda: self.in_sync() == set(self.running()), step=0.001)
