"""Decides which tombstones the quorum stores may drop.

A replica that has missed a deletion keeps its synced epoch. In a takeover, only a tombstone stops its record from winning.
"""

from math import inf
from typing import TYPE_CHECKING

from hypercache.replication.quorum._limits import QUORUM_WHOLE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.ring import View
    from hypercache.store import Store


class TombstoneRetention:
    """All replicas have a deletion if all nodes are still in sync ``lag_seconds`` after it. Until then, no limit drops it."""

    def __init__(self, lag_seconds: float) -> None:
        self._lag_seconds = lag_seconds
        self._all_up_since = inf  # since when all nodes of the ring have been in sync
        self._sampled_at = -inf
        self._sampled: dict[Store, int] = {}  # the stamps of the stores at that time

    def update(self, stores: Sequence[Store], committed: View, now: float) -> None:
        """Follow the ring. Call it several times per second."""
        others = committed.other_nodes()
        if not committed.live.issuperset((committed.own_id, *others)):
            self._all_up_since, self._sampled = inf, {}
        elif now >= self._sampled_at + self._lag_seconds:
            self._all_up_since = min(self._all_up_since, now)
            for store in self._sampled.keys() & stores:
                store.protect_tombstones(self._sampled[store])
            self._sampled_at, self._sampled = now, {store: store.stamp for store in stores}
        for store in stores:
            store.forgets = now - self._all_up_since >= QUORUM_WHOLE_SECONDS
            if not others:
                store.protect_tombstones(inf)
