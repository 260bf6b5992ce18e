"""The runner of all simulations: set up, inject faults, repair them, check, and report a failure with its seed."""

import gc
import sys
import traceback
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Protocol

from hypercache.testing.raft.invariants import InvariantError
from hypercache.testing.sim._reports import Outcome, SimulationError, Trace

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


class FaultSource(Protocol):
    """A nemesis."""

    def start(self) -> None:
        """Start injecting faults."""

    def stop(self) -> None:
        """Stop injecting faults, and repair them."""


class Preset[OutcomeT: Outcome](ABC):
    """The nodes, workloads, faults and checks of one run. Each phase raises InvariantError on a violation."""

    option = ""  # the command line options that select it, each followed by a space
    trace: Trace | None = None  # None if the events are not recorded

    @abstractmethod
    def set_up(self) -> Sequence[FaultSource]:
        """Start the nodes and the workloads, and return the sources of random faults. A staged run has none."""

    @abstractmethod
    def advance(self, seconds: float) -> None:
        """Run the phase of the faults, which lasts ``seconds`` of virtual time."""

    @abstractmethod
    def check(self) -> None:
        """Stop the workloads, and check the recovery and the data."""

    @abstractmethod
    def outcome(self) -> OutcomeT:
        """Return the statistics of a run that has passed."""

    def watching(self) -> AbstractContextManager[object]:
        """Return a context that surrounds all phases."""
        return nullcontext()

    def explain(self, violation: str) -> tuple[str, list[str]]:
        """Return the description of a violation, and the events that have led to it."""
        return violation, list(self.trace.events) if self.trace else []


def play_phases[OutcomeT: Outcome](preset: Preset[OutcomeT], seconds: float) -> None:
    """Run a preset with ``seconds`` of faults. Raises InvariantError on a violation."""
    with preset.watching():
        sources = preset.set_up()
        for each in sources:
            each.start()
        if sources:
            preset.advance(seconds)
        for each in sources:
            each.stop()
        preset.check()


def run_preset[OutcomeT: Outcome](make: Callable[[bool], Preset[OutcomeT]], seed: int, seconds: float, *, traced: bool) -> OutcomeT:
    """Run the preset that ``make(traced)`` returns. Raises SimulationError on a violation or an exception.

    A run that fails without a trace is repeated with one.
    """
    preset = make(traced)
    try:
        play_phases(preset, seconds)
    except Exception as error:
        violation = str(error) if isinstance(error, InvariantError) else f"{error!r}\n{traceback.format_exc()}"
        if preset.trace is None and not traced:
            run_preset(make, seed, seconds, traced=True)
            violation += ", but not when it is traced"
        raise SimulationError(seed, seconds, *preset.explain(violation), preset.option) from error
    return preset.outcome()


def collecting_afterwards[OutcomeT: Outcome](run: Callable[[], OutcomeT]) -> OutcomeT:
    """Collect garbage after a run, and not during it.

    A node that is killed while it stops leaves a coroutine. Collecting that runs the rest of the shutdown, at a time that the seed
    does not determine, and fails because the node's timers are gone.
    """
    was_enabled, hook = gc.isenabled(), sys.unraisablehook
    gc.disable()
    try:
        return run()
    except SimulationError as error:
        # Its traceback would keep the nodes from being collected.
        error.__cause__ = error.__context__ = None
        failure = error.with_traceback(None)
    finally:
        sys.unraisablehook = lambda _: None
        gc.collect()
        sys.unraisablehook = hook
        if was_enabled:
            gc.enable()
    raise failure
