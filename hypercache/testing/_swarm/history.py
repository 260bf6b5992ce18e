"""The clients' requests and replies, and the violations in them."""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, NamedTuple

from hypercache.testing.checker.histories import Outcome

type Command = Sequence[str | int]


@dataclass(eq=False)
class Request:
    """One command, transaction or script. Its result is the reply to the last of `commands`."""

    kind: str  # "read", or the workload's name for a kind of write
    commands: Sequence[Command] = ()
    value: int = 0  # the number that it writes, unique in the run
    reply_type: Any = object  # as for `isinstance`
    machine: int = 0  # the node or proxy of its connection
    sent_at: float = inf
    ended_at: float = inf  # when the client knew the outcome, and the reply of any WAIT
    outcome: Outcome = Outcome.UNKNOWN
    reply: Any = None
    is_at_stopping_node: bool = False  # whether its machine has begun to stop, or has closed its client port, before the reply
    confirmed: int = 0  # the reply of the WAIT that was pipelined behind it

    @property
    def is_acknowledged(self) -> bool:
        """Whether it has succeeded."""
        return self.outcome is Outcome.OK

    def may_precede(self, other: Request) -> bool:
        """Return whether it may have run before another request ended."""
        return self.outcome is not Outcome.FAILED and self.sent_at <= other.ended_at

    def __str__(self) -> str:
        name = f"{self.kind} <{self.value}>" if self.value else self.kind
        wait = f", WAIT {self.confirmed}" if self.confirmed else ""
        return f"{name} at node {self.machine} ({self.sent_at:.3f} to {self.ended_at:.3f}{wait})"


class Violation(NamedTuple):
    """A broken promise."""

    kind: str  # stays the same if the timing changes
    detail: str
    group: str = ""  # the name of the keys, if it concerns a workload
    time: float = 0.0  # when the most relevant request was sent

    def __str__(self) -> str:
        return f"{self.kind}: {self.detail}"
