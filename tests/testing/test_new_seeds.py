"""Each simulator with seeds that follow from `--seed`. `make seeds` draws that at random, so each run tries new ones."""

import pytest

from .subprocesses import run_module

pytestmark = pytest.mark.new_seeds

# The options of a simulator, its number of tests, and the seeds per test. Consecutive seeds take turns through its scenarios.
SIMULATORS = {
    "swarm": (["--swarm", "--no-shrink"], 12, 5),
    "standby": (["--standby"], 8, 1),
    "raft": ([], 2, 25),
}
FIRST_SEED = 1_000_000
"""The other tests have smaller seeds."""
SEEDS_PER_RUN = 1_000


@pytest.mark.parametrize(("name", "number"), [(name, each) for name, (_, tests, _) in SIMULATORS.items() for each in range(tests)])
def test_invariants_hold_for_new_seeds(name: str, number: int, seed: int) -> None:
    options, _, count = SIMULATORS[name]
    first = FIRST_SEED + seed * SEEDS_PER_RUN + number * count
    output = run_module("hypercache.testing", *options, "--seeds", f"{first}-{first + count - 1}", "--jobs", "1")
    assert output.splitlines()[-1].startswith(f"{count} runs, ")
