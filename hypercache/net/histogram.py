"""Latency histogram with fixed buckets and constant memory."""

from bisect import bisect_left
from typing import TYPE_CHECKING, Any, Final

from hypercache.core._compiled import Durations
from hypercache.limits import LATENCY_BOUNDS_SECONDS

if TYPE_CHECKING:
    from collections.abc import Mapping

BOUNDS_SECONDS: Final = LATENCY_BOUNDS_SECONDS
"""The inclusive upper bounds of the buckets."""

PERCENTILES: Final = {"p50": 500, "p90": 900, "p99": 990, "p999": 999}
"""The reported percentiles: name and quantile in thousandths."""

_DURATIONS: Final = ("average_seconds", "slowest_seconds", "total_seconds")


class Latency(Durations):
    """Latency histogram with percentile queries."""

    __slots__ = ()

    @property
    def count(self) -> int:
        """The number of samples."""
        return sum(self.counts)

    def percentile(self, thousandths: int) -> float:
        """Return the quantile ``thousandths / 1000`` in seconds; 0 if there are no samples.

        The result is a bucket's upper bound or the maximum. It is never below the exact value and, above the first bucket, at most
        1.28 times that value.
        """
        rank = -(-self.count * thousandths // 1000)
        total = 0
        for bound, count in zip(BOUNDS_SECONDS, self.counts, strict=False):
            total += count
            if total >= rank:
                return min(bound, self.slowest_seconds)
        return self.slowest_seconds

    def cumulative(self, bounds: tuple[float, ...]) -> list[int]:
        """Return the cumulative count at each of ``bounds``, an ascending subset of `BOUNDS_SECONDS`."""
        counts = self.counts
        result: list[int] = []
        total = begin = 0
        for bound in bounds:
            end = bisect_left(BOUNDS_SECONDS, bound) + 1
            total += sum(counts[begin:end])
            result.append(total)
            begin = end
        return result

    def as_numbers(self) -> dict[str, Any]:
        """Return the state as nested numbers, in which the counts of several histograms can be added up."""
        return {
            "counts": {bucket: count for bucket, count in enumerate(self.counts) if count},
            **{name: getattr(self, name) for name in _DURATIONS},
        }


class LoadedLatency:
    """A histogram with the queries of `Latency`, built from `Latency.as_numbers`. The compiled one cannot be assigned to."""

    __slots__ = ("counts", *_DURATIONS)

    count: Any = Latency.count
    percentile: Any = Latency.percentile
    cumulative: Any = Latency.cumulative

    def __init__(self, numbers: Mapping[str, Any]) -> None:
        self.counts = [0] * (len(BOUNDS_SECONDS) + 1)
        for bucket, count in numbers["counts"].items():
            self.counts[bucket] = count
        for name in _DURATIONS:
            setattr(self, name, numbers.get(name, 0.0))
