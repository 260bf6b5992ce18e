"""How long things took: a histogram of fixed buckets, so that its size does not grow with what it has seen."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

from hypercache.core import COMPILED
from hypercache.limits import LATENCY_BOUNDS_SECONDS

BOUNDS_SECONDS: Final = LATENCY_BOUNDS_SECONDS
"""Where the buckets end, the bound included."""

PERCENTILES: Final = {"p50": 500, "p90": 900, "p99": 990, "p999": 999}
"""What is told of each histogram: names, and shares in thousandths."""


class PlainDurations:
    """What is kept of durations, in seconds; `hypercache/core/peers/histogram.pxi` has the same.

    Attributes:
        counts: how many were as long as each of `BOUNDS_SECONDS`, and longer than the one before; at last those beyond all.
        average_seconds: the running average that `_latency_ms` tells: each duration counts half, those before it the other half.
        slowest_seconds, total_seconds: the longest, and all together.
    """

    __slots__ = ("average_seconds", "counts", "slowest_seconds", "total_seconds")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_SECONDS) + 1)
        self.average_seconds = self.slowest_seconds = self.total_seconds = 0.0

    def record(self, seconds: float, count: int = 1) -> None:
        """Record ``count`` durations of as many seconds each; those below 0, of a clock that was set back, count as 0."""
        seconds = max(seconds, 0.0)
        self.counts[bisect_left(BOUNDS_SECONDS, seconds)] += count
        self.total_seconds += seconds * count
        self.slowest_seconds = max(self.slowest_seconds, seconds)
        average = self.average_seconds
        self.average_seconds = (average + seconds) / 2 if count == 1 else seconds + (average - seconds) * 0.5**count


if TYPE_CHECKING or not COMPILED:
    Durations = PlainDurations
else:
    from hypercache.core._compiled import Durations


class Latency(Durations):
    """Durations, and what is told of them."""

    __slots__ = ()

    @property
    def count(self) -> int:
        """How many durations there were."""
        return sum(self.counts)

    def percentile(self, thousandths: int) -> float:
        """Return a duration, in seconds, that so many thousandths of all did not exceed; 0 where there was none.

        It is where a bucket ends, or the slowest of all: never less than the exact figure, and, where that is above the first
        bound, 1.28 times as much at most.
        """
        rank = -(-self.count * thousandths // 1000)
        passed = 0
        for bound, count in zip(BOUNDS_SECONDS, self.counts, strict=False):
            passed += count
            if passed >= rank:
                return min(bound, self.slowest_seconds)
        return self.slowest_seconds

    def cumulative(self, bounds: tuple[float, ...]) -> list[int]:
        """Return how many were not longer than each bound. These are some of `BOUNDS_SECONDS`, ascending."""
        counts = self.counts
        found: list[int] = []
        passed = begin = 0
        for bound in bounds:
            end = bisect_left(BOUNDS_SECONDS, bound) + 1
            passed += sum(counts[begin:end])
            found.append(passed)
            begin = end
        return found
