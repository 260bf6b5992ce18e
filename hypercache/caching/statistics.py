"""Counts what a cached function does, and reports it to listeners."""

import logging
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal, get_args

from .forking import ProcessState
from .limits import CACHED_WARNING_SECONDS, ERROR_TEXT_MAX_COUNT

Event = Literal["hit", "local_hit", "miss", "stale", "error", "computation", "failure"]
Listener = Callable[[str, Event, float], object]

log: Final = logging.getLogger("hypercache.caching")
_listeners: tuple[Listener, ...] = ()


@dataclass(frozen=True, slots=True)
class Statistics:
    """The counters of one function in this process. Each key of a call is a hit, a local hit, a miss or stale.

    Attributes:
        hits: fresh results from the server.
        local_hits: results from the local tier.
        misses: results that the call computed or waited for.
        stale: old results, including those of ``stale_if_error``.
        errors: errors of the cache, and requests that the circuit breaker has skipped.
        computations: runs of the function, including failures.
        failures: runs that raised an exception.
        call_seconds: the time of all calls, including their computations.
        compute_seconds: the time of all runs, including those in the background.
    """

    hits: int
    local_hits: int
    misses: int
    stale: int
    errors: int
    computations: int
    failures: int
    call_seconds: float
    compute_seconds: float


def add_listener(listener: Listener) -> None:
    """Call ``listener(name, event, seconds)`` for each event of any cached function, in the thread or task where it happens.

    The events are ``hit``, ``local_hit``, ``miss``, ``stale``, ``error``, ``computation`` and ``failure``. ``name`` is the
    function's name, or ``django`` for Django's ``get_or_set``.
    """
    global _listeners
    _listeners = (*_listeners, listener)


def remove_listener(listener: Listener) -> None:
    """Undo `add_listener`."""
    global _listeners
    _listeners = tuple(each for each in _listeners if each != listener)


def describe(error: Exception) -> str:
    """Return an error's class and message. The ``repr`` of redis-py's errors may omit the message."""
    text, half = f"{type(error).__name__}: {error}", ERROR_TEXT_MAX_COUNT // 2
    return text if len(text) <= ERROR_TEXT_MAX_COUNT else f"{text[:half]} ... {text[-half:]}"


class Warnings:
    """Logs each kind of warning at most once per `CACHED_WARNING_SECONDS`."""

    def __init__(self) -> None:
        self._next_at: dict[str, float] = {}

    def warn(self, message: str, *arguments: object) -> None:
        """Log a warning, unless one with this format string is recent."""
        if time.monotonic() >= self._next_at.get(message, -math.inf):
            self._next_at[message] = time.monotonic() + CACHED_WARNING_SECONDS
            log.warning(message, *(describe(each) if isinstance(each, Exception) else each for each in arguments))


class Recorder(ProcessState, Warnings):
    """The statistics and warnings of one function. It takes no lock: under the GIL, no thread switch falls within an update."""

    def __init__(self, name: str) -> None:
        ProcessState.__init__(self)
        Warnings.__init__(self)
        self._name = name

    def _reset(self) -> None:
        self._counts: dict[Event, int] = dict.fromkeys(get_args(Event), 0)
        self._seconds: dict[Event, float] = dict.fromkeys(get_args(Event), 0.0)

    def record(self, event: Event, seconds: float = 0.0) -> None:
        """Count an event that took ``seconds``."""
        self._counts[event] += 1
        self._seconds[event] += seconds
        for listener in _listeners:
            try:
                listener(self._name, event, seconds)
            except Exception as error:  # noqa: BLE001 - monitoring must not break the application
                self.warn("the listener %r has raised %s", listener, error)

    def statistics(self) -> Statistics:
        """Return the current counters."""
        counts, seconds = self._counts, self._seconds
        return Statistics(
            hits=counts["hit"],
            local_hits=counts["local_hit"],
            misses=counts["miss"],
            stale=counts["stale"],
            errors=counts["error"],
            computations=counts["computation"] + counts["failure"],
            failures=counts["failure"],
            call_seconds=seconds["hit"] + seconds["local_hit"] + seconds["miss"] + seconds["stale"],
            compute_seconds=seconds["computation"] + seconds["failure"],
        )
