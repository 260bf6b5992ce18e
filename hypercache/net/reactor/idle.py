"""Idle detection. In an idle process, periodic tasks run twice a second instead of 10 times, and share one wake-up.

Wake-ups dominate the CPU cost of an idle process, because its code has been evicted from the CPU caches by then.
"""

from typing import TYPE_CHECKING

from hypercache.net._limits import REST_AFTER_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime


class IdleDetector:
    """Detects whether the process is idle.

    Attributes:
        is_on: whether the process is idle.
        activity: returns a value that changes with any request or work, or None while the process must stay active.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self.is_on = False
        self.activity: Callable[[], object] = _always_active
        self._clock = clock
        self._seen: object = None
        self._since = 0.0
        self._wake_callbacks: dict[Callable[[], None], None] = {}

    def poll(self) -> None:
        """Become idle after `REST_AFTER_SECONDS` without activity. On activity, leave that state and call the wake callbacks."""
        activity, now = self.activity(), self._clock.seconds()
        if activity is not None and activity == self._seen:
            self.is_on = self.is_on or now - self._since >= REST_AFTER_SECONDS
            return
        self._seen, self._since = activity, now
        self.is_on = False
        callbacks, self._wake_callbacks = self._wake_callbacks, {}
        for wake in callbacks:
            wake()

    def on_wake(self, wake: Callable[[], None]) -> None:
        """Register a callback to run once when the idle period ends."""
        self._wake_callbacks[wake] = None


def idle_detector_of(clock: IReactorTime) -> IdleDetector:
    """Return the clock's idle detector or, if it has none, one that never becomes idle."""
    return getattr(clock, "rest", None) or IdleDetector(clock)


def _always_active() -> None:
    """Report unknown activity, which keeps the process active."""
