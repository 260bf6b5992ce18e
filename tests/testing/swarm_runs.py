"""Script that runs small scenarios of the swarm simulation with few slots, and prints their results as JSON."""

import json
import sys
from dataclasses import replace
from math import inf
from typing import Any
from unittest.mock import patch

from twisted.internet.defer import succeed

import hypercache.testing.few_slots  # noqa: F401 - must precede any import that uses the slot count
from hypercache.changes.dispatcher import Changes
from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster.control.reconciler import Reconciler
from hypercache.cluster.serving.majority_contact import MajorityContact
from hypercache.cluster_state import elections
from hypercache.cluster_state.state import Level
from hypercache.persistence.stores.log import StoreLog
from hypercache.replication.commits import Committer
from hypercache.replication.stream.epochs import Epochs
from hypercache.replication.stream.replicator import RingReplicator
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.sync.job import SyncJob
from hypercache.resp.pubsub.held_messages import HeldMessages
from hypercache.resp.wait.service import WaitService
from hypercache.ring import View
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.testing._swarm.faults.nemesis import SwarmNemesis
from hypercache.testing._swarm.load import WORKLOADS
from hypercache.testing._swarm.scenario import Memory, Step, StoreSpec, SwarmScenario
from hypercache.testing._swarm.simulation import simulate_swarm
from hypercache.testing.cluster._storage import MemoryBackend
from hypercache.testing.sim._reports import SimulationError
from hypercache.testing.sim.seeds import prepare_process

from .planting import Mutants

MUTANTS = mutant = Mutants()

_SHARED = tuple(name for name, kind in WORKLOADS.items() if not kind.needs_own_store)
_LEVELS = (
    StoreSpec("default", workloads=_SHARED),
    *(StoreSpec(each, Level(each), workloads=_SHARED) for each in ("async", "raft")),
)
_FLUSHED = StoreSpec("db1", sharding="off", workloads=("Flushes",))
_SWAPPED = (replace(_FLUSHED, workloads=("Swaps",)), StoreSpec("db2", sharding="off"))
_PLAIN = SwarmScenario(stores=(StoreSpec("default", workloads=("Appends",)),))
# So many keys that a later write seldom hides a difference between copies.
_SPARSE = SwarmScenario(stores=(StoreSpec("default", workloads=("Appends",) * 12),))
_ASYNC = SwarmScenario(stores=(StoreSpec("default", Level.ASYNC, sharding="off", workloads=("Appends",)),))

WITHOUT_FAULTS = (
    SwarmScenario(proxies=1, persistence="log", has_standby=True, stores=(*_LEVELS, *_SWAPPED)),
    SwarmScenario(persistence="storage", memory=Memory.EVICTING, stores=(_LEVELS[0], _FLUSHED)),
)


@mutant
def the_log_gets_no_changes() -> list[Any]:
    add = Changes.add
    return [
        patch.object(Changes, "add", lambda self, each, **more: None if isinstance(each, StoreLog) else add(self, each, **more))
    ]


@mutant
def raft_reads_need_no_majority() -> list[Any]:
    return [patch.object(ControlPlane, "read", lambda self, **_: succeed(None))]


@mutant
def the_leader_ignores_suspicions() -> list[Any]:
    return [patch.object(Reconciler, "suspected", lambda *_: None)]


@mutant
def a_reply_does_not_wait_for_the_commit() -> list[Any]:
    return [patch("hypercache.replication.commits.QUORUM", "no level")]


@mutant
def one_ack_commits_a_write() -> list[Any]:
    def commit_position(self: Committer) -> int:
        last, acks = self._replicator.position.last, map(self._acknowledged, self.awaited)
        return max([last if each is None else each for each in acks] or [last])

    return [patch.object(Committer, "_commit_position", commit_position)]


@mutant
def a_replica_is_marked_without_joining() -> list[Any]:
    return [patch.object(CatchUp, "join", lambda self: self.is_complete)]


@mutant
def a_closed_epoch_takes_units() -> list[Any]:
    refusal = Epochs.refusal
    return [patch.object(Epochs, "refusal", lambda self, link, epoch: refusal(self, link, self._ring.view.version))]


@mutant
def a_primary_drops_a_replica_by_itself() -> list[Any]:
    acknowledged = Committer._acknowledged
    return [patch.object(Committer, "_acknowledged", lambda self, node: None if node in self.late else acknowledged(self, node))]


@mutant
def a_returning_node_keeps_its_own_versions() -> list[Any]:
    return [patch.object(SyncJob, "_drop"), patch("hypercache.replication.sync.anti_entropy.keys_of", lambda *_: [])]


@mutant
def a_successor_overwrites_no_tail() -> list[Any]:
    return [patch.object(RingReplicator, "overwrite")]


@mutant
def a_slot_is_served_with_too_few_replicas() -> list[Any]:
    return [patch.object(View, "short_of_replicas", lambda *_, **__: 0)]


@mutant
def a_slot_waits_for_no_holder() -> list[Any]:
    return [patch.object(elections, "_begin_waits", lambda *_: None)]


@mutant
def a_lease_never_ends() -> list[Any]:
    return [
        patch.object(Committer, "_renew", lambda self: setattr(self.commits, "lease_until", inf)),
        patch.object(MajorityContact, "until", lambda self, now: inf),
        patch.object(ShardingWiring, "suspects_changed"),
    ]


@mutant
def wait_asks_no_replica() -> list[Any]:
    return [patch.object(WaitService, "count_if_known", lambda *_: 2)]


@mutant
def events_wait_for_no_commit() -> list[Any]:
    return [patch.object(HeldMessages, "add", lambda self, commits, position, *message: self._channels.publish(*message))]


@mutant
def the_tier_drops_writes() -> list[Any]:
    return [patch.object(MemoryBackend, "_write")]


SCENARIOS = {
    "a_closed_epoch_takes_units": SwarmScenario(
        stores=(StoreSpec("default", workloads=("Transfers",) * 4),), steps=(Step(0, "CutOff", 0.5, 1.6),)
    ),
    "a_primary_drops_a_replica_by_itself": replace(_PLAIN, steps=(Step(0, "CutOff", 0.5, 2.5),)),
    "a_returning_node_keeps_its_own_versions": replace(_SPARSE, steps=(Step(0, "CutOff", 0.5, 2.5),)),
    "a_successor_overwrites_no_tail": replace(_SPARSE, steps=(Step(0, "PartialCut", 0.5, 2.5), Step(1, "Kill", 0.6, 3.0))),
    "events_wait_for_no_commit": replace(_PLAIN, has_subscribers=True, steps=(Step(0, "CutOff", 0.5, 5.0),)),
    "the_tier_drops_writes": replace(_PLAIN, persistence="storage"),
    "a_lease_never_ends": replace(_ASYNC, steps=(Step(0, "CutOff", 0.5, 5.0),)),
    "wait_asks_no_replica": replace(_ASYNC, steps=(Step(0, "CutOff", 0.5, 5.0),)),
    "a_reply_does_not_wait_for_the_commit": _PLAIN,
    "one_ack_commits_a_write": replace(_PLAIN, steps=(Step(0, "SlowLinks", 0.5, 5.0),)),
    "a_replica_is_marked_without_joining": replace(_PLAIN, steps=(Step(0, "SlowLinks", 0.5, 5.5), Step(1, "Kill", 0.6, 0.2))),
    "a_slot_is_served_with_too_few_replicas": replace(
        _PLAIN, nodes=5, steps=(Step(0, "Kill", 0.5, 5.0, 1), Step(1, "Kill", 0.5, 5.0, 2))
    ),
    "a_slot_waits_for_no_holder": replace(_PLAIN, steps=(Step(0, "LastCopy", 1.0, 4.5),)),
    "the_log_gets_no_changes": replace(_PLAIN, persistence="log", steps=(Step(0, "Reset", 1.0), Step(1, "Blackout", 5.0))),
    "raft_reads_need_no_majority": SwarmScenario(
        stores=(StoreSpec("raft", Level.RAFT, workloads=("Counter",)),), steps=(Step(0, "CutOff", 0.5, 5.0),)
    ),
    "the_leader_ignores_suspicions": SwarmScenario(
        stores=(StoreSpec("default", sharding="off", workloads=("Register",)),), steps=(Step(0, "Pause", 5.0, 100.0),)
    ),
}
_SHRUNK = "the_log_gets_no_changes"


def failure_of(seed: int, scenario: SwarmScenario, *, shrinks: bool = False) -> str:
    try:
        simulate_swarm(seed, 6.0, scenario, shrinks=shrinks)
    except SimulationError as error:
        return str(error)
    return ""


def with_and_without(name: str) -> tuple[str, str]:
    """Return the first failure with a mutant, and that of the same seed without it."""
    with MUTANTS[name]():
        failures = ((seed, failure_of(seed, SCENARIOS[name], shrinks=name == _SHRUNK)) for seed in range(10))
        seed, failure = next((each for each in failures if each[1]), (0, ""))
    return failure, failure_of(seed, SCENARIOS[name])


def transitions() -> list[str]:
    """Return the transitions that occur while one node restarts and another one joins."""
    reached: list[str] = []
    with patch.object(SwarmNemesis, "_reached", lambda self, name, node: self._is_active and reached.append(name)):
        failure_of(0, replace(_PLAIN, persistence="snapshot", steps=(Step(0, "Kill", 0.0, 2.0), Step(1, "Join", 4.0))))
    return reached


if __name__ == "__main__":
    prepare_process()
    results = {
        "tallies": [str(simulate_swarm(0, 5.0, each).tally) for each in WITHOUT_FAULTS],
        "unplanned": failure_of(0, replace(_PLAIN, is_planned=True, steps=(Step(0, "CutOff", 0.5, 5.0),))),
        "transitions": transitions(),
        **{name: with_and_without(name) for name in MUTANTS},
    }
    sys.stdout.write(json.dumps(results))
