"""Per-node circuit breakers."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from hypercache.backoff import Backoff
from hypercache.limits import BREAKER_BACKOFF_MAX_SECONDS, BREAKER_BACKOFF_SECONDS, BREAKER_FAILURES_COUNT, FORWARD_TIMEOUT_SECONDS
from hypercache.proxy._limits import BREAKER_GRACE_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime


class _BreakerState(msgspec.Struct):
    """Breaker state of a failing node."""

    since: float  # reactor time at which the first failed request started
    failures: int  # consecutive failures
    retries: int = 0  # failed trial requests since the breaker opened
    until: float = 0.0  # the breaker is open until this time; 0 if closed
    tried: float = 0.0  # when the half-open probe was sent; 0 for none


class CircuitBreakers:
    """One circuit breaker per node.

    A breaker opens after several consecutive failures over at least `BREAKER_GRACE_SECONDS`. After the back-off, one request probes
    the node (half-open): a failure doubles the back-off, and a response closes the breaker. A short outage does not open it,
    because forwarded commands are retried.
    """

    def __init__(
        self,
        clock: IReactorTime,
        *,
        failures: int = BREAKER_FAILURES_COUNT,
        backoff: float = BREAKER_BACKOFF_SECONDS,
        backoff_max: float = BREAKER_BACKOFF_MAX_SECONDS,
        probe_timeout: float = FORWARD_TIMEOUT_SECONDS,
    ) -> None:
        self._seconds: Callable[[], float] = clock.seconds
        self._failures = failures  # consecutive failures that open a breaker; 0 disables them
        self._backoff = Backoff(backoff, max(backoff, backoff_max))
        self._timeout = probe_timeout  # timeout of the half-open probe, in seconds
        self.failing_nodes: dict[int, _BreakerState] = {}  # nodes that have failed since their last response
        # `opened`: how often a breaker opened.
        # `refused`: requests rejected by open breakers.
        self.opened = self.refused = 0

    def is_open(self, node: int) -> bool:
        """Return whether a node's breaker is open."""
        state = self.failing_nodes.get(node)
        return state is not None and state.until > self._seconds()

    def allows(self, node: int) -> bool:
        """Return whether a request may be sent to a node. Call this once per request."""
        state = self.failing_nodes.get(node)
        if state is None or not state.until:
            return True
        now = self._seconds()
        if now < state.until:
            self.refused += 1
            return False
        # This request is the probe. The breaker stays open for others until its outcome is known.
        state.tried = now
        state.until = now + self._timeout
        return True

    def failed(self, node: int, began: float) -> None:
        """Record a request that got no response or could not be sent. ``began`` is its start in reactor time."""
        if not self._failures:
            return
        state = self.failing_nodes.get(node)
        if state is None:
            state = self.failing_nodes[node] = _BreakerState(began, 0)
        state.since = min(state.since, began)
        state.failures += 1
        now = self._seconds()
        if state.until:
            if state.tried and began >= state.tried:
                state.tried = 0.0
                state.retries += 1
                state.until = now + self._backoff.delay(state.retries)
        elif state.failures >= self._failures and now - state.since >= BREAKER_GRACE_SECONDS:
            self.opened += 1
            state.until = now + self._backoff.delay(state.retries)

    def succeeded(self, node: int) -> None:
        """Close a node's breaker after a response or a new link."""
        if node in self.failing_nodes:
            del self.failing_nodes[node]

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        return {
            "breakers_open": sum(self.is_open(node) for node in self.failing_nodes),
            "breakers_opened": self.opened,
            "breakers_refused": self.refused,
        }
