"""What is done again and again, whatever becomes of it once."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.limits import DUTY_REPORTS_SECONDS, REST_TICK_SECONDS
from hypercache.net.reactor.idle import rest_of

if TYPE_CHECKING:
    from collections.abc import Callable

_log = Logger()
_ROUNDING: Final = 1e-6
"""The part of an interval that may be lost in the sums of floats."""


def since_due(clock: Any, interval: float) -> float:
    """Return how many seconds ago all was due that a process does in intervals of so many seconds.

    They are counted from its own begin: nodes on one machine do not all wake up at once. A clock that has none is asked for by one
    duty alone, whose intervals begin now.
    """
    began: float | None = getattr(clock, "began", None)
    return 0.0 if began is None else (clock.seconds() - began) % interval


def until_due(clock: Any, interval: float) -> float:
    """Return in how many seconds that is due next."""
    return _until(since_due(clock, interval), interval)


def _until(since: float, interval: float) -> float:
    left = interval - since
    # Else it is this time that is due.
    return left if left >= interval * _ROUNDING else left + interval


class Duty:
    """A periodic duty, which no exception ends.

    Duties of one interval are due at the same moments (`since_due`): a node that has nothing else to do wakes up once for them all.
    Twisted's `LoopingCall` makes a Deferred each time and passes through some ten functions, which was a third of what an idle node
    cost.

    Args:
        work: does it; where it returns a Deferred, the next time is not before that has fired.
        rests: whether it is done only once in `REST_TICK_SECONDS` while the process rests (`hypercache.net.reactor.idle`).
    """

    def __init__(self, work: Callable[[], Any], clock: Any, *, rests: bool = False) -> None:
        self._rest = rest_of(clock) if rests else None
        self._work = work
        self._clock = clock
        self._interval = 0.0
        # From here the intervals are counted.
        self._began = 0.0
        self._call: Any = None
        # How often it was begun: what an earlier time waits for goes on nothing.
        self._runs = 0
        self._reported = ""
        self._quiet_until = 0.0
        self.running = False  # whether it has begun, and was not stopped

    def start(self, interval: float, *, now: bool = True) -> None:
        """Begin, unless it has begun already. ``interval`` is in seconds; with ``now`` the first time is not an interval later."""
        if self.running:
            return
        self.running = True
        self._runs += 1
        self._interval = interval
        self._began = self._clock.seconds() - since_due(self._clock, interval)
        if now:
            self._do()
        else:
            self._wait()

    def stop(self) -> None:
        """Do it no more."""
        self.running = False
        call, self._call = self._call, None
        if call is not None:
            call.cancel()

    def _wait(self) -> None:
        """Have the next time come; those that have passed meanwhile are left out."""
        if self._rest is not None and self._rest.is_on:
            self._rest.on_wake(self._wake)
            seconds = until_due(self._clock, REST_TICK_SECONDS)
        else:
            seconds = _until((self._clock.seconds() - self._began) % self._interval, self._interval)
        self._call = self._clock.callLater(seconds, self._do)

    def _wake(self) -> None:
        if self._call is not None:
            self._call.cancel()
            self._wait()

    def _do(self) -> None:
        self._call = None
        run = self._runs
        try:
            done = self._work()
        except Exception:  # noqa: BLE001 - it is done again
            self._failed(Failure())
        else:
            if isinstance(done, Deferred):
                done.addErrback(self._failed).addCallback(self._done, run)
                return
        self._done(None, run)

    def _done(self, _: object, run: int) -> None:
        if self.running and run == self._runs:
            self._wait()

    def _failed(self, failure: Failure) -> None:
        """Log why it failed: what lasts, now and then."""
        now = self._clock.seconds()
        reason = repr(failure.value)
        if reason != self._reported or now >= self._quiet_until:
            self._reported, self._quiet_until = reason, now + DUTY_REPORTS_SECONDS
            name = getattr(self._work, "__qualname__", repr(self._work))
            _log.failure("{name} failed, and is done again when it is due", failure, name=name)
