"""Runs many simulation seeds in parallel."""

import gc
import multiprocessing
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from twisted.logger import globalLogBeginner

from hypercache.testing.raft.simulation import simulate
from hypercache.testing.sim._reports import Outcome, SimulationError
from hypercache.wire.message import declare
from hypercache.wire.messages import SCHEMA


def run_seeds(
    seeds: Iterable[int], seconds: float, jobs: int, run: Callable[[int, float], Outcome] = simulate
) -> Iterator[Outcome | str]:
    """Run simulations in worker processes. Yields each outcome, or a failure message, in any order.

    Each lasts ``seconds`` of virtual time. ``run`` runs one, and raises SimulationError if an invariant is violated.
    """
    attempt = partial(_attempt, seconds=seconds, run=run)
    if jobs == 1:
        yield from map(attempt, seeds)
        return
    # A worker does not run the main module of a package, and must have as many slots for a seed to be repeatable.
    few_slots = sys.modules.get("hypercache.testing.few_slots")
    with multiprocessing.get_context("spawn").Pool(jobs, few_slots.start_worker if few_slots else prepare_process) as pool:
        yield from pool.imap_unordered(attempt, seeds, chunksize=8)


def prepare_process() -> None:
    """Prepare a process that runs only simulations."""
    discard_logs()
    # A message takes another path until its codec exists, so the first run of a process would differ from its repetition.
    for message in SCHEMA:
        declare(message)
    # The nodes are garbage when a run ends. With the default thresholds, scanning them while they live takes a third of the time.
    gc.freeze()
    gc.set_threshold(300_000, 3, 3)


def discard_logs() -> None:
    """Discard the nodes' logs, which would be full of injected faults."""
    globalLogBeginner.beginLoggingTo([], discardBuffer=True, redirectStandardIO=False)


def _attempt(seed: int, seconds: float, run: Callable[[int, float], Outcome]) -> Outcome | str:
    try:
        return run(seed, seconds)
    except SimulationError as error:
        return str(error)
