"""Script that runs cluster mutants with few slots, and prints the number of runs needed to find each."""

import json
import sys
from functools import partial
from typing import Final

from msgspec.structs import replace

import hypercache.testing.few_slots  # noqa: F401 - must precede any import that uses the slot count
from hypercache.levels import ASYNC, QUORUM
from hypercache.testing.cluster import scenarios
from hypercache.testing.cluster.scenarios import only
from hypercache.testing.cluster.simulation import simulate_cluster
from hypercache.testing.sim.seeds import discard_logs

from .cluster_mutants import MUTANTS


def variant(make: scenarios.ClusterScenarioMaker, *settings: str, **fields: object) -> scenarios.ClusterScenarioMaker:
    """Fix the parameters that a mutant needs, so that most seeds find it, and not only those of one schedule."""
    return lambda seed: replace(make(seed), settings=(*make(seed).settings, *settings), **fields)


def episode(work: str, fault: str, level: str = QUORUM) -> scenarios.ClusterScenarioMaker:
    return variant(scenarios.long_work, episodes=((work, fault),) * 3, level=level)


def incident(name: str) -> scenarios.ClusterScenarioMaker:
    return variant(scenarios.incidents, "cluster.forward_timeout=2", incidents=(name,) * 3)


RUNS: Final = 32
SLOW_MOVES: Final = only(every=0.3, weigh=3.0, drain=1.0, slow=4.0)
REJECTIONS: Final = only(every=0.2, isolate=1.0, rejects=1.0, longest=2.5, singly=True)
SCENARIOS: Final = {
    variant(scenarios.firewalls, "cluster.relay=false", "replication.lease=1", weights=(128,) * 3, faults=REJECTIONS, clients=1): (
        "a_successor_ignores_the_lease",
    ),
    scenarios.moves: ("clock_ignores_received_stamps", "deletions_are_not_remembered", "dropped_slots_keep_their_records"),
    variant(scenarios.deaths, faults=only(crash=1.0, singly=True, durable=1.0), flushes=0.05): ("offline_members_miss_flushes",),
    variant(scenarios.moves, ttl=0.8): ("a_deadline_counts_from_the_arrival",),
    scenarios.hurries: ("shares_are_counted_by_different_rings",),
    variant(
        scenarios.hurries, "replication.replicas=2", "replication.window=1", faults=SLOW_MOVES, keys=1, clients=12, level=ASYNC
    ): ("a_new_primary_does_not_wait_for_the_old_one",),
    variant(scenarios.hurries, "replication.replicas=1", faults=SLOW_MOVES): ("a_plan_ends_before_its_nodes_have_their_slots",),
    variant(scenarios.deaths, faults=only(every=0.5, crash=1.0, slow=2.0, singly=True, durable=0.0), reads=0.9, think=0.03): (
        "a_returned_node_is_primary_before_it_is_in_sync",
    ),
    variant(scenarios.partitions, faults=only(every=0.3, reset=2.0, slow=1.0), keys=50): ("missed_changes_are_never_repaired",),
    scenarios.transfers: ("a_transaction_is_replicated_change_by_change",),
    scenarios.upgrades: ("a_stop_does_not_hand_the_slots_over",),
    episode("slow command", "none"): ("a_busy_node_is_taken_for_dead",),
    episode("slow command", "partition"): ("replies_wait_for_no_commit",),
    episode("long script", "none"): ("a_forwarded_script_times_out",),
    episode("long script", "partition"): ("replies_wait_for_no_commit",),
    episode("large transaction", "stop", ASYNC): ("a_stop_does_not_wait_for_large_changes",),
    episode("large transaction", "kill", ASYNC): ("a_large_transaction_is_replicated_change_by_change",),
    episode("large transaction", "kill and restarts", ASYNC): ("a_restart_forgets_the_failovers",),
    variant(scenarios.waits, "cluster.sharding=on", faults=only(every=1.0, slow_link=1.0)): (
        "a_separate_wait_covers_only_its_own_writes",
    ),
    incident("slow_link"): ("a_repeated_query_waits_for_newer_writes",),
    incident("replicated_write"): ("writes_on_a_failed_node_count_as_lost",),
    incident("lost_write"): ("writes_on_a_failed_node_count_as_replicated", "wait_orders_failures_by_the_wall_clock"),
    incident("only_holder_in_partition"): ("a_node_serves_without_a_majority",),
    incident("cut_link"): ("a_command_runs_after_a_gap_in_its_link",),
    incident("frozen_receiver"): ("a_resumed_node_proposes_old_commands",),
    incident("proxy_in_partition"): ("a_proxy_stays_with_a_node_that_is_cut_off",),
    incident("writes_before_script"): ("earlier_changes_wait_behind_a_script",),
    incident("script_in_unsharding"): ("an_unsharded_store_is_served_slot_by_slot",),
    incident("subscribe_after_freeze"): ("subscribe_is_confirmed_right_after_a_freeze", "a_proxy_does_not_notice_its_freeze"),
    incident("stop_of_leader"): ("a_stopping_node_accepts_the_commands_of_proxies",),
    incident("expiry_in_restart"): ("only_the_periodic_check_expires_the_keys_of_raft_stores",),
}


def main() -> None:
    """Search for the mutants named on the command line."""
    chosen = {name: scenario for scenario, names in SCENARIOS.items() for name in names}
    found = {}
    for name in sys.argv[1:]:
        make = chosen[name]
        found[name] = MUTANTS.runs_until_found(name, RUNS, partial(_run, make))
    sys.stdout.write(json.dumps(found))


def _run(make: scenarios.ClusterScenarioMaker, seed: int) -> None:
    simulate_cluster(seed, scenario=make(seed))


if __name__ == "__main__":
    discard_logs()
    main()
