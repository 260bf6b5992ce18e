"""Quorum stores in the cluster simulator: invariants hold under scripts and random faults, and mutants are found."""

import json

import pytest

from hypercache.testing.cluster.scripts import SCRIPTS

from .quorum_mutants import MUTANTS, NO_SYNC
from .subprocesses import run_module

SEEDS = 200
SEEDS_PER_TEST = 25
SEEDS_LONG = 2_000


def violations(*names: str) -> dict[str, str]:
    found: dict[str, str] = json.loads(run_module("tests.testing.quorum_runs", *names))
    return {name: text for name, text in found.items() if text}


@pytest.mark.slow
def test_runs_are_equal_in_every_process() -> None:
    arguments = ("hypercache.testing", "--dataplane", "--seed", "6", "--seconds", "6", "--trace")
    assert run_module(*arguments, hash_seed="1") == run_module(*arguments, hash_seed="2")


@pytest.mark.medium
def test_a_flush_does_not_end_the_wait_for_a_lease_and_a_stale_read_is_reported() -> None:
    found = violations("flush_during_takeover", "does_not_wait_for_leases")
    assert list(found) == ["does_not_wait_for_leases"]
    assert "not linearizable" in found["does_not_wait_for_leases"]


@pytest.mark.deterministic
@pytest.mark.parametrize("suffix", ["", NO_SYNC])
def test_invariants_hold_under_every_script(suffix: str) -> None:
    assert violations(*(name + suffix for name in SCRIPTS)) == {}


@pytest.mark.deterministic
def test_every_mutant_is_found() -> None:
    assert list(violations(*MUTANTS)) == list(MUTANTS)


def check_seeds(first: int, count: int, *options: str) -> None:
    summary = run_module("hypercache.testing", "--dataplane", "--seeds", f"{first}-{first + count - 1}", *options).split()
    assert int(summary[0]) == count
    assert int(summary[2]) > 40 * count, "hardly any operation succeeded"


@pytest.mark.deterministic
@pytest.mark.parametrize("first", range(0, SEEDS, SEEDS_PER_TEST))
def test_invariants_hold_for_many_seeds(first: int) -> None:
    check_seeds(first, SEEDS_PER_TEST, "--jobs", "1")


@pytest.mark.deterministic
@pytest.mark.long
def test_invariants_hold_for_very_many_seeds(seed: int) -> None:
    check_seeds(seed + SEEDS, SEEDS_LONG)
