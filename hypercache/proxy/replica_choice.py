"""Replica selection for a proxy's reads, and the thresholds and budget for hedging (docs/guide/proxy.md)."""

from collections import deque
from typing import TYPE_CHECKING, Final

from hypercache.errors import ConfigurationError
from hypercache.proxy._limits import (
    HEDGE_BURST_COUNT,
    HEDGE_EXTRA_SHARE,
    HEDGE_MIN_SECONDS,
    HEDGE_SAMPLES_COUNT,
    HEDGE_SAMPLES_MIN_COUNT,
)

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable, Sequence

PRIMARY: Final = "primary"
REPLICA: Final = "replica"
NEAREST: Final = "nearest"
_POLICIES: Final = (PRIMARY, REPLICA, NEAREST)
_WEIGHT: Final = 0.1
_SLACK: Final = 1.1
"""Margin above the percentile, so that nothing counts as slow when all latencies are similar."""
_EXPLORED_SHARE: Final = 64
"""One read in this many goes to a random replica, to keep the latency estimates current."""


class ReadPolicies:
    """Read policy per store: ``store=policy`` entries and a default. Raises ConfigurationError for a bad entry."""

    def __init__(self, default: str, named: Iterable[str] = ()) -> None:
        self._default = default
        self._named: dict[str, str] = {}
        for each in named:
            store, equals, policy = (part.strip() for part in each.partition("="))
            policy = policy.lower()
            if not (store and equals and policy in _POLICIES):
                raise ConfigurationError(
                    f'proxy.read_from_stores: {each!r} is not of the form "store=policy" with one of {", ".join(_POLICIES)}'
                )
            self._named[store] = policy

    @property
    def reads_replicas(self) -> bool:
        """Whether any store allows reads from replicas."""
        return {self._default, *self._named.values()} != {PRIMARY}

    def of(self, store: str) -> str:
        """Return a store's read policy."""
        return self._named.get(store, self._default)


class LatencyTracker:
    """Read latency per node. `threshold` estimates the given ``percentile``; 0 disables that."""

    def __init__(self, percentile: float, rng: random.Random) -> None:
        self._percentile = percentile
        self._rng = rng
        self._averages: dict[int, float] = {}
        self._samples: dict[int, deque[float]] = {}
        self._thresholds: dict[int, float] = {}
        self._unsorted: dict[int, int] = {}

    def record(self, node: int, seconds: float) -> None:
        """Record the latency of one read."""
        average = self._averages.get(node)
        self._averages[node] = seconds if average is None else average + (seconds - average) * _WEIGHT
        if not self._percentile:
            return
        samples = self._samples.get(node)
        if samples is None:
            samples = self._samples[node] = deque(maxlen=HEDGE_SAMPLES_COUNT)
        samples.append(seconds)
        fresh = self._unsorted.get(node, 0) + 1
        if fresh >= HEDGE_SAMPLES_MIN_COUNT:
            fresh = 0
            ordered = sorted(samples)
            rank = min(len(ordered) - 1, int(len(ordered) * self._percentile / 100))
            self._thresholds[node] = max(ordered[rank] * _SLACK, HEDGE_MIN_SECONDS)
        self._unsorted[node] = fresh

    def threshold(self, node: int) -> float | None:
        """Return the latency in seconds above which a read is slow, or None if there are too few samples."""
        return self._thresholds.get(node)

    def fastest(self, nodes: Sequence[int]) -> int:
        """Return the fastest node, or occasionally a random one. A node without samples counts as the fastest."""
        if self._rng.randrange(_EXPLORED_SHARE) == 0:
            return self._rng.choice(nodes)
        averages = self._averages
        return min(nodes, key=lambda node: averages.get(node, 0.0))

    def forget(self, node: int) -> None:
        """Reset a node's statistics after its link has changed."""
        for known in (self._averages, self._samples, self._thresholds, self._unsorted):
            known.pop(node, None)


class HedgeBudget:
    """Token bucket that limits hedged requests to a fraction of all requests."""

    def __init__(self, share: float = HEDGE_EXTRA_SHARE, burst: float = HEDGE_BURST_COUNT) -> None:
        self._share = share
        self._burst = burst
        self._left = 1.0
        self.denied = 0  # hedges denied for lack of budget

    def earn(self) -> None:
        """Count one request."""
        self._left = min(self._left + self._share, self._burst)

    def spend(self) -> bool:
        """Take a token. Return False if there is none."""
        if self._left < 1.0:
            self.denied += 1
            return False
        self._left -= 1.0
        return True


class ReplicaChooser:
    """Chooses the replica to read from. ``usable`` returns whether a node is linked and its breaker is closed."""

    def __init__(self, latencies: LatencyTracker, usable: Callable[[int], bool]) -> None:
        self._latencies = latencies
        self._usable = usable
        self._next = 0

    def choose(self, policy: str, primary: int, holders: Iterable[int], live: frozenset[int]) -> int:
        """Return the node to read from under a policy. ``live`` is the set of in-sync nodes."""
        if policy == NEAREST:
            nodes = [node for node in holders if node in live and self._usable(node)]
            return self._latencies.fastest(nodes) if nodes else primary
        return self.another(primary, holders, live) or primary

    def another(self, primary: int, holders: Iterable[int], live: frozenset[int]) -> int:
        """Return a node other than the primary, round-robin, or 0 if there is none."""
        nodes = [node for node in holders if node != primary and node in live and self._usable(node)]
        if not nodes:
            return 0
        self._next += 1
        return nodes[self._next % len(nodes)]
