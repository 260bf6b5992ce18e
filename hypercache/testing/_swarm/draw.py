"""Draws a scenario from a seed. The cluster, the stores and the steps each have their own random numbers."""

import random
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.state import Level
from hypercache.store import DEFAULT_STORE
from hypercache.testing._swarm.faults.nemesis import FAULTS
from hypercache.testing._swarm.faults.network import CutOff
from hypercache.testing._swarm.faults.operator import Action
from hypercache.testing._swarm.faults.transitions import Transition
from hypercache.testing._swarm.load import WORKLOADS
from hypercache.testing._swarm.scenario import Memory, Step, StoreSpec, SwarmScenario
from hypercache.testing._swarm.workloads.registers import SWAPPED_STORES, Documents, Flushes, Swaps

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.testing._swarm.faults.base import Fault

_FIRST_STEP_SECONDS: Final = 2.5
_EPISODE_SECONDS: Final = 12.0
"""Steps come in groups, between which the cluster usually has the time to recover."""

_DURATIONS_SECONDS: Final = ((0.05, 0.3), (0.3, 2.5), (2.5, 5.0), (4.0, 6.0), (4.0, 7.0))
_GAPS_SECONDS: Final = (0.1, 2.0, 5.0, 5.0)
_MOVE_AIMS: Final = [Transition.PLAN_BEGUN, *[Transition.PLAN_ENDED] * 3]
_RETURN_AIMS: Final = [Transition.MARKED_UP, *[Transition.CAUGHT_UP, Transition.HANDOVER_BEGUN] * 3]
_PLANNED_STEPS_COUNT: Final = 4
_NODE_CHOICES_COUNT: Final = 60
"""Divisible by each cluster size."""


def swarm_scenario_of(seed: int, seconds: float) -> SwarmScenario:
    """Return the scenario for a seed, with steps for ``seconds``."""
    scenario = _cluster(random.Random(f"cluster {seed}"))
    scenario = replace(scenario, stores=tuple(_stores(random.Random(f"stores {seed}"), scenario)))
    scenario = replace(scenario, steps=tuple(_steps(random.Random(f"steps {seed}"), scenario, seconds)))
    rng = random.Random(f"extras {seed}")
    scenario = _with_extras(rng, scenario)
    return _planned(rng, scenario, seconds) if rng.random() < 0.1 else scenario


def _with_extras(rng: random.Random, scenario: SwarmScenario) -> SwarmScenario:
    """Add subscribers, stores whose level changes, and extra steps near the other steps."""
    stores = (
        replace(each, is_switched=each.is_on_ring and not scenario.is_held and rng.random() < 0.1) for each in scenario.stores
    )
    scenario = replace(scenario, stores=tuple(stores), has_subscribers=rng.random() < 0.3)
    steps = list(scenario.steps)
    for kind in FAULTS.values():
        if steps and kind.is_extra and kind.fits(scenario) and (kind.is_planned or rng.random() < 0.2):
            near = rng.choice(scenario.steps)
            at, seconds = near.at + rng.uniform(-1.0, 1.0), rng.uniform(*rng.choice(_DURATIONS_SECONDS))
            steps.append(Step(len(steps), kind.__name__, at, seconds, rng.choice((near.node, rng.randrange(_NODE_CHOICES_COUNT)))))
    return replace(scenario, steps=tuple(steps))


def _planned(rng: random.Random, scenario: SwarmScenario, seconds: float) -> SwarmScenario:
    """Replace the steps by planned changes."""
    kinds = [each for each in FAULTS.values() if each.is_planned and each.fits(scenario)]
    chosen = _weighted(rng, kinds, _PLANNED_STEPS_COUNT)
    times = sorted(rng.uniform(_FIRST_STEP_SECONDS, max(seconds - 2.0, _FIRST_STEP_SECONDS)) for _ in chosen)
    steps = (
        Step(number, kind.__name__, at, rng.uniform(0.1, 5.0), rng.randrange(_NODE_CHOICES_COUNT))
        for number, (kind, at) in enumerate(zip(chosen, times, strict=True))
    )
    # A full node may refuse writes.
    return replace(scenario, is_planned=True, steps=tuple(steps), memory=Memory.UNLIMITED, has_small_node=False)


def _cluster(rng: random.Random) -> SwarmScenario:
    persistence = rng.choices(("none", "log", "snapshot", "storage"), (3, 5, 1, 1))[0]
    memory = rng.choices(list(Memory), (7, 2, 1))[0]
    has_small_limits = rng.random() < 0.3
    return SwarmScenario(
        nodes=rng.choices((2, 3, 4, 5), (2, 12, 1, 1))[0],
        proxies=int(rng.random() < 0.3),
        replicas=_replicas(rng),
        persistence=persistence,
        fsync=rng.choice(("always", "everysec")) if persistence == "log" else "everysec",
        memory=memory,
        has_small_outbox=has_small_limits and rng.random() < 0.8,
        has_few_tombstones=has_small_limits and rng.random() < 0.8,
        has_standby=rng.random() < 0.12 and persistence != "storage",
        is_held=rng.random() < 0.08,
        out_after=3 if rng.random() < 0.3 else 0,
        skew=rng.choice((0.0, 0.0, 0.05, 0.5)),
        has_small_node=rng.random() < 0.3 and memory is Memory.EVICTING,
        has_index=rng.random() < 0.2 and persistence != "storage",
    )


def _replicas(rng: random.Random) -> int:
    return 2 if rng.random() < 0.12 else 3


def _stores(rng: random.Random, scenario: SwarmScenario) -> Iterator[StoreSpec]:
    default = _ring_store(rng, scenario, StoreSpec(DEFAULT_STORE, replicas=scenario.replicas))
    yield replace(default, workloads=(*default.workloads, Documents.__name__)) if scenario.has_index else default
    if rng.random() < 0.7:
        # Neither a tier nor a standby takes version vectors.
        has_resolver = rng.random() < 0.15 and not (scenario.has_tier or scenario.has_standby)
        yield _ring_store(rng, scenario, StoreSpec("named", replicas=_replicas(rng), has_resolver=has_resolver))
    if rng.random() < 0.35:
        yield _with_workloads(rng, StoreSpec("raft", Level.RAFT))
    if rng.random() < 0.35:
        level = _level(rng, scenario)
        first, second = (StoreSpec(name, level, scenario.replicas, sharding="off") for name in SWAPPED_STORES)
        if rng.random() < 0.6 or scenario.has_tier:
            yield replace(first, workloads=(Flushes.__name__,))
        else:
            yield from (replace(first, workloads=(Swaps.__name__,)), second)


def _level(rng: random.Random, scenario: SwarmScenario) -> Level:
    return Level.QUORUM if rng.random() < 0.8 and Level.QUORUM in scenario.levels else Level.ASYNC


def _ring_store(rng: random.Random, scenario: SwarmScenario, store: StoreSpec) -> StoreSpec:
    level, sharding = _level(rng, scenario), rng.choice(("on", "off"))
    return _with_workloads(rng, replace(store, level=level, sharding=sharding, is_resharded=rng.random() < 0.15))


def _with_workloads(rng: random.Random, store: StoreSpec) -> StoreSpec:
    # A resolver merges key by key, so it keeps no transaction whole.
    kinds = [each for each in WORKLOADS.values() if not (each.needs_own_store or (each.has_transactions and store.has_resolver))]
    kinds.remove(Documents)
    return replace(store, workloads=tuple(each.__name__ for each in rng.sample(kinds, rng.randint(1, 3))))


def _steps(rng: random.Random, scenario: SwarmScenario, seconds: float) -> list[Step]:
    """Each seed leaves out about half of the kinds of faults, so that the others meet more often."""
    kinds = [each for each in FAULTS.values() if each.fits(scenario) and not each.is_extra]
    actions: list[type[Fault]] = [each for each in kinds if issubclass(each, Action)]
    faults = [each for each in kinds if each not in actions and (rng.random() < 0.5 or each is CutOff)]
    steps: list[Step] = []
    start = _FIRST_STEP_SECONDS
    while start < seconds:
        chosen = _weighted(rng, faults, rng.choice((1, 2, 2, 2, 2, 3)))
        if rng.random() < 0.4:
            chosen.insert(rng.randint(0, len(chosen)), *_weighted(rng, actions, 1))
        steps += _episode(rng, scenario, chosen, start, seconds)
        start += _EPISODE_SECONDS
    return [replace(step, number=number) for number, step in enumerate(steps)]


def _weighted(rng: random.Random, kinds: list[type[Fault]], count: int) -> list[type[Fault]]:
    return rng.choices(kinds, [each.weight for each in kinds], k=count)


def _episode(rng: random.Random, scenario: SwarmScenario, kinds: list[type[Fault]], at: float, end: float) -> Iterator[Step]:
    """Each step follows the one before it after a random time, or at a transition that this one can cause."""
    is_last = at + _EPISODE_SECONDS >= end
    aims: list[Transition] = []
    for kind in kinds:
        aim = rng.choice(aims) if aims and rng.random() < 0.6 else ""
        if aims and not aim:
            at += rng.random() * rng.choice(_GAPS_SECONDS)
        stays = is_last and kind.may_stay and rng.random() < 0.8
        seconds = end if stays else rng.uniform(*rng.choice(_DURATIONS_SECONDS))
        yield Step(0, kind.__name__, at, seconds, rng.randrange(_NODE_CHOICES_COUNT), aim)
        if kind.moves_slots:
            aims = [*aims, *_MOVE_AIMS]
        elif not issubclass(kind, Action):
            aims = [Transition.SNAPSHOT_HALF_WRITTEN, Transition.MARKED_DOWN]
            aims += [] if stays else _RETURN_AIMS
            aims += _MOVE_AIMS if scenario.out_after else []
