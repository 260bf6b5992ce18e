"""Decides when to refresh a cached value.

A value is *fresh* for its TTL, then *stale* while it may still be served during a refresh, and then expires. To prevent a cache
stampede, one reader of a popular value refreshes it at a random moment shortly before it becomes stale (XFetch: A. Vattani et al.,
"Optimal Probabilistic Cache Stampede Prevention", VLDB 2015).
"""

from math import log
from typing import Final

_NEGLIGIBLE: Final = log(1e-9)


def is_refresh_due(age: float, ttl: float, delta: float, beta: float, draw: float) -> bool:
    """Return True if this read should trigger a refresh.

    The probability is ``exp((age - ttl) / (delta * beta))``. It rises towards the end of the TTL, and earlier for slow fetches.

    Args:
        age: time since the value was cached, in seconds.
        ttl: how long it is fresh, in seconds; 0 for forever.
        delta: how long the fetch took, in seconds.
        beta: 1 is a good default. Higher values refresh earlier; 0 refreshes only stale values.
        draw: a random number in [0, 1).
    """
    if not ttl:
        return False
    # 1 - draw is never 0, so the logarithm is defined.
    return age - delta * beta * log(1.0 - draw) >= ttl


def earliest_refresh(ttl: float, delta: float, beta: float) -> float:
    """Return the age in seconds before which fewer than 1 in a billion reads would trigger a refresh."""
    return max(0.0, ttl + delta * beta * _NEGLIGIBLE)
