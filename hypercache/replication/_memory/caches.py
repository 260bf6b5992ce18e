"""Decides which stores are full caches, whose evictable keys leave no tombstones (`hypercache.store.tombstones`).

A store is a full cache while this node uses over 15/16 of a limit, and for a minute after a replica has asked for evictions.
"""

from math import inf
from typing import TYPE_CHECKING, Final

from hypercache.limits import TOMBSTONE_SETTLE_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.store import Keyspace, Store

_FREE_SHARE: Final = 16
"""Memory counts as full if less than 1/N of a limit is free."""


class FullCaches:
    """A store with a storage tier, a conflict resolver or refused writes is never a full cache."""

    def __init__(self, keyspace: Keyspace, clock: IReactorTime) -> None:
        self._keyspace = keyspace
        self._clock = clock
        self._full_until: dict[str, float] = {}  # by `MemoryReport.store`

    def on_evicting(self, name: str) -> None:
        """Note that a replica has reached the limit of a store, or for an empty name that of its node."""
        now = self._clock.seconds()
        was_full = now < self._full_until.get(name, -inf)
        self._full_until[name] = now + TOMBSTONE_SETTLE_SECONDS
        if not was_full:
            self.update()

    def update(self) -> None:
        """Set `Store.is_full_cache`. Call it several times per second."""
        is_node_full = self._is_full("", self._keyspace)
        for store in self._keyspace.stores.values():
            is_cache = store.backing is None and store.conflict_resolver is None and not store.write_refusal
            is_full = is_cache and (is_node_full or self._is_full(store.name, store))
            if is_full or store.is_full_cache:
                store.set_full(is_full=is_full)

    def _is_full(self, name: str, owner: Keyspace | Store) -> bool:
        if name in self._full_until and self._clock.seconds() < self._full_until[name]:
            return True
        return owner.maxmemory > 0 and owner.used_bytes() > owner.maxmemory - owner.maxmemory // _FREE_SHARE
