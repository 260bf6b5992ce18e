"""The parameters of a run."""

from dataclasses import dataclass, fields
from enum import StrEnum
from typing import Any, Final

from hypercache.cluster_state.state import Level
from hypercache.releases import LOWEST_LEVEL

MAXMEMORY_BYTES: Final = 800_000
SMALL_MAXMEMORY_BYTES: Final = 600_000


class Memory(StrEnum):
    """The memory mode of the nodes."""

    UNLIMITED = "unlimited"
    EVICTING = "evicting"
    """Full, and keys with a TTL are evicted."""
    REFUSING = "refusing"
    """Full during the first faults, without eviction."""


@dataclass(frozen=True)
class StoreSpec:
    """One incarnation of a store."""

    name: str
    level: Level = Level.QUORUM
    replicas: int = 3
    sharding: str = "on"
    is_resharded: bool = False  # whether the operator may change `sharding`
    is_switched: bool = False  # whether the operator may change `level` between ``quorum`` and ``async``
    has_resolver: bool = False
    workloads: tuple[str, ...] = ()  # their class names
    incarnation: int = 0

    @property
    def is_async(self) -> bool:
        """Whether its consistency level is ``async``."""
        return self.level is Level.ASYNC

    @property
    def is_on_ring(self) -> bool:
        """Whether the ring places its slots, as it does unless the level is ``raft``."""
        return self.level is not Level.RAFT

    @property
    def is_unsharded(self) -> bool:
        """Whether it is on the ring, and has one primary throughout the run."""
        return self.is_on_ring and self.sharding == "off" and not self.is_resharded

    def __str__(self) -> str:
        return f"{self.name} ({_differences(self, 'name')})"


@dataclass(frozen=True)
class Step:
    """A planned fault or operator action. It does not depend on the other steps, so that any of them can be left out."""

    number: int
    kind: str  # its class name
    at: float  # seconds after the start of the workloads
    seconds: float = 0.0  # its duration
    node: int = 0  # selects the node, modulo the number of nodes
    aim: str = ""  # if set, it waits for the first such transition after `at`

    def __str__(self) -> str:
        moment = f"at the first '{self.aim}' after" if self.aim else "at"
        return f"{self.number}: {self.kind} {moment} {self.at:.2f} s"


@dataclass(frozen=True, kw_only=True)
class SwarmScenario:
    """Everything that a seed draws before the run."""

    nodes: int = 3
    proxies: int = 0
    replicas: int = 3  # of the numbered databases
    persistence: str = "none"
    fsync: str = "everysec"
    memory: Memory = Memory.UNLIMITED
    has_small_node: bool = False  # whether node 2 has `SMALL_MAXMEMORY_BYTES`
    has_small_outbox: bool = False
    has_few_tombstones: bool = False
    has_index: bool = False  # of the default store
    has_standby: bool = False
    is_held: bool = False  # whether the cluster starts at `LOWEST_LEVEL`, which has no ``quorum`` stores
    is_planned: bool = False  # whether all steps are planned changes, which clients must not notice
    has_subscribers: bool = False  # of keyspace events
    out_after: int = 0  # ``raft.out_after``; 0 for a time longer than the run
    skew: float = 0.0  # the maximum difference between two clocks, in seconds
    stores: tuple[StoreSpec, ...] = ()
    steps: tuple[Step, ...] = ()

    @property
    def has_tier(self) -> bool:
        """Whether there are storage nodes."""
        return self.persistence == "storage"

    @property
    def levels(self) -> list[Level]:
        """The levels that a new store can have."""
        return [each for each in Level if not (self.is_held and each is Level.QUORUM)]

    def settings(self) -> list[str]:
        """Return the settings of all nodes. The files are small, so that segments, snapshots and compactions are frequent."""
        settings = [
            "resp.databases=4",
            "resp.debug_command=yes",
            "cluster.forward_timeout=2",
            "cluster.reconnect_max=0.5",
            "cluster.vnodes=64",
            f"replication.replicas={self.replicas}",
            "replication.last_copy_wait=5",
            f"raft.out_after={self.out_after or 600}",
            "raft.segment=16384",
            "raft.snapshot_after=4096",
            "raft.keep=50",
            f"persistence.mode={self.persistence}",
            f"persistence.fsync={self.fsync}",
            "persistence.segment=32768",
            "persistence.rewrite_after=16384",
            'persistence.snapshot_after=["4 1"]',
        ]
        optional = {
            f"memory.maxmemory={MAXMEMORY_BYTES}": self.memory is not Memory.UNLIMITED,
            "memory.policy=volatile-lru": self.memory is Memory.EVICTING,
            "resp.notify_keyspace_events=KA": self.has_subscribers,
            "replication.outbox=12": self.has_small_outbox,
            "replication.tombstones_max=2": self.has_few_tombstones,
            "remote.listen=127.0.0.1:7381": self.has_standby,
            f"cluster.max_feature_level={LOWEST_LEVEL}": self.is_held,
        }
        return settings + [setting for setting, applies in optional.items() if applies]

    def standby_settings(self) -> list[str]:
        """Return the settings of the standby's one node. It has the same memory limit if each source node holds all keys."""
        nodes = self.nodes + sum(each.kind == "Join" for each in self.steps)
        holds_all = all(each.replicas >= nodes for each in self.stores)
        return [each for each in self.settings() if holds_all or not each.startswith("memory.maxmemory")]

    def __str__(self) -> str:
        cluster = f"cluster: {self.nodes} nodes ({_differences(self, 'nodes', 'stores', 'steps')})"
        return "\n".join((cluster, *(f"store: {each}" for each in self.stores)))


def _differences(parameters: Any, *omitted: str) -> str:
    """Describe the fields that differ from their defaults."""
    values = ((each, getattr(parameters, each.name)) for each in fields(parameters) if each.name not in omitted)
    return ", ".join(f"{each.name}={value}" for each, value in values if value != each.default)
