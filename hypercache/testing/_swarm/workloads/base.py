"""The base class of workloads."""

from abc import ABC, abstractmethod
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.testing._swarm.checks.losses import Reason
from hypercache.testing._swarm.history import Request, Violation
from hypercache.testing.checker.histories import NEVER, Operation, Outcome
from hypercache.testing.checker.linearizability import STEPS_MAX_COUNT, find_violation
from hypercache.testing.checker.ordering import Search
from hypercache.testing.checker.registers import RegisterModel

if TYPE_CHECKING:
    import random
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from hypercache.testing._swarm.checks.losses import Loss, Losses
    from hypercache.testing._swarm.history import Command
    from hypercache.testing._swarm.scenario import StoreSpec
    from hypercache.testing.checker.histories import Call
    from hypercache.testing.checker.registers import Model

_TEARING: Final = (Reason.DESTROYED, Reason.RECOVERED, Reason.FLUSHED)
"""The only reasons for which a part of a transaction may be lost."""

_TICKS_PER_SECOND: Final = 10**9
_INSTANT_SECONDS: Final = 1e-6


class Workload(ABC):
    """One group of keys, its requests, and the rule for its reads. ``name`` is unique, and part of each key.

    Until a write may be lost, its history must also be linearizable, with the group as one object.
    """

    groups = 3  # how many groups are written at a time
    lifetime = 12.0  # the mean number of requests to a group. Retired groups keep the evidence of a fault
    write_share = 0.8  # of its requests
    has_transactions = False
    needs_own_store = False
    model: Model = RegisterModel()  # of the calls that `call_of` returns

    def __init__(self, name: str, store: StoreSpec, rng: random.Random, losses: Losses) -> None:
        self.name = name
        self.store = store
        is_plain = not self.has_transactions and rng.random() < 0.5
        self.key = name if is_plain else f"{{{name}}}"
        self.writes: list[Request] = []
        self.reads: list[Request] = []
        self.paused_until = 0.0  # it is only read before this time
        self.random = rng
        self._losses = losses

    @abstractmethod
    def write(self, value: int) -> Request:
        """Return the next write. ``value`` is unique in the run."""

    @abstractmethod
    def read(self) -> Request:
        """Return an atomic read of all keys."""

    @abstractmethod
    def judge(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Yield what is wrong with a successful read, which must reflect the ``required`` writes."""

    @abstractmethod
    def call_of(self, request: Request, reply: Any) -> tuple[Call, Any]:
        """Return a request as a call of `model`, and the result that a reply stands for. Without a reply, any result will do."""

    def background_calls(self) -> Iterator[tuple[float, Call]]:
        """Yield the calls that the nodes may make by themselves, each with its earliest time."""
        return iter(())

    def judge_order(self, reads: Sequence[Request]) -> Iterator[Violation]:
        """Yield what makes some successful reads not linearizable, although `model` does not show it."""
        return iter(())

    def judge_atomicity(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Like `judge`, for the rules that hold only if no part of a transaction may be lost."""
        return iter(())

    def losses_of(self, write: Request) -> Iterator[Loss]:
        """Yield the events that may have taken a write."""
        return self._losses.of(self.store, write)

    def violations(self) -> Iterator[Violation]:
        """Judge the whole history. Call it after the run, because a later fault can take a write."""
        losses = {write: list(self.losses_of(write)) for write in self.writes}
        for each in (*self.writes, *self.reads):
            if each.is_acknowledged and not isinstance(each.reply, each.reply_type):
                yield self.violation("wrong reply", f"{each} returns {each.reply!r:.100}", each)
                return
        # The last read comes first, so that a report shows whether the damage is permanent.
        for read in reversed([each for each in self.reads if each.is_acknowledged]):
            reasons = {
                write: [each.reason for each in losses[write] if each.since <= read.ended_at]
                for write in self.writes
                if write.may_precede(read)
            }
            required = [each for each in reasons if each.ended_at < read.sent_at and not reasons[each]]
            if not any(reason in _TEARING for each in reasons.values() for reason in each):
                yield from self.judge_atomicity(read, required)
            yield from self.judge(read, required)
        yield from self._judge_linearizability(self.exact_until())

    def exact_until(self) -> float:
        """Return the time from which some write may be missing. The history before it is linearizable."""
        times = [each.since for write in self.writes for each in self.losses_of(write)]
        # A write that WAIT has confirmed may have been seen, lost and resent.
        return min([*times, *(self._losses.tails.get(each, inf) for each in self.writes)], default=inf)

    def _judge_linearizability(self, until: float) -> Iterator[Violation]:
        yield from self.judge_order([each for each in self.reads if each.is_acknowledged and each.ended_at < until])
        requests = [*self.writes, *self.reads]
        if found := find_violation(self._operations(requests, until), self.model):
            yield self.violation("not linearizable", str(found), requests[found.blocked.client])

    def _operations(self, requests: Iterable[Request], until: float = inf) -> list[Operation]:
        """Return the history as the clients knew it at some time. A request's position is its client."""
        operations = []
        for client, request in enumerate(requests):
            is_known = request.is_acknowledged and request.ended_at < until and isinstance(request.reply, request.reply_type)
            call, result = self.call_of(request, request.reply if is_known else None)
            start = _ticks(request.sent_at)
            operation = Operation(client, self.key, call, Outcome.UNKNOWN, None, start, NEVER, request.sent_at)
            if is_known:
                end = _ticks(request.ended_at) + 1
                operation = Operation(client, self.key, call, Outcome.OK, result, start, end, request.sent_at, request.ended_at)
            if request.outcome is not Outcome.FAILED:
                operations.append(operation)
        for time, call in self.background_calls():
            operations.append(Operation(-1, self.key, call, Outcome.UNKNOWN, None, _ticks(time), NEVER, time))
        return operations

    # Copies. Each is given as the reply to a read of it.

    def complete_among(self, copies: Mapping[int, Any], now: float) -> list[int]:
        """Return the nodes whose copy reflects each write that a client knows of."""
        required, reads = ([each for each in some if each.is_acknowledged] for some in (self.writes, self.reads))
        verdicts: dict[str, bool] = {}

        def is_complete(copy: Any) -> bool:
            if repr(copy) not in verdicts:
                read = self._read_of(copy, now)
                search = Search(self._operations([*self.writes, *self.reads, read]), self.model, steps_max=STEPS_MAX_COUNT)
                is_consistent = self._reflects(read, required) and not any(self.judge_order([*reads, read]))
                verdicts[repr(copy)] = is_consistent and search.order() is not None
            return verdicts[repr(copy)]

        return [node for node, copy in copies.items() if is_complete(copy)]

    def writes_in(self, copy: Any, among: Iterable[Request], now: float) -> list[Request]:
        """Return the oldest of some acknowledged writes, as far as a copy reflects them."""
        writes = sorted(among, key=lambda each: each.ended_at)
        read = self._read_of(copy, now)
        while writes and not self._reflects(read, writes):
            writes.pop()
        return writes

    def has_write(self, copy: Any, write: Request, now: float) -> bool:
        """Return whether a copy reflects a write, and those that were acknowledged before it."""
        earlier = [each for each in self.writes if each.is_acknowledged and each.ended_at < write.sent_at]
        return self._reflects(self._read_of(copy, now), [*earlier, write])

    def _read_of(self, copy: Any, now: float) -> Request:
        time = now + _INSTANT_SECONDS
        return replace(self.read(), sent_at=time, ended_at=time, outcome=Outcome.OK, reply=copy)

    def _reflects(self, read: Request, required: list[Request]) -> bool:
        return not any(self.judge(read, required)) and not any(self.judge_atomicity(read, required))

    def violation(self, kind: str, detail: str, request: Request) -> Violation:
        """Describe a violation that concerns a request."""
        kind = f"{kind} ({type(self).__name__}, {self.store.level})"
        return Violation(kind, f"{self.key} in {self.store.name}: {detail}", self.name, request.sent_at)


def transaction(*commands: Command) -> list[Command]:
    """Return commands between MULTI and EXEC."""
    return [("MULTI",), *commands, ("EXEC",)]


def _ticks(seconds: float) -> int:
    return int(seconds * _TICKS_PER_SECOND)
