"""The recent traffic of a member: requests, latencies and hits per interval, and their sum over several members."""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.admin._limits import TRAFFIC_INTERVALS_COUNT
from hypercache.limits import TRAFFIC_INTERVAL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

_PERCENTILES: Final = {"p50_ms": 0.5, "p90_ms": 0.9, "p99_ms": 0.99}


class Traffic(msgspec.Struct, frozen=True, array_like=True):
    """Counters since the start, or their rates per second."""

    requests: float = 0
    hits: float = 0
    misses: float = 0
    durations: tuple[float, ...] = ()  # a histogram: bucket n ends at 4 ** n nanoseconds
    errors: float = 0  # error replies
    forwarded: float = 0  # commands sent to other nodes
    members: int = 0  # the cache nodes and proxies that were not down, and so had traffic; not a counter


class TrafficHistory:
    """Records the rates of the latest intervals. Intervals are aligned to the clock, so that those of all members coincide."""

    def __init__(self, counters: Callable[[], Traffic], wall: Callable[[], float]) -> None:
        self._counters = counters
        self._wall = wall
        self._sampled_at = wall()
        self._previous = Traffic()
        self._rates: deque[Traffic] = deque(maxlen=TRAFFIC_INTERVALS_COUNT)  # newest first

    def sample(self) -> None:
        """Record the intervals that have ended. Call this several times per interval while there is traffic."""
        now = self._wall()
        ended = int(now // TRAFFIC_INTERVAL_SECONDS - self._sampled_at // TRAFFIC_INTERVAL_SECONDS)
        if not ended:
            return
        before, after, seconds = self._previous, self._counters(), now - self._sampled_at
        self._previous, self._sampled_at = after, now
        if ended < 0:
            return

        def rate(new: float, old: float) -> float:
            # CONFIG RESETSTAT and dropped stores decrease the counters.
            return max(0, new - old) / seconds

        rates = Traffic(
            rate(after.requests, before.requests),
            rate(after.hits, before.hits),
            rate(after.misses, before.misses),
            tuple(map(rate, after.durations, before.durations or [0] * len(after.durations), strict=False)),
            rate(after.errors, before.errors),
            rate(after.forwarded, before.forwarded),
            after.members,
        )
        self._rates.extendleft([rates] * min(ended, TRAFFIC_INTERVALS_COUNT))

    def latest(self, count: int) -> list[Traffic]:
        """Return the rates of up to ``count`` completed intervals, newest first."""
        self.sample()
        return list(self._rates)[:count]


def summarize(rates: Iterable[Traffic]) -> dict[str, Any]:
    """Return the request and error rates, hit ratio and latency percentiles of the sum of ``rates``. Undefined values are None."""
    rates = list(rates)
    hits, misses = sum(each.hits for each in rates), sum(each.misses for each in rates)
    durations = [sum(counts) for counts in zip(*(each.durations for each in rates if each.durations), strict=False)]
    return {
        "requests_per_second": round(sum(each.requests for each in rates), 1),
        "errors_per_second": round(sum(each.errors for each in rates), 1),
        "hit_ratio": round(hits / (hits + misses), 4) if hits + misses else None,
        **{name: _percentile_ms(durations, share) for name, share in _PERCENTILES.items()},
    }


def _percentile_ms(durations: Sequence[float], share: float) -> float | None:
    """Estimate a quantile, interpolating linearly within its bucket as INFO does."""
    rank = share * sum(durations)
    for bucket, count in enumerate(durations):
        if count and count >= rank:
            return round(float(4**bucket) * (0.25 + 0.75 * rank / count) / 1e6, 6)
        rank -= count
    return None
