"""A simulated Raft group: nodes, network, time and randomness from one seed (docs/internals/testing.md)."""

import random
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from hypercache.errors import BusyError, NotLeaderError, OutcomeUnknownError
from hypercache.raft import Configuration, Outbound
from hypercache.testing.raft.cells import Cells
from hypercache.testing.raft.invariants import Invariants
from hypercache.testing.raft.node import NodeSettings, SimulatedNode
from hypercache.testing.raft.spies import numbered
from hypercache.testing.sim.clock import HeapClock
from hypercache.testing.sim.crashes import SimulatedCrash
from hypercache.testing.sim.network import SimulatedNetwork

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.raft_driver.contracts import StateMachine


class SimulatedGroup:
    """A group bootstrapped from its voters. Nothing runs before `start`."""

    def __init__(
        self, seed: int, voters: Iterable[int], settings: NodeSettings, machine: Callable[[], StateMachine] | None = None
    ) -> None:
        self.clock = HeapClock()
        self.random = random.Random(seed)  # the seeded RNG, for all users of the group
        self.founders = Configuration(tuple(sorted(voters)))
        self.invariants = Invariants(self.founders)  # checked on each node after every event
        self.network = SimulatedNetwork(self.clock, random.Random(self.random.getrandbits(64)), self._deliver)
        self.nodes: dict[int, SimulatedNode] = {}
        self.deaths: list[Callable[[SimulatedNode, str], None]] = []  # called with each node that dies, and the reason
        self.trace: Callable[[str], None] | None = None  # called with a description of each event, if set
        self._settings = settings
        self._machine = machine or (lambda: Cells(self.founders.voters))  # creates an empty state machine
        self._numbers = 0
        self._requests: dict[int, dict[int, Deferred[Any]]] = {}
        for node in self.founders.voters:
            self.add(node).found(self.founders)

    def add(self, node_id: int) -> SimulatedNode:
        """Create a node with an empty disk. Call `change_members` on the leader's driver to add it to the group."""
        node = SimulatedNode(
            node_id,
            self._settings,
            self._machine,
            self.clock,
            self.network,
            self.invariants,
            random.Random(self.random.getrandbits(64)),
            self._died,
        )
        self.nodes[node_id] = node
        self._requests[node_id] = {}
        return node

    def start(self) -> None:
        """Start all nodes that are down."""
        for node in self.nodes.values():
            if not node.alive:
                node.start()

    def run(self, seconds: float) -> None:
        """Advance time. Raises InvariantError on a violation."""
        self.clock.advance(seconds)

    def run_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Advance time until a condition holds, for at most ``seconds``. Return whether it holds.

        Raises InvariantError on a violation.
        """
        end = self.clock.seconds() + seconds
        while not condition():
            if self.clock.seconds() >= end or not self.clock.step():
                return False
        return True

    @property
    def leader(self) -> SimulatedNode | None:
        """The running leader with the highest term, if any."""
        leaders = [node for node in self.nodes.values() if node.running and node.leads]
        return max(leaders, key=lambda node: node.raft.term, default=None)

    # Client requests

    def propose(self, node_id: int, data: bytes) -> Deferred[bytes]:
        """Propose data on a node.

        Fires with the state machine's result, or fails as `Consensus.propose` does. Fails with OutcomeUnknownError if the node dies
        meanwhile.
        """
        self._numbers += 1
        return self._request(node_id, self._propose, data, self._numbers)

    def read(self, node_id: int) -> Deferred[None]:
        """Wait until a node's state machine may be read. Fails as `Consensus.read` does, or if the node is or goes down."""
        return self._request(node_id, self._read, b"", 0)

    def _request(
        self, node_id: int, request: Callable[[SimulatedNode, bytes, int, Deferred[Any]], None], data: bytes, number: int
    ) -> Deferred[Any]:
        node = self.nodes[node_id]
        if not node.alive:
            return fail(NotLeaderError(0))
        result_deferred: Deferred[Any] = Deferred()
        self._requests[node_id][id(result_deferred)] = result_deferred
        node.enter(request, node, data, number, result_deferred)
        return result_deferred

    def _propose(self, node: SimulatedNode, data: bytes, number: int, result_deferred: Deferred[bytes]) -> None:
        node.consensus.propose(numbered(number, data)).addBoth(self._on_result, node, number, result_deferred)

    def _read(self, node: SimulatedNode, data: bytes, number: int, result_deferred: Deferred[None]) -> None:
        node.consensus.read().addBoth(self._on_result, node, number, result_deferred)

    def _on_result(self, result: Any, node: SimulatedNode, number: int, result_deferred: Deferred[Any]) -> None:
        try:
            node.points.reach("answer")
        except SimulatedCrash as crash:
            # Handle the crash here, because the Deferred would swallow it.
            node.die(f"at the point {crash.point!r}")
        if number and isinstance(result, Failure) and isinstance(result.value, BusyError | NotLeaderError):
            self.invariants.refused(number)
        if self._requests[node.id].pop(id(result_deferred), None) is not None:
            result_deferred.callback(result)

    # Node events

    def _deliver(self, sender: int, receiver: int, outbound: Outbound) -> None:
        node = self.nodes.get(receiver)
        if node is not None and node.alive:
            if self.trace is not None:
                self.trace(f"{receiver} takes from {sender}: {outbound.message}")
            node.receive(sender, outbound)

    def _died(self, node: SimulatedNode, reason: str) -> None:
        self.note(f"node {node.id} dies: {reason}")
        pending, self._requests[node.id] = self._requests[node.id], {}
        for result_deferred in pending.values():
            result_deferred.errback(OutcomeUnknownError("the node died"))
        for callback in self.deaths:
            callback(node, reason)

    def note(self, text: str) -> None:
        """Trace an event."""
        if self.trace is not None:
            self.trace(text)
