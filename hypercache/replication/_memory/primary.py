"""A primary's response to a replica that is nearly full: it evicts its share, or refuses writes before the replica has to."""

from functools import partial
from math import ceil, inf
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.listeners import Listeners
from hypercache.replication._limits import MEMORY_REPORT_SECONDS, REMOTE_EVICTION_MAX_COUNT, REMOTE_EVICTION_SLICE_COUNT
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.slots import SLOTS
from hypercache.store.eviction_order import run_length
from hypercache.store.table import TICK_MS
from hypercache.wire.messages import MemoryReportResponse

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.factory import PeerContext
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Keyspace, Store
    from hypercache.wire.messages import MemoryReport

_NOTHING: Final = MemoryReportResponse(0, 0)
_NO_SLOTS: Final = bytes(SLOTS)
_IDLE_RESOLUTION_MS: Final = 1024
"""That of ``s3fifo``, which is the coarsest."""
_RUNS_MAX_COUNT: Final = 16
"""How often the stores are compared for one report."""


def is_spared(idle_ms: int, longest_ms: int) -> bool:
    """Return whether a primary evicts nothing, because another one evicts keys that have been idle for twice as long."""
    return 2 * (idle_ms + _IDLE_RESOLUTION_MS) < longest_ms


def owner_of(keyspace: Keyspace, name: str) -> Keyspace | Store | None:
    """Return what the limit in a report applies to."""
    return keyspace.stores.get(name) if name else keyspace


class _Received(NamedTuple):
    report: MemoryReport
    time: float
    cap: int  # the memory use of this node at which that member is full; 0 if that does not limit the writes


class FullReplicas:
    """Handles MemoryReport.

    Each primary evicts in proportion to its keys at the replica. So its share of the memory follows its share of the new keys,
    whichever node fills up first.

    Attributes:
        evicting: called with `MemoryReport.store` before keys are evicted for that limit.
    """

    def __init__(self, keyspace: Keyspace, replicator: RingReplicator, clock: IReactorTime) -> None:
        self.evicting: Listeners[[str]] = Listeners()
        self._keyspace = keyspace
        self._replicator = replicator
        self._clock = clock
        self._received: dict[tuple[int, str], _Received] = {}  # by member and limit
        self._evicted_at: dict[str, dict[int, int]] = {}  # by limit and member, the position of the last evictions

    def handle(self, context: PeerContext, report: MemoryReport) -> MemoryReportResponse:
        """Take a member's report."""
        node_id, owner = context.node_id, owner_of(self._keyspace, report.store)
        if owner is None:
            return _NOTHING
        free = owner.maxmemory - owner.used_bytes() if owner.maxmemory else inf
        is_capped = report.limit > 0 and not report.keys and report.room < free
        cap = max(1, self._keyspace.used_bytes() + report.room - 1) if is_capped else 0
        self._received[node_id, report.store] = _Received(report, self._clock.seconds(), cap)
        self.maintain()

        response = self.evict_share(node_id, report, context.now_ms)
        self._replicator.remote_eviction.evicted += response.evicted
        return response

    def maintain(self) -> None:
        """Apply the reports that are still valid to this node's limits. Call it several times per second."""
        if not self._received:
            return
        oldest = self._clock.seconds() - 3 * MEMORY_REPORT_SECONDS
        self._received = {key: each for key, each in self._received.items() if each.time > oldest and each.report.limit}
        caps: dict[str, int] = {}
        held: dict[str, dict[int, int]] = {}
        for (node_id, name), (report, _, cap) in self._received.items():
            owner = owner_of(self._keyspace, name)
            if owner is not None and report.limit <= owner.maxmemory:
                held.setdefault(name, {})[node_id] = report.held
            for store in self._keyspace.stores_of(owner) if cap else ():
                if self._replicates(node_id, store):
                    caps[store.name] = min(caps.get(store.name, cap), cap)
        # Two replicas in sync must not raise each other's reserves while a larger primary keeps writing.
        ring = self._replicator.ring.view
        needed = ring.live - {ring.own_id} if ring.own_id in ring.live and ring.has(ring.table.length) else set()
        self._keyspace.members_bytes = {name: max(sizes.values()) for name, sizes in held.items() if needed <= sizes.keys()}
        self._keyspace.cap_writes(caps)

    def _replicates(self, node_id: int, store: Store) -> bool:
        """Return whether a member is a replica of this node's slots. One that has yet to get them stops no writes."""
        view, count = self._replicator.ring.view.of(store.name), self._replicator.replicas_of(store)
        return bool(view.table.slots_with(node_id, count) & view.served_by((view.own_id,), count))

    def evict_share(self, node_id: int, report: MemoryReport, now_ms: int) -> MemoryReportResponse:
        """Evict this node's share of what a member, or this node itself, wants."""
        if not (report.wanted and report.keys) or self._replicator.changes.script_suspended():
            return _NOTHING
        self._keyspace.advance(now_ms)
        self.evicting(report.store)
        stores = self._stores_for(node_id, report)
        typical = stores[0].typical_victim(self._slots_for(node_id, report, stores[0])) if stores else None
        if typical is None:
            return _NOTHING
        idle_ms = typical[1].idle_ticks * TICK_MS
        # Equal replicas fill up together, and the evictions for one of them serve all.
        is_outdated = report.position < self._evicted_at.get(report.store, {}).get(node_id, 0)
        if is_outdated or is_spared(idle_ms, report.idle_ms):
            return MemoryReportResponse(0, idle_ms)

        share = sum([each.count_among(self._slots_for(node_id, report, each)) for each in stores]) / report.keys
        if idle_ms >= report.idle_ms > 2 * _IDLE_RESOLUTION_MS:
            # All others may be spared until its few old keys are gone.
            share = max(share, 0.5 / (len(self._replicator.peers) + 1))
        evicted = self._evict(node_id, report, stores, ceil(report.wanted * min(share, 1.0)))
        if evicted:
            self._replicator.request_acks()
            feeds = self._replicator.feeds.items()
            self._evicted_at[report.store] = {member: feed.queued_position for member, feed in feeds if isinstance(feed, UnitFeed)}
        return MemoryReportResponse(evicted, idle_ms)

    def _evict(self, node_id: int, report: MemoryReport, stores: list[Store], size: int) -> int:
        """Free about ``size`` bytes, or as much as takes a few milliseconds. Return the number of keys."""
        evicted = 0
        for _ in range(_RUNS_MAX_COUNT):
            store = stores.pop(0)
            count = (REMOTE_EVICTION_MAX_COUNT if store.evicts_in_core() else REMOTE_EVICTION_SLICE_COUNT) - evicted
            before = store.used_bytes()
            # An index shrinks with the records.
            records_size = ceil(size * store.table.used_bytes / before)
            slots = self._slots_for(node_id, report, store)
            some = store.evict_among(slots, min(count, run_length(store)) if stores else count, records_size)
            evicted += some
            size -= before - store.used_bytes()
            if some and stores:
                stores = self._stores_for(node_id, report)
            if size <= 0 or some >= count or not stores:
                break
        return evicted

    def _stores_for(self, node_id: int, report: MemoryReport) -> list[Store]:
        return self._keyspace.least_valuable(partial(self._slots_for, node_id, report))

    def _slots_for(self, node_id: int, report: MemoryReport, store: Store) -> bytes | bytearray:
        """Return 1 for each slot of a store in which this node may evict for a report."""
        if report.store not in ("", store.name) or store.log is not None:
            return _NO_SLOTS
        return self._replicator.remote_eviction.shared_with(node_id, store)
