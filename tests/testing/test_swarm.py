"""The swarm simulation: what seeds draw, determinism, planted bugs and the shrinker."""

import json
from itertools import product
from typing import Any

import pytest

from hypercache.cluster_state.state import Level
from hypercache.testing._swarm.draw import swarm_scenario_of
from hypercache.testing._swarm.faults.nemesis import FAULTS
from hypercache.testing._swarm.faults.transitions import Transition
from hypercache.testing._swarm.load import WORKLOADS
from hypercache.testing._swarm.scenario import Memory
from hypercache.testing._swarm.shrink import fewest
from hypercache.testing._swarm.simulation import SWARM_SECONDS
from hypercache.testing.command import main

from .subprocesses import run_module


@pytest.mark.medium
def test_seeds_combine_each_fault_with_each_workload_and_level() -> None:
    scenarios = [swarm_scenario_of(seed, SWARM_SECONDS) for seed in range(3000)]
    pairs = [(step.kind, store) for each in scenarios for step in each.steps for store in each.stores]
    # A storage tier refuses SWAPDB and indexes.
    possible = set(product(FAULTS, WORKLOADS)) - {("StorageFailure", "Swaps"), ("StorageFailure", "Documents")}
    # A clock step would change the lifetime of its keys.
    possible.remove(("ClockStep", "Expiring"))
    assert {(kind, name) for kind, store in pairs for name in store.workloads} == possible
    # A held feature level has no quorum stores.
    assert {(kind, store.level) for kind, store in pairs} == set(product(FAULTS, Level)) - {("RaiseLevel", Level.QUORUM)}
    assert {(each.nodes, store.level, store.sharding) for each in scenarios for store in each.stores if store.is_on_ring} == set(
        product((2, 3, 4, 5), (Level.QUORUM, Level.ASYNC), ("on", "off"))
    )
    assert {(step.aim, each.memory) for each in scenarios for step in each.steps if step.aim} == set(product(Transition, Memory))


@pytest.mark.parametrize("needed", [(), (0,), (1, 4), (0, 1, 2, 3, 4)])
def test_the_shrinker_keeps_only_the_needed_steps(needed: tuple[int, ...]) -> None:
    assert fewest(range(5), set(needed).issubset) == needed


def test_the_shrinker_tries_a_step_again_after_another_has_gone() -> None:
    assert fewest("abc", lambda steps: "".join(steps) in ("bc", "b")) == ("b",)


@pytest.mark.parametrize("arguments", [["--steps=1"], ["--standby", "--no-shrink"], ["--swarm", "--steps=one"]])
def test_invalid_options_are_refused(arguments: list[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(arguments)


@pytest.mark.deterministic
def test_runs_are_equal_in_every_process() -> None:
    arguments = ("hypercache.testing", "--swarm", "--seed", "1", "--seconds", "8", "--trace")
    # The events must be equal even if the seed finds a violation.
    first, second = (run_module(*arguments, hash_seed=each, may_fail=True) for each in "12")
    assert " begins: " in first
    assert first == second


@pytest.mark.deterministic
def test_small_scenarios_pass_unless_a_bug_is_planted() -> None:
    """One process runs them all, because its start costs more than a scenario."""
    results: dict[str, Any] = json.loads(run_module("tests.testing.swarm_runs"))
    for tally in results.pop("tallies"):
        assert int(tally.split()[0]) > 40
        assert tally.endswith(" 0.0 % excusable")
    assert set(results.pop("transitions")) == set(Transition)
    assert "a planned change fails a request" in results.pop("unplanned")
    assert {without for _, without in results.values()} == {""}
    assert "lost (Appends, quorum)" in results["the_log_gets_no_changes"][0]
    assert "--swarm --steps=1 --seed" in results["the_log_gets_no_changes"][0]
    assert "(Counter, raft)" in results["raft_reads_need_no_majority"][0]
    assert "the majority does not serve (quorum)" in results["the_leader_ignores_suspicions"][0]
    assert "a copy in sync lacks a write" in results["a_reply_does_not_wait_for_the_commit"][0]
    assert "a copy in sync lacks a write" in results["one_ack_commits_a_write"][0]
    assert "in sync too early" in results["a_replica_is_marked_without_joining"][0]
    assert "torn (Transfers, quorum)" in results["a_closed_epoch_takes_units"][0]
    assert "a copy in sync lacks a write" in results["a_primary_drops_a_replica_by_itself"][0]
    assert "a copy in sync lacks a write" in results["a_returning_node_keeps_its_own_versions"][0]
    assert "a copy in sync lacks a write" in results["a_successor_overwrites_no_tail"][0]
    assert "(Appends, async)" in results["a_lease_never_ends"][0]
    assert "WAIT counts too many" in results["wait_asks_no_replica"][0]
    assert "an event without a write" in results["events_wait_for_no_commit"][0]
    assert "the tier differs" in results["the_tier_drops_writes"][0]
    assert "too few copies" in results["a_slot_is_served_with_too_few_replicas"][0]
    assert "lost (Appends, quorum)" in results["a_slot_waits_for_no_holder"][0]


def events_of(seed: int) -> str:
    return run_module("tests.testing.swarm_regressions", str(seed))


@pytest.mark.deterministic
def test_an_emptied_node_serves_no_slot_from_the_log_that_it_replays() -> None:
    events = events_of(25)
    assert "begins: LostDirectory" in events


@pytest.mark.deterministic
def test_an_emptied_node_takes_no_history_from_the_log_that_it_replays() -> None:
    events = events_of(558)
    assert "begins: LostDirectory, node 1" in events


@pytest.mark.deterministic
def test_a_reply_right_after_a_change_to_async_is_not_checked_as_a_quorum_reply() -> None:
    assert "LEVEL async: b'OK'" in events_of(1032)


@pytest.mark.deterministic
def test_a_new_leader_does_not_repeat_the_keyspace_events_of_a_raft_store() -> None:
    assert "leads in term 2" in events_of(1225)


@pytest.mark.deterministic
def test_a_node_that_is_in_sync_without_a_waiting_slot_has_no_copy_of_it() -> None:
    assert "the last complete copy is destroyed" in events_of(1265).partition("begins: LastCopy")[2]


@pytest.mark.deterministic
def test_a_deletion_that_is_refused_later_does_not_explain_an_empty_copy() -> None:
    events = events_of(2479)
    assert "[g9] the last complete copy is destroyed; 0 writes remain" in events


@pytest.mark.deterministic
def test_a_write_may_lose_its_last_copy_while_its_reply_is_in_transit() -> None:
    assert "[g34] the last complete copy is destroyed" in events_of(2610)


@pytest.mark.deterministic
def test_the_removal_of_an_awaited_holder_destroys_its_copies() -> None:
    assert "the last complete copy is destroyed" in events_of(2732).partition("begins: Remove")[2]


@pytest.mark.deterministic
def test_a_complete_log_wins_against_a_shorter_one_with_a_later_clock() -> None:
    assert "the last complete copy is destroyed" not in events_of(5132).partition("begins: PowerLoss")[2]


@pytest.mark.deterministic
def test_a_late_reply_of_an_awaited_holder_needs_no_other_copy() -> None:
    assert "waits for n2" in events_of(2736)


@pytest.mark.deterministic
def test_a_node_catches_up_although_it_has_more_stale_deletions_than_the_replicas_have_tombstones() -> None:
    events = events_of(131888)
    assert "node n5 (5) is in sync (boot 3)" in events


@pytest.mark.deterministic
def test_a_successor_waits_until_a_new_leader_has_marked_its_predecessor_down() -> None:
    events = events_of(132007)
    assert "plan ended: node 4" in events
    assert "cannot take over the slots" not in events


@pytest.mark.deterministic
def test_a_quorum_store_survives_a_failure_right_after_a_plan_has_added_a_replica() -> None:
    events = events_of(132305)
    assert "rebalancing started: n2 joins" in events


@pytest.mark.deterministic
def test_a_store_that_was_just_sharded_resumes_its_handover_after_a_partition() -> None:
    events = events_of(133034)
    assert "store default is sharded" in events
    assert "log 3: this node serves slots of store default" not in events.partition("begins: Split")[2]


@pytest.mark.deterministic
def test_the_expiry_of_a_discarded_write_does_not_keep_the_earlier_value_out() -> None:
    events = events_of(77070)
    assert "node n2 (2) is in sync" in events.partition("begins: CutOff, node 2")[2]


@pytest.mark.deterministic
def test_a_minoritys_flush_is_discarded_with_a_tier_and_a_held_feature_level() -> None:
    events = events_of(133643)
    assert "flush <33> at node 2" in events.partition("begins: CutOff, node 2")[2]
