"""A simulated cluster with blocking helpers, for tests of sharding."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.testing.cluster.world import World

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.testing.cluster.node import SimulatedNode

STEP_SECONDS = 0.01
KEYS = [f"key:{number}" for number in range(24)]


class Client:
    """A connection to one node."""

    def __init__(self, cluster: Cluster, number: int, *, clustered: bool) -> None:
        self.replies: list[Any] = []
        self._cluster = cluster
        self._host = cluster.world.hosts[number]
        self._connection = cluster.node(number).client(self.replies.append, clustered=clustered)

    def send(self, *command: object) -> None:
        self._host.call_soon(self._connection.ask, *[str(word).encode() for word in command])

    def ask(self, *command: object) -> Any:
        """Send a command and return its reply."""
        self.send(*command)
        self._cluster.until(lambda: self.replies)
        return self.replies.pop()


class Cluster:
    """Simulated nodes with the ids 1 to ``size``; node 1 leads."""

    def __init__(self, size: int, *settings: str) -> None:
        self.world = World(1, [128] * size, [0.0] * size, ("resp.databases=2", *settings))
        self.world.start()
        self.run(1.0)

    @property
    def state(self) -> ControlState:
        return self.world.log.state

    def node(self, number: int) -> SimulatedNode:
        node = self.world.hosts[number].node
        assert node is not None
        return node

    def running(self) -> list[int]:
        return [number for number, host in self.world.hosts.items() if host.is_running]

    def run(self, seconds: float) -> None:
        self.world.clock.advance(seconds)

    def until(self, condition: Callable[[], object], seconds: float = 20.0, step: float = STEP_SECONDS) -> None:
        end = self.world.clock.seconds() + seconds
        while not condition():
            assert self.world.clock.seconds() < end, f"not within {seconds} s"
            self.run(step)

    def client(self, number: int, store: object = None, *, clustered: bool = False) -> Client:
        client = Client(self, number, clustered=clustered)
        assert store is None or client.ask("SELECT", store) == b"OK"
        return client

    def ask(self, number: int, *command: object) -> Any:
        return self.client(number).ask(*command)

    def set_sharding(self, mode: str, store: object = "default") -> None:
        """Switch a store and wait until all nodes serve it that way."""
        assert self.ask(self.running()[0], "HYPERCACHE.STORE", "SET", store, "SHARDING", mode) == b"OK"
        self.run(0.3)

    def primary(self, store: str = "default") -> int:
        """Return a store's primary in the committed state."""
        ring = self.node(self.world.log.leader or self.running()[0]).sharding.ring
        return ring.committed.of(store).primaries[ring.anchor_of(store)]

    def serving(self, store: str = "default") -> list[int]:
        """Return the running nodes that would run a command on some slot of a store."""
        stores = {number: self.node(number).keyspace.by_name(store, create=True) for number in self.running()}
        return [number for number, each in stores.items() if each is not None and (each.owned is None or any(each.owned))]

    def counts(self, store: str = "default") -> list[int]:
        """Return the number of keys that each running node holds, ascending."""
        return sorted(len(self.node(number).keyspace.stores.get(store) or ()) for number in self.running())

    def fill(self, store: object = None) -> None:
        client = self.client(self.running()[0], store)
        assert client.ask("MSET", *[word for key in KEYS for word in (key, key)]) == b"OK"

    def is_filled(self, number: int, store: object = None) -> bool:
        return bool(self.client(number, store).ask("MGET", *KEYS) == [key.encode() for key in KEYS])
