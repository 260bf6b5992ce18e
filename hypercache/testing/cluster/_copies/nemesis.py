"""The faults of `ClusterNemesis`, shorter, and with flapping links and restarts from older files."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.state import MemberState
from hypercache.limits import TOMBSTONE_SETTLE_SECONDS
from hypercache.listeners import Listeners
from hypercache.slots import SLOTS
from hypercache.testing.cluster._copies.scenarios import JOINS_MAX_COUNT
from hypercache.testing.cluster.faults import ClusterFaults, ClusterNemesis
from hypercache.testing.sim.fault_scheduler import FaultScheduler

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.cluster._copies.outages import Outages
    from hypercache.testing.cluster._copies.scenarios import CopiesScenario
    from hypercache.testing.cluster.disk import StoreImage
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World

_MOVES: Final = ("join", "leave", "weigh")
_DURATIONS_SECONDS: Final = ((0.1, 1.5), (1.5, 3.0), (3.0, 5.5), (3.0, 5.5))
"""Too short to be noticed, about as long as failure detection, and long enough for a failover."""

_WATCH_SECONDS: Final = 0.002
_RECOVERY_SECONDS: Final = 3.0
"""The longest time for which a flapping link stays up."""

_BACKUP_SECONDS: Final = 3.0


class CopiesNemesis(ClusterNemesis):
    """Injects the faults of a scenario."""

    def __init__(self, world: World, scenario: CopiesScenario, outages: Outages) -> None:
        durable = 0.85 if scenario.has_log else 0.0
        faults = ClusterFaults(
            every=scenario.every,
            durable=durable,
            skew=scenario.skew,
            nodes_max=scenario.nodes + JOINS_MAX_COUNT,
            singly=scenario.singly,
        )
        super().__init__(world, faults)
        self.injected: Listeners[[]] = Listeners()  # called after each fault
        self._scenario = scenario
        self._outages = outages
        self._backups: dict[int, tuple[dict[str, StoreImage], list[int]]] = {}  # each node's older files
        self._is_flapping = False
        kinds: dict[Callable[[], None], float] = {partial(self._inject, kind): weight for kind, weight in scenario.faults.items()}
        self._scheduler = FaultScheduler(world.clock, world.random, kinds, self._pause)

    def start(self) -> None:
        """Start injecting faults."""
        super().start()
        if self._scenario.has_log and self._scenario.older_files:
            self._back_up()

    def _inject(self, kind: str) -> None:
        if kind not in _MOVES or not self._scenario.singly or self._outages.current is None:
            getattr(self, f"_{kind}")()
            self._outages.observe()
            self.injected()

    def _victim(self) -> Host | None:
        hosts = [host for host in self._world.hosts.values() if host.is_running and not host.is_stopping]
        outage = self._outages.current
        if self._scenario.singly and outage is not None:
            # The node that has failed may fail again.
            may_fail = len(outage.culprits) == 1 and not outage.has_plan and not self._is_flapping and self._random.random() < 0.3
            hosts = [host for host in hosts if may_fail and host.number in outage.culprits]
        if self._world.link.ends and self._random.random() < 0.7:
            # Take a node that the source is connected to.
            hosts = [host for host in hosts if any(end.host is host for end in self._world.link.ends)] or hosts
        if hosts and self._random.random() < 0.5:
            # Take the primary of a random slot. Otherwise that of an unsharded store would rarely fail.
            assert hosts[0].node is not None
            view = hosts[0].node.sharding.ring.view.of(self._scenario.store)
            primary = view.primaries_by(self._scenario.replicas)[self._random.randrange(SLOTS)]
            hosts = [host for host in hosts if host.number == primary] or hosts
        return self._random.choice(hosts) if hosts else None

    def _duration(self) -> float:
        return self._random.uniform(*self._random.choice(_DURATIONS_SECONDS))

    # Nodes

    def _stop(self) -> None:
        victim = self._victim()
        if victim is not None:
            self._stop_and_start(victim, self._random.choice((0.05, self._duration())))

    def _kill(self, host: Host) -> None:
        super()._kill(host)
        if host.disk.boots and host.number in self._backups and self._random.random() < self._scenario.older_files:
            self._world.trace(f"node {host.number} gets older files")
            host.disk.images, host.disk.boots = self._backups.pop(host.number)

    def _blackout(self) -> None:
        hosts = [host for host in self._world.hosts.values() if host.alive]
        for host in self._random.sample(hosts, min(len(hosts), self._random.choice((2, len(hosts))))):
            self._kill(host)
            self._scheduler.after(self._duration(), self._restart, host)

    def _back_up(self) -> None:
        for host in self._world.hosts.values():
            if host.is_running and (host.number not in self._backups or self._random.random() < 0.5):
                self._backups[host.number] = host.disk.capture(), list(host.disk.boots)
        self._scheduler.after(_BACKUP_SECONDS, self._back_up)

    def _join(self) -> None:
        if len(self._world.hosts) < self._faults.nodes_max:
            super()._join()

    def _age(self) -> None:
        """Make all tombstones old enough to be collected."""
        self._world.step_clocks(TOMBSTONE_SETTLE_SECONDS + 10.0)

    # Network

    def _cut_off(self) -> None:
        victim = self._victim()
        if victim is not None:
            sides = [[victim.number], self._others(victim)]
            self._random.shuffle(sides)
            self._separate(sides[0], sides[1], one_way=self._random.random() < 0.25)

    def _others(self, victim: Host) -> list[int]:
        """Return the nodes that a node is cut off from. It may still reach the storage tier."""
        machines = self._world.machines if self._random.random() < 0.5 else self._world.hosts
        return [number for number in machines if number != victim.number]

    def _flap(self) -> None:
        victim = self._victim()
        if victim is not None:
            self._is_flapping = True
            self._take_down(victim, self._random.randint(2, 4))

    def _take_down(self, victim: Host, count: int) -> None:
        """Cut a node off, ``count`` times in all."""
        seconds = self._random.choice((self._duration(), self._random.uniform(3.0, 4.0)))
        self._world.trace(f"the network of node {victim.number} is down for {seconds:.3f} s")
        pairs = self._world.wires.separate([victim.number], self._others(victim))
        self._outages.observe()
        self._scheduler.after(seconds, self._bring_up, victim, pairs, count - 1)

    def _bring_up(self, victim: Host, pairs: list[tuple[int, int]], count: int) -> None:
        """Heal a flapping link until the node has reached a random step of its recovery."""
        world = self._world
        world.wires.heal_pairs(pairs)
        if not count:
            self._is_flapping = False
            return
        until = world.clock.seconds() + self._random.choice((_RECOVERY_SECONDS, _RECOVERY_SECONDS, self._random.random()))
        awaits_sync = self._random.random() < 0.3
        delay = self._random.random() * self._random.choice((0.01,) if awaits_sync else (0.02, 0.1, 0.4))

        def watch() -> None:
            member = world.log.state.members.get(victim.number)
            has_recovered = member is None or (member.may_be_primary if awaits_sync else member.state is MemberState.UP)
            if has_recovered or world.clock.seconds() >= until:
                self._scheduler.after(delay, self._take_down, victim, count)
            else:
                self._scheduler.after(_WATCH_SECONDS, watch)

        watch()
