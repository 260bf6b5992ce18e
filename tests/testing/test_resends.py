"""No write is applied twice under random faults, and the run finds the planted bugs."""

import pytest

from hypercache.testing.raft.invariants import InvariantError
from tests.testing.resend_runs import MUTANTS, ResendRun

pytestmark = pytest.mark.slow

SEEDS_COUNT = 12


def test_no_write_is_applied_twice() -> None:
    assert sum(ResendRun(seed).run().resent for seed in range(SEEDS_COUNT)) > SEEDS_COUNT


@pytest.mark.parametrize("name", MUTANTS)
def test_planted_bug_is_found(name: str) -> None:
    with MUTANTS[name](), pytest.raises(InvariantError, match="twice"):
        # These seeds have sharded stores.
        [ResendRun(seed).run() for seed in range(5 * SEEDS_COUNT) if seed % 3 and seed % 5 != 4]
