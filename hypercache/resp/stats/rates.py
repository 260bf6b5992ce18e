"""How much there was of something a second, of late."""

from __future__ import annotations

from collections import deque
from typing import Final

_SAMPLES_COUNT: Final = 16
"""As in Redis; each is a tenth of a second."""


class Rates:
    """Counters that grow, looked at now and then."""

    def __init__(self, *names: str) -> None:
        self._names = names
        self._samples: deque[tuple[int, tuple[int, ...]]] = deque(maxlen=_SAMPLES_COUNT + 1)

    def sample(self, now_ms: int, *counts: int) -> None:
        """Take what the counters have now, Unix milliseconds."""
        self._samples.append((now_ms, counts))

    def of(self, name: str) -> float:
        """Return by how much a counter grew a second; a counter that was reset has not grown."""
        if len(self._samples) < 2:
            return 0.0
        (since, before), (until, counts) = self._samples[0], self._samples[-1]
        place = self._names.index(name)
        return max(0, counts[place] - before[place]) * 1000 / max(1, until - since)
