"""Decides which stores are full caches, whose evictable keys leave no tombstones (`hypercache.store.tombstones`).

A store is a full cache while this node uses over 15/16 of a limit, and for a minute after a replica has asked for evictions. Its
recent removals become tombstones after a slot election, at a follower before its primary merges a copy, and if one of them stops
a record in a merge.
"""

from math import inf
from typing import TYPE_CHECKING, Final

from hypercache.changes.stamps import origin_of
from hypercache.limits import TOMBSTONE_SETTLE_SECONDS
from hypercache.replication.sync._screening import is_replaceable

if TYPE_CHECKING:
    from hypercache.replication._copies.copies import Copies
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.store import Keyspace, Store

_FREE_SHARE: Final = 16
"""Memory counts as full if less than 1/N of a limit is free."""


class FullCaches:
    """A store needs no tombstones if its old copies are replaced."""

    def __init__(self, anti_entropy: AntiEntropy, copies: Copies) -> None:
        self._keyspace = anti_entropy.keyspace
        self._clock = anti_entropy.clock
        self._ring = anti_entropy.replicator.ring
        self._copies = copies
        self._full_until: dict[str, float] = {}  # by `MemoryReport.store`
        self._merged_in: dict[str, int] = {}  # by store, the ring version of the last `_prepare_merge`
        self._expected_in: dict[str, int] = {}  # the same for `_on_report`
        copies.changed.subscribe(self.update)
        copies.reports.received.subscribe(self._on_report)
        self._ring.changed.subscribe(lambda old, new: self.update())
        copies.elected.subscribe(self._on_elected)

    def on_evicting(self, name: str) -> None:
        """Note that a replica has reached the limit of a store, or for an empty name that of its node."""
        now = self._clock.seconds()
        was_full = now < self._full_until.get(name, -inf)
        self._full_until[name] = now + TOMBSTONE_SETTLE_SECONDS
        if not was_full:
            self.update()

    def update(self) -> None:
        """Set `Store.is_full_cache`. Call it several times per second."""
        view = self._ring.view
        may_merge = view.own_id in view.live and not self._copies.is_settled
        is_node_full = self._is_full("", self._keyspace)
        for store in self._keyspace.stores.values():
            if may_merge and store.latest_lost_tombstone and self._has_diverged(store):
                self._prepare_merge(store)
            is_cache = store.backing is None and is_replaceable(store)
            is_full = is_cache and (is_node_full or self._is_full(store.name, store))
            if is_full or store.is_full_cache:
                store.set_full(is_full=is_full)

    def _prepare_merge(self, store: Store) -> None:
        """Give tombstones to the recent removals of failed primaries, because the replicas have not agreed on them."""
        ring = self._ring.view
        if self._merged_in.get(store.name) != ring.version:
            self._merged_in[store.name] = ring.version
            store.keep_removals(0, lambda stamp: origin_of(stamp) not in ring.live)

    def _on_elected(self, name: str, slots: int, empty: int) -> None:
        if name in self._keyspace.stores:
            self._prepare_merge(self._keyspace.stores[name])

    def _on_report(self, node_id: int) -> None:
        """Give tombstones to the recent removals before a primary merges a member's copy. It may have forgotten its own."""
        report, version = self._copies.reports.by_node.get(node_id), self._ring.view.version
        if report is None or report.is_settled or not self._copies.stores:
            return
        for name, store in self._keyspace.stores.items():
            is_due = store.latest_lost_tombstone and is_replaceable(store) and self._expected_in.get(name) != version
            if is_due and self._copies.of(name).expects_merge(report.copies.of(name)):
                self._expected_in[name] = version
                store.keep_removals(0, bool)

    def _has_diverged(self, store: Store) -> bool:
        """Return whether a slot election has detached a copy that this node has as a replica in sync."""
        copies = self._copies.of(store.name)
        return bool(copies.unattached & copies.placement.held_by(self._ring.view.own_id))

    def _is_full(self, name: str, owner: Keyspace | Store) -> bool:
        if name in self._full_until and self._clock.seconds() < self._full_until[name]:
            return True
        return owner.maxmemory > 0 and owner.used_bytes() > owner.maxmemory - owner.maxmemory // _FREE_SHARE
