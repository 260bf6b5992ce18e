"""The writes that may be lost: by an operator's command, by the destruction of their last copy, or as the tail of an epoch."""

from enum import StrEnum
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from hypercache.testing.checker.histories import Outcome

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.testing._swarm.history import Request
    from hypercache.testing._swarm.scenario import StoreSpec, SwarmScenario
    from hypercache.testing._swarm.workloads.base import Workload


class Reason(StrEnum):
    """Why a write may be lost."""

    TAIL = "not committed at the end of its epoch"
    DESTROYED = "all copies were destroyed"
    RECOVERED = "RECOVER ACCEPT-LOSS"
    FLUSHED = "FLUSHALL"


class Loss(NamedTuple):
    """Reads from some time on may miss a write."""

    reason: Reason
    since: float


class Losses:
    """What the operator's commands and the watches of the nodes' memory have recorded."""

    def __init__(self, scenario: SwarmScenario) -> None:
        self.scenario = scenario
        self.flushes: list[Request] = []  # each FLUSHALL
        self.acceptances: list[tuple[StoreSpec, Request]] = []  # each RECOVER ACCEPT-LOSS
        self.destroyed_at: dict[Request, float] = {}  # when a write has lost its last copy
        # The groups whose copies were lost at half of their holders, which may have committed a write whose reply never arrived.
        self.half_destroyed: set[Workload] = set()
        self.tails: dict[Request, float] = {}  # the last writes of failed primaries of async stores, and from when they may be lost
        self.async_at: dict[StoreSpec, float] = {}  # if a store's level may change, when it was last async at some node

    def may_be_async(self, store: StoreSpec, since: float = -inf) -> bool:
        """Return whether a node may have run a store at the level ``async`` since some time."""
        if store.is_switched:
            return store in self.async_at and self.async_at[store] >= since
        return store.is_async

    def of(self, store: StoreSpec, write: Request) -> Iterator[Loss]:
        """Yield the events that may have taken a write."""
        if not store.is_on_ring:
            return
        if write in self.tails and not write.confirmed:
            yield Loss(Reason.TAIL, self.tails[write])
        if write in self.destroyed_at:
            yield Loss(Reason.DESTROYED, self.destroyed_at[write])
        for accepted, request in self.acceptances:
            if accepted == store and request.outcome is not Outcome.FAILED and write.sent_at <= request.ended_at:
                yield Loss(Reason.RECOVERED, request.sent_at)
        for flush in self.flushes:
            if flush.outcome is not Outcome.FAILED and write.sent_at <= flush.ended_at:
                yield Loss(Reason.FLUSHED, flush.sent_at)
