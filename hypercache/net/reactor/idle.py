"""The rest of a process that nobody asks: what it does ten times a second it then does twice, all in one wake-up.

Waking up is most of what an idle process costs, because its code has left the processor's caches by then.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.limits import REST_AFTER_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable


class Rest:
    """Whether a process rests.

    Attributes:
        is_on: whether it does.
        activity: returns something that changes with all that the process is asked or does; None while it must stay awake.
    """

    def __init__(self, clock: Any) -> None:
        self.is_on = False
        self.activity: Callable[[], object] = _restless
        self._clock = clock
        self._seen: object = None
        self._since = 0.0
        self._sleepers: dict[Callable[[], None], None] = {}

    def look(self) -> None:
        """Begin to rest where nothing has happened for a while; end it, and wake who sleeps, where something has."""
        activity, now = self.activity(), self._clock.seconds()
        if activity is not None and activity == self._seen:
            self.is_on = self.is_on or now - self._since >= REST_AFTER_SECONDS
            return
        self._seen, self._since = activity, now
        self.is_on = False
        sleepers, self._sleepers = self._sleepers, {}
        for wake in sleepers:
            wake()

    def on_wake(self, wake: Callable[[], None]) -> None:
        """Have something called once, when this rest ends."""
        self._sleepers[wake] = None


def rest_of(clock: Any) -> Rest:
    """Return the rest of a clock's process; where it knows none, one that never begins."""
    return getattr(clock, "rest", None) or Rest(clock)


def _restless() -> None:
    """Nobody knows what the process does."""
