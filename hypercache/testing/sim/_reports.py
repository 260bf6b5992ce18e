"""The statistics, events and failure of a simulation."""

import zlib
from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

TRACE_EVENTS: Final = 200


class Outcome(msgspec.Struct, frozen=True):
    """The statistics of a run."""

    seed: int
    answered: int  # operations that were answered
    committed: int  # entries
    terms: int
    sent: int  # messages
    digest: int  # of all events; 0 where they were not traced


class SimulationError(AssertionError):
    """A run violated an invariant."""

    def __init__(self, seed: int, seconds: float, violation: str, events: list[str], option: str = "") -> None:
        lines = [f"seed {seed}: {violation}", "the last events:", *(f"  {event}" for event in events)]
        lines.append(f"again: python -m hypercache.testing {option}--seed {seed} --seconds {seconds:g}")
        super().__init__("\n".join(lines))
        self.seed = seed
        self.violation = violation


class Trace:
    """Event trace of a run: the most recent events, and a digest of all."""

    def __init__(self, clock: Callable[[], float], keep: int = TRACE_EVENTS) -> None:
        self.events: deque[str] = deque(maxlen=keep)
        self.digest = 0
        self._clock = clock

    def __call__(self, text: str) -> None:
        """Record an event."""
        line = f"{self._clock():.6f} {text}"
        self.digest = zlib.crc32(line.encode(), self.digest)
        self.events.append(line)
