"""The Raft simulator: determinism, crashes at every named point, and invariants over many seeds."""

import os
import random
import subprocess
import sys

import pytest
from twisted.python.failure import Failure

from hypercache.errors import NotLeaderError, OutcomeUnknownError
from hypercache.raft import Options
from hypercache.raft_driver.driver import ConsensusLimits
from hypercache.testing.checker.linearizability import find_violation
from hypercache.testing.command import main
from hypercache.testing.raft import simulation
from hypercache.testing.raft.cells import CellOperation, Cells, cell_command, cell_result
from hypercache.testing.raft.group import SimulatedGroup
from hypercache.testing.raft.load import CellLoad
from hypercache.testing.raft.node import NodeSettings, SimulatedNode
from hypercache.testing.raft.simulation import Scenario, play, scenario_of, simulate
from hypercache.testing.sim._reports import SimulationError
from hypercache.testing.sim.seeds import run_seeds

from .mutants import MUTANTS

SEEDS_FEW = 25
SEEDS = 300
SEEDS_LONG = 100_000
SETTINGS = NodeSettings(
    options=Options(election_ticks=4, chunk_bytes=1024),
    limits=ConsensusLimits(tick=0.5, snapshot_after=600, keep=5, patience=3.0),
    segment_bytes=2048,
)
POINTS = (
    *(f"{word} {message}" for word in ("send", "sent") for message in (
        "AppendEntries", "AppendResponse", "PreVoteRequest", "PreVoteResponse", "VoteRequest", "VoteResponse", "Propose",
        "ProposeResponse", "ReadIndex", "ReadIndexResponse", "InstallSnapshot", "SnapshotResponse", "TimeoutNow",
    )),
    *(f"{point}{done}" for done in ("", " done") for point in (
        "create log", "append log", "sync log", "truncate log", "remove log", "sync directory", "create snapshot.part",
        "append snapshot.part", "sync snapshot.part", "replace snapshot", "remove snapshot", "write", "save snapshot", "compact",
        "apply", "adopt",
    )),
    "open log", "journal work", "journal worked", "journal told", "freeze", "load", "load snapshot", "answer",
)  # fmt: skip


def group_of(seed: int, voters: tuple[int, ...] = (1, 2, 3)) -> SimulatedGroup:
    return SimulatedGroup(seed, voters, SETTINGS)


def test_a_group_elects_a_leader_and_answers() -> None:
    group = group_of(1)
    group.start()
    assert group.run_until(lambda: group.leader is not None, 10)
    answers: list[bytes] = []
    for node in group.nodes:
        group.propose(node, cell_command(CellOperation.SET, 0, node)).addCallback(answers.append)
    group.run(1)
    assert [cell_result(answer).done for answer in answers] == [True] * 3
    read: list[int] = []

    def may_read(_: None) -> None:
        cells = group.nodes[2].machine.machine
        assert isinstance(cells, Cells)
        read.append(cells.get(0).version)

    group.read(2).addCallback(may_read)
    group.run(1)
    assert read == [max(cell_result(answer).version for answer in answers)]


def test_proposal_is_unknown_if_its_node_dies_and_refused_if_already_dead() -> None:
    group = group_of(1)
    group.start()
    assert group.run_until(lambda: group.leader is not None, 10)
    errors: list[object] = []

    def failed(failure: Failure) -> None:
        errors.append(failure.type)

    for fate in (0.0, 0.01):
        group.propose(1, cell_command(CellOperation.SET, 0, 1)).addErrback(failed)
        group.clock.schedule(fate, group.nodes[1].die, "killed")
        group.run(0.02 if fate else 0.0)
    assert errors == [OutcomeUnknownError, NotLeaderError]


def test_paused_node_catches_up_when_it_wakes() -> None:
    group = group_of(1)
    group.start()
    assert group.run_until(lambda: group.leader is not None, 10)
    group.run(1)
    leader = group.leader
    assert leader is not None
    term = leader.raft.term
    sleeper = next(node for node in group.nodes.values() if node is not leader)
    sleeper.sleep()
    group.propose(leader.id, cell_command(CellOperation.SET, 0, 1))
    group.run(1)
    assert sleeper.applied < leader.applied
    sleeper.wake()
    group.run(1)
    assert (sleeper.applied, sleeper.digest) == (leader.applied, leader.digest)
    assert leader.raft.term == term


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.deterministic) for seed in (5, 6, 7, 8))])
def test_equal_seeds_are_equal_event_for_event_in_any_process(seed: int) -> None:
    command = [sys.executable, "-m", "hypercache.testing", "--seed", str(seed), "--seconds", "30", "--trace"]
    outputs = {
        subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": hashes}, capture_output=True, check=True).stdout
        for hashes in ("1", "2")
    }
    assert len(outputs) == 1
    assert b"digest=0" not in outputs.pop()


def test_tracing_changes_nothing() -> None:
    plain, traced = simulate(5, 30), simulate(5, 30, traced=True)
    assert plain.digest == 0 != traced.digest
    assert (plain.answered, plain.committed, plain.terms, plain.sent) == (
        traced.answered, traced.committed, traced.terms, traced.sent,
    )  # fmt: skip


def test_different_seeds_differ() -> None:
    assert simulate(1, 30, traced=True).digest != simulate(2, 30, scenario_of(1), traced=True).digest


def test_failure_names_its_seed_and_last_events_and_is_reproducible() -> None:
    texts = []
    with MUTANTS["half_of_the_members_commit"]():
        for _ in range(2):
            with pytest.raises(SimulationError) as caught:
                simulate(3)
            texts.append(str(caught.value))
    assert texts[0] == texts[1]
    assert texts[0].startswith("seed 3: node ")
    assert "AppendEntries" in texts[0]
    assert texts[0].endswith("python -m hypercache.testing --seed 3 --seconds 60")


def test_the_command_runs_seeds_and_fails_with_them(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "0-2", "--seconds", "20", "--jobs", "1"]) == 0
    assert "3 runs" in capsys.readouterr().out
    with MUTANTS["half_of_the_members_commit"]():
        assert main(["--seeds", "0-2", "--seconds", "20", "--jobs", "1"]) == 1
        assert main(["--seed", "0"]) == 1
    assert "seed 2: " in capsys.readouterr().out


@pytest.mark.medium
def test_client_histories_pass_the_linearizability_checker() -> None:
    for seed in range(9):
        scenario = scenario_of(seed)
        group = SimulatedGroup(seed, scenario.voters, scenario.settings)
        load = play(group, scenario, 60)
        assert find_violation(load.operations()) is None


@pytest.mark.deterministic
def test_the_checker_finds_the_stale_reads_too() -> None:
    found = 0
    with MUTANTS["reads_without_a_majority"]():
        for seed in range(20):
            scenario = simulation.partitions(seed)
            group = SimulatedGroup(seed, scenario.voters, scenario.settings)
            # Disable the load's own check, so that only the linearizability checker can find it.
            load = CellLoad(group, scenario.clients, think_seconds=scenario.think_seconds)
            load._floors = _Forgetful([0, 0, 0])
            play(group, scenario, 60, load)
            found += find_violation(load.operations()) is not None
    assert found


class _Forgetful(list[int]):
    def __setitem__(self, key: object, value: object) -> None:
        """Ignore the assignment."""


def _struck_at(point: str, seed: int) -> int:
    """Repeatedly crash nodes at a point, and return the number of crashes."""
    scenario = Scenario(
        voters=(1, 2, 3),
        settings=SETTINGS,
        faults=simulation.only(transfer=1.0, members=1.0, isolate=1.0, crash=0.5),
        spare=(4, 5),
        think_seconds=0.2,
    )
    group = SimulatedGroup(seed, scenario.voters, scenario.settings)
    luck = random.Random(seed)
    strikes = 0

    def arm(node: SimulatedNode) -> None:
        def struck(_: str) -> None:
            nonlocal strikes
            strikes += 1

        if group.clock.seconds() < 45:
            node.points.strike(luck.choice((1, 1, 2, 5)), point, struck)

    def died(node: SimulatedNode, _: str) -> None:
        # Sometimes arm the point before the restart, to crash during recovery.
        if luck.random() < 0.3:
            arm(node)
        else:
            group.clock.schedule(luck.choice((6.0, 12.0)), arm, node)

    group.deaths.append(died)
    for node in group.nodes.values():
        group.clock.schedule(luck.choice((0.0, 4.0, 8.0)), arm, node)
    play(group, scenario, 60)
    return strikes


@pytest.mark.deterministic
@pytest.mark.parametrize("point", POINTS)
def test_a_crash_at_every_named_point_breaks_nothing(point: str) -> None:
    strikes = 0
    for seed in range(40):
        strikes += _struck_at(point, seed)
        if strikes >= 3 and seed >= 2:
            return
    assert strikes, "nobody passed the point"


ONCE_BROKEN = {
    3639: "of two snapshots in one batch the later was taken for the earlier",
    11798: "a node was to vote that had lost the only configuration it knew, and granted no vote",
}


@pytest.mark.parametrize("seed", ONCE_BROKEN)
def test_regression_seeds(seed: int) -> None:
    simulate(seed)


@pytest.mark.medium
def test_invariants_hold_for_some_seeds() -> None:
    hold(range(SEEDS_FEW), jobs=1)


@pytest.mark.deterministic
def test_invariants_hold_for_many_seeds(seed: int) -> None:
    hold(range(seed, seed + SEEDS), jobs=1)


@pytest.mark.deterministic
@pytest.mark.long
def test_invariants_hold_for_100000_seeds(seed: int) -> None:
    hold(range(seed + SEEDS, seed + SEEDS_LONG), jobs=os.cpu_count() or 1)


def hold(seeds: range, jobs: int) -> None:
    failures = []
    answered = 0
    for result in run_seeds(seeds, 60.0, jobs):
        if isinstance(result, str):
            failures.append(result)
        else:
            answered += result.answered
    assert not failures, "\n\n".join(failures[:3])
    assert answered > 50 * len(seeds), "hardly anything was done"
