"""A circuit breaker per node. It opens at the first connection error or timeout, which redis-py has already retried.

While it is open, calls skip the node, and a probe in the background waits for the timeouts instead. The probe also ends the leases
that the outage has left without a holder: a frozen node still runs the requests that have timed out when it resumes.

It sends ``PEXPIRE key 1 GT`` for each such key, which changes no value but ends the lease on a missing key. If another client
holds that lease, the key is computed once more.
"""

import math
import threading
import time
from collections.abc import Hashable
from dataclasses import dataclass, field

from .forking import ProcessState
from .limits import LOST_LEASES_MAX_COUNT, RECONNECT_SECONDS


@dataclass(slots=True)
class Outage:
    """The state of an open breaker."""

    cause: str
    lost: set[str] = field(default_factory=set)  # the keys on which this process may hold a lease that it cannot use
    next_probe_at: float = -math.inf


class Breakers(ProcessState):
    """The circuit breakers of one cache, by node."""

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self.outages: dict[Hashable, Outage] = {}

    def forget(self) -> None:
        """Close all breakers."""
        with self._lock:
            self.outages.clear()

    def open(self, node: Hashable, cause: str, lost_key: str) -> None:
        """Record that a request for a key has failed or was not sent."""
        with self._lock:
            lost = self.outages.setdefault(node, Outage(cause)).lost
            if len(lost) < LOST_LEASES_MAX_COUNT:
                lost.add(lost_key)

    def begin_probe(self, node: Hashable, seconds: float) -> set[str] | None:
        """Return the lost keys if a probe is due. No other is due until `end_probe`, or for ``seconds``."""
        with self._lock:
            outage = self.outages.get(node)
            if outage is None or time.monotonic() < outage.next_probe_at:
                return None
            outage.next_probe_at = time.monotonic() + seconds
            return set(outage.lost)

    def end_probe(self, node: Hashable, ended: set[str] | None) -> set[str]:
        """Record the keys whose leases a probe has ended, or None if it has failed. Return those that it must still end."""
        with self._lock:
            if (outage := self.outages.get(node)) is None:
                return set()
            if ended is None:
                outage.next_probe_at = time.monotonic() + RECONNECT_SECONDS
                return set()
            outage.lost -= ended
            if not outage.lost:
                del self.outages[node]
            return set(outage.lost)

    def close(self, node: Hashable) -> None:
        """Let calls try a node again, because its probe could not finish."""
        with self._lock:
            self.outages.pop(node, None)
