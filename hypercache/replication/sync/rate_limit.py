"""Bandwidth limit for background transfers."""

from typing import Final

from hypercache.token_bucket import NANOSECONDS, TokenBucket

_BURST_SECONDS: Final = 0.25
_TIMER_MARGIN_SECONDS: Final = 0.001


class RateLimit:
    """Limits a transfer to ``rate`` bytes per second; 0 means no limit.

    The size of a step is known only afterwards, so the budget may go into debt. No new step starts until the debt is paid.

    Attributes:
        spent_bytes: the total transferred.
        is_waived: while it is true, steps neither wait nor use up the budget.
    """

    __slots__ = ("_bucket", "is_waived", "spent_bytes")

    def __init__(self, rate: int, now: float) -> None:
        self.spent_bytes = 0
        self.is_waived = False
        self._bucket = TokenBucket(rate, max(1, int(rate * _BURST_SECONDS)), now) if rate else None

    def spend(self, size: int) -> None:
        """Record that ``size`` bytes were transferred."""
        self.spent_bytes += size
        if self._bucket is not None and not self.is_waived:
            self._bucket.spend(size)

    def wait(self, now: float) -> float:
        """Return the seconds until the next step may start; 0 if it may start now."""
        if self._bucket is None or self.is_waived:
            return 0.0
        self._bucket.refill(now)
        nanoseconds = self._bucket.wait(1)
        return nanoseconds / NANOSECONDS + _TIMER_MARGIN_SECONDS if nanoseconds else 0.0
