"""Exponential backoff."""

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from random import Random

_MAX_DOUBLINGS: Final = 30
"""Keeps the power small however long an outage lasts."""


class Backoff(NamedTuple):
    """A delay that starts at ``first`` and doubles with each retry, up to ``limit``. Delays have the unit of these two."""

    first: float
    limit: float

    def delay(self, retries: int) -> float:
        """Return the delay after ``retries`` earlier retries: ``first`` for 0."""
        return min(self.limit, self.first * (1 << min(retries, _MAX_DOUBLINGS)))

    def jittered(self, retries: int, rng: Random) -> float:
        """Return a random 50 to 100 % of `delay`, so that callers that failed together do not retry together."""
        return self.delay(retries) * rng.uniform(0.5, 1.0)
