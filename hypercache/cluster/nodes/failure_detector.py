"""Phi-accrual failure detector (Hayashibara et al., SRDS 2004).

Heartbeat intervals are modelled as a normal distribution with the mean and standard deviation of recent samples. Phi is -log10 of
the probability that a live node stays silent this long: at phi = 8, one suspicion in 10^8 is false if the model holds. Callers pass
in the time.

A member that has recorded its `cluster.failover_after` is suspected after exactly that silence, once a message from it has
been received.

Other members are suspected after about 2 s, or after 3.5 s until four intervals have been measured. Proxies and storage nodes
record nothing.
"""

import math
from collections import deque
from collections.abc import Iterable, Mapping
from statistics import NormalDist
from typing import Final

from hypercache.cluster._limits import (
    SUSPICION_DEVIATION_MIN_SECONDS,
    SUSPICION_PHI,
    SUSPICION_SAMPLES_MIN_COUNT,
    SUSPICION_WINDOW_COUNT,
)
from hypercache.limits import HEARTBEAT_INTERVAL_SECONDS, SUSPICION_PAUSE_SECONDS

_ROOT_2: Final = math.sqrt(2.0)
_LN_10: Final = math.log(10.0)
# Above this, erfc approaches float underflow, and its asymptotic series is just as accurate.
_ERFC_MAX: Final = 20.0


def phi_of(silence: float, mean: float, deviation: float) -> float:
    """Return phi for a silence, given the mean interval and its standard deviation (> 0). All are in seconds."""
    x = (silence - mean) / (deviation * _ROOT_2)
    if x > _ERFC_MAX:
        return (x * x + math.log(2.0 * x * math.sqrt(math.pi))) / _LN_10
    return -math.log10(0.5 * math.erfc(x))


class _Arrivals:
    """One node's last arrival time and a sliding window of intervals between arrivals."""

    __slots__ = ("estimates", "has_arrived", "intervals", "last", "sampled", "squares", "total")

    def __init__(self, now: float, intervals: Iterable[float], window: int) -> None:
        self.last = self.sampled = now
        self.has_arrived = False
        self.intervals: deque[float] = deque(intervals, window)
        self.estimates = len(self.intervals)  # how many of the oldest intervals are initial estimates instead of samples
        self.total = sum(self.intervals)
        self.squares = sum(each * each for each in self.intervals)

    def add(self, interval: float) -> None:
        intervals = self.intervals
        if len(intervals) == intervals.maxlen or (self.estimates and len(intervals) >= SUSPICION_SAMPLES_MIN_COUNT):
            self.estimates = max(self.estimates - 1, 0)
            oldest = intervals.popleft()
            self.total -= oldest
            self.squares -= oldest * oldest
        intervals.append(interval)
        self.total += interval
        self.squares += interval * interval


class FailureDetector:
    """Phi-accrual failure detector for a set of nodes."""

    def __init__(
        self,
        *,
        interval: float = HEARTBEAT_INTERVAL_SECONDS,
        threshold: float = SUSPICION_PHI,
        pause: float = SUSPICION_PAUSE_SECONDS,
        deviation_min: float = SUSPICION_DEVIATION_MIN_SECONDS,
        window: int = SUSPICION_WINDOW_COUNT,
        silence_min: float = 0.0,
    ) -> None:
        self.timeouts: Mapping[int, float] = {}  # by node, the seconds of silence that replace the adaptive limit
        self._silence_min = silence_min  # seconds; the lowest adaptive limit
        self._deviations = -NormalDist().inv_cdf(10.0**-threshold)  # by how many of them a suspicious silence exceeds the mean
        self._interval = interval  # seconds between heartbeats; the minimum sampled interval
        self._threshold = threshold  # a node is suspected at this phi or above
        # Seconds of silence beyond the mean that are always tolerated, for garbage collection or a slow disk.
        self._pause = pause
        self._deviation_min = deviation_min  # seconds; keeps one late heartbeat of a very regular node from raising suspicion
        self._window = window  # intervals kept per node
        self._nodes: dict[int, _Arrivals] = {}

    def watch(self, nodes: Iterable[int], now: float) -> None:
        """Set the nodes to monitor. A new node gets a grace period for its first heartbeat."""
        # A conservative initial estimate: a mean of 2 intervals with a deviation of 0.5.
        first = (1.5 * self._interval, 2.5 * self._interval)
        known = self._nodes
        self._nodes = {node: known.get(node) or _Arrivals(now, first, self._window) for node in nodes}

    def record_arrival(self, node: int, now: float) -> None:
        """Record traffic from a monitored node. Ignored unless it is later than the last arrival."""
        arrivals = self._nodes.get(node)
        if arrivals is None or now <= arrivals.last:
            return
        interval = now - arrivals.sampled
        # Do not sample dense traffic: it does not predict how long an idle node stays silent.
        if interval >= self._interval / 2:
            # Do not sample an outage either, or the wait for the first link.
            if arrivals.has_arrived and self.phi(node, now) < self._threshold:
                arrivals.add(max(interval, self._interval))
            arrivals.sampled = now
        arrivals.last, arrivals.has_arrived = now, True

    def discount_stall(self, seconds: float, now: float = math.inf) -> None:
        """Discount a period before ``now`` during which this node itself was stalled. Traffic may have arrived since."""
        for arrivals in self._nodes.values():
            arrivals.last = min(arrivals.last + seconds, now)
            arrivals.sampled = min(arrivals.sampled + seconds, now)

    def phi(self, node: int, now: float) -> float:
        """Return a node's phi; 0 if it is not monitored."""
        arrivals = self._nodes.get(node)
        return 0.0 if arrivals is None else max(phi_of(now - arrivals.last, *self._model(node)), 0.0)

    def suspects(self, now: float) -> frozenset[int]:
        """Return the suspected nodes."""
        return frozenset(node for node in self._nodes if self.phi(node, now) >= self._threshold)

    def next_suspicion(self, now: float) -> float:
        """Return the time at which the next node becomes suspected if nothing arrives; infinity if there is none."""
        models = ((arrivals.last, *self._model(node)) for node, arrivals in self._nodes.items())
        times = (last + mean + self._deviations * deviation for last, mean, deviation in models)
        return min((each for each in times if each > now), default=math.inf)

    def _model(self, node: int) -> tuple[float, float]:
        """Return the mean and the standard deviation of a node's silences."""
        arrivals, timeout = self._nodes[node], self.timeouts.get(node, 0.0)
        if timeout and arrivals.has_arrived:
            return timeout / 2, timeout / 2 / self._deviations
        count = len(arrivals.intervals)
        mean = arrivals.total / count
        deviation = max(math.sqrt(max(arrivals.squares / count - mean * mean, 0.0)), self._deviation_min)
        return max(mean + self._pause, max(timeout, self._silence_min) - self._deviations * deviation), deviation
