"""A cluster of simulated nodes in virtual time."""

from itertools import count
from math import inf
from typing import TYPE_CHECKING, Any

from hypercache.slots import slot_of
from hypercache.testing.cluster.process import SimulatedProxy
from hypercache.testing.cluster.world import SHARDED, World
from tests.harness.cluster import Cluster, encoded

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from hypercache.cluster_state.state import ControlState
    from hypercache.plugin_loader import Plugins
    from hypercache.testing.cluster.node import SimulatedNode

STEP_SECONDS = 0.01
REPLY_SECONDS = 10.0
KEYS = [f"key:{number}" for number in range(24)]


class SimulatedClient:
    """A `tests.harness.cluster.Client` that can also send without waiting."""

    def __init__(self, cluster: SimulatedCluster, number: int, *, clustered: bool) -> None:
        self.replies: list[Any] = []
        self._cluster = cluster
        self._host = cluster.world.machines[number]
        self._connection = self._host.node.client(self.replies.append, clustered=clustered)

    @property
    def is_closed(self) -> bool:
        return self._connection.is_closed

    def send(self, *command: object) -> list[Any]:
        """Send a command, and return `replies`."""
        self._host.call_soon(self._connection.ask, *encoded(command))
        return self.replies

    def send_all(self, *commands: Sequence[object]) -> list[Any]:
        """Send commands in one write, and return `replies`."""
        self._host.call_soon(self._connection.ask_all, [encoded(each) for each in commands])
        return self.replies

    def ask(self, *command: object) -> Any:
        self._cluster.wait_reply(self.send(*command))
        return self.replies.pop()

    def half_close(self) -> None:
        """Send an EOF after the commands so far."""
        self._host.call_soon(self._connection.half_close)

    def close(self) -> None:
        self._connection.close()


class SimulatedCluster(Cluster):
    """Nodes with the ids 1 to ``size``, one second after their start. Node 1 leads.

    ``settings`` are ``section.key=value``, and ``ahead`` has each node's clock offset in seconds. A node that is stopped or killed
    keeps its keys only with ``durable``. ``sharded`` adds ``cluster.sharding=on``; without it the nodes have the default.
    ``level`` is that of the numbered databases; without it they have the default.
    """

    def __init__(
        self,
        size: int,
        *settings: str,
        vnodes: int = 128,
        ahead: Sequence[float] = (),
        plugins: Plugins | None = None,
        sharded: bool = True,
        level: str = "",
    ) -> None:
        settings = (SHARDED, *settings) if sharded else settings
        self.world = World(1, [vnodes] * size, ahead or [0.0] * size, ("resp.databases=2", *settings), plugins)
        if level:
            self.world.set_level(level)
        self.world.start()
        self.run(1.0)

    def start(self, *numbers: int) -> None:
        for number in numbers:
            self.world.machines[number].start()

    def stop(self, *numbers: int, durable: bool = False) -> None:
        for number in numbers:
            self.world.machines[number].stop(durable=durable)
        self.wait(lambda: not any(self.world.machines[number].alive for number in numbers))

    def kill(self, *numbers: int, durable: bool = False) -> None:
        for number in numbers:
            self.world.machines[number].die(durable=durable)

    def pause(self, *numbers: int) -> None:
        for number in numbers:
            self.world.machines[number].sleep()

    def resume(self, *numbers: int) -> None:
        for number in numbers:
            self.world.machines[number].wake()

    def partition(self, some: Collection[int], others: Collection[int], *, one_way: bool = False) -> None:
        self.world.wires.separate(some, others, one_way=one_way)

    def heal(self) -> None:
        self.world.wires.heal()

    def is_ready(self, number: int) -> bool:
        node = self.world.machines[number].node
        if isinstance(node, SimulatedProxy):
            return not node.data_path.not_ready_reason()
        return node is not None and not node.sharding.not_ready_reason(has_leader=bool(node.control.leader))

    def client(self, number: int, store: object = None, *, clustered: bool = False) -> SimulatedClient:
        client = SimulatedClient(self, number, clustered=clustered)
        assert store is None or client.ask("SELECT", store) == b"OK"
        return client

    def wait(self, condition: Callable[[], object], seconds: float = 20.0, step: float = STEP_SECONDS) -> None:
        end = self.world.clock.seconds() + seconds
        while not condition():
            assert self.world.clock.seconds() < end, f"not within {seconds} s"
            self.run(step)

    # Proxies, links and clocks

    def add_proxy(self, *settings: str) -> int:
        """Start a proxy with its own settings, and wait until it is ready. Return its number, which works like that of a node."""
        number = self.world.add_proxy(*settings).number
        self.wait_ready(number)
        return number

    def proxy(self, number: int) -> SimulatedProxy:
        proxy = self.world.proxies[number].node
        assert proxy is not None
        return proxy

    def slow_down(self, round_trip: float, some: Collection[int] = (), others: Collection[int] = ()) -> None:
        """Add seconds to the round trip between two groups, by default of all nodes and proxies. 0 restores the links."""
        self.world.wires.slow_down(some or self.world.machines, others or self.world.machines, round_trip)

    def renew_leases(self) -> None:
        """Give the primaries a new lease, so that they reply for almost `replication.lease` without a further ack."""
        for number in self.running():
            committer = self.node(number).sharding.replication.committer
            committer.refresh()
            committer.commits.position_for_all()
        self.run(STEP_SECONDS)

    def extend_leases(self, *numbers: int) -> None:
        """Let the leases of some nodes, by default of all, last until the ring changes."""
        for number in numbers or self.running():
            commits = self.node(number).sharding.replication.committer.commits
            commits.lease_until = commits.renew_at = inf

    def step_clocks(self, seconds: float, within: float = 0.0) -> None:
        """Move all wall clocks forward or back: at once, or each at its own time ``within`` seconds."""
        self.world.step_clocks(seconds, within)

    # Virtual time

    def run(self, seconds: float) -> None:
        self.world.clock.advance(seconds)

    def send(self, number: int, *command: object) -> list[Any]:
        """Send a command on a new connection, and return the list that receives its reply."""
        return self.client(number).send(*command)

    def wait_reply(self, replies: list[Any]) -> Any:
        """Return the reply to `send`."""
        self.wait(lambda: replies, REPLY_SECONDS)
        return replies[0]

    def ask_and_run(self, number: int, *command: object) -> Any:
        """Send a command, run for exactly one second, and return the reply, which must have arrived."""
        replies = self.send(number, *command)
        self.run(1.0)
        return replies[0]

    # The nodes' state and data

    @property
    def state(self) -> ControlState:
        return self.world.log.state

    def node(self, number: int) -> SimulatedNode:
        node = self.world.hosts[number].node
        assert node is not None
        return node

    def running(self) -> list[int]:
        return [number for number, host in self.world.hosts.items() if host.is_running]

    def key_of(self, number: int) -> bytes:
        """Return a key whose primary is the given node."""
        primaries = self.node(1).sharding.ring.view.primaries
        return next(key for each in count() if primaries[slot_of(key := b"key%d" % each)] == number)

    def set_sharding(self, mode: str, store: object = "default") -> None:
        """Switch a store and wait until all nodes serve it that way."""
        assert self.ask(self.running()[0], "HYPERCACHE.STORE", "SET", store, "SHARDING", mode) == b"OK"
        self.run(0.3)

    def primary(self, store: str = "default") -> int:
        """Return a store's primary in the committed state."""
        ring = self.node(self.world.log.leader or self.running()[0]).sharding.ring
        return ring.view.of(store).primaries[ring.anchor_of(store)]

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
