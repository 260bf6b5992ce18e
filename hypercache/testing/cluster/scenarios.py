"""Scenarios of the cluster simulator, derived from seeds."""

import random
from collections.abc import Callable
from typing import Any, Final

import msgspec

from hypercache.levels import ASYNC, QUORUM
from hypercache.releases import LOWEST_LEVEL
from hypercache.testing.cluster.faults import CLUSTER_FAULT_KINDS, MOVES, SERVING_FAULT_KINDS, ClusterFaults
from hypercache.testing.cluster.serving.incidents import INCIDENTS

_OUT_SECONDS: Final = 10.0


class ClusterScenario(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run."""

    weights: tuple[int, ...]  # virtual nodes of each founder
    faults: ClusterFaults
    level: str = ""  # the consistency level of the numbered databases; empty for the default
    strict: bool = False  # whether stale reads are violations; only valid if no node dies or is declared dead
    checks_reads: bool = True  # whether reads are checked; if not strict, only against losing replicated writes
    must_succeed: bool = False  # whether every command must also succeed
    settings: tuple[str, ...] = ()  # overrides for all nodes, each ``section.key=value``
    own_settings: tuple[tuple[str, ...], ...] = ()  # further overrides for each of the first nodes
    one_primary: bool = False  # whether two nodes that would serve the store at the same time are a violation
    skew: float = 0.0  # maximum clock error in seconds
    clients: int = 4  # number of concurrent clients
    keys: int = 12  # keys per client
    think: float = 0.1  # mean think time between operations, in seconds
    reads: float = 0.5  # fraction of operations that are reads
    deletes: float = 0.2  # fraction of writes that are deletions
    ttl: float = 0.15  # probability that a write has a TTL
    flushes: float = 0.0  # probability that a write is a FLUSHALL
    counts: bool = True  # whether a client periodically runs DBSIZE and SCAN
    transfers: bool = False  # whether the workload is `hypercache.testing.cluster.transfers` instead
    may_merge: bool = False  # whether transfers may be torn after a node has logged that no replica was in sync
    long_work: bool = False  # whether the workload and the faults are those of `hypercache.testing.cluster.long_work`
    episodes: tuple[tuple[str, str], ...] = ()  # its pairs of work and fault; by default they are random
    drift: float = 0.0  # maximum relative error of the monotonic clocks' rates
    proxies: int = 0  # number of proxies, which only the next two workloads use
    waits: bool = False  # whether the workload is `hypercache.testing.cluster.serving.waits`
    incidents: tuple[str, ...] = ()  # if set, the run consists of these of `hypercache.testing.cluster.serving.incidents`


type ClusterScenarioMaker = Callable[[int], ClusterScenario]
"""Draws a scenario from a seed."""


def cluster_scenario_of(seed: int) -> ClusterScenario:
    """Return the scenario for a seed."""
    makers = (
        *(moves, deaths, partitions, hurries, mixed, switches, transfers),
        *(upgrades, waits, firewalls, long_work, mixed, incidents, double_faults),
    )
    return makers[seed % len(makers)](seed)


def moves(seed: int) -> ClusterScenario:
    """Operators add and remove nodes under clock skew. Clients must not notice anything."""
    rng = random.Random(seed)
    skew = rng.choice((0.0, 10.0))
    faults = only(
        every=rng.choice((1.0, 3.0)),
        **MOVES,
        lag=rng.choice((0.0, 1.0)),
        depose=0.3,
        jump=0.5 if skew else 0.0,
        slow=rng.choice((0.0, 0.5)),
        skew=skew,
    )
    return ClusterScenario(
        weights=_weights(rng),
        faults=faults,
        strict=True,
        must_succeed=True,
        settings=_settings(rng),
        skew=skew,
        flushes=rng.choice((0.0, 0.02)),
    )


def hurries(seed: int) -> ClusterScenario:
    """Slots move constantly between a few lagging nodes while many clients write a few keys."""
    rng = random.Random(seed)
    faults = only(every=0.5, weigh=4.0, drain=1.0, lag=2.0, slow=1.0)
    return ClusterScenario(
        weights=(64, 128, 128, 64)[: rng.choice((3, 4))],
        faults=faults,
        strict=True,
        must_succeed=True,
        settings=_settings(rng),
        clients=6,
        keys=4,
        think=0.03,
        ttl=0.0,
    )


def switches(seed: int) -> ClusterScenario:
    """The store is unsharded and sharded again while slots move and nodes lag. Clients must not notice anything."""
    rng = random.Random(seed)
    faults = only(every=1.0, switch=4.0, lag=1.0, slow=0.5, depose=0.3, **(MOVES if rng.random() < 0.5 else {}))
    return ClusterScenario(
        weights=_weights(rng), faults=faults, strict=True, must_succeed=True, settings=_settings(rng), think=0.05
    )


def transfers(seed: int) -> ClusterScenario:
    """Transfers across slots on three nodes, of which one at a time is killed, paused or cut off."""
    rng = random.Random(seed)
    faults = only(every=0.7, crash=2.0, sleep=1.0, isolate=2.0, reset=1.0, slow=1.0, singly=True, durable=rng.choice((0.0, 1.0)))
    return ClusterScenario(
        weights=(128, 128, 128),
        faults=faults,
        settings=(
            "resp.databases=1",
            f"replication.repair_interval={rng.choice((2, 8))}",
            f"replication.window={rng.choice((1, 200))}",
            "cluster.sharding=off",
        ),
        clients=6,
        reads=0.4,
        transfers=True,
    )


def firewalls(seed: int) -> ClusterScenario:
    """Like `transfers`, but most partitions reject connections, the nodes have different timeouts, and splits overlap any fault."""
    rng = random.Random(seed)
    count = rng.choice((3, 3, 5))
    return ClusterScenario(
        weights=(128,) * count,
        faults=only(every=0.7, isolate=4.0, split=1.0, sleep=0.5, crash=0.5, rejects=0.7, longest=3.5, singly=True, durable=1.0),
        settings=("resp.databases=1", "cluster.sharding=off", f"cluster.relay={rng.choice(('true', 'false'))}"),
        own_settings=different_timeouts(rng, count),
        one_primary=True,
        drift=0.04,
        transfers=True,
        may_merge=True,
    )


def different_timeouts(rng: random.Random, count: int) -> tuple[tuple[str, ...], ...]:
    """Return a `cluster.failover_after` for each node."""
    return tuple((f"cluster.failover_after={rng.choice((0.5, 1.2, 1.2, 3))}",) for _ in range(count))


def double_faults(seed: int) -> ClusterScenario:
    """Like `transfers`, but a second node is killed, stopped, paused or cut off while the first is down."""
    # A slow network leaves writes unreplicated.
    return msgspec.structs.replace(transfers(seed), faults=only(every=0.5, double=1.0, slow=1.0, durable=1.0))


def upgrades(seed: int) -> ClusterScenario:
    """One node at a time stops gracefully, and starts at the latest feature level. Only its own clients notice."""
    durable = random.Random(seed).choice((0.0, 1.0))
    return ClusterScenario(
        weights=(128, 128, 128),
        faults=only(every=0.5, upgrade=3.0, singly=True, durable=durable),
        strict=True,
        must_succeed=True,
        settings=("resp.databases=1", "cluster.forward_timeout=2", f"cluster.max_feature_level={LOWEST_LEVEL}"),
    )


def long_work(seed: int) -> ClusterScenario:
    """Slow commands, long scripts and large transactions, whose primary is cut off, stopped or killed."""
    rng = random.Random(seed)
    settings = ("resp.databases=1", "resp.debug_command=yes", f"replication.repair_interval={rng.choice((2, 8))}")
    level = rng.choice((QUORUM, ASYNC))
    return ClusterScenario(weights=(128, 128, 128), faults=only(), level=level, settings=settings, long_work=True)


def waits(seed: int) -> ClusterScenario:
    """Clients of nodes and proxies send WAIT, while links are slow, clocks step, and one node at a time fails."""
    rng = random.Random(seed)
    kinds = ("crash", "nap", "sleep", "isolate", "reset", "weigh", *SERVING_FAULT_KINDS)
    weights = {kind: 0.0 if rng.random() < 0.4 else 1.0 for kind in kinds}
    return ClusterScenario(
        weights=(128,) * rng.choice((3, 3, 4)),
        faults=only(every=rng.choice((1.5, 4.0)), singly=True, durable=rng.choice((0.0, 1.0)), **weights),
        settings=("resp.databases=1", f"cluster.sharding={rng.choice(('on', 'off'))}"),
        level=ASYNC,  # the only one in which WAIT counts the copies of writes
        think=0.3,
        proxies=1,
        waits=True,
    )


def incidents(seed: int) -> ClusterScenario:
    """Each of the incidents once, in a random order, on three nodes and a proxy."""
    rng = random.Random(seed)
    settings = ("resp.databases=1", f"cluster.forward_timeout={rng.choice((2, 5))}")
    order = tuple(rng.sample(INCIDENTS, len(INCIDENTS)))
    return ClusterScenario(weights=(128, 128, 128), faults=only(), settings=settings, proxies=1, incidents=order)


def deaths(seed: int) -> ClusterScenario:
    """Nodes are killed, with or without their records, and some stay down for a long time."""
    rng = random.Random(seed)
    faults = only(
        every=rng.choice((1.5, 4.0)),
        crash=3.0,
        doom=1.0,
        nap=0.5,
        durable=rng.choice((0.0, 0.5, 1.0)),
        **(MOVES if rng.random() < 0.5 else {}),
    )
    return ClusterScenario(
        weights=_weights(rng), faults=faults, settings=_settings(rng), flushes=rng.choice((0.0, 0.02)), counts=False
    )


def absences(seed: int) -> ClusterScenario:
    """Nodes stay down until they are replaced and tombstones have expired, then return with their old data.

    This takes at least two minutes of virtual time.
    """
    faults = only(every=random.Random(seed).choice((10.0, 20.0)), doom=1.0, durable=1.0, away=(8.0, 11.0))
    return ClusterScenario(
        weights=(128, 128, 128, 128),
        faults=faults,
        settings=("resp.databases=1", f"raft.out_after={_OUT_SECONDS:g}", "replication.repair_interval=4"),
        clients=2,
        think=0.6,
        reads=0.2,
        deletes=0.5,
        ttl=0.0,
        counts=False,
    )


def partitions(seed: int) -> ClusterScenario:
    """Nodes are partitioned or paused, briefly or for long, and each side continues."""
    rng = random.Random(seed)
    skew = rng.choice((0.0, 10.0))
    faults = only(
        every=rng.choice((1.5, 4.0)),
        isolate=2.0,
        split=1.0,
        reset=2.0,
        sleep=1.0,
        lag=0.5,
        jump=0.5 if skew else 0.0,
        skew=skew,
        **(MOVES if rng.random() < 0.5 else {}),
    )
    return ClusterScenario(
        weights=_weights(rng),
        faults=faults,
        settings=_settings(rng),
        skew=skew,
        flushes=rng.choice((0.0, 0.02)),
        checks_reads=False,
        counts=False,
    )


def mixed(seed: int) -> ClusterScenario:
    """All kinds of faults. Each run omits some kinds, so that the others occur more often (swarm testing)."""
    rng = random.Random(seed)
    skew = rng.choice((0.0, 10.0))
    # An unsharded store discards the unreplicated writes of a replaced primary, which the final check would take for a loss.
    omitted = ("switch", "double", "upgrade", "blackout", *SERVING_FAULT_KINDS)
    kinds = [kind for kind in CLUSTER_FAULT_KINDS if kind not in omitted]
    weights: dict[str, Any] = {kind: 0.0 if rng.random() < 0.4 else 1.0 for kind in kinds}
    faults = ClusterFaults(every=rng.choice((1.0, 3.0)), skew=skew, durable=rng.choice((0.0, 0.5, 1.0)), **weights)
    return ClusterScenario(
        weights=_weights(rng),
        faults=faults,
        settings=_settings(rng),
        skew=skew,
        flushes=rng.choice((0.0, 0.02)),
        checks_reads=False,
        counts=False,
    )


def only(**given: Any) -> ClusterFaults:
    """Return a `ClusterFaults` with only the given kinds enabled. Its other fields may be passed too."""
    return ClusterFaults(**dict.fromkeys(CLUSTER_FAULT_KINDS, 0.0) | given)


def _weights(rng: random.Random) -> tuple[int, ...]:
    return tuple(rng.choice((64, 128, 128)) for _ in range(rng.choice((3, 4, 5))))


def _settings(rng: random.Random) -> tuple[str, ...]:
    """Return settings that make a node reach its limits."""
    return (
        "resp.databases=1",
        "cluster.forward_timeout=3",
        f"raft.out_after={_OUT_SECONDS:g}",
        f"replication.replicas={rng.choice((2, 3, 3))}",
        f"replication.repair_interval={rng.choice((2, 8))}",
        f"replication.outbox={rng.choice((8, 1000, 1000))}",
        f"replication.window={rng.choice((1, 200))}",
    )
