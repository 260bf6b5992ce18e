"""A simulated machine. It keeps a node's state across restarts, and queues the node's callbacks while it is paused."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.cluster_state.state import LogPosition
from hypercache.limits import BUSY_INTERVAL_SECONDS
from hypercache.testing.cluster.disk import HostDisk
from hypercache.testing.cluster.node import SimulatedNode
from hypercache.testing.cluster.persistence import MemoryOverrides
from hypercache.testing.cluster.raft_log import CLUSTER_ID, EPOCH_SECONDS
from hypercache.testing.sim.clock import NodeClock

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.cluster.world import World

_UNCERTAIN_COUNT: Final = 3


class MemoryIdentity(msgspec.Struct):
    """In-memory stand-in for `hypercache.persistence.identity.Identity`."""

    node_id: int
    boot: int = 0
    cluster_id: int = 0
    expected_cluster: int = 0
    clustered: bool = False
    duplicate: str = ""
    forked: bool = False
    feature_level: int = 0
    write_refusal: str = ""

    def adopt_cluster(self, cluster_id: int, *, joined: bool = False) -> None:
        """Record membership of a cluster."""
        self.cluster_id = cluster_id
        self.clustered = self.clustered or joined

    def yield_to_duplicate(self, other: str) -> None:
        """Record that another process is running with this node id."""
        self.duplicate = other

    def record_clustered(self) -> None:
        """Record that there are other members."""
        self.clustered = True

    def record_feature_level(self, level: int) -> None:
        """Record the cluster's feature level."""
        self.feature_level = level


class Host:
    """A machine, numbered with its node's id. A ``member`` is a founder of the cluster; other nodes join it."""

    def __init__(self, world: World, number: int, ahead: float, *, member: bool) -> None:
        self.number = number
        self.ahead = ahead  # clock offset from the true time, in seconds
        self.rate = 1.0  # the rate of its monotonic clock, from the next start
        self.disk = HostDisk(world.random)
        self.overrides_file = MemoryOverrides()
        self.address = f"10.0.0.{number}:7379"
        self.identity = MemoryIdentity(number)
        if member:
            self.identity.adopt_cluster(CLUSTER_ID, joined=True)
        self.node: SimulatedNode | None = None  # None while it is down
        self.starts = 0  # number of starts
        self.is_asleep = False  # whether it is paused
        self.is_blocked = False  # whether that is because of a slow command
        self.applied = 0  # the last log entry on its disk; 0 for none
        self.is_upgraded = False  # whether its node starts without ``cluster.max_feature_level``
        self.left = False  # whether its node was permanently removed from the cluster
        self._world = world
        self._waiting: list[tuple[int, Callable[..., None], tuple[Any, ...]]] = []
        self._clock: NodeClock | None = None

    @property
    def alive(self) -> bool:
        """Whether its node is up, even if paused."""
        return self.node is not None

    @property
    def is_running(self) -> bool:
        """Whether its node is up and not paused."""
        return self.node is not None and not self.is_asleep

    @property
    def is_stopping(self) -> bool:
        """Whether its node is shutting down gracefully."""
        return self.node is not None and self.node.is_stopping

    def wall(self) -> float:
        """Return its wall clock time in Unix seconds."""
        return EPOCH_SECONDS + self._world.clock.seconds() + self.ahead

    # Node life cycle

    def start(self) -> None:
        """Start the node with the contents of the disk."""
        assert self.node is None
        self.starts += 1
        self.identity.boot += 1
        self.disk.ends.append(LogPosition(self.identity.boot))
        self._clock = NodeClock(self._world.clock, rate=self.rate, run=self._run_timer)
        self.node = SimulatedNode(self._world, self, self._clock)
        self.node.start()

    def stop(self, *, durable: bool = True) -> None:
        """Begin a graceful shutdown, as with SIGTERM. The host is `alive` until that has ended."""
        if self.node is not None and not self.is_stopping:
            self.node.stop().addCallback(lambda _: self.call_soon(partial(self.die, durable=durable)))

    def die(self, *, durable: bool = False) -> None:
        """Kill the node, as with kill -9. With ``durable``, its synced records survive on disk."""
        if self.node is None:
            return
        assert self._clock is not None
        node, self.node = self.node, None
        # The last commits may not be on disk yet. But a restart never finds less than an earlier one did.
        applied = node.control.applied
        self.applied = max(self.applied, min(applied, 1), applied - self._world.random.randrange(_UNCERTAIN_COUNT))
        self.disk.crash(durable=durable)
        self._clock.stop()
        self._waiting.clear()
        self.is_asleep = False
        node.end()
        for end in list(self._world.wires.ends):
            if end.host is self:
                self._world.wires.ended(end)
                end.vanish()

    def sleep(self) -> None:
        """Pause the machine until `wake`."""
        self.is_asleep = self.node is not None

    def wake(self) -> None:
        """Resume, and run the deferred calls."""
        if not self.is_asleep or self.is_blocked:
            return
        self.is_asleep = False
        waiting, self._waiting = self._waiting, []
        for start, call, arguments in waiting:
            self._world.clock.schedule(0.0, self._run_in_start, start, call, arguments)

    def block(self, seconds: float) -> None:
        """Run the rest of the world from within a slow command. Meanwhile the node only reports to be busy, as its thread would.

        A script cannot call this, because the scripts of other nodes would run in its greenlet.
        """
        world, node = self._world, self.node
        began = world.clock.seconds()
        self.is_blocked = True
        self.sleep()
        while world.clock.seconds() < began + seconds:
            world.clock.run_until(min(world.clock.seconds() + BUSY_INTERVAL_SECONDS, began + seconds))
            if world.clock.seconds() - began <= world.settings.cluster.busy_timeout:
                for other in world.hosts.values():
                    if other.node is not None and not world.wires.is_cut(self.number, other.number):
                        other.call_soon(other.node.report_busy, self.number)
        assert self.node is node, "a node cannot die within a command"
        self.is_blocked = False
        self.wake()

    def call_soon(self, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call for the node's current run. It is deferred while the machine is paused."""
        if self.is_asleep:
            self._waiting.append((self.starts, call, arguments))
        else:
            self._world.clock.schedule(0.0, self._run_in_start, self.starts, call, arguments)

    def _run_timer(self, call: Callable[[], None]) -> None:
        self._run_in_start(self.starts, call, ())

    def _run_in_start(self, start: int, call: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if start != self.starts or self.node is None:
            return
        if self.is_asleep:
            self._waiting.append((start, call, arguments))
        else:
            call(*arguments)

    # Network

    def accept(self) -> Any:
        """Return the protocol for an incoming connection, or None if the cluster port is closed."""
        port = None if self.node is None else self.node.env.ports.listening("cluster")
        return None if port is None else port.factory.buildProtocol(None)
