"""Command line of ``python -m hypercache.testing``: runs many simulations, or replays one."""

import argparse
import os
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from hypercache.testing._swarm.simulation import SWARM_SECONDS, SwarmOutcome, simulate_swarm
from hypercache.testing.cluster.standby.simulation import STANDBY_SECONDS, simulate_standby
from hypercache.testing.raft.simulation import simulate
from hypercache.testing.sim._reports import SimulationError
from hypercache.testing.sim.seeds import run_seeds

_KINDS: Final[dict[str, tuple[Callable[..., Any], float]]] = {
    "group": (simulate, 60.0),
    "standby": (simulate_standby, STANDBY_SECONDS),
    "swarm": (simulate_swarm, SWARM_SECONDS),
}


def main(arguments: list[str] | None = None) -> int:
    """Run the command and return its exit code."""
    parser = _parser()
    given = parser.parse_args(arguments)
    run, seconds = _KINDS[given.kind]
    seconds = seconds if given.seconds is None else given.seconds
    if given.kind == "swarm":
        run = partial(run, steps=given.steps, shrinks=given.steps is None and not given.no_shrink)
    elif given.steps is not None or given.no_shrink:
        parser.error("--steps and --no-shrink require --swarm")
    if given.seed is not None:
        try:
            outcome = run(given.seed, seconds, traced=given.trace)
        except SimulationError as error:
            sys.stdout.write(f"{error}\n")
            return 1
        sys.stdout.write(f"{outcome}\n")
        return 0
    first, _, last = given.seeds.partition("-")
    failures = count = answered = 0
    tally: Any = None
    for result in run_seeds(range(int(first), int(last or first) + 1), seconds, given.jobs, run):
        count += 1
        if isinstance(result, str):
            failures += 1
            sys.stdout.write(f"{result}\n\n")
            sys.stdout.flush()
        else:
            answered += result.answered
            if isinstance(result, SwarmOutcome):
                tally = result.tally if tally is None else tally + result.tally
    if tally is not None:
        sys.stdout.write(f"in the runs that passed: {tally}\n")
    sys.stdout.write(f"{count} runs, {answered} operations answered, {failures} failed\n")
    return 1 if failures else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m hypercache.testing", description="Run deterministic simulations with faults.")
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--standby", dest="kind", action="store_const", const="standby", help="simulate a cluster and its standby")
    kind.add_argument(
        "--swarm",
        dest="kind",
        action="store_const",
        const="swarm",
        help="draw stores, workloads and faults for nodes with real logs",
    )
    parser.set_defaults(kind="group")
    parser.add_argument("--seed", type=int, help="run one seed and print its outcome")
    parser.add_argument("--seeds", default="0-99", help="range of seeds to run: FIRST-LAST")
    lengths = ", ".join(f"{seconds:g} for a {name}" for name, (_, seconds) in _KINDS.items())
    parser.add_argument("--seconds", type=float, help=f"virtual duration of each run ({lengths})")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="number of worker processes")
    parser.add_argument(
        "--trace",
        action="store_true",
        help="with --seed: also print the digest of all events; with --swarm, the events too",
    )
    parser.add_argument("--steps", type=_numbers, help="with --swarm: inject only these faults, such as 0,3")
    parser.add_argument("--no-shrink", action="store_true", help="with --swarm: do not reduce a failure to its fewest faults")
    return parser


def _numbers(text: str) -> list[int]:
    return [int(each) for each in text.split(",") if each]
