"""Scenarios for a cluster and its standby, derived from seeds."""

import random
from collections.abc import Callable
from typing import Any, Final

import msgspec

from hypercache.levels import ASYNC, QUORUM
from hypercache.testing.cluster.faults import MOVES, ClusterFaults
from hypercache.testing.cluster.standby import incidents, promotions
from hypercache.testing.cluster.standby.stage import Stage

type Incident = Callable[[Stage], None]

_NODE_FAULTS: Final = {"crash": 2.0, "upgrade": 1.0, "sleep": 1.0, "isolate": 2.0, "reset": 1.0, "lag": 0.5, "depose": 0.5}
_SIZES: Final = ((3, 3), (3, 5), (5, 3), (4, 3))
_SMALL_SIZES: Final = ((1, 1), (1, 3), (3, 1), (2, 3), (3, 2))
_ACCOUNTS: Final = ("in one slot", "across slots")
_PLANNED: Final = (
    promotions.planned_promotion,
    promotions.promotion_with_backlog,
    promotions.promotion_with_cut,
    promotions.promotion_with_failure,
    promotions.promotion_during_faults,
)
_FORCED: Final = (
    promotions.forced_after_outage,
    promotions.forced_in_partition,
    promotions.forced_with_late_node,
    promotions.forced_while_streaming,
    promotions.forced_after_standby_restart,
)
_FAILOVERS: Final = (
    incidents.discarded_writes,
    incidents.late_units,
    incidents.failover_with_backlog,
    incidents.replaced_primary,
    incidents.unreplicated_unit,
    incidents.standby_failover,
    incidents.unsharding,
    incidents.full_standby,
)


class StandbyScenario(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run. The random faults come first, and then the incidents."""

    sizes: tuple[int, int]  # the nodes of the first source and of its standby
    settings: tuple[str, ...] = ()  # overrides for both clusters, each ``section.key=value``
    level: str = ""  # the consistency level of the numbered databases; empty for the default
    ahead: float = 0.0  # the offset of the first standby's clocks, in seconds
    mixed: bool = False  # whether `hypercache.testing.cluster.standby.mixed_writes` runs
    flushes: float = 0.0  # probability that one of its writes is a flush
    accounts: str = ""  # if set, `hypercache.testing.cluster.standby.accounts` runs "in one slot" or "across slots"
    ledger: bool = False  # whether `hypercache.testing.cluster.standby.ledger` runs
    faults: tuple[ClusterFaults | None, ClusterFaults | None] = (None, None)  # within each cluster
    link_faults: float = 0.0  # mean seconds between faults of the link; 0 for none
    awaits_first_copy: bool = True  # whether faults and incidents begin only after it
    incidents: tuple[Incident, ...] = ()


def standby_scenario_of(seed: int) -> StandbyScenario:
    """Return the scenario for a seed."""
    makers = (all_types, transfers, planned, forced, failures, losses, failovers, overflows)
    return makers[seed % len(makers)](random.Random(seed))


def all_types(rng: random.Random) -> StandbyScenario:
    """Values of all types and flushes, while nodes fail, also several at a time, and slots move. Only the end result counts."""

    def faults(size: int) -> ClusterFaults:
        kinds = _some(rng, _NODE_FAULTS | MOVES | {"split": 1.0, "slow": 1.0, "switch": 1.0})
        return ClusterFaults(every=rng.choice((1.5, 4.0)), durable=rng.choice((0.0, 0.5, 1.0)), nodes_max=size + 1, **kinds)

    sizes = rng.choice(_SIZES)
    return StandbyScenario(
        sizes=sizes,
        settings=(f"replication.replicas={rng.choice((2, 3, 3))}", "raft.out_after=10"),
        ahead=rng.choice((-10.0, 0.0, 10.0)),
        mixed=True,
        flushes=rng.choice((0.0, 0.01)),
        faults=(faults(sizes[0]), faults(sizes[1])),
        link_faults=rng.choice((0.0, 3.0)),
        awaits_first_copy=rng.random() < 0.7,
    )


def transfers(rng: random.Random) -> StandbyScenario:
    """Transfers and the ledger, while one node of each cluster at a time fails, and slots move."""
    return StandbyScenario(
        sizes=rng.choice(_SIZES),
        ahead=rng.choice((-10.0, 0.0, 10.0)),
        accounts=rng.choice(_ACCOUNTS),
        ledger=True,
        faults=(_single_faults(rng), _single_faults(rng)),
        link_faults=rng.choice((0.0, 3.0)),
    )


def planned(rng: random.Random) -> StandbyScenario:
    """Planned promotions back and forth, most of them with a fault."""
    is_small = rng.random() < 0.25
    return StandbyScenario(
        sizes=rng.choice(_SMALL_SIZES if is_small else _SIZES),
        ahead=rng.choice((-10.0, 0.0, 10.0)),
        mixed=rng.random() < 0.3,
        accounts=rng.choice(("", *_ACCOUNTS)),
        ledger=True,
        incidents=tuple(rng.choices(_PLANNED[:3] if is_small else _PLANNED, k=4)),
    )


def forced(rng: random.Random) -> StandbyScenario:
    """Like `transfers`, with a forced promotion right after the faults, and two more promotions."""
    scenario = transfers(rng)
    later = rng.sample((*_FORCED, promotions.planned_promotion), 2)
    if rng.random() < 0.5:
        scenario = msgspec.structs.replace(scenario, faults=(None, None), link_faults=0.0, mixed=True)
    return msgspec.structs.replace(scenario, incidents=(rng.choice(_FORCED[:2]), *later))


def failures(rng: random.Random) -> StandbyScenario:
    """Failures of the link, of memory and of clocks, and changes of definitions."""
    kinds = (
        incidents.outage,
        incidents.full_standby,
        incidents.clock_skew,
        incidents.clock_correction,
        incidents.definitions,
        incidents.removal,
        incidents.swaps,
    )
    last = rng.choice(((), (incidents.source_evicts,), (incidents.long_outage,), (incidents.large_backlog,)))
    return StandbyScenario(sizes=rng.choice(_SIZES + _SMALL_SIZES), mixed=True, incidents=(*rng.sample(kinds, 3), *last))


def losses(rng: random.Random) -> StandbyScenario:
    """All nodes of a cluster restart, with or without their data. Promotions and flushes may come in between."""
    kinds = (incidents.empty_source, incidents.source_restart, incidents.standby_restart)
    if rng.random() < 0.5:
        steps = rng.choices((*kinds, *_FORCED, promotions.planned_promotion, promotions.forced_with_flush), k=5)
        return StandbyScenario(sizes=rng.choice(_SMALL_SIZES), ahead=rng.choice((-10.0, 10.0)), mixed=True, incidents=tuple(steps))
    return StandbyScenario(sizes=rng.choice(_SIZES + _SMALL_SIZES), mixed=True, incidents=tuple(rng.sample(kinds, 3)))


def failovers(rng: random.Random) -> StandbyScenario:
    """The failovers that random faults rarely produce."""
    return StandbyScenario(
        sizes=rng.choice(_SIZES),
        accounts=rng.choice(_ACCOUNTS),
        ledger=True,
        incidents=tuple(rng.sample(_FAILOVERS, 3)),
        level=rng.choice((QUORUM, ASYNC)),
    )


def overflows(rng: random.Random) -> StandbyScenario:
    """The link fails often, and the outboxes are too small. The standby may be promoted before it has caught up."""
    return StandbyScenario(
        sizes=rng.choice(_SIZES + _SMALL_SIZES),
        settings=(f"replication.outbox={rng.choice((8, 50))}",),
        mixed=True,
        ledger=True,
        link_faults=2.0,
        awaits_first_copy=rng.random() < 0.7,
        incidents=rng.choice(((), (promotions.forced_in_partition,), (promotions.planned_promotion,))),
    )


def _single_faults(rng: random.Random) -> ClusterFaults:
    kinds = _some(rng, _NODE_FAULTS | {"weigh": 1.0, "join": 0.5})
    return ClusterFaults(every=rng.choice((0.7, 2.0)), singly=True, durable=rng.choice((0.0, 1.0)), nodes_max=5, **kinds)


def _some(rng: random.Random, weights: dict[str, float]) -> dict[str, Any]:
    """Omit some kinds of faults, so that the others occur more often."""
    return {kind: weight for kind, weight in weights.items() if rng.random() < 0.6}
