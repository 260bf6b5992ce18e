"""One seeded run of the swarm simulation."""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.testing._runner import Preset, collecting_afterwards, run_preset
from hypercache.testing._swarm.checks.liveness import ClusterRecovers, FinalReads, MajorityServes
from hypercache.testing._swarm.checks.safety import (
    CommittedCopies,
    EqualCopies,
    Histories,
    Index,
    KeyspaceEvents,
    PlannedChanges,
    Tier,
)
from hypercache.testing._swarm.draw import swarm_scenario_of
from hypercache.testing._swarm.faults.nemesis import SwarmNemesis
from hypercache.testing._swarm.history import Violation
from hypercache.testing._swarm.shrink import fewest
from hypercache.testing._swarm.stage import Stage
from hypercache.testing._swarm.tally import WriteTally
from hypercache.testing.cluster._events import Events
from hypercache.testing.raft.invariants import InvariantError
from hypercache.testing.sim._reports import Outcome, SimulationError

if TYPE_CHECKING:
    from collections.abc import Collection
    from contextlib import AbstractContextManager

    from hypercache.testing._swarm.checks.base import Check
    from hypercache.testing._swarm.scenario import Step, SwarmScenario

SWARM_SECONDS: Final = 22.0
CHECKS: Final[tuple[type[Check], ...]] = (
    MajorityServes,
    ClusterRecovers,
    EqualCopies,
    FinalReads,
    Index,
    Histories,
    CommittedCopies,
    KeyspaceEvents,
    Tier,
    PlannedChanges,
)
"""In the order in which they run."""


class SwarmOutcome(Outcome, frozen=True):
    """The statistics of a run."""

    tally: WriteTally


def simulate_swarm(
    seed: int,
    seconds: float = SWARM_SECONDS,
    scenario: SwarmScenario | None = None,
    *,
    traced: bool = False,
    steps: Collection[int] | None = None,
    shrinks: bool = True,
) -> SwarmOutcome:
    """Run one simulation with faults for ``seconds`` of virtual time. Raises SimulationError if an invariant is violated.

    By default the seed determines the scenario. ``steps`` selects some of its steps by number. With ``shrinks``, the error is that
    of the fewest steps that cause the same kind of violation. ``traced`` prints all events instead.
    """
    whole = scenario or swarm_scenario_of(seed, seconds)
    chosen = tuple(each for each in whole.steps if steps is None or each.number in steps)

    def run(some: tuple[Step, ...]) -> SwarmOutcome:
        make = partial(_Run, seed, replace(whole, steps=some))
        return collecting_afterwards(lambda: run_preset(make, seed, seconds, traced=traced))

    def fails(some: tuple[Step, ...]) -> bool:
        try:
            run(some)
        except SimulationError as error:
            errors[some] = error
            return _kind_of(error) == _kind_of(errors[chosen])
        return False

    try:
        return run(chosen)
    except SimulationError as error:
        errors = {chosen: error}
    raise errors[fewest(chosen, fails) if shrinks and not traced else chosen]


def _kind_of(error: SimulationError) -> str:
    return error.violation.partition(":")[0]


class _Run(Preset[SwarmOutcome]):
    def __init__(self, seed: int, scenario: SwarmScenario, traced: bool) -> None:
        self._stage = Stage(seed, scenario)
        self._nemesis = SwarmNemesis(self._stage)
        self._violations: dict[str, Violation] = {}  # the first of each kind
        self.trace = self._events = Events(self._stage.world.link.worlds, prints=traced)
        self.option = f"--swarm --steps={','.join(str(each.number) for each in scenario.steps)} "

    def watching(self) -> AbstractContextManager[None]:
        return self._events.watching(self._stage.operator.violated)

    def set_up(self) -> list[SwarmNemesis]:
        self._stage.set_up()
        return [self._nemesis]

    def advance(self, seconds: float) -> None:
        self._stage.operator.run(seconds)

    def check(self) -> None:
        self._stage.load.stop()
        for check in CHECKS:
            for violation in check(self._stage, self._nemesis).run():
                self._violations.setdefault(violation.kind, violation)
        if self._violations:
            raise InvariantError("\nalso: ".join(map(str, self._violations.values())))

    def outcome(self) -> SwarmOutcome:
        world, load = self._stage.world, self._stage.load
        counts = load.clients.answered, world.log.last, world.log.term, world.wires.carried
        return SwarmOutcome(world.seed, *counts, self._events.digest, WriteTally.of(load.groups))

    def explain(self, violation: str) -> tuple[str, list[str]]:
        scenario, first = self._stage.scenario, next(iter(self._violations.values()), Violation("", ""))
        lines = violation, str(scenario), *(f"step {each}" for each in scenario.steps)
        return "\n".join(lines), self._events.report(first.group, first.time)
