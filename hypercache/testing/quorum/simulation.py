"""One seeded run of the quorum simulator, which tests the production `quorum` store code with injected faults.

The seed determines the nodes, replica lists and faults. The clients' history must be linearizable per key: no acknowledged write is
lost, and no former primary serves stale data. After all faults are repaired, every slot whose majority still has its data must be
served again, with equal replicas.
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
_RECOVERY_SECONDS: Final = 12.0
_STEP_SECONDS: Final = 0.5


class DataScenario(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run."""

    nodes: int
    replicas: int  # replicas per slot
    slots: int  # number of slots, at most 3
    faults: DataFaults
    clients: int = 4  # number of concurrent clients
    think: float = 0.3  # mean think time between operations, in seconds
    ttl: float = 0.1  # probability that a SET has a TTL
    jitter: float = 0.01  # maximum message latency above 1 ms, in seconds
    pace: float = 0.0  # maximum delay before a replica's pull is served, in seconds
    disk: float = 0.0  # maximum duration of a disk sync in seconds; 0 for instant
    keys: int = 3  # keys used per slot, at most 3
    reads: float = 0.4  # fraction of operations that are reads


DataScenarioMaker: TypeAlias = "Callable[[int], DataScenario]"
"""Draws a scenario from a seed."""


def data_scenario_of(seed: int) -> DataScenario:
    """Return the scenario for a seed: either mixed or focused on one kind of fault."""
    return (mixed, mixed, failovers, leases, plans, forgetting, outages, emptying)[seed % 8](seed)


def mixed(seed: int) -> DataScenario:
    """All kinds of faults. Each run omits some kinds, so that the others occur more often (swarm testing)."""
    rng = random.Random(seed)
    weights = {kind: 0.0 if rng.random() < 0.3 else getattr(DataFaults(), kind) for kind in DATA_FAULT_KINDS}
    faults = DataFaults(
        every=rng.choice((0.6, 1.2, 2.5)),
        durable=rng.choice((0.0, 0.5, 1.0)),
        kind=rng.choice((0.0, 0.9, 1.0)),
        loss=rng.choice((0.0, 0.0, 0.05, 0.2)),
        doubling=rng.choice((0.0, 0.1)),
        stray=rng.choice((0.0, 0.05)),
        **weights,
    )
    nodes = rng.choice((3, 4, 5))
    return DataScenario(
        nodes=nodes,
        replicas=rng.choice((3, 3, 3, min(nodes, 5), 2)),
        slots=rng.choice((1, 2, 3)),
        faults=faults,
        jitter=rng.choice((0.004, 0.05)),
        pace=rng.choice((0.0, 0.0, 3.0)),
        disk=rng.choice((0.0, 0.02, 0.2)),
    )


def failovers(seed: int) -> DataScenario:
    """Successive primaries are isolated with unreplicated writes. A former primary's writes must not win."""
    rng = random.Random(seed)
    faults = data_only(every=rng.choice((2.0, 4.0)), relay=4.0, flap=3.0, usurp=2.0, isolate=1.0, split=1.0, jump=1.0, stray=0.1)
    replicas = rng.choice((3, 3, 5))
    jitter, pace, keys = rng.choice((0.01, 0.1)), rng.choice((0.0, 3.0)), rng.choice((1, 2))
    scenario = DataScenario(
        nodes=replicas, replicas=replicas, slots=1, faults=faults, jitter=jitter, pace=pace, think=0.15, keys=keys
    )
    # In some runs most keys expire before they are written again.
    return replace(scenario, ttl=0.9, reads=0.9, think=0.3) if rng.random() < 0.3 else scenario


def leases(seed: int) -> DataScenario:
    """Primaries are replaced while they are paused, isolated or following a deposed leader."""
    rng = random.Random(seed)
    faults = data_only(every=3.0, usurp=6.0, shun=0.3, isolate=0.3, sleep=0.5, lag=0.3, stray=rng.choice((0.0, 0.1)))
    jitter = rng.choice((0.01, 0.15))
    return DataScenario(nodes=3, replicas=3, slots=1, faults=faults, jitter=jitter, think=0.12, ttl=0.0, reads=0.9, clients=5)


def plans(seed: int) -> DataScenario:
    """Replica lists change constantly while nodes crash and are partitioned."""
    rng = random.Random(seed)
    faults = data_only(
        every=rng.choice((0.7, 3.0)),
        plan=0.5,
        handover=4.0,
        renew=rng.choice((0.0, 4.0)),
        isolate=0.5,
        crash=0.5,
        split=0.5,
        durable=rng.choice((0.5, 1.0)),
        loss=rng.choice((0.0, 0.1, 0.3)),
    )
    replicas, jitter, pace = rng.choice((1, 2, 3)), rng.choice((0.01, 0.1)), rng.choice((0.0, 1.0, 4.0))
    return DataScenario(nodes=5, replicas=replicas, slots=2, faults=faults, jitter=jitter, pace=pace, think=0.15, keys=2, reads=0.3)


def forgetting(seed: int) -> DataScenario:
    """Nodes crash and lose some or all of their data."""
    rng = random.Random(seed)
    faults = data_only(
        every=0.8,
        crash=4.0,
        isolate=1.5,
        shun=1.0,
        durable=rng.choice((0.0, 0.4)),
        kind=rng.choice((0.0, 0.8, 1.0)),
        stray=0.05,
    )
    jitter, pace = rng.choice((0.01, 0.1)), rng.choice((0.0, 2.0))
    return DataScenario(nodes=3, replicas=3, slots=2, faults=faults, jitter=jitter, pace=pace)


def outages(seed: int) -> DataScenario:
    """Several or all nodes lose power at once and recover from their disks."""
    rng = random.Random(seed)
    faults = data_only(every=2.5, blackout=1.0, crash=1.0, isolate=1.0, durable=1.0, cuts=0.08)
    jitter, pace, disk = rng.choice((0.01, 0.1)), rng.choice((0.0, 2.0)), rng.choice((0.01, 0.05, 0.3))
    return DataScenario(nodes=3, replicas=3, slots=1, faults=faults, jitter=jitter, pace=pace, disk=disk, think=0.1, keys=2)


def emptying(seed: int) -> DataScenario:
    """The store is flushed repeatedly while nodes are down or lagging."""
    rng = random.Random(seed)
    faults = data_only(every=1.5, empty=3.0, crash=1.5, isolate=1.0, usurp=1.0, lag=0.5, durable=1.0, stray=0.05)
    jitter, disk = rng.choice((0.01, 0.1)), rng.choice((0.0, 0.05))
    return DataScenario(nodes=3, replicas=3, slots=1, faults=faults, jitter=jitter, disk=disk, think=0.1, keys=2, reads=0.6)


def data_only(**given: Any) -> DataFaults:
    """Return a `DataFaults` with only the given kinds enabled. Its other fields may be passed too."""
    return DataFaults(**dict.fromkeys(DATA_FAULT_KINDS, 0.0) | given)


def simulate_data(
    seed: int, seconds: float = DATAPLANE_SECONDS, scenario: DataScenario | None = None, *, traced: bool = False
) -> Outcome:
    """Run one simulation, ending with a fault-free period in which the cluster must recover.

    ``seconds`` of virtual time pass before all faults are repaired. By default the seed determines the scenario. ``traced`` records
    every event from the beginning. Raises SimulationError if an invariant is violated.
    """
    scenario = scenario or data_scenario_of(seed)
    rng = random.Random(~seed)
    ids = tuple(range(1, scenario.nodes + 1))
    lists = {slot: tuple(rng.sample(ids, scenario.replicas)) for slot in list(KEYS)[: scenario.slots]}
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
    """Run the workload with faults, repair them, and check the result. Raises InvariantError on a violation."""
    world.start()
    load.start()
    nemesis.start()
    world.clock.advance(seconds)
    nemesis.stop()
    load.stop()
    for _ in range(int(_RECOVERY_SECONDS / _STEP_SECONDS)):
        world.clock.advance(_STEP_SECONDS)
        if _is_well(world):
            break
    healthy = _is_well(world)
    if healthy:
        load.look()
        world.clock.advance(4.0)
    if world.fault is not None:
        raise InvariantError(f"a node has failed: {world.fault}")
    violation = find_violation(load.history.operations())
    if violation is not None:
        raise InvariantError(str(violation))
    if _should_be_well(world) and (not healthy or load.open):
        raise InvariantError(
            f"{_RECOVERY_SECONDS:g} s after all faults were repaired, the cluster has not recovered: {_described(world)}"
        )


def _is_well(world: World) -> bool:
    """Return whether the cluster is stable, every slot is served, and its replicas are equal."""
    state = world.control.state
    if state.plan or not all(member.may_be_primary for member in state.members.values()):
        return False
    if any(node.applied != state.index for node in world.nodes.values()):
        return False
    for slot, acting in state.acting.items():
        primary = world.nodes.get(acting.primary)
        if primary is None or not primary.serves(slot) or not primary.quorum.holds_lease():
            return False
        # The replicas may have a write whose acknowledgement was lost with a link that is still down.
        if primary.quorum.stats()["quorum_pending"]:
            return False
        if len({world.nodes[node].digest(slot) for node in acting.nodes}) > 1:
            return False
        if any(world.nodes[node].levels.epoch_of(slot) < acting.epoch for node in acting.nodes):
            return False
    return True


def _should_be_well(world: World) -> bool:
    """Return whether every slot has a majority of replicas with a synced epoch."""
    for slot, acting in world.control.state.acting.items():
        proven = [node for node in acting.active if world.nodes[node].levels.epoch_of(slot)]
        if len(proven) <= len(acting.active) // 2:
            return False
    return True


def _described(world: World) -> str:
    lines = [str(world.control.state)]
    for node in world.nodes.values():
        phases = {slot: (epoch.phase.name, epoch.acting.epoch) for slot, epoch in node.epochs.items()}
        levels = {slot: node.levels.epoch_of(slot) for slot in world.control.state.acting}
        lines.append(f"node {node.id} boot {node.boot} applied {node.applied}: {phases}, level {levels}")
    return "\n".join(lines)
