"""A simulated machine, which runs a node or a proxy. It queues the callbacks of that process while it is paused."""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.persistence.identity import Removal
from hypercache.testing.cluster.persistence import MemoryOverrides
from hypercache.testing.cluster.process import SimulatedProcess
from hypercache.testing.cluster.raft_log import EPOCH_SECONDS
from hypercache.testing.sim.clock import NodeClock

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.cluster.world import World

IDS_PER_CLUSTER: Final = 1000
"""The node ids of the second cluster begin at 1001."""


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
    lowest_level: int = 0
    needs_raise: bool = False
    write_refusal: str = ""
    removal: Removal | None = None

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


class Machine[Process: SimulatedProcess]:
    """A machine, numbered with the node id of its process."""

    def __init__(self, world: World, number: int, ahead: float, name: str) -> None:
        self.number = number
        self.name = name
        self.zone = ""  # if set, it overrides ``node.zone``
        self.overrides: tuple[str, ...] = ()  # its own settings from the next start, each ``section.key=value``
        self.ahead = ahead  # clock offset from the true time, in seconds
        self.rate = 1.0  # the rate of its monotonic clock, from the next start
        self.overrides_file = MemoryOverrides()
        self.address = f"10.0.{number // IDS_PER_CLUSTER}.{number % IDS_PER_CLUSTER}:7379"
        self.identity = MemoryIdentity(number)
        self.node: Process | None = None  # None while it is down
        self.starts = 0  # number of starts
        self.is_asleep = False  # whether it is paused
        self.slept_at = self.woke_at = -inf  # when its last pause began and ended
        self.is_blocked = False  # whether that is because of a slow command
        self.is_upgraded = False  # whether its process starts without ``cluster.max_feature_level``
        self.left = False  # whether its process was permanently removed from the cluster
        self._world = world
        self._waiting: list[tuple[int, Callable[..., None], tuple[Any, ...]]] = []
        self._clock: NodeClock | None = None

    @property
    def alive(self) -> bool:
        """Whether its process is up, even if paused."""
        return self.node is not None

    @property
    def is_running(self) -> bool:
        """Whether its process is up and not paused."""
        return self.node is not None and not self.is_asleep

    @property
    def is_stopping(self) -> bool:
        """Whether its process is shutting down gracefully."""
        return self.node is not None and self.node.is_stopping

    def wall(self) -> float:
        """Return its wall clock time in Unix seconds."""
        return EPOCH_SECONDS + self._world.clock.seconds() + self.ahead

    # Life cycle

    def start(self) -> None:
        """Start the process."""
        assert self.node is None
        self.starts += 1
        self.identity.boot += 1
        self._clock = NodeClock(self._world.clock, rate=self.rate, run=self._run_timer)
        self.node = self._assemble(self._clock)
        self.node.start()

    def _assemble(self, clock: NodeClock) -> Process:
        raise NotImplementedError

    def stop(self, *, durable: bool = True) -> None:
        """Begin a graceful shutdown, as with SIGTERM. The machine is `alive` until that has ended."""
        if self.node is not None and not self.is_stopping:
            self.node.stop().addCallback(lambda _: self.call_soon(partial(self.die, durable=durable)))

    def die(self, *, durable: bool = False) -> None:
        """Kill the process, as with kill -9. With ``durable``, a node's synced records survive on disk."""
        if self.node is None:
            return
        assert self._clock is not None
        node, self.node = self.node, None
        self._crash_disk(node, durable=durable)
        self._clock.stop()
        self._waiting.clear()
        self._end_pause()
        node.end()
        self._world.wires.drop_ends_of(self)
        self._world.link.drop_ends_of(self)

    def _crash_disk(self, node: Process, *, durable: bool) -> None:
        """Decide what remains of a process that has died. By default it has written nothing."""

    def sleep(self) -> None:
        """Pause the machine until `wake`."""
        if self.is_running:
            self.is_asleep, self.slept_at = True, self._world.clock.seconds()

    def wake(self) -> None:
        """Resume, and run the deferred calls."""
        if not self.is_asleep or self.is_blocked:
            return
        self._end_pause()
        waiting, self._waiting = self._waiting, []
        for start, call, arguments in waiting:
            self._world.clock.schedule(0.0, self._run_in_start, start, call, arguments)

    def _end_pause(self) -> None:
        if self.is_asleep:
            self.is_asleep, self.woke_at = False, self._world.clock.seconds()

    def block(self, seconds: float) -> None:
        """Run the rest of the world from within a slow command. Meanwhile the node only reports to be busy, as its thread would.

        A script cannot call this, because the scripts of other nodes would run in its greenlet.
        """
        world, node = self._world, self.node
        began, cluster = world.clock.seconds(), world.settings_of(self).cluster
        self.is_blocked = True
        self.sleep()
        while world.clock.seconds() < began + seconds:
            world.clock.run_until(min(world.clock.seconds() + cluster.busy_seconds, began + seconds))
            if world.clock.seconds() - began <= cluster.busy_timeout:
                for other in world.machines.values():
                    if other.node is not None and not world.wires.is_cut(self.number, other.number):
                        other.call_soon(other.node.report_busy, self.number)
        assert self.node is node, "a node cannot die within a command"
        self.is_blocked = False
        self.wake()

    def call_soon(self, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call for the current run of the process. It is deferred while the machine is paused."""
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

    def accept(self, section: str = "cluster") -> Any:
        """Return the protocol for an incoming connection, or None if the port of a settings section is closed."""
        port = None if self.node is None else self.node.env.ports.listening(section)
        return None if port is None else port.factory.buildProtocol(None)
