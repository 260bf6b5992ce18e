"""Changes that a storage node has rejected individually. They stay queued and are retried periodically."""

import math
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.backoff import Backoff
from hypercache.limits import STORAGE_RETRY_SECONDS
from hypercache.storage_tier.write_behind._limits import STORAGE_REFUSED_COUNT, STORAGE_REFUSED_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

NO_STAMP: Final = 1 << 128
"""Later than any real stamp."""

_BACKOFF: Final = Backoff(STORAGE_RETRY_SECONDS, STORAGE_REFUSED_SECONDS)


class RejectedChanges:
    """Tracks rejected changes by number and schedules their retries.

    The cause may be transient (a failover in a Redis cluster) or permanent (a value that is too large), so one shared delay doubles
    while rejections continue. It resets when a retry round succeeds, or when nothing was due for the maximum delay.
    """

    def __init__(self, bring_again: Callable[[list[int]], None], *, clock: IReactorTime) -> None:
        self._retry = bring_again  # called with a batch of numbers, oldest first
        self._clock = clock
        self._stamps: dict[int, int] = {}
        self._timer: Any = None
        self._retries = 0
        self._refused_at = self._retried_at = -math.inf

    def __len__(self) -> int:
        return len(self._stamps)

    def __contains__(self, number: int) -> bool:
        return number in self._stamps

    def add(self, number: int, stamp: int) -> None:
        """Add a rejected change."""
        now = self._clock.seconds()
        if not self._stamps and now - self._retried_at > STORAGE_REFUSED_SECONDS:
            self._retries = 0
        self._stamps[number], self._refused_at = stamp, now
        self._set_timer()

    def drop(self, number: int) -> None:
        """Remove a change that a later one has replaced."""
        self._stamps.pop(number, None)

    def oldest_stamp(self) -> int:
        """Return the earliest stamp of a rejected change, or `NO_STAMP`."""
        return min(self._stamps.values(), default=NO_STAMP)

    def stop(self) -> None:
        """Stop retrying."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _set_timer(self) -> None:
        if self._stamps and (self._timer is None or not self._timer.active()):
            self._timer = self._clock.callLater(_BACKOFF.delay(self._retries), self._again)

    def _again(self) -> None:
        if not self._stamps:
            return
        refusing = self._refused_at >= self._retried_at
        self._retries = self._retries + 1 if refusing else 0
        self._retried_at = self._clock.seconds()
        self._retry(list(islice(self._stamps, STORAGE_REFUSED_COUNT)))
        self._set_timer()
