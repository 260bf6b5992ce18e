"""What every nemesis has: faults of some kinds, one after the other, by chance, each with its end."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.testing.sim.clock import HeapClock


class Strikes:
    """Makes faults until it is told to stop."""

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
        # What makes each kind of fault, with its weight; those of weight 0 never come.
        self._kinds = [kind for kind, weight in kinds.items() if weight]
        self._weights = [weight for weight in kinds.values() if weight]
        self._pause = pause  # draws how long it is to the next one, seconds
        self._note = note  # told the name of each fault before it is made; None for nobody

    def start(self) -> None:
        """Begin."""
        self.active = True
        self._next()

    def stop(self) -> None:
        """Make no more, and end none: whoever stops this puts all right."""
        self.active = False

    def after(self, seconds: float, call: Callable[..., None], *arguments: object) -> None:
        """End a fault after a while, unless all was put right by then."""
        self._clock.schedule(seconds, self._end, call, arguments)

    def _next(self) -> None:
        if self._kinds:
            self._clock.schedule(self._pause(), self._strike)

    def _strike(self) -> None:
        if self.active:
            fault = self._random.choices(self._kinds, self._weights)[0]
            if self._note is not None:
                self._note(f"fault: {fault.__name__}")
            fault()
            self._next()

    def _end(self, call: Callable[..., None], arguments: tuple[object, ...]) -> None:
        if self.active:
            call(*arguments)
