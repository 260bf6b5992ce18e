"""The base class of workloads."""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final

from hypercache.testing._swarm.checks.losses import Reason
from hypercache.testing._swarm.history import Violation

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator

    from hypercache.testing._swarm.checks.losses import Excuse, Losses
    from hypercache.testing._swarm.history import Command, Request
    from hypercache.testing._swarm.scenario import StoreSpec

_TEARING: Final = (Reason.NONE_IN_SYNC, Reason.RECOVERED, Reason.FLUSHED)
"""The only reasons for which a part of a transaction may be lost."""


class Workload(ABC):
    """One group of keys, its requests, and the rule for its reads. ``name`` is unique, and part of each key."""

    groups = 3  # how many groups are written at a time
    lifetime = 12.0  # the mean number of requests to a group. Retired groups keep the evidence of a fault
    write_share = 0.8  # of its requests
    has_transactions = False
    needs_own_store = False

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

    def judge_atomicity(self, read: Request, required: list[Request]) -> Iterator[Violation]:
        """Like `judge`, for the rules that hold only if no part of a transaction may be lost."""
        return iter(())

    def reasons_to_lose(self, write: Request) -> Iterator[Reason]:
        """Yield the reasons for which a write may be missing at the end."""
        return (each.reason for each in self.excuses(write))

    def excuses(self, write: Request) -> Iterator[Excuse]:
        """Yield the excuses for missing a write. By default it changes a value, and does not replace it."""
        yield from self._losses.excuses(self.store, write)
        yield from self._losses.conflicts(self.store, write, self.writes)

    def violations(self) -> Iterator[Violation]:
        """Judge the whole history. Call it after the run, because a later fault can excuse a write."""
        losses, excuses = self._losses, {write: list(self.excuses(write)) for write in self.writes}
        for each in (*self.writes, *self.reads):
            if each.is_acknowledged and not isinstance(each.reply, each.reply_type):
                yield self.violation("wrong reply", f"{each} returns {each.reply!r:.100}", each)
                return
        for write in self.writes:
            if write.is_acknowledged and write.reply and losses.must_be_refused(write):
                yield self.violation("accepted by a minority", str(write), write)
        # The last read comes first, so that a report shows whether the damage is permanent.
        for read in reversed([each for each in self.reads if each.is_acknowledged]):
            if losses.may_be_stale(self.store, read):
                yield from self.judge(read, [])
                continue
            reasons = {
                write: [each.reason for each in excuses[write] if each.since <= read.ended_at]
                for write in self.writes
                if write.may_precede(read)
            }
            required = [each for each in reasons if each.ended_at < read.sent_at and not reasons[each]]
            if not any(reason in _TEARING for each in reasons.values() for reason in each):
                yield from self.judge_atomicity(read, required)
            yield from self.judge(read, required)

    def violation(self, kind: str, detail: str, request: Request) -> Violation:
        """Describe a violation that concerns a request."""
        kind = f"{kind} ({type(self).__name__}, {self.store.level})"
        return Violation(kind, f"{self.key} in {self.store.name}: {detail}", self.name, request.sent_at)


def transaction(*commands: Command) -> list[Command]:
    """Return commands between MULTI and EXEC."""
    return [("MULTI",), *commands, ("EXEC",)]
