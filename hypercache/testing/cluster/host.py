"""A machine that a node runs on: what outlasts a start of the node, and what becomes of calls while it sleeps."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.testing.cluster.agreed import CLUSTER_ID, EPOCH_SECONDS
from hypercache.testing.cluster.node import SimulatedNode
from hypercache.testing.sim.clock import NodeClock

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store import Store
    from hypercache.testing.cluster.world import World

_UNCERTAIN_COUNT: Final = 3


class KnownIdentity(msgspec.Struct):
    """Who a node is: `hypercache.persistence.identity.Identity` without a file."""

    node_id: int
    boot: int = 0
    cluster_id: int = 0
    expected_cluster: int = 0
    clustered: bool = False
    rival: str = ""
    forked: bool = False

    def adopt_cluster(self, cluster_id: int, *, joined: bool = False) -> None:
        """Belong to a cluster."""
        self.cluster_id = cluster_id
        self.clustered = self.clustered or joined

    def give_way(self, rival: str) -> None:
        """Know that another process runs as this node."""
        self.rival = rival

    def note_members(self) -> None:
        """Know that there are other members."""
        self.clustered = True


class Kept(msgspec.Struct):
    """What a disk has of a store: records (value, deadline, stamp), deletions, and the floor."""

    records: dict[bytes, tuple[bytes, int, int]]
    buried: dict[bytes, int]
    floor: int


class Host:
    """A machine. Its number is its node's id. A ``member`` is one of the founders; any other node joins them."""

    def __init__(self, world: World, number: int, ahead: float, *, member: bool) -> None:
        self.number = number
        self.ahead = ahead  # how far its clock is ahead of the true time, seconds
        self.address = f"10.0.0.{number}:7379"
        self.identity = KnownIdentity(number)
        if member:
            self.identity.adopt_cluster(CLUSTER_ID, joined=True)
        self.node: SimulatedNode | None = None  # the node; None while it does not run
        self.lives = 0  # how often it was started
        self.is_asleep = False  # nothing happens on it for now
        self.applied = 0  # the last entry of the log whose state its disk has; 0 for none
        self.left = False  # the cluster has let its node go, for good
        self._world = world
        self._waiting: list[tuple[int, Callable[..., None], tuple[Any, ...]]] = []
        self._clock: NodeClock | None = None
        self._disk: dict[str, Kept] | None = None

    @property
    def alive(self) -> bool:
        """Whether its node runs, or would if the machine did not sleep."""
        return self.node is not None

    @property
    def is_running(self) -> bool:
        """Whether its node does anything."""
        return self.node is not None and not self.is_asleep

    def wall(self) -> float:
        """Return what its clock shows, Unix seconds."""
        return EPOCH_SECONDS + self._world.clock.seconds() + self.ahead

    # Its node's lives

    def start(self) -> None:
        """Start the node; it has what the disk has."""
        assert self.node is None
        self.lives += 1
        self.identity.boot += 1
        self._clock = NodeClock(self._world.clock, run=self._make_soon)
        self.node = SimulatedNode(self._world, self, self._clock)
        disk, self._disk = self._disk, None
        if disk is not None:
            self.node.fill(disk)
        self.node.start()

    def die(self, *, keeps: bool = False) -> None:
        """End the node as by kill -9; ``keeps`` says that its disk has all that it held."""
        if self.node is None:
            return
        assert self._clock is not None
        node, self.node = self.node, None
        # That the last entries are committed may not be on the disk yet. What an earlier start found there is: no start knows less.
        applied = node.control.applied
        self.applied = max(self.applied, min(applied, 1), applied - self._world.random.randrange(_UNCERTAIN_COUNT))
        self._disk = {name: _kept(store) for name, store in node.keyspace.stores.items()} if keeps else None
        self._clock.stop()
        self._waiting.clear()
        self.is_asleep = False
        node.end()
        for end in list(self._world.wires.ends):
            if end.host is self:
                self._world.wires.ended(end)
                end.vanish()

    def sleep(self) -> None:
        """Let nothing happen here until `wake`."""
        self.is_asleep = self.node is not None

    def wake(self) -> None:
        """Let everything happen that has waited."""
        if not self.is_asleep:
            return
        self.is_asleep = False
        waiting, self._waiting = self._waiting, []
        for life, call, arguments in waiting:
            self._world.clock.schedule(0.0, self._make, life, call, arguments)

    def hand(self, call: Callable[..., None], *arguments: Any) -> None:
        """Have something called on this machine, in this life of its node: in a turn of its own, when it is awake."""
        if self.is_asleep:
            self._waiting.append((self.lives, call, arguments))
        else:
            self._world.clock.schedule(0.0, self._make, self.lives, call, arguments)

    def _make_soon(self, call: Callable[[], None]) -> None:
        self._make(self.lives, call, ())

    def _make(self, life: int, call: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if life != self.lives or self.node is None:
            return
        if self.is_asleep:
            self._waiting.append((life, call, arguments))
        else:
            call(*arguments)

    # What others reach of it

    def accept(self) -> Any:
        """Return what a new connection is read by; None where nobody listens."""
        return self.node.peering.peers.buildProtocol(None) if self.node is not None else None


def _kept(store: Store) -> Kept:
    records = {}
    for slot in store.slots_in_use():
        for key in store.keys_in_slot(slot, 1 << 30):
            record = store.record(key)
            if record is not None:
                records[key] = (record.value, record.deadline, record.stamp)
    return Kept(records, dict(store.buried()), store.floor)
