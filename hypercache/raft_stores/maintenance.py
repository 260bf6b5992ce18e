"""The leader's maintenance of raft stores: entries that advance the log time to expire keys, and evictions."""

from typing import TYPE_CHECKING, Any, Protocol

from hypercache.errors import HyperCacheError
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.raft_stores._limits import RAFT_EVICTION_BATCH_COUNT
from hypercache.raft_stores.batches import batch_entry, decode_answer
from hypercache.raft_stores.evictions import count_evicted, eviction

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.raft_stores.stores import RaftStores
    from hypercache.store import Store


class MaintenanceLog(Protocol):
    """The part of `hypercache.raft_driver.driver.Consensus` that maintenance uses."""

    @property
    def leads(self) -> bool:
        """Whether this node is the leader."""

    def propose(self, data: bytes) -> Deferred[bytes]:
        """Propose an entry. The Deferred fires with its result."""


class RaftMaintenance:
    """Proposes expiry and eviction entries on the leader, one at a time."""

    def __init__(self, log: MaintenanceLog, stores: RaftStores, clock: IReactorTime, wall: Callable[[], float]) -> None:
        self._log = log
        self._stores = stores
        self._wall = wall
        self._proposed = False
        self._loop = PeriodicTask(self.poll, clock, rests=True)

    def start(self) -> None:
        """Start the periodic check."""
        self._loop.start(EXPIRY_TICK_SECONDS, now=False)

    def stop(self) -> None:
        """Stop the periodic check."""
        self._loop.stop()

    def poll(self) -> None:
        """Propose any due expiry or eviction, if this node leads and has no proposal in flight."""
        if self._proposed or not self._log.leads:
            return
        over = self._stores.over_bound()
        units = {store: unit for number, store in over if (unit := eviction(number, store, RAFT_EVICTION_BATCH_COUNT))}
        if units or self._stores.due(int(self._wall() * 1000)):
            self._proposed = True
            result = self._log.propose(batch_entry(list(units.values())))
            result.addCallback(_count_all, units).addErrback(_not_now).addBoth(self._answered)

    def _answered(self, _: Any) -> None:
        self._proposed = False


def _count_all(result: bytes, stores: Iterable[Store]) -> None:
    for store, replies in zip(stores, decode_answer(result), strict=False):
        count_evicted(store, replies)


def _not_now(failure: Failure) -> None:
    failure.trap(HyperCacheError)
