"""Random fault scheduling, shared by the fault injectors of all simulators."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.testing.sim.clock import HeapClock


class FaultScheduler:
    """Injects randomly chosen faults until it is stopped."""

    def __init__(
        self,
        clock: HeapClock,
        random: random.Random,
        kinds: dict[Callable[[], None], float],
        pause: Callable[[], float],
        note: Callable[[str], None] | None = None,
    ) -> None:
        self.active = False
        self._clock = clock
        self._random = random
        # The function and weight of each enabled kind of fault.
        self._kinds = [kind for kind, weight in kinds.items() if weight]
        self._weights = [weight for weight in kinds.values() if weight]
        self._pause = pause  # returns the seconds until the next fault
        self._note = note  # called with each fault's name before it is injected, if set

    def start(self) -> None:
        """Start injecting faults."""
        self.active = True
        self._next()

    def stop(self) -> None:
        """Stop injecting and ending faults. The caller must repair the remaining ones."""
        self.active = False

    def after(self, seconds: float, call: Callable[..., None], *arguments: object) -> None:
        """Schedule the end of a fault. It is skipped if the scheduler has stopped by then."""
        self._clock.schedule(seconds, self._end, call, arguments)

    def _next(self) -> None:
        if self._kinds:
            self._clock.schedule(self._pause(), self._inject)

    def _inject(self) -> None:
        if self.active:
            fault = self._random.choices(self._kinds, self._weights)[0]
            if self._note is not None:
                self._note(f"fault: {fault.__name__}")
            fault()
            self._next()

    def _end(self, call: Callable[..., None], arguments: tuple[object, ...]) -> None:
        if self.active:
            call(*arguments)
