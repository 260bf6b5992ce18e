"""Recent per-second rates of counters."""

from collections import deque
from typing import Final

_SAMPLES_COUNT: Final = 16
"""As in Redis. Samples are 100 ms apart."""


class Rates:
    """Sliding window of samples of monotonic counters."""

    def __init__(self, *names: str) -> None:
        self._names = names
        self._samples: deque[tuple[int, tuple[int, ...]]] = deque(maxlen=_SAMPLES_COUNT + 1)

    def sample(self, now_ms: int, *counts: int) -> None:
        """Record the current counter values. ``now_ms`` is Unix time."""
        self._samples.append((now_ms, counts))

    def of(self, name: str) -> float:
        """Return a counter's increase per second, or 0 if the counter was reset."""
        if len(self._samples) < 2:
            return 0.0
        (since, before), (until, counts) = self._samples[0], self._samples[-1]
        index = self._names.index(name)
        return max(0, counts[index] - before[index]) * 1000 / max(1, until - since)
