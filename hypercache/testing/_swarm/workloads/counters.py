"""The workload of counters."""

from types import NoneType
from typing import TYPE_CHECKING, Any

from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.workloads.base import Workload

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.testing._swarm.history import Violation
    from hypercache.testing.checker.histories import Call


class Counter(Workload):
    """INCR of one key. A read counts all required increments."""

    def write(self, value: int) -> Request:
        """Increment the counter."""
        return Request("incr", [("INCR", self.key)], reply_type=int)

    def read(self) -> Request:
        """Read the counter."""
        return Request("read", [("GET", self.key)], reply_type=(bytes, NoneType))

    def judge(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Check the lower and the upper limit."""
        count, possible = int(read.reply or 0), sum(each.may_precede(read) for each in self.writes)
        if count < len(required):
            yield self.violation("lost", f"{read} counts {count} of {len(required)}, up to {required[-1]}", required[-1])
        if count > possible:
            yield self.violation("applied twice", f"{read} counts {count} of at most {possible}", read)

    def call_of(self, request: Request, reply: Any) -> tuple[Call, Any]:
        """Return the same call of a register."""
        return ("get",) if request.kind == "read" else ("incr", 1), reply
