"""The options of a cached function, checked and converted to milliseconds."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property
from numbers import Number
from random import SystemRandom
from typing import Any, Final, Protocol

from .limits import FILL_LEASE_MAX_SECONDS

Duration = float | timedelta
"""Seconds, or a timedelta."""
Lifetime = Duration | Callable[[Any], Duration | None] | None
"""A duration, None for forever, or a function that returns either for a result."""

_random: Final = SystemRandom()  # differs between forked workers, and leaves the application's seeded generator alone


class Serializer(Protocol):
    """Converts values to and from what is stored, as the modules ``pickle`` and ``json`` do."""

    def dumps(self, value: Any, /) -> bytes | str:
        """Return the stored form of a value."""

    def loads(self, data: bytes, /) -> Any:
        """Return the value of stored bytes."""


def milliseconds(duration: Duration, name: str, *, may_be_zero: bool = False) -> int:
    """Return a duration in milliseconds, rounded up. Raises ValueError, naming the parameter ``name``, if it is out of range."""
    seconds = _seconds(duration, name)
    if not (0 < seconds < math.inf or (may_be_zero and seconds == 0)):
        raise ValueError(f"{name} must be a {'non-negative' if may_be_zero else 'positive'} number of seconds, not {seconds}")
    return math.ceil(round(seconds * 1000, 6))


def _seconds(duration: Duration, name: str) -> float:
    if not isinstance(duration, timedelta | float | Number):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {duration!r}")
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


@dataclass(frozen=True)
class Policy:
    """How values are cached. A stored value is fresh, then stale for ``stale_ms``, and then expired for ``stale_if_error_ms``."""

    ttl_ms: int  # how long a value is fresh; 0 for forever
    stale_ms: int
    lease_ms: int
    serializer: Serializer
    fail_open: bool  # whether values are computed without the cache if it fails
    stale_if_error_ms: int = 0
    background: bool = False
    jitter: float = 0.0
    ttl_of: Callable[[Any], Duration | None] | None = None  # replaces `ttl_ms`

    @classmethod
    def of(
        cls,
        ttl: Lifetime,
        stale: Duration,
        lease: Duration,
        serializer: Serializer,
        *,
        fail_open: bool,
        stale_if_error: Duration = 0,
        background: bool = False,
        jitter: float = 0.0,
    ) -> Policy:
        """Return the policy for a user's arguments. Raises ValueError if one is out of range."""
        stale_ms, lease_ms = milliseconds(stale, "stale", may_be_zero=True), milliseconds(lease, "lease")
        error_ms = milliseconds(stale_if_error, "stale_if_error", may_be_zero=True)
        if lease_ms > FILL_LEASE_MAX_SECONDS * 1000:
            raise ValueError(f"lease must be at most {FILL_LEASE_MAX_SECONDS:g} seconds")
        if ttl is None and (stale_ms or error_ms):
            raise ValueError(f"{'stale' if stale_ms else 'stale_if_error'} requires a ttl")
        if stale_if_error is True:
            raise ValueError("stale_if_error must be a number of seconds, not True")
        if background and not stale_ms:
            raise ValueError("background requires stale")
        if not (isinstance(jitter, int | float) and 0 <= jitter < 1):
            raise ValueError(f"jitter must be a share of the ttl, at least 0 and below 1, not {jitter!r}")
        ttl_ms = 0 if ttl is None or callable(ttl) else milliseconds(ttl, "ttl")
        return cls(ttl_ms, stale_ms, lease_ms, serializer, fail_open, error_ms, background, jitter, ttl if callable(ttl) else None)

    @property
    def kept_ms(self) -> int:
        """How long a value is kept when it is no longer fresh."""
        return self.stale_ms + self.stale_if_error_ms

    @cached_property
    def fetch_arguments(self) -> tuple[bytes, ...]:
        """The arguments of HYPERCACHE.FETCH after the key."""
        return (b"%d" % self.lease_ms, *((b"STALE", b"%d" % self.kept_ms) if self.kept_ms else ()))

    def expiry(self, result: Any) -> tuple[str | int, ...] | None:
        """Return the options of SET that give a result its TTL, or None if it must not be stored."""
        ttl_ms = self.ttl_ms
        if self.ttl_of is not None and (ttl := self.ttl_of(result)) is not None:
            if _seconds(ttl, "ttl") <= 0:
                return None
            ttl_ms = milliseconds(ttl, "ttl")
        if self.jitter:
            ttl_ms -= int(ttl_ms * self.jitter * _random.random())
        return ("PX", ttl_ms + self.kept_ms) if ttl_ms else ()
