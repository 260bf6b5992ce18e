"""Base of the workloads on a source and its standby."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing.cluster.standby.pair import Command, Pair
    from hypercache.testing.cluster.world import World


class Workload:
    """Clients that act at random times, without waiting for earlier replies."""

    def __init__(self, pair: Pair) -> None:
        self.is_running = False
        self.unanswered = 0
        self._pair = pair
        self._random = pair.random

    def check(self) -> None:
        """Check the data after a recovery, while the clients are stopped. Raises InvariantError."""

    def _repeat(self, action: Callable[[], None], mean_seconds: float) -> None:
        """Call a function again and again, whenever the workload `is_running`."""
        if self.is_running:
            action()
        self._pair.clock.schedule(self._random.expovariate(1 / mean_seconds), self._repeat, action, mean_seconds)

    def _send(self, world: World, commands: Sequence[Command], done: Callable[[Any], object] = lambda _: None) -> None:
        def on_reply(reply: Any) -> None:
            self.unanswered -= 1
            done(reply)

        self.unanswered += 1
        self._pair.send(world, commands, on_reply)
