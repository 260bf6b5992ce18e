"""Workloads whose lists collect unique numbers, so that a read names each write that it reflects."""

from itertools import combinations, pairwise
from types import NoneType
from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster_state.state import Level
from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.workloads.base import Workload, transaction
from hypercache.testing.checker.registers import Effect, States

if TYPE_CHECKING:
    from collections.abc import Hashable, Iterator, Sequence

    from hypercache.testing._swarm.history import Command, Violation
    from hypercache.testing.checker.histories import Call

_ACCOUNTS_COUNT: Final = 4
_TRANSFER: Final = (
    "redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) return {redis.call('RPUSH', KEYS[3], ARGV[1])}"
)


class Appends(Workload):
    """RPUSH to one list. It has each required number, none twice, and none whose write was refused."""

    def write(self, value: int) -> Request:
        """Append a number."""
        return Request("push", [("RPUSH", self.key, value)], value, int)

    def read(self) -> Request:
        """Read the list."""
        return Request("read", [("LRANGE", self.key, 0, -1)], reply_type=list)

    def elements(self, read: Request) -> list[bytes]:
        """Return the numbers that a read has found."""
        return list(read.reply)

    def judge(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Compare the numbers with the writes."""
        found = [int(each) for each in self.elements(read)]
        if len(set(found)) < len(found):
            yield self.violation("applied twice", f"{read} has {found}", read)
        if extra := set(found) - {each.value for each in self.writes if each.may_precede(read)}:
            yield self.violation("refused but applied", f"{read} has {sorted(extra)}", read)
        for write in required:
            if write.value and write.value not in found:
                yield self.violation("lost", f"{write} is missing in {read}, which has {found}", write)

    def call_of(self, request: Request, reply: Any) -> tuple[Call, Any]:
        """Return a call of a counter, which is the list's length. `judge_order` checks the elements."""
        if request.kind != "read":
            return ("incr", 1), reply[-1] if isinstance(reply, list) else reply
        length = 0 if reply is None else len(self.elements(request))
        return ("get",), b"%d" % length if length else None

    def judge_order(self, reads: Sequence[Request]) -> Iterator[Violation]:
        """Check that the list only grows at its end, and has consecutive writes in their order."""
        reads = sorted(reads, key=lambda each: len(self.elements(each)))
        for shorter, longer in pairwise(reads):
            start, whole = self.elements(shorter), self.elements(longer)
            if start != whole[: len(start)]:
                yield self.violation("not linearizable", f"{shorter} has {start}, but {longer} has {whole}", shorter)
        writes = {b"%d" % each.value: each for each in self.writes}
        for first, second in combinations(self.elements(reads[-1]) if reads else (), 2):
            if first in writes and second in writes and writes[second].ended_at < writes[first].sent_at:
                yield self.violation("not linearizable", f"{writes[first]} precedes {writes[second]}", writes[first])


class _QueueModel:
    """The numbers of taken and of waiting jobs."""

    initial = 0, 0

    def apply(self, state: Any, call: Call) -> tuple[Hashable, Any]:
        taken, waiting = state
        if call == ("push",):
            return (taken, waiting + 1), waiting + 1
        if call == ("take",):
            return ((taken + 1, waiting - 1), True) if waiting else (state, False)
        return state, state

    def effect(self, call: Call, answer: Any) -> Effect:
        return self.unknown_effect(call)

    def unknown_effect(self, call: Call) -> Effect:
        return Effect(leaves=States.SAME) if call == ("read",) else Effect()

    def marks(self, state: Hashable) -> tuple[Hashable, ...]:
        return (state,)


class Queue(Appends):
    """A job queue with blocking pops. Each job is waiting or taken, and a taken job does not return."""

    has_transactions = True
    model = _QueueModel()

    def write(self, value: int) -> Request:
        """Add or take a job."""
        if self.random.random() < 0.55:
            return super().write(value)
        return Request("take", [("BLMOVE", self.key, f"{self.key}taken", "LEFT", "RIGHT", "0.5")], reply_type=(bytes, NoneType))

    def read(self) -> Request:
        """Read the taken and the waiting jobs."""
        return Request("read", transaction(("LRANGE", f"{self.key}taken", 0, -1), ("LRANGE", self.key, 0, -1)), reply_type=list)

    def elements(self, read: Request) -> list[bytes]:
        """Return all jobs. One that is in both lists counts once: see `judge_atomicity`."""
        taken, waiting = read.reply
        return list(dict.fromkeys(taken)) + [each for each in waiting if each not in taken]

    def judge(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Check that each job that a client has received is taken."""
        yield from super().judge(read, [])
        for write in required:
            if write.kind == "take" and write.reply is not None and write.reply not in read.reply[0]:
                yield self.violation("lost", f"{write} took {write.reply!r}, but {read} has {read.reply}", write)

    def judge_atomicity(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Check that no move has lost or duplicated a job."""
        yield from super().judge(read, required)
        if len(self.elements(read)) < sum(map(len, read.reply)):
            yield self.violation("torn", f"{read} has a job twice: {read.reply}", read)

    def call_of(self, request: Request, reply: Any) -> tuple[Call, Any]:
        """Return a call of `_QueueModel`."""
        if request.kind == "read":
            return ("read",), tuple(map(len, reply or ()))
        return (request.kind,), reply is not None if request.kind == "take" else reply

    def judge_order(self, reads: Sequence[Request]) -> Iterator[Violation]:
        """Check too that no two clients have received the same job."""
        yield from super().judge_order(reads)
        until = max((each.ended_at for each in reads), default=0.0)
        takes = [each for each in self.writes if each.kind == "take" and each.is_acknowledged and each.ended_at < until]
        for first, second in combinations(takes, 2):
            if first.reply is not None and first.reply == second.reply:
                yield self.violation("taken twice", f"{first} and {second} took {first.reply!r}", second)


class Transfers(Appends):
    """Transfers by MULTI, WATCH and script, each with an entry in a journal. The balances total 0."""

    has_transactions = True

    @property
    def _accounts(self) -> list[str]:
        spans_slots = self.store.is_unsharded or self.store.level is Level.RAFT
        return [f"{self.name if spans_slots else self.key}:{each}" for each in range(_ACCOUNTS_COUNT)]

    def write(self, value: int) -> Request:
        """Transfer ``value`` between two accounts."""
        source, target = self.random.sample(self._accounts, 2)
        multi = transaction(("DECRBY", source, value), ("INCRBY", target, value), ("RPUSH", self.key, value))
        forms: dict[str, list[Command]] = {
            "multi": multi,
            "watch": [("WATCH", source), *multi],
            "script": [("EVAL", _TRANSFER, 3, source, target, self.key, value)],
        }
        kind = self.random.choice(list(forms))
        return Request(kind, forms[kind], value, list)

    def read(self) -> Request:
        """Read the journal and the balances."""
        return Request("read", transaction(("LRANGE", self.key, 0, -1), ("MGET", *self._accounts)), reply_type=list)

    def elements(self, read: Request) -> list[bytes]:
        """Return the journal."""
        return list(read.reply[0])

    def judge_atomicity(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Check the total."""
        if total := sum(int(each or 0) for each in read.reply[1]):
            yield self.violation("torn", f"the balances total {total} in {read}", self.writes[-1] if self.writes else read)
