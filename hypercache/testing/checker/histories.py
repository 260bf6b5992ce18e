"""Operation histories, the input of the checker (`hypercache.testing.checker.linearizability`)."""

from collections.abc import Callable, Hashable, Iterable
from enum import IntEnum
from math import inf
from typing import Any, Final

import msgspec

type Call = tuple[Any, ...]
"""A call on one key: a name followed by hashable arguments, as interpreted by a model such as `RegisterModel`."""

NEVER: Final = 1 << 62
"""The position of an event that never happened."""


class Outcome(IntEnum):
    """The outcome of an operation, as its client saw it."""

    OK = 1
    """It took effect exactly once, between invocation and response."""
    FAILED = 2
    """It certainly had no effect, and never will."""
    UNKNOWN = 3
    """It takes effect at most once, at any time after its invocation."""


class Operation(msgspec.Struct, frozen=True):
    """One operation of a client."""

    client: int  # each client has at most one operation in progress
    key: Hashable  # operations on different keys are checked independently
    call: Call
    outcome: Outcome
    result: Any  # the response; None if there was none
    start: int  # position of the invocation among all events
    end: int  # position of the response; `NEVER` if the outcome is unknown
    started: float = 0.0  # invocation time in seconds, on the recorder's clock
    ended: float = inf  # response time; infinity if there was none

    def __str__(self) -> str:
        name, *arguments = self.call
        asked = f"client {self.client}: {name}({', '.join(map(repr, arguments))})"
        if self.outcome is Outcome.OK:
            return f"{asked} -> {self.result!r} [{self.started:.6f} s to {self.ended:.6f} s]"
        return f"{asked} {self.outcome.name.lower()} [from {self.started:.6f} s]"


class History:
    """Records operations as they happen.

    Events are ordered by the order of the calls, even if the clock stands still, so all clients must record from one thread.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._begun: list[tuple[int, Hashable, Call, int, float]] = []
        self._ended: dict[int, tuple[Outcome, Any, int, float]] = {}
        self._events = 0

    def __len__(self) -> int:
        return len(self._begun)

    def begin(self, client: int, key: Hashable, call: Call) -> int:
        """Record an invocation, and return the operation number with which to record its outcome."""
        self._begun.append((client, key, call, self._events, self._now()))
        self._events += 1
        return len(self._begun) - 1

    def ok(self, number: int, result: Any) -> None:
        """Record a response."""
        self._end(number, Outcome.OK, result)

    def failed(self, number: int) -> None:
        """Record that an operation certainly had no effect."""
        self._end(number, Outcome.FAILED, None)

    def unknown(self, number: int) -> None:
        """Record that an operation's outcome is unknown. This is also the default for one that never ends."""
        self._end(number, Outcome.UNKNOWN, None)

    def _end(self, number: int, outcome: Outcome, result: Any) -> None:
        assert number not in self._ended, "an operation ends once"
        self._ended[number] = (outcome, result, self._events, self._now())
        self._events += 1

    def operations(self) -> list[Operation]:
        """Return the operations recorded so far, in invocation order."""
        found = []
        lost = (Outcome.UNKNOWN, None, NEVER, inf)
        for number, (client, key, call, start, started) in enumerate(self._begun):
            outcome, result, end, ended = self._ended.get(number, lost)
            if outcome is Outcome.UNKNOWN:
                end, ended = NEVER, inf
            found.append(Operation(client, key, call, outcome, result, start, end, started, ended))
        return found


def by_key(operations: Iterable[Operation]) -> dict[Hashable, list[Operation]]:
    """Return the operations on each key, in the order given."""
    keys: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        keys.setdefault(operation.key, []).append(operation)
    return keys


def encode_history(operations: Iterable[Operation]) -> bytes:
    """Encode a history as msgpack, to save it with a failure report. Keys and arguments must be bytes, strings or numbers."""
    return msgspec.msgpack.encode(list(operations))


def decode_history(data: bytes) -> list[Operation]:
    """Decode the output of `encode_history`. Raises msgspec.DecodeError if it is invalid."""
    rows: list[dict[str, Any]] = msgspec.msgpack.decode(data, type=list[dict[str, Any]])
    return [Operation(**{**row, "call": tuple(row["call"]), "outcome": Outcome(row["outcome"])}) for row in rows]
