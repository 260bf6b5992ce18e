"""Token bucket rate limiter. It uses integer arithmetic, so rounding errors do not accumulate."""

from fractions import Fraction
from typing import Final

NANOSECONDS: Final = 10**9


class TokenBucket:
    """Tokens that accrue with time, up to a burst; it starts full.

    It counts fractions so small that each nanosecond brings a whole number of them. So the level depends on the time alone, not on
    how often it is read. ``per_second`` is above 0. ``now`` is in seconds, by the clock of all later calls.
    """

    __slots__ = ("_full", "_last", "_level", "_rate", "_unit")

    def __init__(self, per_second: float, burst: int, now: float) -> None:
        # As the operator wrote it: 0.1 is a tenth.
        exact = Fraction(repr(per_second))
        self._rate = exact.numerator
        self._unit = exact.denominator * NANOSECONDS
        self._level = self._full = burst * self._unit
        self._last = round(now * NANOSECONDS)

    def refill(self, now: float) -> None:
        """Add what has accrued until ``now``, in seconds; a clock that was set back brings nothing and takes nothing."""
        nanoseconds = round(now * NANOSECONDS)
        elapsed = nanoseconds - self._last
        self._last = nanoseconds
        if elapsed > 0:
            self._level = min(self._full, self._level + elapsed * self._rate)

    def take(self, tokens: int) -> bool:
        """Take so many tokens; return whether there were."""
        parts = tokens * self._unit
        if parts > self._level:
            return False
        self._level -= parts
        return True

    def spend(self, tokens: int) -> None:
        """Remove tokens even if there are too few. The debt is paid by later refills."""
        self._level -= tokens * self._unit

    def wait(self, tokens: int) -> int:
        """Return how many nanoseconds it takes from the last refill until there are so many tokens; 0 where there are."""
        return max(0, -((self._level - tokens * self._unit) // self._rate))
