"""Scenarios of the cluster simulator with a store of level `quorum`, derived from seeds."""

import random
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from hypercache.testing.cluster.faults import CLUSTER_FAULT_KINDS, MOVES, SERVING_FAULT_KINDS
from hypercache.testing.cluster.scenarios import ClusterScenario, different_timeouts, only
from hypercache.testing.cluster.scripts import SCRIPTS, SKEW_SECONDS
from hypercache.testing.cluster.simulation import simulate_cluster

if TYPE_CHECKING:
    from hypercache.testing.sim._reports import Outcome

DATAPLANE_SECONDS: Final = 20.0
_SETTINGS: Final = ("resp.databases=1", "cluster.forward_timeout=1", "cluster.relay=false")


def simulate_data(
    seed: int, seconds: float = DATAPLANE_SECONDS, scenario: ClusterScenario | None = None, *, traced: bool = False
) -> Outcome:
    """Like `simulate_cluster`, but the seed selects one of these scenarios."""
    return simulate_cluster(seed, seconds, scenario or data_scenario_of(seed), traced=traced)


def data_scenario_of(seed: int) -> ClusterScenario:
    """Return the scenario for a seed."""
    return (mixed, scripts, failovers, leases, plans, forgetting, outages, emptying)[seed % 8](seed)


def scripted(name: str, clients: int = 0, *, syncs: bool = True) -> ClusterScenario:
    """One fault script, with clients on other keys of its slot. Without ``syncs``, the compiled core serves the steady state."""
    script = SCRIPTS[name]
    return ClusterScenario(
        weights=(128,) * script.nodes,
        faults=only(),
        settings=_SETTINGS,
        quorum_replicas=script.replicas,
        script=script.run,
        skew=SKEW_SECONDS,
        sync_seconds=0.01 if syncs else 0.0,
        clients=clients,
        keys=2,
        ttl=0.0,
    )


def scripts(seed: int) -> ClusterScenario:
    """A random fault script under load."""
    rng = random.Random(seed)
    return scripted(rng.choice(list(SCRIPTS)), clients=4, syncs=rng.random() < 0.5)


def mixed(seed: int) -> ClusterScenario:
    """All kinds of faults. Each run omits some kinds, so that the others occur more often (swarm testing)."""
    rng = random.Random(seed)
    kinds = [kind for kind in CLUSTER_FAULT_KINDS if kind not in ("switch", "double", *SERVING_FAULT_KINDS)]
    weights = {kind: 0.0 if rng.random() < 0.4 else 1.0 for kind in kinds}
    scenario = _scenario(rng, rng.choice((3, 4, 5)), rng.choice((2, 3, 3)), durable=rng.choice((0.5, 1.0)), **weights)
    return replace(scenario, keys=6, flushes=rng.choice((0.0, 0.02)), sync_seconds=rng.choice((0.0, 0.02, 0.2)))


def failovers(seed: int) -> ClusterScenario:
    """Successive primaries are isolated with unreplicated writes. In some runs most keys expire."""
    rng = random.Random(seed)
    replicas = rng.choice((3, 3, 5))
    faults = {"isolate": 2.0, "split": 1.0, "reset": 1.0, "stall": 2.0, "depose_primary": 2.0, "jump": 1.0, "storm": 2.0}
    scenario = _scenario(rng, replicas, replicas, **faults)
    return replace(scenario, ttl=0.9, reads=0.9) if rng.random() < 0.3 else scenario


def leases(seed: int) -> ClusterScenario:
    """Primaries are replaced while they are paused, isolated or lagging. Their leases differ."""
    rng = random.Random(seed)
    scenario = _scenario(rng, 3, 3, depose_primary=4.0, sleep=1.0, isolate=3.0, depose=1.0, slow=1.0)
    return replace(scenario, ttl=0.0, reads=0.9, own_settings=different_timeouts(rng, 3))


def plans(seed: int) -> ClusterScenario:
    """Replica lists change constantly while nodes crash and are partitioned."""
    rng = random.Random(seed)
    return _scenario(rng, 4, rng.choice((1, 2, 3)), stall=2.0, storm=1.0, lag=1.0, isolate=0.5, crash=0.5, durable=1.0, **MOVES)


def forgetting(seed: int) -> ClusterScenario:
    """Nodes crash and lose some or all of their data."""
    rng = random.Random(seed)
    return _scenario(
        rng, 3, 3, crash=4.0, isolate=1.0, stall=1.0, storm=1.0, durable=rng.choice((0.0, 0.4)), singly=rng.random() < 0.7
    )


def outages(seed: int) -> ClusterScenario:
    """Several or all nodes lose power at once and recover from their disks. In every other run, disks are sick too."""
    rng = random.Random(seed)
    scenario = _scenario(rng, 3, 3, every=4.0, blackout=2.0, crash=1.0, isolate=1.0, sick_disk=seed // 8 % 2 * 8.0, durable=1.0)
    return replace(scenario, sync_seconds=rng.choice((0.01, 0.05, 0.3)))


def emptying(seed: int) -> ClusterScenario:
    """The store is flushed repeatedly while nodes are down or lagging."""
    rng = random.Random(seed)
    scenario = _scenario(rng, 3, 3, crash=1.5, isolate=1.0, depose_primary=1.0, lag=0.5, storm=1.0, durable=1.0)
    return replace(scenario, flushes=0.05, sync_seconds=rng.choice((0.0, 0.05)))


def _scenario(rng: random.Random, nodes: int, replicas: int, **faults: Any) -> ClusterScenario:
    skew = rng.choice((0.0, SKEW_SECONDS))
    return ClusterScenario(
        weights=(128,) * nodes,
        faults=only(**{"every": rng.choice((1.5, 3.0)), "skew": skew, "rejects": 0.5} | faults),
        settings=_SETTINGS,
        quorum_replicas=replicas,
        skew=skew,
        drift=0.04,
        keys=rng.choice((2, 4)),
        think=0.2,
    )
