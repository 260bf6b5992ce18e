"""Script that runs the standby's mutants with few slots, and prints the violations that each has caused."""

import json
import sys
from typing import Final, NamedTuple

import hypercache.testing.few_slots  # noqa: F401 - must precede any import that uses the slot count
from hypercache.levels import ASYNC
from hypercache.testing.cluster.standby import incidents, promotions
from hypercache.testing.cluster.standby.scenarios import StandbyScenario
from hypercache.testing.cluster.standby.simulation import simulate_standby
from hypercache.testing.sim._reports import SimulationError
from hypercache.testing.sim.seeds import discard_logs

from .standby_mutants import MUTANTS

RUNS: Final = 16


class Case(NamedTuple):
    """The check that must find a mutant, by a part of its message, and the smallest scenario in which it can."""

    check: str
    scenario: StandbyScenario


def case(check, incident, sizes=(1, 1), times=1, **fields) -> Case:
    return Case(check, StandbyScenario(sizes=sizes, incidents=(incident,) * times, **fields))


TORN: Final = "a reader at the standby sees part of a transfer"
DISCARDED: Final = "the standby keeps discarded writes"
DIFFERENT: Final = " differs: "
CASES: Final = {
    "a_unit_is_applied_after_a_refused_one": case(TORN, incidents.full_standby, accounts="in one slot"),
    "unacknowledged_keys_are_not_sent_again": case("the standby lacks", incidents.full_standby, ledger=True),
    "a_unit_is_acknowledged_before_the_replicas_have_it": case("no replica has a write", incidents.unreplicated_unit, (1, 3)),
    "a_new_primary_sends_changes_before_it_has_compared": case(
        TORN, incidents.failover_with_backlog, (3, 1), accounts="in one slot"
    ),
    "units_of_a_replaced_primary_are_applied": case(DISCARDED, incidents.late_units, (3, 1), level=ASYNC),
    "later_versions_at_the_standby_are_not_superseded": case(DISCARDED, incidents.discarded_writes, (3, 1), level=ASYNC),
    "a_source_that_has_lost_data_is_not_held": case("an empty source has erased keys", incidents.empty_source),
    "a_standby_that_has_lost_data_is_not_copied_again": case(DIFFERENT, incidents.standby_restart),
    "an_overflow_drops_keys_without_a_comparison": case(DIFFERENT, incidents.outage, settings=("replication.outbox=8",)),
    "clock_skew_is_ignored": case("does not report held", incidents.clock_skew),
    "a_planned_promotion_does_not_wait_for_the_last_changes": case(
        "has lost the", promotions.promotion_with_backlog, (3, 1), ledger=True
    ),
    "a_planned_promotion_does_not_stop_the_writes": case("the standby lacks", promotions.planned_promotion, times=10, ledger=True),
    "the_reported_time_is_that_of_the_fastest_node": case(
        "the standby lacks", promotions.forced_with_late_node, (2, 1), ledger=True
    ),
    "a_replaced_source_follows_without_resume": case("does not report held", promotions.forced_in_partition),
}


def violation_in(name: str, seed: int) -> str:
    try:
        simulate_standby(seed, scenario=CASES[name].scenario, traced=True)
    except SimulationError as error:
        return error.violation
    return ""


def first_seed_that_finds(name: str) -> int | None:
    with MUTANTS[name]():
        return next((seed for seed in range(RUNS) if CASES[name].check in violation_in(name, seed)), None)


def main() -> None:
    """Search for the named mutants. With --unchanged, run all seeds of the same scenarios without one instead."""
    if sys.argv[1:] == ["--unchanged"]:
        result = {name: [each for seed in range(RUNS) if (each := violation_in(name, seed))] for name in MUTANTS}
    else:
        result = {name: first_seed_that_finds(name) for name in sys.argv[1:]}
    sys.stdout.write(json.dumps(result))


if __name__ == "__main__":
    discard_logs()
    main()
