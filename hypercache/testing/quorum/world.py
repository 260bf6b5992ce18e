"""The environment of the quorum simulator: clock, network, nodes and control plane."""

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
    """A message in flight. It is bound to one run of its sender and one of its receiver, as a link would be."""

    to: int
    message: Any
    boot: int  # the sender's boot number
    boot_to: int  # the receiver's boot number
    number: int = 0  # request number; 0 for a one-way message
    answers: bool = False  # whether this is a response


class World:
    """A cluster in virtual time. ``lists`` has the replicas of each slot."""

    def __init__(self, seed: int, nodes: tuple[int, ...], lists: Mapping[int, tuple[int, ...]]) -> None:
        self.clock = HeapClock(START_SECONDS)
        self.random = random.Random(seed)
        self.network = SimulatedNetwork(self.clock, self.random, self._deliver)
        self.marked_down: set[int] = set()  # reachable nodes that are kept marked as down
        self.faults_stopped = False  # whether fault injection has ended
        self.pace = 0.0  # maximum delay before a replica's pull is served, in seconds
        self.disk = 0.0  # maximum duration of a disk sync in seconds; 0 for instant
        # `naps`: probability that a node pauses before it replies.
        # `cuts`: probability of a power cut, by calling `outage`, just as a write is acknowledged.
        self.naps = self.cuts = 0.0
        self.outage: Callable[[], None] = lambda: None
        self.lagging: set[int] = set()  # nodes that receive no log entries
        # Called with each key that a primary expires.
        self.expires: Callable[[bytes], None] = lambda _key: None
        self.empty: Callable[[], None] = lambda: None  # flushes the store
        self.tracer: Callable[[str], None] | None = None  # called with a description of each event, if set
        self.fault: object = None  # the first exception raised by node code
        self.nodes = {node: DataNode(node, self) for node in nodes}
        self.control = Control(self, lists, nodes)

    def start(self) -> None:
        """Start all nodes, empty and in sync."""
        self.control.start()
        for node in self.nodes.values():
            node.start(founding=True)

    def nap(self, node: DataNode) -> None:
        """Pause a node now, for longer than a lease lasts."""
        if self.faults_stopped:
            return
        node.sleep()
        self.clock.schedule(self.random.uniform(*_NAP_SECONDS), node.wake)

    def trace(self, text: str) -> None:
        """Trace an event."""
        if self.tracer is not None:
            self.tracer(text)

    def hears_control(self, node: int) -> bool:
        """Return whether a node is running and connected to the control plane in both directions."""
        cut = self.network.cut
        return self.nodes[node].is_running and (CONTROL, node) not in cut and (node, CONTROL) not in cut

    def send(self, sender: int, to: int, message: object, number: int = 0) -> None:
        """Send a message between nodes, or between a node and the control plane."""
        self.network.send(sender, Envelope(to, message, self._boot_of(sender), self._boot_of(to), number))

    def answer_to(self, answer: object, sender: int, to: int, asked: Envelope) -> None:
        """Send the response to a request."""
        self.network.send(sender, Envelope(to, answer, asked.boot_to, asked.boot, asked.number, answers=True))

    def fail(self, failure: object) -> None:
        """Record an exception in node code, which fails the run."""
        self.fault = self.fault or failure

    def _boot_of(self, number: int) -> int:
        return self.nodes[number].boot if number != CONTROL else 0

    def _deliver(self, sender: int, to: int, envelope: Envelope) -> None:
        if to == CONTROL:
            self.control.receive(sender, envelope)
        else:
            self.nodes[to].receive(sender, envelope)
