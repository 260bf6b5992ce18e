"""Script that runs cluster mutants with few slots, and prints the number of runs needed to find each."""

from __future__ import annotations

import json
import sys
from functools import partial
from typing import Final

from msgspec.structs import replace

import hypercache.testing.few_slots  # noqa: F401 - must precede any import that uses the slot count
from hypercache.testing.cluster import scenarios
from hypercache.testing.cluster.simulation import simulate_cluster
from hypercache.testing.sim.seeds import discard_logs

from .cluster_mutants import MUTANTS


def episode(work: str, fault: str) -> scenarios.ClusterScenarioMaker:
    return lambda seed: replace(scenarios.long_work(seed), episodes=((work, fault),))


RUNS: Final = 8
FIRST_SEEDS: Final = {"a_new_primary_does_not_wait_for_the_old_one": 17}
"""Where the search starts, for mutants that only about one seed in six reveals."""
SCENARIOS: Final = {
    scenarios.moves: (
        "clock_ignores_received_stamps",
        "deletions_are_not_remembered",
        "dropped_slots_keep_their_records",
        "offline_members_miss_flushes",
        "a_deadline_counts_from_the_arrival",
    ),
    scenarios.hurries: (
        "a_new_primary_does_not_wait_for_the_old_one",
        "a_plan_ends_before_its_nodes_have_their_slots",
        "shares_are_counted_by_different_rings",
    ),
    scenarios.deaths: ("a_returned_node_is_primary_before_it_is_in_sync",),
    scenarios.partitions: ("missed_changes_are_never_repaired",),
    scenarios.double_faults: ("a_restarted_node_keeps_its_provisional_view",),
    scenarios.transfers: (
        "an_unsharded_store_is_served_slot_by_slot",
        "a_transaction_is_replicated_change_by_change",
        "stale_writes_are_merged_key_by_key",
    ),
    scenarios.upgrades: ("a_stop_does_not_hand_the_slots_over", "feature_gates_ignore_a_new_level"),
    episode("slow command", "none"): ("a_busy_node_is_taken_for_dead",),
    episode("slow command", "partition"): ("a_replaced_primary_acknowledges_a_slow_command",),
    episode("long script", "none"): ("a_forwarded_script_times_out",),
    episode("long script", "partition"): ("a_replaced_primary_acknowledges_a_long_script",),
    episode("large transaction", "stop"): ("a_stop_does_not_wait_for_large_changes",),
    episode("large transaction", "kill"): ("a_large_transaction_is_replicated_change_by_change",),
    episode("large transaction", "kill and restarts"): ("a_restart_forgets_the_failovers",),
}


def main() -> None:
    """Search for the mutants named on the command line."""
    chosen = {name: scenario for scenario, names in SCENARIOS.items() for name in names}
    found = {}
    for name in sys.argv[1:]:
        make = chosen[name]
        found[name] = MUTANTS.runs_until_found(name, RUNS, partial(_run, make, FIRST_SEEDS.get(name, 0)))
    sys.stdout.write(json.dumps(found))


def _run(make: scenarios.ClusterScenarioMaker, first_seed: int, run: int) -> None:
    simulate_cluster(first_seed + run, scenario=make(first_seed + run))


if __name__ == "__main__":
    discard_logs()
    main()
