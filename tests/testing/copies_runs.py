"""Script that runs the general check with a planted fault and few slots, and prints the number of runs needed to find it."""

import sys
from typing import Final

from msgspec.structs import replace

import hypercache.testing.few_slots  # noqa: F401 - must precede any import that uses the slot count
from hypercache.testing.cluster._copies.scenarios import CopiesScenario, Mode
from hypercache.testing.cluster._copies.simulation import simulate_copies
from hypercache.testing.sim.seeds import discard_logs

from .copies_mutants import MUTANTS

RUNS: Final = 150
_PARTITIONS: Final = CopiesScenario(mode=Mode.ON, faults={"cut_off": 1.0}, every=0.5, groups=10)

SCENARIOS: Final = {
    "stale_writes_are_merged_key_by_key": _PARTITIONS,
    "the_expiry_of_a_stale_write_is_merged": replace(_PARTITIONS, removals=("expire",), has_expired_events=True),
    "a_store_with_a_tier_merges_all_writes": replace(_PARTITIONS, mode=Mode.OFF, has_tier=True),
    "the_tier_gets_writes_that_no_replica_has": replace(_PARTITIONS, has_tier=True),
    "the_writes_of_a_former_source_are_merged": replace(_PARTITIONS, source_nodes=3),
}
"""The parameters that each fault needs. The seed still determines the transactions and the faults."""


if __name__ == "__main__":
    discard_logs()
    scenario = SCENARIOS[sys.argv[1]]
    sys.stdout.write(str(MUTANTS.runs_until_found(sys.argv[1], RUNS, lambda seed: simulate_copies(seed, scenario=scenario))))
