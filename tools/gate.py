#!/usr/bin/env python3
"""Runs parts of the test suite to their end, and prints a summary with the command that repeats each failure.

    tools/gate.py [--seed N] PART... [-- PYTEST_OPTIONS]

The make targets install what each part needs first (docs/internals/testing.md). The exit status is 1 if a test failed, and 3 if
a test of a trial could not run.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

ROOT: Final = Path(__file__).parents[1]
FAILED: Final = 1
INCOMPLETE: Final = 3
TEST_SECONDS: Final = 900
"""A test that takes longer is taken to hang. It fails, so that the other tests still run."""

NOT_APPLICABLE: Final = "not applicable"
"""The start of the reason of a skip that no installation would change."""

_NO_TESTS: Final = 5  # pytest's exit status
_CORES: Final = len(os.sched_getaffinity(0))


@dataclass(frozen=True)
class Stage:
    """One run of pytest."""

    name: str
    marks: str
    workers: int = _CORES
    distribution: str = "worksteal"
    paths: tuple[str, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    skips_expected: bool = False  # whether its environment rules out tests that another stage runs


@dataclass(frozen=True)
class Part:
    """The stages of one make target."""

    stages: tuple[Stage, ...]
    seeded: bool = False  # whether `--seed` applies; otherwise the seeds are fixed
    is_trial: bool = True  # whether it must run all of its tests


# Tests of real nodes spend half their time waiting, so their stages have more workers than cores.
PARTS: Final = {
    "test": Part(
        (
            Stage("clusters with 256 slots", "not trial and few_slots", distribution="loadfile", environment={"FEW_SLOTS": "1"}),
            Stage("other tests", "not trial and not few_slots", _CORES + 1, "loadfile"),
        ),
        is_trial=False,
    ),
    "deterministic": Part(
        (
            Stage("simulators, slow tests, and clusters with 16,384 slots", "deterministic or few_slots and not trial"),
            Stage(
                "without the compiled core",
                "(slow or not trial) and not process",
                distribution="loadfile",
                paths=("tests/store", "tests/resp"),
                environment={"HYPERCACHE_PURE": "1"},
                skips_expected=True,
            ),
        )
    ),
    "processes": Part((Stage("real processes", "trial and not deterministic and not ecosystem", _CORES + 1),), seeded=True),
    "ecosystem": Part(
        (
            Stage("other people's software", "ecosystem and not alone", _CORES + 1),
            Stage("timed tests, one at a time", "ecosystem and alone", 0),
        ),
        seeded=True,
    ),
}


@dataclass
class Result:
    """The outcome of a part."""

    name: str
    seconds: float = 0.0
    passed: int = 0
    failures: list[str] = field(default_factory=list)  # the command that repeats each one
    not_run: Counter[str] = field(default_factory=Counter)  # the number of tests, by reason

    def summary(self) -> str:
        """Return the verdict, the failures and the tests that did not run."""
        verdict = "FAILED" if self.failures else "INCOMPLETE" if self.not_run else "passed"
        minutes, seconds = divmod(round(self.seconds), 60)
        counts = f"{self.passed} passed, {len(self.failures)} failed, {self.not_run.total()} not run"
        lines = [f"{self.name}: {verdict} in {minutes} min {seconds} s ({counts})"]
        lines += [f"  not run ({count}): {reason}" for reason, count in self.not_run.items()]
        lines += [f"  repeat: {command}" for command in self.failures]
        return "\n".join(lines)


def run_part(name: str, part: Part, seed: int | None, options: Sequence[str], root: Path = ROOT) -> Result:
    """Run all stages of a part in the checkout ``root``. ``options`` are added to pytest's."""
    result, started = Result(name), time.monotonic()
    seeded = [f"--seed={seed}"] if part.seeded and seed is not None else []
    for number, stage in enumerate(part.stages, 1):
        say(f"\n{name} {number}/{len(part.stages)}: {stage.name}")
        _run_stage(stage, seeded, options, root, root / "build" / "reports" / f"{name}-{number}.jsonl", result)
    result.seconds = time.monotonic() - started
    return result


def _run_stage(stage: Stage, seeded: list[str], options: Sequence[str], root: Path, report: Path, result: Result) -> None:
    report.parent.mkdir(parents=True, exist_ok=True)
    report.write_text("")
    long = ["--long"] if "--long" in options else []
    paths = [] if any((root / each.partition("::")[0]).exists() for each in options if each) else stage.paths
    selection = ["-m", stage.marks, *seeded, *paths, *options]
    command = [sys.executable, "-m", "pytest", "-n", str(stage.workers), "--dist", stage.distribution, "--no-loadscope-reorder"]
    command += ["--continue-on-collection-errors", f"--timeout={0 if long else TEST_SECONDS}", f"--report-log={report}"]
    status = subprocess.run([*command, *selection], cwd=root, env={**os.environ, **stage.environment}, check=False).returncode

    def repeat(*arguments: str) -> str:
        return shlex.join([*(f"{name}={value}" for name, value in stage.environment.items()), ".venv/bin/pytest", *arguments])

    passed, failed, skipped = _outcomes(json.loads(line) for line in report.read_text().splitlines())
    result.passed += len(passed)
    result.failures += [repeat(test, *seeded, *long) for test in failed]
    if not stage.skips_expected:
        result.not_run.update(reason for reason in skipped.values() if not reason.startswith(NOT_APPLICABLE))
    # pytest itself may fail. Only the user's options may leave a stage without tests.
    if status and not failed and not (status == _NO_TESTS and options):
        result.failures.append(repeat(*selection))


def _outcomes(reports: Iterable[dict[str, Any]]) -> tuple[set[str], list[str], dict[str, str]]:
    """Return the tests that passed, those that failed in any phase, and the skipped ones with their reasons."""
    passed, failed, skipped = set(), set(), {}
    for report in reports:
        outcome, test = report.get("outcome"), report.get("nodeid", "")
        if outcome == "failed":
            failed.add(test)
        elif outcome == "skipped":
            skipped[test] = report["longrepr"][-1].removeprefix("Skipped: ")
        elif report.get("when") == "call":
            passed.add(test)
    return passed - failed, sorted(failed), skipped


def exit_status(results: Sequence[Result], parts: Mapping[str, Part] = PARTS) -> int:
    """Return the exit status for the results of some parts."""
    if any(each.failures for each in results):
        return FAILED
    return INCOMPLETE if any(each.not_run and parts[each.name].is_trial for each in results) else 0


def say(text: str) -> None:
    """Print a line before the output of the next stage."""
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def main() -> int:
    """Run the parts that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, help="the fault schedule of the parts with real processes")
    parser.add_argument("parts", nargs="+", choices=PARTS)
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    given = parser.parse_args(sys.argv[1:end])
    results = [run_part(name, PARTS[name], given.seed, sys.argv[end + 1 :]) for name in given.parts]
    say("\n".join(["", *(each.summary() for each in results)]))
    return exit_status(results)


if __name__ == "__main__":
    sys.exit(main())
