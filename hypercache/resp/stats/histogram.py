"""Command latency histogram. Bucket limits are powers of 4, so the bit length of a duration selects its bucket."""

from typing import Final

DURATIONS_COUNT: Final = 20
"""Number of buckets. The last one counts durations of 69 s and more."""

_FIRST_EXPORTED_BUCKET: Final = 5
_BOUNDS: Final = {place: f"{4**place / 1e9:.3g}" for place in range(_FIRST_EXPORTED_BUCKET, DURATIONS_COUNT - 1)}
"""Labels of the bucket limits in seconds, starting at 1 microsecond."""


class Durations:
    """Latency histogram of one command."""

    __slots__ = ("counts", "total_ns")

    def __init__(self) -> None:
        self.counts = [0] * DURATIONS_COUNT  # samples per bucket
        self.total_ns = 0  # sum of all samples

    def record(self, took_ns: int, count: int = 1) -> None:
        """Record ``count`` samples of one duration."""
        self.counts[min((took_ns.bit_length() + 1) >> 1, DURATIONS_COUNT - 1)] += count
        self.total_ns += took_ns * count

    def within(self) -> dict[str, int]:
        """Return cumulative counts by upper limit in seconds, ending with ``+Inf``."""
        cumulative = sum(self.counts[:_FIRST_EXPORTED_BUCKET])
        found = {}
        for bucket, bound in _BOUNDS.items():
            cumulative += self.counts[bucket]
            found[bound] = cumulative
        return found | {"+Inf": cumulative + self.counts[-1]}

    def by_microseconds(self) -> dict[int, int]:
        """Return cumulative counts by upper limit in microseconds, for non-empty buckets only."""
        found: dict[int, int] = {}
        cumulative = 0
        for bucket, count in enumerate(self.counts):
            if count:
                cumulative += count
                found[max(1, (1 << 2 * bucket) // 1000)] = cumulative
        return found

    def percentile(self, share: float) -> float:
        """Estimate a quantile in microseconds, interpolating linearly within its bucket."""
        rank = share * sum(self.counts)
        for bucket, count in enumerate(self.counts):
            if count >= rank:
                low, high = (1 << 2 * bucket) >> 2, 1 << 2 * bucket
                return (low + (high - low) * max(0.0, rank) / max(1, count)) / 1000
            rank -= count
        return (1 << 2 * (DURATIONS_COUNT - 1)) / 1000

    def clear(self) -> None:
        """Remove all samples."""
        self.counts = [0] * DURATIONS_COUNT
        self.total_ns = 0
