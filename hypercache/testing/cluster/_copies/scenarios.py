"""The parameters of a run. A seed draws each of them independently, whatever the release under test supports."""

import random
from enum import StrEnum
from typing import Final

import msgspec

from hypercache.store import DEFAULT_STORE

TYPES: Final = ("string", "list", "set", "hash", "zset", "stream")
JOINS_MAX_COUNT: Final = 2

_SIZES: Final = {2: 6, 3: 52, 4: 18, 5: 15, 6: 3, 7: 3, 8: 1, 9: 2}
"""The weight of each cluster size. A run costs about the square of the size."""

_FAULTS: Final = {"crash": 2.0, "stop": 1.0, "sleep": 1.0, "isolate": 1.0, "cut_off": 3.0, "flap": 2.0, "reset": 0.5, "slow": 0.7}
_MOVES: Final = {"join": 0.7, "leave": 0.7, "weigh": 0.5}
_WIDE_FAULTS: Final = {"split": 1.5, "blackout": 0.3, "lag": 0.5, "depose": 0.5}
_SICK_REMAINDERS: Final = (3, 6)


class Mode(StrEnum):
    """The sharding mode of the store."""

    ON = "on"
    OFF = "off"


class CopiesScenario(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a run."""

    # The cluster
    nodes: int = 3
    node_ids: tuple[int, ...] = ()  # of the founders and of the nodes that join; empty for 1, 2, ...
    zones: int = 0
    skew: float = 0.0  # maximum clock error in seconds
    source_nodes: int = 0  # if not 0, the cluster begins as the standby of one with so many nodes, and is promoted by force
    # The store
    store: str = DEFAULT_STORE
    replicas: int = 3
    default_replicas: int = 3  # differs from `replicas` only for a named store
    mode: Mode = Mode.ON
    has_log: bool = False  # whether a node's records usually survive a restart
    has_tier: bool = False
    repair_interval: int = 10
    window: int = 200
    outbox: int = 0  # ``replication.outbox``, so small that it overflows; 0 for the default
    out_after: int = 0  # ``raft.out_after``, so short that a failed node loses its slots; 0 for the default
    # The keys
    types: tuple[str, ...] = TYPES
    groups: int = 3  # how many groups of keys are written at a time
    group_transactions: int = 30  # the mean per group. With few, some keys are not overwritten after a fault
    has_plain_names: bool = False  # whether a group has the key ``k`` besides ``{k}`` and ``{k}x``
    large: float = 0.0  # the share of the keys that are replicated as deltas
    removals: tuple[str, ...] = ()  # how transactions remove data: "delete", "expire" and "expire fields"
    has_expired_events: bool = False
    eviction: str = ""  # the eviction policy; empty for no memory limit
    # The faults
    faults: dict[str, float] = {}  # the weight of each method of `CopiesNemesis`
    every: float = 1.0  # mean seconds between faults
    singly: bool = True  # whether a node fails only while all others are in sync
    older_files: float = 0.0  # the probability that a node with a log restarts from older files

    def __str__(self) -> str:
        return ", ".join(f"{name}={value}" for name, value in msgspec.structs.asdict(self).items() if value)


def copies_scenario_of(seed: int) -> CopiesScenario:
    """Return the scenario for a seed. In two of ten, disks fail."""
    rng = random.Random(f"copies {seed}")

    def with_probability(probability: float) -> bool:
        return rng.random() < probability

    singly = with_probability(0.5)
    nodes = rng.choices(list(_SIZES), list(_SIZES.values()))[0]
    replicas = rng.choice((1, 2, 2, 2, 3, 3, 3, 3, 3, 3))
    is_named = with_probability(0.3)
    mode = rng.choice([Mode.ON, Mode.OFF, Mode.ON, *([Mode.OFF] * 2 if nodes <= replicas else [])])
    backing = rng.choices(("none", "tier", "source"), (7, 1.5, 1.5))[0]
    kinds = _FAULTS | (_MOVES if with_probability(0.3) else {}) | ({} if singly else _WIDE_FAULTS)
    faults = {kind: weight for kind, weight in kinds.items() if with_probability(0.6)}
    if not faults.keys() & {"crash", "cut_off", "flap"}:
        faults[rng.choice(("crash", "cut_off", "flap"))] = 2.0
    if with_probability(0.25):
        faults["age"] = 1.5
    if seed % 10 in _SICK_REMAINDERS:
        faults["sick_disk"] = 4.0
    node_ids = tuple(rng.getrandbits(64) for _ in range(nodes + JOINS_MAX_COUNT))
    cluster = CopiesScenario(
        nodes=nodes,
        node_ids=node_ids if with_probability(0.5) else (),
        zones=rng.choice((0, 0, 0, 2, 3)),
        skew=rng.choice((0.0, 0.0, 0.05, 2.0)),
        source_nodes=rng.choice((1, 1, 3)) if backing == "source" else 0,
        store="named" if is_named else DEFAULT_STORE,
        replicas=replicas,
        default_replicas=rng.choice((1, 2, 3)) if is_named else replicas,
        mode=mode,
    )
    # An unused number. Without it, the seeds that tests pin would draw other scenarios.
    rng.randrange(4)
    return msgspec.structs.replace(
        cluster,
        has_log=with_probability(0.6),
        has_tier=backing == "tier",
        repair_interval=rng.choice((2, 10)),
        window=rng.choice((2, 200, 200)),
        types=rng.choice((TYPES, TYPES, (rng.choice(TYPES),))),
        has_plain_names=with_probability(0.5),
        large=rng.choice((0.0, 0.3)),
        removals=tuple(kind for kind in ("delete", "expire", "expire fields") if with_probability(0.5)),
        has_expired_events=with_probability(0.5),
        eviction=rng.choice(("volatile-lru", "volatile-random")) if with_probability(0.12) else "",
        faults=faults,
        every=rng.choice((0.5, 1.0) if singly else (1.0, 2.5)),
        singly=singly,
        older_files=rng.choice((0.0, 0.4)),
        groups=rng.choice((3, 10, 20)),
        group_transactions=rng.choice((6, 12, 30)),
        outbox=8 if with_probability(0.15) else 0,
        out_after=3 if with_probability(0.15) else 0,
    )
