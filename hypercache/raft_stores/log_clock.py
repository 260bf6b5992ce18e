"""The clock that gives log entries their time."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

_CATCH_UP_RATE: Final = 0.9
"""The speed of the clock while it is ahead of the wall clock."""


class LogClock:
    """Returns Unix seconds. It follows the wall clock, but never goes back and never stands still.

    The log's time cannot go back. After the wall clock has stepped back, or after a leader whose clock was ahead, no key would
    expire until the wall clock had caught up. So the time continues from the log's, 10 % slower, until the two agree.

    Args:
        wall: returns Unix seconds.
        monotonic: returns seconds that never step.
        log_ms: returns the time of the last applied entry, in Unix milliseconds.
    """

    def __init__(self, wall: Callable[[], float], monotonic: Callable[[], float], log_ms: Callable[[], int]) -> None:
        self._wall = wall
        self._monotonic = monotonic
        self._log_ms = log_ms
        self._base = self._base_at = 0.0  # a time of the log that was ahead, and when it was seen; 0 for none

    def __call__(self) -> float:
        """Return the time."""
        wall, logged = self._wall(), self._log_ms() / 1000
        if not self._base and logged <= wall:
            return wall
        now = self._monotonic()
        continued = self._base + (now - self._base_at) * _CATCH_UP_RATE if self._base else 0.0
        if logged > continued:
            self._base, self._base_at, continued = logged, now, logged
        if continued > wall:
            return continued
        self._base = 0.0
        return wall
