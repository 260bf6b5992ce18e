"""Script that runs fault scripts or quorum mutants with few slots, and prints the violation that each run finds."""

import json
import sys
from contextlib import nullcontext

import hypercache.testing.few_slots  # noqa: F401 - must precede any import that uses the slot count
from hypercache.testing.cluster.quorum_scenarios import scripted, simulate_data
from hypercache.testing.sim._reports import SimulationError
from hypercache.testing.sim.seeds import discard_logs

from .quorum_mutants import MUTANTS, NO_SYNC, SCRIPT_OF

MUTANT_SEEDS = 16
"""Some scripts reveal their mutant only at certain delays and phases of the timers, in about half of the seeds."""


def violation(name: str) -> str:
    """Run a script, or a mutant under its script."""
    script = SCRIPT_OF.get(name, name)
    scenario = scripted(script.removesuffix(NO_SYNC), syncs=not script.endswith(NO_SYNC))
    with MUTANTS.get(name, nullcontext)():
        try:
            for seed in range(MUTANT_SEEDS if name in MUTANTS else 1):
                simulate_data(seed, scenario=scenario, traced=True)
        except SimulationError as error:
            return str(error)
    return ""


if __name__ == "__main__":
    discard_logs()
    sys.stdout.write(json.dumps({name: violation(name) for name in sys.argv[1:]}))
