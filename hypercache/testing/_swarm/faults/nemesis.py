"""Carries out the steps of a scenario."""

import random
from typing import TYPE_CHECKING, Final

from hypercache.testing._swarm.faults import machines, network, operator
from hypercache.testing._swarm.faults.transitions import Transition, Transitions
from hypercache.testing._swarm.load import Burst

if TYPE_CHECKING:
    from hypercache.testing._swarm.faults.base import Fault
    from hypercache.testing._swarm.scenario import Step
    from hypercache.testing._swarm.stage import Stage
    from hypercache.testing.cluster._whole.host import WholeHost

_KINDS: Final[tuple[type[Fault], ...]] = (
    *(network.CutOff, network.PartialCut, network.Split, network.AllLinks, network.Reset, network.StandbyLink),
    *(network.SlowLinks, network.SlowReplica),
    *(machines.Kill, machines.PowerLoss, machines.Blackout, machines.Pause, machines.Stop, machines.SickDisk),
    *(machines.LostFiles, machines.LostDirectory, machines.OldDirectory, machines.RestartWhileCutOff, machines.LastCopy),
    *(machines.ProxyFailure, machines.StorageFailure, machines.SlowCommand, machines.ClockStep, operator.SwitchLevel),
    *(operator.Join, operator.Remove, operator.Drain, operator.RollingRestart, operator.RaiseLevel),
    *(operator.SentinelFailover, operator.Reshard, operator.MapStore, operator.Recreate, operator.FlushAll, operator.AcceptLoss),
)
FAULTS: Final = {each.__name__: each for each in _KINDS}

_AIM_DELAYS_SECONDS: Final = (0.0, 0.0, 0.005, 0.05)
_AIM_SECONDS: Final = 9.0
"""A step is left out if its transition has not come within this time."""

_NOTICED_SECONDS: Final = (2.0, 4.0)
_SUPERVISOR_SECONDS: Final = 0.2


class SwarmNemesis:
    """Create it before the nodes start."""

    def __init__(self, stage: Stage) -> None:
        self.open: dict[Fault, Step] = {}  # the faults that have not ended, in the order of their beginning
        self._stage = stage
        self._clock = stage.world.clock
        self._aimed: dict[Step, float] = {}  # the steps that wait for their transition, and from when
        self._is_active = False
        Transitions(stage.world).reached.subscribe(self._reached)
        stage.world.exited.subscribe(self._exited)

    def start(self) -> None:
        """Schedule the steps."""
        self._is_active = True
        for step in self._stage.scenario.steps:
            if step.aim:
                self._aimed[step] = self._stage.now + step.at
            else:
                self._clock.schedule(step.at, self._begin, step)

    def stop(self) -> None:
        """Heal only a majority: the latest faults of a minority of the nodes stay until `repair`."""
        self._is_active = False
        tolerated = (len(self._stage.world.log.state.voters) - 1) // 2
        absent: set[WholeHost] = set()
        for fault in reversed(list(self.open)):
            if fault.may_stay and len(absent | {fault.host}) <= tolerated:
                absent.add(fault.host)
            else:
                self._end(fault)

    def repair(self) -> None:
        """End all faults."""
        for fault in list(self.open):
            self._end(fault)

    def _reached(self, transition: Transition, node: int) -> None:
        now = self._stage.now
        for step in [each for each, since in self._aimed.items() if each.aim == transition and 0 <= now - since < _AIM_SECONDS]:
            del self._aimed[step]
            rng = random.Random(f"aim {self._stage.world.seed} {step.number}")
            self._stage.world.trace(f"{transition}: node {node}")
            is_victim = transition is Transition.SNAPSHOT_HALF_WRITTEN or rng.random() < 0.3
            hosts = [each for each in self._stage.hosts if (each.number == node) == is_victim]
            self._clock.schedule(rng.random() * rng.choice(_AIM_DELAYS_SECONDS), self._begin, step, hosts)

    def _begin(self, step: Step, candidates: list[WholeHost] | None = None) -> None:
        """Begin a step at its node or at a primary, or else at the next node at which it is possible."""
        stage = self._stage
        if not self._is_active or stage.now < stage.reserved_until or any(each.is_blocked for each in stage.hosts):
            return
        hosts, rng = candidates or stage.hosts, random.Random(f"fault {stage.world.seed} {step.number}")
        hosts = [hosts[(step.node + each) % len(hosts)] for each in range(len(hosts))]
        if not candidates and rng.random() < 0.6:
            primary = self._any_primary(rng)
            hosts.sort(key=lambda each: each.number != primary)
        faults = (FAULTS[step.kind](stage, each, rng) for each in hosts)
        fault = next((each for each in faults if each.is_possible()), None)
        if fault is not None:
            stage.world.trace(f"step {step.number} begins: {step.kind}, node {fault.host.number}")
            self.open[fault] = step
            fault.begin()
            stage.health.observe()
            stage.load.burst(fault.host, Burst.ONSET)
            if isinstance(fault, network.CutOff) and step.seconds > _NOTICED_SECONDS[0]:
                self._clock.schedule(min(0.8 * step.seconds, _NOTICED_SECONDS[1]), stage.load.burst, fault.host, Burst.NOTICED)
            self._clock.schedule(step.seconds, self._expire, fault)

    def _any_primary(self, rng: random.Random) -> int:
        """Return the primary of a random exclusive store; 0 for none."""
        stores = [each for each in self._stage.load.stores if each.is_unsharded]
        leader = self._stage.world.hosts.get(self._stage.world.log.leader)
        if not stores or leader is None or leader.node is None:
            return 0
        store = rng.choice(stores)
        return leader.node.sharding.ring.view.of(store.name).primaries_by(store.replicas)[0]

    def _expire(self, fault: Fault) -> None:
        if self._is_active:
            self._end(fault)

    def _end(self, fault: Fault) -> None:
        step = self.open.pop(fault)
        self._stage.world.trace(f"step {step.number} ends")
        fault.end()
        self._stage.health.observe()

    def _exited(self, host: WholeHost, error: BaseException) -> None:
        """Start a node again that has refused its old data directory, as the guide says. Any other exit is a violation."""
        stage = self._stage
        stage.world.trace(f"node {host.number} exits: {error}")
        if host.number in stage.restored and "older than boot" in str(error):
            stage.restored.remove(host.number)
            stage.health.observe()
            self._clock.schedule(_SUPERVISOR_SECONDS, stage.restart, host)
        else:
            stage.operator.violated(f"a node exits: node {host.number}: {error!r}")
