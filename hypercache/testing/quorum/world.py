"""What a simulated data plane is made of: its clock, its network, its nodes, its control plane."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from hypercache.testing.quorum.control import CONTROL, START_SECONDS, Control
from hypercache.testing.quorum.node import DataNode
from hypercache.testing.sim.clock import HeapClock
from hypercache.testing.sim.network import SimulatedNetwork

_NAP_SECONDS: Final = (2.0, 6.0)


class Envelope(msgspec.Struct, frozen=True):
    """A message on its way, of one start of its sender to one start of its receiver: a link does not outlast either."""

    to: int
    message: Any
    boot: int  # the sender's start
    boot_to: int  # the receiver's
    number: int = 0  # of the request; 0 where no answer is wanted
    answers: bool = False  # whether this is the answer


class World:
    """A cluster in virtual time. ``lists`` has the nodes that hold each slot."""

    def __init__(self, seed: int, nodes: tuple[int, ...], lists: Mapping[int, tuple[int, ...]]) -> None:
        self.clock = HeapClock(START_SECONDS)
        self.random = random.Random(seed)
        self.network = SimulatedNetwork(self.clock, self.random, self._deliver)
        self.shunned: set[int] = set()  # nodes that are held for down though they are heard
        self.calm = False  # whether nothing goes wrong any more
        self.pace = 0.0  # how long it may take until a primary sends a replica what it lacks, seconds
        self.disk = 0.0  # how long a node's disk may take to make durable what it holds, seconds; 0 for no time
        # `naps`: how likely a node falls asleep before it answers.
        # `cuts`: how likely the power goes just when a write is answered; `outage` is called then.
        self.naps = self.cuts = 0.0
        self.outage: Callable[[], None] = lambda: None
        self.lagging: set[int] = set()  # nodes to which the log does not come
        # Called with each key that a primary deletes since its time has passed.
        self.expires: Callable[[bytes], None] = lambda _key: None
        self.empty: Callable[[], None] = lambda: None  # has the store emptied
        self.tracer: Callable[[str], None] | None = None  # called with a sentence for what happens; None for nobody
        self.fault: object = None  # the first failure of a node's own code
        self.nodes = {node: DataNode(node, self) for node in nodes}
        self.control = Control(self, lists, nodes)

    def start(self) -> None:
        """Let all begin, level and empty."""
        self.control.start()
        for node in self.nodes.values():
            node.start(founding=True)

    def nap(self, node: DataNode) -> None:
        """Let a node sleep for longer than a lease runs, right now."""
        if self.calm:
            return
        node.sleep()
        self.clock.schedule(self.random.uniform(*_NAP_SECONDS), node.wake)

    def trace(self, text: str) -> None:
        """Note an event."""
        if self.tracer is not None:
            self.tracer(text)

    def hears_control(self, node: int) -> bool:
        """Whether a node and the control plane reach each other."""
        cut = self.network.cut
        return self.nodes[node].is_running and (CONTROL, node) not in cut and (node, CONTROL) not in cut

    def send(self, sender: int, to: int, message: object, number: int = 0) -> None:
        """Carry a message between nodes, or between a node and the control plane."""
        self.network.send(sender, Envelope(to, message, self._boot_of(sender), self._boot_of(to), number))

    def answer_to(self, answer: object, sender: int, to: int, asked: Envelope) -> None:
        """Carry the answer to a message."""
        self.network.send(sender, Envelope(to, answer, asked.boot_to, asked.boot, asked.number, answers=True))

    def fail(self, failure: object) -> None:
        """End the run: a node's own code has failed."""
        self.fault = self.fault or failure

    def _boot_of(self, number: int) -> int:
        return self.nodes[number].boot if number != CONTROL else 0

    def _deliver(self, sender: int, to: int, envelope: Envelope) -> None:
        if to == CONTROL:
            self.control.receive(sender, envelope)
        else:
            self.nodes[to].receive(sender, envelope)
