#!/usr/bin/env python3
"""Runs parts of the test suite to their end, and prints a summary with the command that repeats each failure.

    tools/gate.py [--seed N] PART... [-- PYTEST_OPTIONS]

The make targets install what each part needs first (docs/internals/testing.md). The exit status is 1 if a test failed, and 3 if
a test of a trial could not run.
"""

import argparse
import contextlib
import json
import os
import resource
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

ROOT: Final = Path(__file__).parents[1]
FAILED: Final = 1
INCOMPLETE: Final = 3
TEST_SECONDS: Final = 900
"""A test that takes longer is taken to hang. It fails, so that the other tests still run."""

NOT_APPLICABLE: Final = "not applicable"
"""The start of the reason of a skip that no installation would change."""

_SLOWEST_COUNT: Final = 5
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
    options: tuple[str, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Part:
    """The stages of one make target."""

    stages: tuple[Stage, ...]
    seeded: bool = False  # whether `--seed` applies; otherwise the seeds are fixed
    is_trial: bool = True  # whether it must run all of its tests
    is_concurrent: bool = False  # whether its stages run at the same time
    budget: int = 0  # the CPU seconds that it should take on the machine in docs/internals/testing.md; exceeding them fails nothing


_ALL_SLOTS: Final = Stage("clusters with 16,384 slots", "few_slots and not trial")
_FEW_SLOTS: Final = {"FEW_SLOTS": "1"}

# Tests of real nodes spend half their time waiting, so their stages share the cores with more workers.
PARTS: Final = {
    "test": Part(
        (
            Stage(
                "clusters with 256 slots", "not (trial or medium) and few_slots", distribution="loadfile", environment=_FEW_SLOTS
            ),
            Stage("other tests", "not (trial or medium or few_slots)", _CORES + 1, "loadfile"),
        ),
        is_trial=False,
        is_concurrent=True,
        budget=350,
    ),
    "deterministic": Part(
        (
            Stage("medium tests of clusters with 256 slots", "medium and few_slots and not trial", environment=_FEW_SLOTS),
            Stage("other medium tests", "medium and not (trial or few_slots)", _CORES + 1, "loadfile"),
            Stage("simulators and slow tests", "deterministic", _CORES + 1),
            replace(_ALL_SLOTS, name="one in 8 clusters with 16,384 slots", options=("--sample=8",)),
        ),
        budget=1900,
    ),
    "repeats": Part((_ALL_SLOTS,), budget=700),
    "seeds": Part((Stage("simulators with new seeds", "new_seeds"),), seeded=True, budget=400),
    "processes": Part(
        (
            Stage("real processes", "trial and not (deterministic or new_seeds or ecosystem or pods or alone)", _CORES + 1),
            Stage("timed tests, one at a time", "alone and not ecosystem", 0),
        ),
        seeded=True,
        budget=2700,
    ),
    "ecosystem": Part(
        (
            Stage("other people's software", "ecosystem and not alone", _CORES + 1),
            Stage("timed tests, one at a time", "ecosystem and alone", 0),
        ),
        seeded=True,
        budget=2000,
    ),
    "pods": Part((Stage("the image in containers", "pods", 0, paths=("tests/pods",)),), budget=600),
}


@dataclass
class Result:
    """The outcome of a part."""

    name: str
    seconds: float = 0.0
    passed: int = 0
    failures: list[str] = field(default_factory=list)  # the command that repeats each one
    not_run: Counter[str] = field(default_factory=Counter)  # the number of tests, by reason
    cpu_seconds: float = 0.0  # of the processes that were waited for
    budget: int = 0
    by_file: dict[str, float] = field(default_factory=dict)  # the seconds that each file's tests took

    def summary(self) -> str:
        """Return the verdict, the costs, the failures and the tests that did not run."""
        verdict = "FAILED" if self.failures else "INCOMPLETE" if self.not_run else "passed"
        minutes, seconds = divmod(round(self.seconds), 60)
        counts = f"{self.passed} passed, {len(self.failures)} failed, {self.not_run.total()} not run"
        lines = [f"{self.name}: {verdict} in {minutes} min {seconds} s ({counts})"]
        excess = self.cpu_seconds / self.budget - 1 if self.budget else 0
        lines += [f"  CPU time: {self.cpu_seconds:.0f} s; budget: {self.budget} s" + f", exceeded by {excess:.0%}" * (excess > 0)]
        slowest = sorted(self.by_file, key=self.by_file.__getitem__, reverse=True)[:_SLOWEST_COUNT]
        lines += [f"  slow: {self.by_file[path]:.0f} s {path}" for path in slowest]
        lines += [f"  not run ({count}): {reason}" for reason, count in self.not_run.items()]
        lines += [f"  repeat: {command}" for command in self.failures]
        return "\n".join(lines)


def run_part(name: str, part: Part, seed: int | None, options: Sequence[str], root: Path = ROOT) -> Result:
    """Run all stages of a part in the checkout ``root``. ``options`` are added to pytest's."""
    result, started, cpu_before = Result(name, budget=part.budget), time.monotonic(), _cpu_seconds()
    seeded = [f"--seed={seed}"] if part.seeded and seed is not None else []
    reports = root / "build" / "reports"
    reports.mkdir(parents=True, exist_ok=True)
    runs = [_Run(stage, seeded, options, root, reports / f"{name}-{number}.jsonl") for number, stage in enumerate(part.stages, 1)]
    with contextlib.ExitStack() as stack:
        # The output of the later stages appears when the earlier ones have ended.
        for run in runs[1:] if part.is_concurrent else ():
            run.start(stack.enter_context(tempfile.TemporaryFile("w+", errors="replace")))
        for number, run in enumerate(runs, 1):
            say(f"\n{name} {number}/{len(runs)}: {run.stage.name}")
            run.finish(result)
    result.seconds, result.cpu_seconds = time.monotonic() - started, _cpu_seconds() - cpu_before
    return result


def _cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class _Run:
    """The pytest process of a stage."""

    def __init__(self, stage: Stage, seeded: list[str], options: Sequence[str], root: Path, report: Path) -> None:
        self.stage = stage
        self._options = options
        self._root = root
        self._report = report
        self._is_long = "--long" in options
        self._repeated = [*seeded, *["--long"] * self._is_long]  # the options that a single test needs too
        paths = [] if any((root / each.partition("::")[0]).exists() for each in options if each) else stage.paths
        self._selection = ["-m", stage.marks, *stage.options, *seeded, *paths, *options]
        self._process: subprocess.Popen[bytes] | None = None
        self._output: IO[str] | None = None

    def start(self, output: IO[str] | None) -> subprocess.Popen[bytes]:
        """Start pytest. With a file for its ``output``, `finish` prints that."""
        stage = self.stage
        self._report.write_text("")
        command = [sys.executable, "-m", "pytest", "-n", str(stage.workers), "--dist", stage.distribution, "--no-loadscope-reorder"]
        command += ["--continue-on-collection-errors", f"--timeout={0 if self._is_long else TEST_SECONDS}"]
        command += [f"--report-log={self._report}", *self._selection]
        self._output = output
        self._process = subprocess.Popen(
            command, cwd=self._root, env={**os.environ, **stage.environment}, stdout=output, stderr=output
        )
        return self._process

    def finish(self, result: Result) -> None:
        """Start pytest if it is not running, wait for its end, and add its outcomes to a result."""
        status = (self._process or self.start(None)).wait()
        if self._output is not None:
            self._output.seek(0)
            shutil.copyfileobj(self._output, sys.stdout)
        reports = [json.loads(line) for line in self._report.read_text().splitlines()]
        for report in reports:
            if "duration" in report:
                path = report["nodeid"].partition("::")[0]
                result.by_file[path] = result.by_file.get(path, 0) + report["duration"]
        passed, failed, skipped = _outcomes(reports)
        result.passed += len(passed)
        result.failures += [self._command(test, *self._repeated) for test in failed]
        result.not_run.update(reason for reason in skipped.values() if not reason.startswith(NOT_APPLICABLE))
        # pytest itself may fail. Only the user's options may leave a stage without tests.
        if status and not failed and not (status == _NO_TESTS and self._options):
            result.failures.append(self._command(*self._selection))

    def _command(self, *arguments: str) -> str:
        return shlex.join([*(f"{name}={value}" for name, value in self.stage.environment.items()), ".venv/bin/pytest", *arguments])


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
    parser.add_argument("--seed", type=int, help="the new seeds, and the fault schedule of the parts with real processes")
    parser.add_argument("parts", nargs="+", choices=PARTS)
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    given = parser.parse_args(sys.argv[1:end])
    results = [run_part(name, PARTS[name], given.seed, sys.argv[end + 1 :]) for name in given.parts]
    say("\n".join(["", *(each.summary() for each in results)]))
    return exit_status(results)


if __name__ == "__main__":
    sys.exit(main())
