"""Nodes that do not answer, and how long they are left alone."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from hypercache.backoff import Backoff
from hypercache.limits import (
    BREAKER_BACKOFF_MAX_SECONDS,
    BREAKER_BACKOFF_SECONDS,
    BREAKER_FAILURES_COUNT,
    BREAKER_GRACE_SECONDS,
    FORWARD_TIMEOUT_SECONDS,
)


class _Trouble(msgspec.Struct):
    """A node that failed."""

    since: float  # when what failed first was begun, by the reactor's clock
    failures: int  # how often it failed in a row
    retries: int = 0  # failed trial requests since the breaker opened
    until: float = 0.0  # it is left alone until then; 0 for not
    tried: float = 0.0  # when the request was sent that tries it; 0 for none


class Breakers:
    """One circuit breaker a node.

    It opens after several failures in a row over at least `BREAKER_GRACE_SECONDS`. After the back-off one request may try the node
    (half-open): another failure doubles the back-off, an answer closes the breaker. A short outage opens nothing, since forwarded
    commands are retried.
    """

    def __init__(
        self,
        clock: Any,
        *,
        failures: int = BREAKER_FAILURES_COUNT,
        backoff: float = BREAKER_BACKOFF_SECONDS,
        backoff_max: float = BREAKER_BACKOFF_MAX_SECONDS,
        patience: float = FORWARD_TIMEOUT_SECONDS,
    ) -> None:
        self._seconds: Callable[[], float] = clock.seconds
        self._failures = failures  # how many in a row; 0 leaves nobody alone
        self._backoff = Backoff(backoff, max(backoff, backoff_max))
        self._patience = patience  # how long the outcome of a request is waited for, in seconds
        self.troubles: dict[int, _Trouble] = {}  # the nodes that have failed since they last answered
        # `opened`: how often a node was left alone.
        # `refused`: how many requests were not sent therefore.
        self.opened = self.refused = 0

    def is_open(self, node: int) -> bool:
        """Say whether a node is to be left alone now."""
        trouble = self.troubles.get(node)
        return trouble is not None and trouble.until > self._seconds()

    def allows(self, node: int) -> bool:
        """Say whether a request may be sent to a node; to be asked once for each."""
        trouble = self.troubles.get(node)
        if trouble is None or not trouble.until:
            return True
        now = self._seconds()
        if now < trouble.until:
            self.refused += 1
            return False
        # The one that tries: the others wait for what becomes of it.
        trouble.tried = now
        trouble.until = now + self._patience
        return True

    def failed(self, node: int, began: float) -> None:
        """Record that a request was not answered or could not be sent. It ``began`` at that time of the reactor's clock."""
        if not self._failures:
            return
        trouble = self.troubles.get(node)
        if trouble is None:
            trouble = self.troubles[node] = _Trouble(began, 0)
        trouble.since = min(trouble.since, began)
        trouble.failures += 1
        now = self._seconds()
        if trouble.until:
            if trouble.tried and began >= trouble.tried:
                trouble.tried = 0.0
                trouble.retries += 1
                trouble.until = now + self._backoff.delay(trouble.retries)
        elif trouble.failures >= self._failures and now - trouble.since >= BREAKER_GRACE_SECONDS:
            self.opened += 1
            trouble.until = now + self._backoff.delay(trouble.retries)

    def succeeded(self, node: int) -> None:
        """Take note that a node answered, or that there is a new link to it."""
        if node in self.troubles:
            del self.troubles[node]

    def figures(self) -> dict[str, int]:
        """Return what operators see."""
        return {
            "breakers_open": sum(self.is_open(node) for node in self.troubles),
            "breakers_opened": self.opened,
            "breakers_refused": self.refused,
        }
