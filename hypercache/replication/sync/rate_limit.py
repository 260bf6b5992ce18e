"""How fast anti-entropy may go: so many bytes a second, whatever they come in."""

from __future__ import annotations

from typing import Final

_BURST_SECONDS: Final = 0.25


class Pace:
    """A budget of bytes that grows with time.

    What goes is known only when it has gone, so the budget may fall below nothing; nothing new begins until it is above again.

    Args:
        rate: bytes a second; 0 for no limit.
        now: seconds, by the clock that all other times are of.

    Attributes:
        spent_bytes: how much has gone in all.
    """

    __slots__ = ("_burst", "_last", "_left", "_rate", "spent_bytes")

    def __init__(self, rate: int, now: float) -> None:
        self.spent_bytes = 0
        self._rate = rate
        self._burst = self._left = rate * _BURST_SECONDS
        self._last = now

    def spend(self, size: int) -> None:
        """Note that so many bytes have gone."""
        self.spent_bytes += size
        self._left -= size

    def wait(self, now: float) -> float:
        """Return for how many seconds nothing new may begin; 0 where it may."""
        if not self._rate:
            return 0.0
        self._left = min(self._burst, self._left + max(0.0, now - self._last) * self._rate)
        self._last = now
        return 0.0 if self._left > 0 else -self._left / self._rate + 0.001
