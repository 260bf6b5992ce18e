"""Clients that write and read cells, and check the results for linearizability.

The log orders all writes, and the invariants check the state machine against it. So a result is correct if its version is at least
as new as every version returned before the operation started. This check is cheap and complete. `CellLoad.operations` also feeds
`hypercache.testing.checker.linearizability`, which does not rely on versions.
"""

from math import inf
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.errors import BusyError, NotLeaderError
from hypercache.testing.checker.histories import NEVER, Call, Operation, Outcome
from hypercache.testing.raft.cells import CellOperation, CellResult, Cells, cell_command, cell_result

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hypercache.testing.raft.group import SimulatedGroup


class CellEvent(msgspec.Struct):
    """One operation of a client."""

    client: int
    node: int  # the node that received it
    operation: CellOperation | None  # None for a read that bypasses the log
    # `key`, `value`, `expected`: its arguments.
    key: int
    value: int
    expected: int
    asked: float  # start time in seconds
    floor: int  # the newest version returned to any client before the start
    start: int  # position of the invocation among all events
    ended: float = inf  # response time; infinity for none
    end: int = NEVER  # position of the response
    answer: CellResult | None = None  # None if the outcome is unknown
    done: bool = True  # False if it certainly had no effect


class CellLoad:
    """Clients, each with one operation at a time. The mean pause between two is ``think_seconds``."""

    def __init__(self, group: SimulatedGroup, clients: int = 4, keys: int = 3, think_seconds: float = 0.6) -> None:
        self.history: list[CellEvent] = []
        self.answered = 0
        self._group = group
        self._keys = keys
        self._think_seconds = think_seconds
        self._clients = clients
        self._stopped = False
        self._values = 0
        self._positions = 0
        self._floors = [0] * keys
        self._format = [0] * keys
        self._written: dict[int, tuple[int, int]] = {}

    def start(self) -> None:
        """Start the clients."""
        for client in range(self._clients):
            self._later(client)

    def stop(self) -> None:
        """Stop sending operations."""
        self._stopped = True

    def _later(self, client: int) -> None:
        group = self._group
        group.clock.schedule(group.random.expovariate(1.0) * self._think_seconds, self._next_operation, client)

    def _next_operation(self, client: int) -> None:
        if self._stopped:
            return
        random = self._group.random
        nodes = [node.id for node in self._group.nodes.values() if node.alive]
        if not nodes:
            self._later(client)
            return
        key = random.randrange(self._keys)
        node = nodes[random.randrange(len(nodes))]
        roll = random.random()
        operation = None
        if roll < 0.45:
            operation = CellOperation.SET
        elif roll < 0.55:
            operation = CellOperation.CAS
        elif roll < 0.6:
            operation = CellOperation.GET
        self.ask(client, node, operation, key).addBoth(lambda _: self._later(client))

    def ask(self, client: int, node: int, operation: CellOperation | None, key: int) -> Deferred[Any]:
        """Run one operation for a client. Fires when it ends, whatever the outcome."""
        group = self._group
        self._values += 1
        expected, floor, now = self._format[key], self._floors[key], group.clock.seconds()
        event = CellEvent(client, node, operation, key, self._values, expected, now, floor, self._next_position())
        self.history.append(event)
        if operation is None:
            return group.read(node).addCallbacks(self._may_read, self._failed, (event,), {}, (event,))
        command = cell_command(operation, key, event.value, event.expected)
        return group.propose(node, command).addCallbacks(self._on_result, self._failed, (event,), {}, (event,))

    def operations(self) -> list[Operation]:
        """Return the history for the checker. An unwritten cell reads as None."""
        return [_operation(event) for event in self.history]

    def _next_position(self) -> int:
        self._positions += 1
        return self._positions

    def _may_read(self, _: None, event: CellEvent) -> None:
        cells: Cells = self._group.nodes[event.node].machine.machine  # type: ignore[assignment]
        self._check(event, cells.get(event.key))

    def _on_result(self, data: bytes, event: CellEvent) -> None:
        self._check(event, cell_result(data))

    def _failed(self, failure: Failure, event: CellEvent) -> None:
        event.done = not isinstance(failure.value, BusyError | NotLeaderError)

    def _check(self, event: CellEvent, answer: CellResult) -> None:
        event.answer = answer
        event.ended, event.end = self._group.clock.seconds(), self._next_position()
        self.answered += 1
        key, version = event.key, answer.version
        broken = self._group.invariants.broken
        if event.operation in (CellOperation.SET, CellOperation.CAS) and answer.done:
            if answer.value != event.value or version <= event.floor:
                broken(f"not linearizable: {event} was answered with a version that is not newer")
        elif version < event.floor:
            broken(f"not linearizable: {event} was answered with an older version than {event.floor}")
        if version and self._written.setdefault(version, (key, answer.value)) != (key, answer.value):
            broken(f"not linearizable: {event} shows another value than {self._written[version]}")
        if version > self._floors[key]:
            self._floors[key] = version
            self._format[key] = answer.value


def _operation(event: CellEvent) -> Operation:
    answer = event.answer
    outcome = Outcome.OK if answer is not None else Outcome.UNKNOWN if event.done else Outcome.FAILED
    call: Call = ("get",)
    result: Any = answer and _bytes(answer.value)
    if event.operation is CellOperation.SET:
        call, result = ("set", _bytes(event.value)), True
    elif event.operation is CellOperation.CAS:
        call, result = ("cas", _bytes(event.expected), _bytes(event.value)), answer and answer.done
    return Operation(event.client, event.key, call, outcome, result, event.start, event.end, event.asked, event.ended)


def _bytes(value: int) -> bytes | None:
    return b"%d" % value if value else None
