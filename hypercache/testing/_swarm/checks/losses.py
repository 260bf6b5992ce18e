"""The table "What a failure can lose" of docs/guide/high-availability.md, applied to a timeline of faults."""

from enum import StrEnum
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.cluster_state.state import Level
from hypercache.testing._swarm.checks.timeline import LAG_SECONDS, RECOVERY_SECONDS
from hypercache.testing.checker.histories import Outcome

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.testing._swarm.checks.timeline import Outage, Timeline
    from hypercache.testing._swarm.history import Request
    from hypercache.testing._swarm.scenario import StoreSpec, SwarmScenario

_SYNC_SECONDS: Final = 1.5
"""A write must be on disk after so long."""

_NOTICE_SECONDS: Final = 2.5
"""A node must have noticed that it is cut off after so long."""


class Reason(StrEnum):
    """Why a write may be lost."""

    UNCONFIRMED = "not confirmed by WAIT"
    COPIES_FAILED = "more nodes failed than WAIT counted"
    RESOLVED = "a resolver chose a concurrent write"
    NONE_IN_SYNC = "no replica was in sync"
    NO_TOMBSTONE = "the tombstone was dropped"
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
        self.stores = list(scenario.stores)  # and those that the operator creates
        self.flushes: list[Request] = []  # each FLUSHALL
        self.recovered_at: dict[StoreSpec, float] = {}  # when the operator has accepted the loss in a quorum store
        self.created_between: dict[StoreSpec, tuple[float, float]] = {}  # for the stores that the operator creates
        self.timeline = timeline

    # Writes

    def excuses(self, store: StoreSpec, write: Request) -> Iterator[Excuse]:
        """Yield the excuses for missing a write."""
        if write.sent_at <= self.recovered_at.get(store, -inf):
            yield Excuse(Reason.RECOVERED, self.recovered_at[store])
        if not store.is_async:
            return
        for outage in self.timeline.outages:
            is_recent = self.timeline.replicated_at(write.ended_at) >= outage.start - _SYNC_SECONDS
            may_be_empty = outage.emptied and outage.behind_max >= store.replicas
            if write.sent_at <= outage.end and (is_recent or may_be_empty) and self.has_none_in_sync(store, outage):
                yield Excuse(Reason.NONE_IN_SYNC, outage.start)
        for flush in self.flushes:
            if flush.outcome is not Outcome.FAILED and write.sent_at <= flush.ended_at + self.scenario.skew + LAG_SECONDS:
                yield Excuse(Reason.FLUSHED, flush.sent_at)
        if write.confirmed:
            moments = self.timeline.during(write.sent_at, self.timeline.replicated_at(write.ended_at))
            if len({node for each in moments for node in each.failed}) > write.confirmed:
                yield Excuse(Reason.COPIES_FAILED)
        elif self.is_exposed(write):
            yield Excuse(Reason.UNCONFIRMED)

    def conflicts(self, store: StoreSpec, write: Request, writes: Iterable[Request]) -> Iterator[Excuse]:
        """Yield an excuse if a store's resolver may have preferred one of ``writes``, which a failed node had not replicated."""
        if not store.has_resolver:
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
        """Return whether a write went to a node that had long been cut off."""
        moments = self.timeline.during(write.sent_at - _NOTICE_SECONDS, write.ended_at)
        return all(each.conditions.is_isolated(write.machine) for each in moments)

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
        return self._behind_max(outage) >= store.replicas

    def _behind_max(self, outage: Outage) -> int:
        """Return the most nodes that were behind at once. With lost quorum slots, each stays behind for twice as long."""
        if not any(self._may_need_recovery_in(outage, each, ()) for each in self.stores):
            return outage.behind_max
        periods = (self.timeline.during(each.time - RECOVERY_SECONDS, each.time) for each in outage.moments)
        return max(len({node for each in moments for node in each.behind}) for moments in periods)

    def may_elect(self, store: StoreSpec, time: float) -> bool:
        """Return whether a slot may lack a replica in sync at some time."""
        # A node gives up on the lost slots of a quorum store after four leases, and gets in sync only then.
        delay = RECOVERY_SECONDS if any(map(self.may_need_recovery, self.stores)) else 0.0
        outages = [each for each in self.timeline.outages if each.start <= time <= each.end + delay]
        return any(self.has_none_in_sync(store, each) for each in outages)

    def may_need_recovery(self, store: StoreSpec, absent: Iterable[int] = ()) -> bool:
        """Return whether a majority of a quorum store's replicas may have lost writes together, or be ``absent`` now."""
        return any(self._may_need_recovery_in(each, store, absent) for each in self.timeline.outages)

    def _may_need_recovery_in(self, outage: Outage, store: StoreSpec, absent: Iterable[int]) -> bool:
        if store.level is not Level.QUORUM:
            return False
        unusable = outage.crashed.union(absent if outage.end == inf else ())
        first, last = self.created_between.get(store, (-inf, -inf))
        if first <= outage.end and outage.start <= last:
            # A node that was down when the store was created cannot prove that it has acknowledged nothing.
            unusable.update(*(each.conditions.dead | each.conditions.stopped for each in outage.moments))
        unfilled: frozenset[int] = frozenset()
        for moment in outage.moments:
            behind = moment.behind | unfilled
            if 2 * len(behind & unusable) >= store.replicas:
                return True
            # A node gets the writes that it has lost only from a majority.
            unfilled = behind & outage.crashed if 2 * len(behind) >= store.replicas else frozenset()
        return False

    def _outages_around(self, request: Request) -> list[Outage]:
        return [each for each in self.timeline.outages if self._overlaps(each, request)]

    def _overlaps(self, outage: Outage, request: Request) -> bool:
        return request.sent_at <= outage.end and outage.start <= self.timeline.replicated_at(request.ended_at)
