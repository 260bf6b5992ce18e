"""Periodic task that keeps running if one call raises."""

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.limits import REST_TICK_SECONDS
from hypercache.net._limits import PERIODIC_TASK_REPORT_SECONDS
from hypercache.net.reactor.idle import idle_detector_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

_log = Logger()
_ROUNDING: Final = 1e-6
"""The fraction of an interval that is tolerated as floating-point rounding error."""


def since_due(clock: IReactorTime, interval: float) -> float:
    """Return the seconds since the process' last tick of this interval.

    Ticks are counted from the process' start, so that nodes on one machine do not all wake up together. With a clock that has no
    start time, each task's intervals start now.
    """
    began: float | None = getattr(clock, "began", None)
    return 0.0 if began is None else (clock.seconds() - began) % interval


def until_due(clock: IReactorTime, interval: float) -> float:
    """Return the seconds until the next tick of this interval."""
    return _until(since_due(clock, interval), interval)


def _until(since: float, interval: float) -> float:
    remaining = interval - since
    # A remainder within rounding error is the current tick, not the next one.
    return remaining if remaining >= interval * _ROUNDING else remaining + interval


class PeriodicTask:
    """A periodic task that logs exceptions and keeps running.

    Tasks with the same interval are due at the same time (`since_due`), so an idle node wakes up once for all of them. Twisted's
    `LoopingCall` creates a Deferred and passes through about 10 functions per call, which was 33% of an idle node's CPU time.

    Args:
        work: the function to call. If it returns a Deferred, the next call waits until that has fired.
        rests: run only every `REST_TICK_SECONDS` while the process is idle (`hypercache.net.reactor.idle`).
    """

    def __init__(self, work: Callable[[], Any], clock: IReactorTime, *, rests: bool = False) -> None:
        self._idle = idle_detector_of(clock) if rests else None
        self._function = work
        self._clock = clock
        self._interval = 0.0
        # The time from which intervals are counted.
        self._started_at = 0.0
        self._call: Any = None
        # Incremented by each `start`, so that a Deferred from an earlier start does not schedule another call.
        self._generation = 0
        self._reported = ""
        self._quiet_until = 0.0
        self.running = False  # started and not yet stopped

    def start(self, interval: float, *, now: bool = True) -> None:
        """Start the task, unless it is running. ``interval`` is in seconds. With ``now``, the first call is immediate."""
        if self.running:
            return
        self.running = True
        self._generation += 1
        self._interval = interval
        self._started_at = self._clock.seconds() - since_due(self._clock, interval)
        if now:
            self._run_once()
        else:
            self._schedule_next()

    def stop(self) -> None:
        """Stop the task."""
        self.running = False
        call, self._call = self._call, None
        if call is not None:
            call.cancel()

    def _schedule_next(self) -> None:
        """Schedule the next call, skipping missed ones."""
        if self._idle is not None and self._idle.is_on:
            self._idle.on_wake(self._wake)
            seconds = until_due(self._clock, REST_TICK_SECONDS)
        else:
            seconds = _until((self._clock.seconds() - self._started_at) % self._interval, self._interval)
        self._call = self._clock.callLater(seconds, self._run_once)

    def _wake(self) -> None:
        if self._call is not None:
            self._call.cancel()
            self._schedule_next()

    def _run_once(self) -> None:
        self._call = None
        generation = self._generation
        try:
            result = self._function()
        except Exception:  # noqa: BLE001 - logged; the task runs again at the next tick
            self._failed(Failure())
        else:
            if isinstance(result, Deferred):
                result.addErrback(self._failed).addCallback(self._done, generation)
                return
        self._done(None, generation)

    def _done(self, _: object, generation: int) -> None:
        if self.running and generation == self._generation:
            self._schedule_next()

    def _failed(self, failure: Failure) -> None:
        """Log a failure. A repeat of the same error is logged at most every `PERIODIC_TASK_REPORT_SECONDS`."""
        now = self._clock.seconds()
        reason = repr(failure.value)
        if reason != self._reported or now >= self._quiet_until:
            self._reported, self._quiet_until = reason, now + PERIODIC_TASK_REPORT_SECONDS
            name = getattr(self._function, "__qualname__", repr(self._function))
            _log.failure("{name} failed and will run again at its next interval", failure, name=name)
