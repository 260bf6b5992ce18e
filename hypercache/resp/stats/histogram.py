"""How long a command took each time: in a histogram whose bounds are powers of 4, so that counting bits finds the bucket."""

from __future__ import annotations

from typing import Final

DURATIONS_COUNT: Final = 20
"""How many buckets there are; the last has all that took 69 s and longer."""

_SHOWN_FIRST: Final = 5
_BOUNDS: Final = {place: f"{4**place / 1e9:.3g}" for place in range(_SHOWN_FIRST, DURATIONS_COUNT - 1)}
"""From a microsecond on, in seconds."""


class Durations:
    """The durations of one command."""

    __slots__ = ("counts", "total_ns")

    def __init__(self) -> None:
        self.counts = [0] * DURATIONS_COUNT  # how many there were of each bucket
        self.total_ns = 0  # all together, in nanoseconds

    def record(self, took_ns: int, count: int = 1) -> None:
        """Record that it took as long as that, so many times."""
        self.counts[min((took_ns.bit_length() + 1) >> 1, DURATIONS_COUNT - 1)] += count
        self.total_ns += took_ns * count

    def within(self) -> dict[str, int]:
        """Return how many took less than each bound, in seconds, and at last how many there were at all."""
        passed = sum(self.counts[:_SHOWN_FIRST])
        found = {}
        for place, bound in _BOUNDS.items():
            passed += self.counts[place]
            found[bound] = passed
        return found | {"+Inf": passed + self.counts[-1]}

    def by_microseconds(self) -> dict[int, int]:
        """Return how many took no longer than each bound, in microseconds, for those that some have reached."""
        found: dict[int, int] = {}
        passed = 0
        for place, count in enumerate(self.counts):
            if count:
                passed += count
                found[max(1, (1 << 2 * place) // 1000)] = passed
        return found

    def percentile(self, share: float) -> float:
        """Return about how long such a share took at most, in microseconds: what lies in one bucket counts as spread evenly."""
        wanted = share * sum(self.counts)
        for place, count in enumerate(self.counts):
            if count >= wanted:
                low, high = (1 << 2 * place) >> 2, 1 << 2 * place
                return (low + (high - low) * max(0.0, wanted) / max(1, count)) / 1000
            wanted -= count
        return (1 << 2 * (DURATIONS_COUNT - 1)) / 1000

    def clear(self) -> None:
        """Forget all."""
        self.counts = [0] * DURATIONS_COUNT
        self.total_ns = 0
