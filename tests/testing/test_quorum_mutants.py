"""The quorum simulator finds every mutant within a limited number of runs."""

from __future__ import annotations

import pytest

from hypercache.testing.quorum import simulation
from hypercache.testing.quorum.simulation import simulate_data

from .quorum_mutants import MUTANTS

pytestmark = pytest.mark.trial

# The rarest mutants show in 1 run of 100.
RUNS = 500
SCENARIOS = {
    simulation.failovers: (
        "answers_writes_before_a_majority_has_them",
        "answers_reads_of_what_no_majority_has",
        "one_other_node_is_a_majority",
        "counts_who_is_not_level",
        "serves_before_a_majority_is_level",
        "levels_with_one_replica",
        "takes_nothing_over",
        "takes_back_a_write_that_found_no_majority",
        "a_refused_group_counts_as_stored",
        "listens_to_former_primaries",
        "answers_by_a_version_of_the_ring_that_it_has_not_applied",
        "the_latest_stamp_of_any_replica_wins",
        "what_is_older_here_does_not_yield",
        "replicas_expire_alone",
        "hides_what_has_expired_before_that_is_acknowledged",
    ),
    simulation.leases: (
        "does_not_wait_for_leases",
        "a_lease_runs_from_its_answer",
        "a_lease_never_ends",
        "grants_to_who_lacks_a_view",
        "grants_without_a_round",
        "anybody_confirms_that_the_lease_is_over",
    ),
    simulation.plans: (
        "planned_nodes_never_count",
        "is_ready_before_planned_nodes_have_all",
        "a_plan_is_active_without_a_level_majority",
        "a_plan_becomes_active_by_the_word_of_a_former_view",
    ),
    simulation.forgetting: ("counts_who_has_forgotten", "takes_part_before_its_start_is_known"),
    simulation.emptying: (
        "who_was_away_takes_what_it_finds_for_the_store_that_began_anew",
        "deletions_outlast_the_store_that_they_were_made_in",
    ),
    simulation.outages: ("acknowledges_before_the_disk_has_it", "a_primary_counts_itself_before_its_disk_has_it"),
}
CHOSEN = {name: scenario for scenario, names in SCENARIOS.items() for name in names}


def runs_until_found(name: str) -> int:
    """Return the number of runs needed to find a mutant, or 0 if it is not found."""
    return MUTANTS.runs_until_found(name, RUNS, lambda seed: simulate_data(seed, scenario=CHOSEN[name](seed)))


def test_every_mutant_has_a_scenario() -> None:
    assert set(CHOSEN) == set(MUTANTS)
    assert len(MUTANTS) >= 25


@pytest.mark.parametrize("name", list(MUTANTS))
def test_mutant_is_found(name: str) -> None:
    assert runs_until_found(name)


@pytest.mark.parametrize("scenario", list(SCENARIOS))
def test_without_a_bug_the_same_runs_find_nothing(scenario: simulation.DataScenarioMaker) -> None:
    for seed in range(20):
        simulate_data(seed, scenario=scenario(seed))
