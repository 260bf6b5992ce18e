"""The simulator of a cluster and its standby: invariants hold for many seeds, and each mutant is found by its check.

The runs use subprocesses, whose nodes have few slots.
"""

import json

import pytest

from .standby_mutants import MUTANTS
from .subprocesses import run_module

SHORT_SEEDS = {"all_types": 32, "planned": 114, "forced": 91, "failures": 164, "losses": 5}
SEEDS_LONG = 1_000


@pytest.mark.deterministic
@pytest.mark.parametrize("kind", SHORT_SEEDS)
def test_invariants_hold_in_a_short_scenario(kind: str) -> None:
    run_module("hypercache.testing", "--standby", "--seed", str(SHORT_SEEDS[kind]), "--seconds", "4")


@pytest.mark.deterministic
@pytest.mark.parametrize("name", MUTANTS)
def test_mutant_is_found_by_its_check(name: str) -> None:
    assert json.loads(run_module("tests.testing.standby_runs", name))[name] is not None


@pytest.mark.deterministic
@pytest.mark.long
def test_invariants_hold_for_very_many_seeds() -> None:
    run_module("hypercache.testing", "--standby", "--seeds", f"0-{SEEDS_LONG - 1}")


@pytest.mark.deterministic
@pytest.mark.long
def test_scenarios_of_the_mutants_pass_without_them() -> None:
    assert json.loads(run_module("tests.testing.standby_runs", "--unchanged")) == {name: [] for name in MUTANTS}


@pytest.mark.deterministic
@pytest.mark.long
def test_runs_are_equal_in_every_process() -> None:
    arguments = ("hypercache.testing", "--standby", "--seed", "32", "--seconds", "4", "--trace")
    assert run_module(*arguments, hash_seed="1") == run_module(*arguments, hash_seed="2")
