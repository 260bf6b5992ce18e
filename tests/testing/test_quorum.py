"""The quorum simulator: runs are deterministic, and invariants hold for many seeds."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from hypercache.testing.command import main
from hypercache.testing.quorum import simulation
from hypercache.testing.quorum.simulation import DATAPLANE_SECONDS, DataScenario, data_only, simulate_data
from hypercache.testing.raft.simulation import SimulationError
from hypercache.testing.sim.seeds import run_seeds

from .quorum_mutants import MUTANTS

SEEDS_FEW = 15
SEEDS = 200
SEEDS_LONG = 20_000


def test_equal_seeds_give_equal_runs() -> None:
    assert simulate_data(7, traced=True) == simulate_data(7, traced=True)
    assert simulate_data(7, traced=True).digest != simulate_data(8, traced=True).digest


def test_a_trace_changes_nothing_of_a_run() -> None:
    traced, plain = simulate_data(11, traced=True), simulate_data(11)
    assert (traced.answered, traced.committed, traced.sent) == (plain.answered, plain.committed, plain.sent)


def test_runs_are_equal_in_every_process() -> None:
    code = (
        "import hypercache.testing.few_slots\n"
        "from hypercache.testing.quorum.simulation import simulate_data; print(simulate_data(5, traced=True).digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", code], env={**os.environ, "PYTHONHASHSEED": seed}, capture_output=True, text=True, check=True
        ).stdout
        for seed in ("1", "2")
    }
    assert len(digests) == 1


def test_without_faults_all_clients_are_answered_promptly() -> None:
    scenario = DataScenario(nodes=3, replicas=3, slots=3, faults=data_only(every=1.0, jump=0.01, naps=0.0), ttl=0.0)
    outcome = simulate_data(1, scenario=scenario)
    assert outcome.committed == 2
    assert outcome.answered > 0.9 * DATAPLANE_SECONDS * scenario.clients / (scenario.think + 0.03)


def test_invariants_hold_for_some_seeds_and_clients_are_answered() -> None:
    hold(range(SEEDS_FEW), jobs=1)


@pytest.mark.trial
def test_invariants_hold_for_many_seeds(seed: int) -> None:
    hold(range(seed, seed + SEEDS), jobs=1)


@pytest.mark.long
def test_invariants_hold_for_very_many_seeds(seed: int) -> None:
    hold(range(seed + SEEDS, seed + SEEDS_LONG), jobs=os.cpu_count() or 1)


def hold(seeds: range, jobs: int) -> None:
    outcomes = list(run_seeds(seeds, DATAPLANE_SECONDS, jobs, simulate_data))
    assert [each for each in outcomes if isinstance(each, str)] == []
    assert sum(each.answered for each in outcomes) > 60 * len(seeds), "hardly anybody was answered"


def test_a_failure_names_its_seed_and_how_to_run_it_again() -> None:
    with MUTANTS["answers_writes_before_a_majority_has_them"](), pytest.raises(SimulationError) as caught:
        for seed in range(20):
            simulate_data(seed, scenario=simulation.failovers(seed))
    assert f"again: python -m hypercache.testing --dataplane --seed {caught.value.seed}" in str(caught.value)
    assert "not linearizable" in str(caught.value)


def test_command_line_runs_the_quorum_simulator(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--dataplane", "--seeds", "0-3", "--jobs", "1"]) == 0
    assert capsys.readouterr().out.startswith("4 runs, ")
    assert main(["--dataplane", "--seed", "3"]) == 0
    assert "Outcome(seed=3" in capsys.readouterr().out
