"""Evicts on behalf of replicas that are out of memory, since only a slot's primary may evict (consistency.md, rule 10)."""

from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.replication._limits import REMOTE_EVICTION_MAX_COUNT, REMOTE_EVICTION_SLICE_COUNT
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.replication.stream.replicator import Ring
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store

_log = Logger()


class RemoteEviction:
    """Evicts as many records as a member refused for lack of memory, from this node's primary slots that the member holds.

    If another store's keys are worth less, it evicts about as many bytes of those instead.

    The evictions are replicated as ordinary deletions, ahead of the retry of the refused records.

    Args:
        replicas_of: returns a store's replication factor.

    Attributes:
        evicted: number of keys evicted.
        refusals: number of times that a member was out of memory.
        unrelieved: by member, how often no key could be evicted for it.
    """

    def __init__(self, keyspace: Keyspace, ring: Ring, replicas_of: Callable[[Store], int]) -> None:
        self.evicted = self.refusals = 0
        self.unrelieved: dict[int, int] = {}
        self._keyspace = keyspace
        self._ring = ring
        self._replicas_of = replicas_of
        # Number of keys to evict, by member and store.
        self._due: dict[tuple[int, str], float] = {}
        # Cache for the current view, by member and replication factor: this node's primary slots, and those of them that the member
        # holds. Reusing the same objects keeps the store's cached counts for them valid.
        self._view: View | None = None
        self._shared: dict[tuple[int, View, int], tuple[bytes | bytearray, bytes | bytearray]] = {}
        self._reported: set[int] = set()

    def want(self, node_id: int, store: str, count: int) -> None:
        """Record that a member refused ``count`` records of a store for lack of memory."""
        self.refusals += 1
        due = self._due.get((node_id, store), 0)
        self._due[node_id, store] = min(due + count, REMOTE_EVICTION_MAX_COUNT)

    def forget(self, node_id: int) -> None:
        """Cancel the evictions for a disconnected member."""
        self._due = {which: due for which, due in self._due.items() if which[0] != node_id}

    def work(self) -> set[int]:
        """Evict a limited number of keys. Returns the members whose evictions are complete."""
        budget = REMOTE_EVICTION_SLICE_COUNT
        relieved = set()
        for (node_id, name), due in list(self._due.items()):
            if budget <= 0:
                break
            store = self._keyspace.stores.get(name)
            evicted, left = self._evict(node_id, store, due, budget) if store is not None else (0, 0.0)
            budget -= max(1, evicted)
            self.evicted += evicted
            if left <= 0:
                del self._due[node_id, name]
                if evicted:
                    relieved.add(node_id)
                else:
                    self.unrelieved[node_id] = self.unrelieved.get(node_id, 0) + 1
            else:
                self._due[node_id, name] = left
            if node_id not in self._reported:
                self._reported.add(node_id)
                done = "evicting keys on all replicas" if evicted else "it is missing records, because no key can be evicted"
                _log.warn("the memory of node {id} is full: {done}", id=node_id, done=done)
        return relieved

    @property
    def is_due(self) -> bool:
        """Whether there is more to evict."""
        return bool(self._due)

    def _evict(self, node_id: int, store: Store, due: float, budget: int) -> tuple[int, float]:
        """Make room for ``due`` records of a store by up to ``budget`` evictions. Returns their number and what is still due."""
        shared = partial(self.shared_with, node_id)
        # The member may have reached the store's own limit, against which evictions in other stores do not help.
        for victim in [store] if store.maxmemory else self._keyspace.least_valuable(shared):
            records_per_key = _record_bytes(victim) / _record_bytes(store) if victim.count and store.count else 1.0
            wanted = min(ceil(due / records_per_key), budget)
            if evicted := victim.evict_among(shared(victim), wanted):
                is_exhausted = victim is store and evicted < wanted
                return evicted, 0.0 if is_exhausted else due - evicted * records_per_key
        return 0, 0.0

    def shared_with(self, node_id: int, store: Store) -> bytes | bytearray:
        """Return 1 for each of this node's primary slots that the member holds or is about to hold."""
        view = self._ring.view
        if view is not self._view:
            self._view, self._shared = view, {}
        view, count = view.of(store.name), self._replicas_of(store)
        owned = view.owned_by(count) if store.owned is None else store.owned
        known = self._shared.get((node_id, view, count))
        if known is not None and known[0] is owned:
            return known[1]
        flags = (view.shared_with(node_id, count) & int.from_bytes(owned)).to_bytes(SLOTS)
        shared = owned if flags == owned else flags
        self._shared[node_id, view, count] = owned, shared
        return shared


def _record_bytes(store: Store) -> float:
    """Return the average size of a store's records."""
    return store.table.used_bytes / store.count
