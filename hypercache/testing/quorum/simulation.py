"""Simulations of `quorum` stores: what nodes run for them, on nodes that fail in every way that the rules allow for.

A run is drawn from its seed: how many nodes, which lists, which faults. Its clients' history must be linearizable, key by key:
nothing acknowledged is lost, and no former primary shows something old. At the end everything is put right, and then every slot
whose majority has not forgotten must be served again, and all its replicas hold the same.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from hypercache.testing.checker.linearizability import find_violation
from hypercache.testing.quorum.disk import KEYS
from hypercache.testing.quorum.faults import DATA_FAULT_KINDS, DataFaults, DataNemesis
from hypercache.testing.quorum.load import DataLoad
from hypercache.testing.quorum.world import World
from hypercache.testing.raft.invariants import InvariantError
from hypercache.testing.raft.simulation import Outcome, Trace, reported

DATAPLANE_SECONDS: Final = 24.0
_CALM_SECONDS: Final = 12.0
_STEP_SECONDS: Final = 0.5


class DataScenario(msgspec.Struct, frozen=True, kw_only=True):
    """What a run is like."""

    nodes: int
    replicas: int  # how long a slot's lists are
    slots: int  # how many slots there are, at most 3
    faults: DataFaults
    clients: int = 4  # how many ask at a time
    think: float = 0.3  # how long each waits between two operations, on the average, seconds
    ttl: float = 0.1  # how likely a SET carries a time to live
    jitter: float = 0.01  # how much longer than a millisecond a message may take, seconds
    pace: float = 0.0  # how long it may take until a replica is sent what it lacks, seconds
    disk: float = 0.0  # how long a disk may take to make durable what a node holds, seconds; 0 for no time
    keys: int = 3  # how many keys of each slot are asked for, at most 3
    reads: float = 0.4  # how much of what is asked is a read


DataScenarioMaker: TypeAlias = "Callable[[int], DataScenario]"
"""Draws a scenario from a seed."""


def data_scenario_of(seed: int) -> DataScenario:
    """Return what the run of a number is like: most are mixed, some go for one kind of trouble."""
    return (mixed, mixed, failovers, leases, plans, forgetting, outages, emptying)[seed % 8](seed)


def mixed(seed: int) -> DataScenario:
    """A bit of everything; each run leaves some kinds of faults out, so that others have more room."""
    chance = random.Random(seed)
    weights = {kind: 0.0 if chance.random() < 0.3 else getattr(DataFaults(), kind) for kind in DATA_FAULT_KINDS}
    faults = DataFaults(
        every=chance.choice((0.6, 1.2, 2.5)),
        durable=chance.choice((0.0, 0.5, 1.0)),
        kind=chance.choice((0.0, 0.9, 1.0)),
        loss=chance.choice((0.0, 0.0, 0.05, 0.2)),
        doubling=chance.choice((0.0, 0.1)),
        stray=chance.choice((0.0, 0.05)),
        **weights,
    )
    nodes = chance.choice((3, 4, 5))
    return DataScenario(
        nodes=nodes,
        replicas=chance.choice((3, 3, 3, min(nodes, 5), 2)),
        slots=chance.choice((1, 2, 3)),
        faults=faults,
        jitter=chance.choice((0.004, 0.05)),
        pace=chance.choice((0.0, 0.0, 3.0)),
        disk=chance.choice((0.0, 0.02, 0.2)),
    )


def failovers(seed: int) -> DataScenario:
    """Primaries are cut off one after the other, with writes that nobody else has: what a former primary wrote must not win."""
    chance = random.Random(seed)
    faults = data_only(every=chance.choice((2.0, 4.0)), relay=4.0, flap=3.0, usurp=2.0, isolate=1.0, split=1.0, jump=1.0, stray=0.1)
    replicas = chance.choice((3, 3, 5))
    jitter, pace, keys = chance.choice((0.01, 0.1)), chance.choice((0.0, 3.0)), chance.choice((1, 2))
    scenario = DataScenario(
        nodes=replicas, replicas=replicas, slots=1, faults=faults, jitter=jitter, pace=pace, think=0.15, keys=keys
    )
    # In some runs most keys expire before they are written again.
    return replace(scenario, ttl=0.9, reads=0.9, think=0.3) if chance.random() < 0.3 else scenario


def leases(seed: int) -> DataScenario:
    """Primaries sleep, are cut off from the others or hear a leader that was replaced, and are passed over meanwhile."""
    chance = random.Random(seed)
    faults = data_only(every=3.0, usurp=6.0, shun=0.3, isolate=0.3, sleep=0.5, lag=0.3, stray=chance.choice((0.0, 0.1)))
    jitter = chance.choice((0.01, 0.15))
    return DataScenario(nodes=3, replicas=3, slots=1, faults=faults, jitter=jitter, think=0.12, ttl=0.0, reads=0.9, clients=5)


def plans(seed: int) -> DataScenario:
    """Lists change all the time, while nodes die and are cut off."""
    chance = random.Random(seed)
    faults = data_only(
        every=chance.choice((0.7, 3.0)),
        plan=0.5,
        handover=4.0,
        renew=chance.choice((0.0, 4.0)),
        isolate=0.5,
        crash=0.5,
        split=0.5,
        durable=chance.choice((0.5, 1.0)),
        loss=chance.choice((0.0, 0.1, 0.3)),
    )
    replicas, jitter, pace = chance.choice((1, 2, 3)), chance.choice((0.01, 0.1)), chance.choice((0.0, 1.0, 4.0))
    return DataScenario(nodes=5, replicas=replicas, slots=2, faults=faults, jitter=jitter, pace=pace, think=0.15, keys=2, reads=0.3)


def forgetting(seed: int) -> DataScenario:
    """Nodes are killed and have forgotten all, or some, of what they held."""
    chance = random.Random(seed)
    faults = data_only(
        every=0.8,
        crash=4.0,
        isolate=1.5,
        shun=1.0,
        durable=chance.choice((0.0, 0.4)),
        kind=chance.choice((0.0, 0.8, 1.0)),
        stray=0.05,
    )
    jitter, pace = chance.choice((0.01, 0.1)), chance.choice((0.0, 2.0))
    return DataScenario(nodes=3, replicas=3, slots=2, faults=faults, jitter=jitter, pace=pace)


def outages(seed: int) -> DataScenario:
    """All nodes, or several, are without power at once; each finds again what its disk had."""
    chance = random.Random(seed)
    faults = data_only(every=2.5, blackout=1.0, crash=1.0, isolate=1.0, durable=1.0, cuts=0.08)
    jitter, pace, disk = chance.choice((0.01, 0.1)), chance.choice((0.0, 2.0)), chance.choice((0.01, 0.05, 0.3))
    return DataScenario(nodes=3, replicas=3, slots=1, faults=faults, jitter=jitter, pace=pace, disk=disk, think=0.1, keys=2)


def emptying(seed: int) -> DataScenario:
    """The store is emptied again and again, while nodes are away or do not hear of it."""
    chance = random.Random(seed)
    faults = data_only(every=1.5, empty=3.0, crash=1.5, isolate=1.0, usurp=1.0, lag=0.5, durable=1.0, stray=0.05)
    jitter, disk = chance.choice((0.01, 0.1)), chance.choice((0.0, 0.05))
    return DataScenario(nodes=3, replicas=3, slots=1, faults=faults, jitter=jitter, disk=disk, think=0.1, keys=2, reads=0.6)


def data_only(**given: Any) -> DataFaults:
    """Return faults of the given kinds alone; what is no kind is a field of `DataFaults` too."""
    return DataFaults(**dict.fromkeys(DATA_FAULT_KINDS, 0.0) | given)


def simulate_data(
    seed: int, seconds: float = DATAPLANE_SECONDS, scenario: DataScenario | None = None, *, traced: bool = False
) -> Outcome:
    """Run one simulation; its last seconds are calm, and all must be well then.

    ``seconds`` of virtual time pass before all faults are repaired. By default the seed determines the scenario. ``traced`` records
    every event from the beginning. Raises SimulationError if a promise is broken.
    """
    scenario = scenario or data_scenario_of(seed)
    chance = random.Random(~seed)
    ids = tuple(range(1, scenario.nodes + 1))
    lists = {slot: tuple(chance.sample(ids, scenario.replicas)) for slot in list(KEYS)[: scenario.slots]}
    world = World(seed, ids, lists)
    world.network.jitter, world.pace, world.disk = scenario.jitter, scenario.pace, scenario.disk
    load = DataLoad(world, scenario)
    trace: Trace | None = None
    if traced:
        trace = world.tracer = world.network.trace = Trace(world.clock.seconds)
    with reported(seed, seconds, trace, lambda: simulate_data(seed, seconds, scenario, traced=True), "--dataplane "):
        _play(world, load, DataNemesis(world, scenario.faults, scenario.replicas), seconds)
    digest = trace.digest if trace else 0
    state = world.control.state
    return Outcome(
        seed, load.answered, state.index, max(acting.epoch for acting in state.acting.values()), world.network.sent, digest
    )


def _play(world: World, load: DataLoad, nemesis: DataNemesis, seconds: float) -> None:
    """Let things happen, put all right, and look at what came of it. Raises InvariantError where a promise broke."""
    world.start()
    load.start()
    nemesis.start()
    world.clock.advance(seconds)
    nemesis.stop()
    load.stop()
    for _ in range(int(_CALM_SECONDS / _STEP_SECONDS)):
        world.clock.advance(_STEP_SECONDS)
        if _is_well(world):
            break
    well = _is_well(world)
    if well:
        load.look()
        world.clock.advance(4.0)
    if world.fault is not None:
        raise InvariantError(f"a node has failed: {world.fault}")
    violation = find_violation(load.history.operations())
    if violation is not None:
        raise InvariantError(str(violation))
    if _should_be_well(world) and (not well or load.open):
        raise InvariantError(f"{_CALM_SECONDS:g} s after everything was put right not all is well: {_described(world)}")


def _is_well(world: World) -> bool:
    """Whether nothing is about to change, every slot is served, and its replicas hold the same."""
    state = world.control.state
    if state.plan or not all(member.may_be_primary for member in state.members.values()):
        return False
    if any(node.applied != state.index for node in world.nodes.values()):
        return False
    for slot, acting in state.acting.items():
        primary = world.nodes.get(acting.primary)
        if primary is None or not primary.serves(slot) or not primary.quorum.holds_lease():
            return False
        # Its replicas may have a change whose answer was lost with a link that is not back yet.
        if primary.quorum.figures()["quorum_pending"]:
            return False
        if len({world.nodes[node].digest(slot) for node in acting.nodes}) > 1:
            return False
        if any(world.nodes[node].levels.level(slot) < acting.epoch for node in acting.nodes):
            return False
    return True


def _should_be_well(world: World) -> bool:
    """Whether every slot has a majority that can prove what it holds."""
    for slot, acting in world.control.state.acting.items():
        proven = [node for node in acting.active if world.nodes[node].levels.level(slot)]
        if len(proven) <= len(acting.active) // 2:
            return False
    return True


def _described(world: World) -> str:
    lines = [str(world.control.state)]
    for node in world.nodes.values():
        phases = {slot: (epoch.phase.name, epoch.acting.epoch) for slot, epoch in node.epochs.items()}
        levels = {slot: node.levels.level(slot) for slot in world.control.state.acting}
        lines.append(f"node {node.id} boot {node.boot} applied {node.applied}: {phases}, level {levels}")
    return "\n".join(lines)
