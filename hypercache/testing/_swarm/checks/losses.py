"""The table "What a failure can lose" of docs/guide/high-availability.md, applied to a timeline of faults.

The timeline excuses only ``async`` stores. A ``quorum`` store may lose a write if an operator has asked for that, or if a fault has
destroyed its last copy (`hypercache.testing._swarm.checks.copies`).
"""

from enum import StrEnum
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.testing._swarm.checks.timeline import LAG_SECONDS, RECOVERY_SECONDS, SYNC_SECONDS
from hypercache.testing.checker.histories import Outcome

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.testing._swarm.checks.timeline import Outage, Timeline
    from hypercache.testing._swarm.history import Request
    from hypercache.testing._swarm.scenario import StoreSpec, SwarmScenario

_NOTICE_SECONDS: Final = 2.5
"""A node must have noticed that it is cut off after so long."""


class Reason(StrEnum):
    """Why a write may be lost."""

    UNCONFIRMED = "not confirmed by WAIT"
    COPIES_FAILED = "more nodes failed than WAIT counted"
    RESOLVED = "a resolver chose a concurrent write"
    NONE_IN_SYNC = "no replica was in sync"
    NO_TOMBSTONE = "the tombstone was dropped"
    DESTROYED = "all copies were destroyed"
    RECOVERED = "RECOVER ACCEPT-LOSS"
    FLUSHED = "FLUSHALL"


class Excuse(NamedTuple):
    """Reads from some time on may miss a write."""

    reason: Reason
    since: float = -inf


class Losses:
    """Decides what the faults and the operator's commands excuse."""

    def __init__(self, scenario: SwarmScenario, timeline: Timeline) -> None:
        self.scenario = scenario
        self.flushes: list[Request] = []  # each FLUSHALL
        self.acceptances: list[tuple[StoreSpec, Request]] = []  # each RECOVER ACCEPT-LOSS
        self.destroyed_at: dict[Request, float] = {}  # when a write to a quorum store has lost its last copy
        self.timeline = timeline

    # Writes

    def excuses(self, store: StoreSpec, write: Request) -> Iterator[Excuse]:
        """Yield the excuses for missing a write."""
        if not store.is_on_ring:
            return
        if write in self.destroyed_at:
            yield Excuse(Reason.DESTROYED, self.destroyed_at[write])
        for accepted, request in self.acceptances:
            if accepted == store and request.outcome is not Outcome.FAILED and write.sent_at <= request.ended_at:
                yield Excuse(Reason.RECOVERED, request.sent_at)
        margin = self.scenario.skew + LAG_SECONDS if store.is_async else 0.0
        for flush in self.flushes:
            if flush.outcome is not Outcome.FAILED and write.sent_at <= flush.ended_at + margin:
                yield Excuse(Reason.FLUSHED, flush.sent_at)
        if store.is_async:
            yield from self._async_excuses(store, write)

    def _async_excuses(self, store: StoreSpec, write: Request) -> Iterator[Excuse]:
        for outage in self.timeline.outages:
            is_recent = self.timeline.replicated_at(write.ended_at) >= outage.start - SYNC_SECONDS
            may_be_empty = outage.emptied and outage.behind_max >= self._holders_count(store)
            if write.sent_at <= outage.end and (is_recent or may_be_empty) and self.has_none_in_sync(store, outage):
                yield Excuse(Reason.NONE_IN_SYNC, outage.start)
        if write.confirmed:
            moments = self.timeline.during(write.sent_at, self.timeline.replicated_at(write.ended_at))
            if len({node for each in moments for node in each.failed}) > write.confirmed:
                yield Excuse(Reason.COPIES_FAILED)
        elif self.is_exposed(write):
            yield Excuse(Reason.UNCONFIRMED)

    def conflicts(self, store: StoreSpec, write: Request, writes: Iterable[Request]) -> Iterator[Excuse]:
        """Yield an excuse if a store's resolver may have preferred one of ``writes``, which a failed node had not replicated."""
        if not (store.is_async and store.has_resolver):
            return
        outages = self._outages_around(write)
        # The write of a node that has lost its data is concurrent with all earlier ones, and the resolver chooses it.
        outages += [each for each in self.timeline.outages if each.emptied and write.sent_at < each.start]
        for outage in outages:
            others = (each for each in writes if each.outcome is not Outcome.FAILED and self._overlaps(outage, each))
            if any(each is not write and self.is_exposed(each) for each in others):
                yield Excuse(Reason.RESOLVED, outage.start)

    def revivals(self, store: StoreSpec, write: Request, deletions: Iterable[Request]) -> Iterator[Excuse]:
        """Yield an excuse if a node may have missed a write and a deletion whose tombstone is gone, and its copy is merged."""
        if not (store.is_async and store.has_resolver and self.scenario.has_few_tombstones):
            return
        applied = [each for each in deletions if each.outcome is not Outcome.FAILED]
        for outage in self._outages_around(write):
            if any(self._overlaps(outage, each) for each in applied):
                yield Excuse(Reason.NO_TOMBSTONE, outage.start)

    def is_exposed(self, request: Request) -> bool:
        """Return whether a request may have run on a node that was failing, or on the side of a minority."""
        end = min(request.ended_at, request.sent_at + RECOVERY_SECONDS)
        around = self.timeline.during(request.sent_at - LAG_SECONDS, self.timeline.replicated_at(end))
        if len({each.exposed for each in around}) > 1:
            return True
        for moment in self.timeline.during(request.sent_at - RECOVERY_SECONDS, end):
            conditions = moment.conditions
            is_at_proxy = request.machine not in conditions.nodes
            if request.machine in moment.exposed or (is_at_proxy and moment.exposed - conditions.dead):
                return True
        return False

    def must_be_refused(self, write: Request) -> bool:
        """Return whether a write went to a node that had long been cut off, and is not the only voter."""
        moments = self.timeline.during(write.sent_at - _NOTICE_SECONDS, write.ended_at)
        return all(each.conditions.is_isolated(write.machine) and each.conditions.voters != {write.machine} for each in moments)

    # Reads

    def may_be_stale(self, store: StoreSpec, read: Request) -> bool:
        """Return whether a read may miss writes that are not lost."""
        if not store.is_async:
            return False
        return self.is_exposed(read) or any(self.has_none_in_sync(store, each) for each in self._outages_around(read))

    # Outages

    def has_none_in_sync(self, store: StoreSpec, outage: Outage) -> bool:
        """Return whether all replicas of a slot may have been out of sync at once."""
        if outage.lacks_majority and self.scenario.has_small_outbox:
            return True
        count = self._holders_count(store)
        # A primary proposes to drop its only replica even in a partition without a majority. The entry may be committed afterwards.
        may_drop = count == 2 and any(each.conditions.cut and each.separated == each.conditions.nodes for each in outage.moments)
        return outage.behind_max + may_drop >= count

    def may_elect(self, store: StoreSpec, time: float) -> bool:
        """Return whether a slot may lack a replica in sync at some time."""
        return any(self.has_none_in_sync(store, each) for each in self.timeline.outages if each.start <= time <= each.end)

    def _holders_count(self, store: StoreSpec) -> int:
        return min(store.replicas, self.scenario.nodes)

    def _outages_around(self, request: Request) -> list[Outage]:
        return [each for each in self.timeline.outages if self._overlaps(each, request)]

    def _overlaps(self, outage: Outage, request: Request) -> bool:
        return request.sent_at <= outage.end and outage.start <= self.timeline.replicated_at(request.ended_at)
