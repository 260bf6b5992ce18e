"""The workload of counters."""

from types import NoneType
from typing import TYPE_CHECKING, Final

from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.workloads.base import Workload
from hypercache.testing.checker.histories import NEVER, Operation
from hypercache.testing.checker.linearizability import find_violation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.testing._swarm.history import Violation

_TICKS_PER_SECOND: Final = 10**9


class Counter(Workload):
    """INCR of one key. A read counts all required increments. In a ``quorum`` or ``raft`` store, the history is linearizable."""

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

    def violations(self) -> Iterator[Violation]:
        """Check linearizability too."""
        yield from super().violations()
        if not self.store.is_async and self.store not in self._losses.recovered_at:
            requests = sorted((*self.writes, *self.reads), key=lambda each: each.sent_at)
            if found := find_violation(self._operation(*each) for each in enumerate(requests)):
                yield self.violation("not linearizable", str(found), requests[found.blocked.client])

    def _operation(self, client: int, request: Request) -> Operation:
        call = ("get",) if request.kind == "read" else ("incr", 1)
        start = int(request.sent_at * _TICKS_PER_SECOND)
        end = int(request.ended_at * _TICKS_PER_SECOND) + 1 if request.is_acknowledged else NEVER
        return Operation(client, self.key, call, request.outcome, request.reply, start, end, request.sent_at, request.ended_at)
