"""The cluster simulator: invariants hold for many seeds, and mutants are found.

The runs use subprocesses, whose nodes have few slots.
"""

import json

import pytest

from hypercache.resp.execution._limits import BLOCKED_SLICE_SECONDS
from hypercache.slots import slot_of
from hypercache.testing.cluster.clients import ClusterLoad
from hypercache.testing.cluster.faults import CLUSTER_FAULT_KINDS, ClusterFaults
from hypercache.testing.cluster.keys import Write, WrittenKey
from hypercache.testing.cluster.observed_data import ObservedData
from hypercache.testing.cluster.scenarios import cluster_scenario_of, deaths
from hypercache.testing.cluster.serving.incidents import INCIDENTS
from tests.harness.simulated import SimulatedCluster

from .cluster_mutants import MUTANTS
from .subprocesses import run_module

SEEDS = 2
SEEDS_LONG = 5_000


@pytest.mark.slow
def test_invariants_hold_for_many_seeds() -> None:
    output = run_module("hypercache.testing", "--cluster", "--seeds", f"0-{SEEDS - 1}", "--seconds", "15", "--jobs", "1")
    assert output.startswith(f"{SEEDS} runs, ")


@pytest.mark.deterministic
@pytest.mark.parametrize("seed", [5, 6, 20], ids=["switches", "transfers", "transfers with a one-way partition"])
def test_invariants_hold_for_unsharded_stores(seed: int) -> None:
    run_module("hypercache.testing", "--cluster", "--seed", str(seed), "--seconds", "15")


@pytest.mark.deterministic
@pytest.mark.parametrize("seed", [13, 27, 41])
def test_invariants_hold_through_two_faults_at_a_time(seed: int) -> None:
    run_module("hypercache.testing", "--cluster", "--seed", str(seed), "--seconds", "40")


@pytest.mark.deterministic
@pytest.mark.parametrize(("seed", "seconds"), [(7, 25), (10, 250)], ids=["rolling upgrade", "long work"])
def test_invariants_hold_through_graceful_stops(seed: int, seconds: int) -> None:
    run_module("hypercache.testing", "--cluster", "--seed", str(seed), "--seconds", str(seconds))


@pytest.mark.deterministic
@pytest.mark.parametrize("seed", [8, 22, 36, 50])
def test_wait_confirms_only_replicated_writes_and_ends_without_a_failure(seed: int) -> None:
    assert cluster_scenario_of(seed).waits
    run_module("hypercache.testing", "--cluster", "--seed", str(seed))


@pytest.mark.deterministic
@pytest.mark.parametrize("seed", [12, 26])
def test_guarantees_hold_in_all_incidents(seed: int) -> None:
    assert set(cluster_scenario_of(seed).incidents) == set(INCIDENTS)
    run_module("hypercache.testing", "--cluster", "--seed", str(seed))


@pytest.mark.deterministic
@pytest.mark.long
def test_invariants_hold_for_very_many_seeds() -> None:
    run_module("hypercache.testing", "--cluster", "--seeds", f"{SEEDS}-{SEEDS_LONG}")


@pytest.mark.slow
def test_runs_are_equal_in_every_process() -> None:
    arguments = ("hypercache.testing", "--cluster", "--seed", "3", "--seconds", "8", "--trace")
    assert run_module(*arguments, hash_seed="1") == run_module(*arguments, hash_seed="2")


@pytest.mark.deterministic
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_found(name: str) -> None:
    assert json.loads(run_module("tests.testing.cluster_runs", name))[name]


def test_every_kind_of_fault_has_a_weight() -> None:
    assert set(CLUSTER_FAULT_KINDS) <= set(ClusterFaults.__struct_fields__)


# The simulator's checks


@pytest.mark.medium
def test_restart_never_lowers_the_applied_index() -> None:
    host = SimulatedCluster(3).world.hosts[1]
    known = [host.applied]
    for _ in range(8):
        host.die()
        host.start()
        known.append(host.applied)
    assert known == sorted(known)


@pytest.mark.medium
def test_write_held_only_by_dead_nodes_may_be_lost() -> None:
    world = SimulatedCluster(3).world
    replicated, broken = [1], []
    load = ClusterLoad(world, deaths(1), broken.append, lambda _: replicated[0])
    for key in load.keys:
        key.begin(Write(world.clock.seconds()))
    load.read_all(lambda: None)
    replicated[0] = 0  # the replicas died before the reply arrived
    world.clock.advance(1.0)
    assert broken == []
    replicated[0] = 1
    load.read_all(lambda: None)
    world.clock.advance(1.0)
    assert "is gone" in broken[0]


@pytest.mark.medium
def test_copy_on_a_node_that_gave_up_the_slot_does_not_count() -> None:
    cluster = SimulatedCluster(3)
    world = cluster.world
    observed = ObservedData(world, [b"key"])
    assert cluster.ask_and_run(1, b"SET", b"key", b"1") == b"OK"
    observed.observe()
    assert observed.replicated(b"key") == 1
    assert cluster.ask_and_run(2, b"HYPERCACHE.NODE", b"DRAIN", b"1") == b"OK"
    cluster.run(3.0)
    assert len(world.log.state.ring) == 2
    assert observed.replicated(b"key") == 1
    for number in (2, 3):
        world.hosts[number].die()
    assert observed.replicated(b"key") == 0


def test_expire_may_apply_to_the_write_before_a_failed_one() -> None:
    key = WrittenKey(b"key", [], 0.5)
    key.end(key.begin(Write(0.0, expires_from=8.0, expires_until=8.0)), 0.0)
    key.begin(Write(1.0, deletes=True))
    assert key.violation(1, 1, 10.0, 10.0)
    key.expire(1, 12.0)
    assert not key.violation(1, 1, 10.0, 10.0)


@pytest.mark.parametrize(("wiped", "may_return"), [((1, 2), True), ((1,), False)])
def test_flushed_value_may_return_only_if_all_nodes_that_had_the_flush_lost_their_records(wiped, may_return) -> None:
    world = SimulatedCluster(3).world
    world.hosts[3].die(durable=True)
    world.clock.advance(5)
    load = ClusterLoad(world, deaths(1), pytest.fail, lambda _: 0)
    key = load.keys[0]
    key.end(key.begin(Write(0.0)), 0.0)
    load._flush(lambda: None)
    world.clock.advance(1)
    for number in (1, 2):
        world.hosts[number].die(durable=number not in wiped)
    now = world.clock.seconds()
    assert key.violation(1, 0, now, now) == ("" if may_return else "b'0:0' stands at 1, which was flushed")


@pytest.mark.medium
def test_first_run_of_a_process_equals_its_repetition() -> None:
    first, second = run_module("tests.testing.repeated_run", "10246626013").splitlines()
    assert first == second


# Regressions found by the simulator


@pytest.mark.medium
def test_sole_ring_member_keeps_tombstones_while_others_may_have_copies() -> None:
    cluster = SimulatedCluster(2, "replication.repair_interval=3600")
    assert cluster.ask_and_run(1, b"SET", b"key", b"old") == b"OK"
    assert cluster.ask_and_run(1, b"HYPERCACHE.NODE", b"DRAIN", b"2") == b"OK"
    cluster.run(3.0)
    assert len(cluster.world.log.state.ring) == 1
    assert cluster.ask_and_run(1, b"DEL", b"key") == 1
    assert cluster.ask_and_run(1, b"HYPERCACHE.NODE", b"WEIGHT", b"2", b"128") == b"OK"
    cluster.run(5.0)
    assert len(cluster.world.log.state.ring) == 2
    assert cluster.ask_and_run(1, b"GET", b"key") is None
    assert cluster.ask_and_run(2, b"GET", b"key") is None


@pytest.mark.medium
def test_node_that_returns_after_being_out_resurrects_no_deleted_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.replication.sync.deletion_horizon._SETTLE_MS", 4000)
    monkeypatch.setattr("hypercache.replication.sync.deletion_horizon.TOMBSTONE_SETTLE_SECONDS", 4.0)
    cluster = SimulatedCluster(3, "replication.repair_interval=3", "replication.replicas=2", "raft.out_after=4")
    world, keys = cluster.world, [b"key:%d" % number for number in range(12)]
    assert cluster.ask_and_run(1, b"MSET", *[part for key in keys for part in (key, b"old")]) == b"OK"
    world.hosts[3].die(durable=True)
    world.clock.advance(5.0)
    assert cluster.ask_and_run(1, b"DEL", *keys) == len(keys)
    world.clock.advance(12.0)
    assert len(world.log.state.ring) == 2
    world.hosts[3].start()
    world.clock.advance(8.0)
    assert len(world.log.state.ring) == 3
    assert cluster.ask_and_run(1, b"MGET", *keys) == [None] * len(keys)


@pytest.mark.medium
def test_blocked_client_is_woken_at_once_by_the_new_primary() -> None:
    cluster = SimulatedCluster(3)
    world = cluster.world
    assert world.hosts[2].node is not None
    ring = world.hosts[2].node.sharding.ring
    key = next(key for number in range(1000) if ring.view.primaries[slot_of(key := b"%d" % number)] == 1)
    waits = [cluster.send(number, b"BLPOP", key, b"0") for number in (2, 3)]
    assert cluster.ask_and_run(2, b"HYPERCACHE.NODE", b"DRAIN", b"1") == b"OK"
    cluster.run(0.5)
    assert ring.view.primaries[slot_of(key)] in (2, 3)
    cluster.send(3, b"RPUSH", key, b"v", b"v")
    cluster.run(0.1)
    # The periodic recheck would come later than this.
    assert BLOCKED_SLICE_SECONDS > 1.7
    assert waits == [[[key, b"v"]], [[key, b"v"]]]
