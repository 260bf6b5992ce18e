"""Seeded faults and operator actions for a simulated cluster. Every fault is eventually repaired."""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.cluster_state.commands import Command, SetAnchor, SetMemberState, SetSharding, SetWeight, proposal
from hypercache.cluster_state.state import MemberState, Sharding
from hypercache.slots import SLOTS
from hypercache.store import DEFAULT_STORE
from hypercache.testing.sim.fault_scheduler import FaultScheduler

if TYPE_CHECKING:
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World

_KINDS: Final = (
    *("crash", "sleep", "isolate", "split", "reset", "join", "leave", "drain", "weigh"),
    *("lag", "depose", "slow", "switch", "upgrade", "slow_link"),
)
MOVES: Final = {"join": 1.0, "leave": 1.0, "drain": 1.0, "weigh": 2.0}
"""Operator actions, which must be invisible to clients."""

ROUND_TRIP_SECONDS: Final = (0.1, 0.4)
"""The range of a slow link's round trip."""

CLOCK_STEPS_SECONDS: Final = (-3600.0, -150.0, -150.0, 150.0)
"""Steps of all clocks. Each is larger than ``replication.clock_skew_max``."""

_WEIGHTS: Final = (32, 64, 128, 256)
_NODES_MIN: Final = 2
_POLL_SECONDS: Final = 0.25


class ClusterFaults(msgspec.Struct, frozen=True, kw_only=True):
    """Relative frequency of each fault; 0 for never."""

    every: float = 2.0  # mean seconds between faults
    crash: float = 0.0  # a node is killed and restarted; crashes may overlap
    sleep: float = 0.0  # a node pauses, possibly for longer than its peers' timeouts
    isolate: float = 0.0  # a node is cut off from some others, in both directions or one
    split: float = 0.0  # the cluster is partitioned in two
    reset: float = 0.0  # the connections between two nodes break
    # `join`, `leave`, `drain`, `weigh`: membership and weight changes.
    join: float = 0.0
    leave: float = 0.0
    drain: float = 0.0
    weigh: float = 0.0
    lag: float = 0.0  # a node receives no log entries for a while
    depose: float = 0.0  # the leader changes
    slow: float = 0.0  # network latency rises for a while
    switch: float = 0.0  # the store is unsharded, sharded, or gets another anchor slot
    upgrade: float = 0.0  # a node stops gracefully, and starts again without ``cluster.max_feature_level``
    slow_link: float = 0.0  # for a while, one link or all links have a long round trip
    singly: bool = False  # whether a node fails only while all others are in sync
    durable: float = 0.3  # probability that a node's records survive a crash
    skew: float = 0.0  # maximum clock error in seconds
    nodes_max: int = 6  # maximum cluster size


class ClusterNemesis:
    """Injects faults and membership changes until stopped, then repairs everything."""

    def __init__(self, world: World, faults: ClusterFaults) -> None:
        self._world = world
        self._faults = faults
        self._random = world.random
        kinds = {getattr(self, f"_{kind}"): getattr(faults, kind) for kind in _KINDS}
        self._scheduler = FaultScheduler(world.clock, world.random, kinds, self._pause, world.trace)

    def start(self) -> None:
        """Start injecting faults."""
        self._scheduler.start()

    def stop(self) -> None:
        """Stop injecting faults and repair all of them."""
        world = self._world
        self._scheduler.stop()
        world.trace("all faults are repaired")
        world.wires.heal()
        world.wires.jitter = 0.001
        world.wires.slow.clear()
        world.log.lagging.clear()
        for host in world.machines.values():
            if not host.alive and not host.left:
                host.start()
            host.wake()

    def _pause(self) -> float:
        random = self._random
        return random.choice((0.01, 0.1, 0.5)) if random.random() < 0.2 else random.expovariate(1 / self._faults.every)

    def _victim(self) -> Host | None:
        running = [host for host in self._world.hosts.values() if host.is_running]
        if self._faults.singly and not self._world.is_healthy():
            return None
        return self._random.choice(running) if running else None

    def _duration(self) -> float:
        """Return a random fault duration in seconds, sometimes longer than the peers' timeouts."""
        return self._random.uniform(*self._random.choice(((0.1, 2.0), (2.0, 6.0), (6.0, 15.0))))

    # Nodes

    def _crash(self) -> None:
        victim = self._victim()
        if victim is not None:
            self._kill(victim)
            self._scheduler.after(self._random.choice((0.05, self._duration())), self._restart, victim)

    def _upgrade(self) -> None:
        victim = self._victim()
        if victim is not None:
            victim.is_upgraded = True
            self._stop_and_start(victim, self._random.choice((0.05, 0.05, 3.0)))

    def _kill(self, host: Host) -> None:
        durable = self._random.random() < self._faults.durable
        self._world.trace(f"node {host.number} dies, and {'keeps' if durable else 'loses'} its records")
        host.die(durable=durable)

    def _stop_and_start(self, host: Host, seconds: float) -> None:
        """Stop a node gracefully, and start it some time after it has ended, even if the faults are over by then."""
        clock, node = self._world.clock, host.node

        def poll() -> None:
            if host.alive and host.node is node:
                clock.schedule(_POLL_SECONDS, poll)
            else:
                clock.schedule(seconds, self._restart, host)

        self._world.trace(f"node {host.number} stops")
        host.stop(durable=self._random.random() < self._faults.durable)
        poll()

    def _restart(self, host: Machine[Any]) -> None:
        if not host.alive and not host.left:
            self._world.trace(f"node {host.number} starts again")
            host.start()

    def _sleep(self) -> None:
        seconds, victim = self._duration(), self._victim()
        if victim is not None:
            self._world.trace(f"node {victim.number} sleeps for {seconds:.3f} s")
            victim.sleep()
            self._scheduler.after(seconds, victim.wake)

    # Network

    def _isolate(self) -> None:
        victim = self._victim()
        if victim is not None:
            others = [number for number in self._world.hosts if number != victim.number]
            chosen = others if self._random.random() < 0.5 else self._random.sample(others, self._random.randint(1, len(others)))
            self._separate([victim.number], chosen, one_way=self._random.random() < 0.3)

    def _split(self) -> None:
        numbers = list(self._world.hosts)
        self._random.shuffle(numbers)
        half = self._random.randrange(1, len(numbers))
        self._separate(numbers[:half], numbers[half:], one_way=False)

    def _separate(self, some: list[int], others: list[int], *, one_way: bool) -> None:
        duration = self._duration()
        self._world.trace(f"{some} and {others} are cut off{' one way' if one_way else ''} for {duration:.3f} s")
        wires = self._world.wires
        pairs = wires.separate(some, others, one_way=one_way)
        self._scheduler.after(duration, wires.heal_pairs, pairs)

    def _reset(self) -> None:
        one, other = self._random.sample(list(self._world.hosts), 2)
        self._world.trace(f"the connections between {one} and {other} break")
        self._world.wires.reset(one, other)

    def _slow(self) -> None:
        self._world.wires.jitter = self._random.choice((0.02, 0.1))
        self._scheduler.after(self._duration(), self._restore_latency)

    def _slow_link(self) -> None:
        wires, everyone = self._world.wires, list(self._world.machines)
        one, other = self._random.sample(everyone, 2)
        some, others = self._random.choice((([one], [other]), ([one], everyone), (everyone, everyone)))
        round_trip = self._random.uniform(*ROUND_TRIP_SECONDS)
        self._world.trace(f"the round trip between {some} and {others} is {round_trip:.3f} s")
        wires.slow_down(some, others, round_trip)
        self._scheduler.after(self._duration(), wires.slow_down, some, others, 0.0)

    def _restore_latency(self) -> None:
        self._world.wires.jitter = 0.001

    # Members

    def _members(self) -> list[Host]:
        """Return the nodes that hold slots, or are about to."""
        members = self._world.log.state.members
        return [host for host in self._world.hosts.values() if host.number in members and members[host.number].vnodes]

    def _join(self) -> None:
        if sum(not host.left for host in self._world.hosts.values()) < self._faults.nodes_max:
            host = self._world.add(self._random.uniform(-1, 1) * self._faults.skew)
            self._world.trace(f"node {host.number} joins")

    def _leave(self) -> None:
        members = self._members()
        if len(members) > _NODES_MIN and not self._world.leaving:
            leaving = self._random.choice(members)
            self._world.leaving.add(leaving.number)
            self._propose(SetMemberState(leaving.number, MemberState.LEAVING, "an operator requested it"))

    def _drain(self) -> None:
        members = self._members()
        if len(members) > _NODES_MIN:
            self._propose(SetWeight(self._random.choice(members).number, 0))

    def _weigh(self) -> None:
        members = self._world.log.state.members
        if members:
            self._propose(SetWeight(self._random.choice(list(members)), self._random.choice(_WEIGHTS)))

    def _switch(self) -> None:
        if self._random.random() < 0.2:
            self._propose(SetAnchor(DEFAULT_STORE, self._random.randrange(SLOTS)))
        else:
            self._propose(SetSharding(DEFAULT_STORE, Sharding.ON if self._world.log.state.layout.unsharded else Sharding.OFF))

    def _propose(self, command: Command) -> None:
        members = [host.node.control for host in self._world.hosts.values() if host.is_running and host.node is not None]
        self._world.trace(f"an operator asks for {command}")
        if members:
            self._random.choice(members).propose(proposal(command)).addErrback(lambda _: None)

    # Log and clocks

    def _lag(self) -> None:
        victim = self._victim()
        if victim is not None:
            duration = self._random.uniform(0.05, 1.5)
            self._world.trace(f"node {victim.number} hears nothing of the log for {duration:.3f} s")
            self._world.log.lagging.add(victim.number)
            self._scheduler.after(duration, self._world.log.lagging.discard, victim.number)

    def _depose(self) -> None:
        self._world.log.depose()
