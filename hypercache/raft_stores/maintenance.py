"""What the leader sees to in stores of level raft: it lets time pass where keys are due, and proposes what is evicted."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from hypercache.errors import HyperCacheError
from hypercache.limits import EXPIRY_TICK_SECONDS, RAFT_EVICTION_BATCH_COUNT
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.raft_stores.batches import batch_entry
from hypercache.raft_stores.evictions import eviction

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hypercache.raft_stores.stores import RaftStores


class LeadingLog(Protocol):
    """What this needs of `hypercache.raft_driver.driver.Consensus`."""

    @property
    def leads(self) -> bool:
        """Whether this node leads."""

    def propose(self, data: bytes) -> Deferred[bytes]:
        """Propose an entry; fires with its answer."""


class RaftUpkeep:
    """Proposes on the leader what no client asks for; one entry at a time."""

    def __init__(self, log: LeadingLog, stores: RaftStores, clock: Any, wall: Callable[[], float]) -> None:
        self._log = log
        self._stores = stores
        self._wall = wall
        self._proposed = False
        self._loop = PeriodicTask(self.look, clock, rests=True)

    def start(self) -> None:
        """Begin to look."""
        self._loop.start(EXPIRY_TICK_SECONDS, now=False)

    def stop(self) -> None:
        """Look no more."""
        self._loop.stop()

    def look(self) -> None:
        """Propose what is due, where this node leads and has no answer to wait for."""
        if self._proposed or not self._log.leads:
            return
        over = self._stores.over_bound()
        units = [unit for number, store in over if (unit := eviction(number, store, RAFT_EVICTION_BATCH_COUNT))]
        if units or self._stores.due(int(self._wall() * 1000)):
            self._proposed = True
            self._log.propose(batch_entry(units)).addErrback(_not_now).addBoth(self._answered)

    def _answered(self, _: Any) -> None:
        self._proposed = False


def _not_now(failure: Failure) -> None:
    failure.trap(HyperCacheError)
