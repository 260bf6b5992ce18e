"""Simulated message network with loss, delay, reordering, duplication and partitions."""

from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.testing.sim.partitions import Partitions
from hypercache.wire.messages import Propose, ProposeResponse

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.testing.sim.clock import HeapClock


class Addressed(Protocol):
    """A message to a node."""

    @property
    def to(self) -> int:
        """The receiver."""

    @property
    def message(self) -> object:
        """The payload."""


# Never duplicated: a real transport delivers these at most once, and the proposer counts the copies that it sent.
_ONCE: Final = frozenset({Propose, ProposeResponse})


class SimulatedNetwork(Partitions):
    """The links between nodes. Each message has its own random delay, so messages are reordered."""

    def __init__(self, clock: HeapClock, random: random.Random, deliver: Callable[[int, int, Any], None]) -> None:
        super().__init__()
        self.loss = 0.0  # probability that a message is dropped
        self.doubling = 0.0  # probability that it is duplicated
        self.delay = 0.001  # minimum latency in seconds
        self.jitter = 0.004  # maximum additional latency in seconds
        self.stray = 0.0  # probability of a tenfold latency
        # Message counters.
        self.sent = self.lost = 0
        self.trace: Callable[[str], None] | None = None  # called with a description of each message's fate, if set
        self._clock = clock  # the true time
        self._chance = random.random
        self._deliver = deliver  # called with sender, receiver and message

    def send(self, sender: int, outbound: Addressed) -> None:
        """Deliver a message after a delay, or drop it."""
        self.sent += 1
        chance = self._chance
        if (self.cut and (sender, outbound.to) in self.cut) or (self.loss and chance() < self.loss):
            self.lost += 1
            if self.trace is not None:
                self.trace(f"{sender} -> {outbound.to} lost: {outbound.message}")
            return
        if self.trace is not None:
            self.trace(f"{sender} -> {outbound.to}: {outbound.message}")
        delay = self.delay + chance() * self.jitter
        if self.stray and chance() < self.stray:
            delay *= 10
        self._clock.schedule(delay, self._deliver, sender, outbound.to, outbound)
        if self.doubling and chance() < self.doubling and type(outbound.message) not in _ONCE:
            self._clock.schedule(delay + chance() * 10 * self.jitter, self._deliver, sender, outbound.to, outbound)

    def heal(self) -> None:
        """Heal all partitions, and stop dropping, duplicating and stalling messages."""
        self.cut.clear()
        self.loss = self.doubling = self.stray = 0.0
