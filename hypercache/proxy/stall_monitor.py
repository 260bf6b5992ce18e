"""Reports a proxy's stalls to `Serving`. The other members may have closed their links to it meanwhile."""

from typing import TYPE_CHECKING

from hypercache.limits import EXPIRY_TICK_SECONDS, REJOIN_MAX_SECONDS, STALL_SECONDS
from hypercache.serving import Event
from hypercache.serving.reasons import REJOINING

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.serving import Serving


class StallMonitor:
    """Detects a stall, and the end of the wait after it. ``is_linked`` returns whether all live members are linked."""

    def __init__(self, serving: Serving, is_linked: Callable[[], bool], clock: IReactorTime) -> None:
        self._serving = serving
        self._is_linked = is_linked
        self._clock = clock
        self._ticked_at: float = clock.seconds()

    def check(self) -> None:
        """Detect a stall. Call it before a confirmation, which may run before the next `tick`."""
        now = self._clock.seconds()
        if now - self._ticked_at > STALL_SECONDS:
            self._ticked_at = now
            self._serving.record(Event.STALLED, now)
            # A proxy serves no slots, so it has no view to confirm.
            self._serving.record(Event.VIEW_CONFIRMED, now)

    def tick(self) -> None:
        """Note that timers run. Call it from a timer, every `EXPIRY_TICK_SECONDS`."""
        self.check()
        self._ticked_at = now = self._clock.seconds()
        if self._serving.is_set(REJOINING):
            waited = now - self._serving.last(Event.STALLED)
            # Until the event loop has read the sockets, a closed link looks open.
            if waited > REJOIN_MAX_SECONDS or (waited >= EXPIRY_TICK_SECONDS and self._is_linked()):
                self._serving.record(Event.REJOINED, now)
