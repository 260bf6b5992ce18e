"""Decides when tombstones are dropped (docs/internals/replication.md, "Tombstones").

An old copy is replaced, so no tombstone waits for a node that is down. It lasts `TOMBSTONE_SETTLE_SECONDS`, with these exceptions:

| case | it lasts |
|---|---|
| the node is not in sync or pulls, or the store waits for an election | until that ends, because older records may arrive |
| the feature level is below 8 | until it is raised, because members of 0.7.0 merge copies |
| the store has a storage tier | until the tier has the deletion, and at most ``replication.tombstone_ttl`` |
| the store has a conflict resolver | ``replication.tombstone_ttl``, like a version vector |

Only a primary knows which deletions the tier has. It reports that to the replicas after its deletions, and in each round of the
background repair. Until then no limit drops such a tombstone, because a successor would load the old value from the tier.
"""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from hypercache.changes.stamps import make_stamp
from hypercache.errors import HyperCacheError
from hypercache.limits import TOMBSTONE_SETTLE_SECONDS
from hypercache.releases import WAITING_SLOTS_LEVEL
from hypercache.wire import Extension, More
from hypercache.wire.messages import JointDigest

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.store import Keyspace, Store


class TombstoneRetention:
    """Sets `Store.forgets_until`, and calls `Store.follow_tier`.

    Args:
        is_current: returns whether the ring has this boot of the node.
        is_pulling: returns whether this node is comparing its copies with a member's.

    Attributes:
        stored_until: returns the stamp up to which the storage tier has this node's deletions in a store.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replicator: RingReplicator,
        *,
        wall: Callable[[], float],
        state: Callable[[], ControlState],
        is_current: Callable[[], bool],
        is_pulling: Callable[[], bool],
    ) -> None:
        self.stored_until: Callable[[Store], int] = lambda store: 0
        self._keyspace = keyspace
        self._replicator = replicator
        self._wall = wall
        self._started = self._aged(0)
        self._state = state
        self._is_current = is_current
        self._is_pulling = is_pulling
        self._stored: dict[tuple[int, str], int] = {}  # `report` of each primary in this ring version, by member and store
        self._replicator.ring.changed.subscribe(lambda old, new: self._stored.clear())

    def report(self, store: Store) -> int:
        """Return the stamp up to which the storage tier has the deletions in this node's slots; 0 without a tier."""
        if store.backing is None:
            return 0
        # The deletions that have yet to reach the queue have later stamps.
        queued_until = max(0 if store.dirty else store.stamp, self._aged(TOMBSTONE_SETTLE_SECONDS))
        return max(0, min(self.stored_until(store), queued_until))

    def note_stored(self, node_id: int, name: str, stamp: int, version: int | None) -> None:
        """Take a member's `report` for a ring version. A replica needs the tombstones if it takes over before the tier has them."""
        if stamp and version == self._replicator.ring.view.version and name in self._keyspace.stores:
            self._stored[node_id, name] = stamp

    def maintain(self) -> None:
        """Let the stores drop the tombstones that are no longer needed. Call it several times per second."""
        keyspace, ring = self._keyspace, self._replicator.ring.view
        is_in_sync = self._is_current() and ring.own_id in ring.live and not self._is_pulling()
        has_no_old_members = self._state().feature_level >= WAITING_SLOTS_LEVEL
        may_forget = keyspace.alone or (is_in_sync and has_no_old_members)
        for name, store in keyspace.stores.items():
            if store.backing is not None and has_no_old_members:
                store.follow_tier(partial(self._stored_in_slot, store))
                self._send_report(store)
            store.forgets_until = self._limit_of(store) if store.tombstones and may_forget and name not in ring.waits else 0

    def _limit_of(self, store: Store) -> int:
        expired = self._aged(store.tombstone_ttl_ms / 1000)
        if store.conflict_resolver is not None:
            return expired
        if store.backing is None:
            return self._aged(TOMBSTONE_SETTLE_SECONDS)
        view, count = self._replicator.ring.view.of(store.name), self._replicator.replicas_of(store)
        others = view.by_primary(view.slots_of(count), count).keys() - {view.own_id}
        reports = [self.report(store), *(self._stored.get((node_id, store.name), 0) for node_id in others)]
        stored = min(self._aged(TOMBSTONE_SETTLE_SECONDS), *reports)
        # A deletion that was queued before a long downtime has had no time to reach the tier.
        return max(expired, stored) if expired >= self._started else stored

    def _stored_in_slot(self, store: Store, slot: int) -> int:
        primaries = self._replicator.ring.view.of(store.name).primaries_by(self._replicator.replicas_of(store))
        return self._stored.get((primaries[slot], store.name), 0)

    def _send_report(self, store: Store) -> None:
        """Send the members a new `report`, until one covers all deletions. It travels with a comparison of no slots."""
        ring = self._replicator.ring.view
        sent = self._stored.get((ring.own_id, store.name), 0)
        if sent >= store.last_deletion:
            return
        self._replicator.changes.drain()
        stamp = self.report(store)
        if stamp <= sent:
            return
        self._stored[ring.own_id, store.name] = stamp
        extension = Extension(stamp=stamp, more=More(view=ring.version))
        for link in map(self._replicator.link_to, ring.other_nodes()):
            if link is not None and link.usable and link.writable:
                with suppress(HyperCacheError):
                    link.ask(JointDigest(0, store.name, b""), lambda number, response: None, extension=extension)

    def _aged(self, seconds: float) -> int:
        return make_stamp(max(0, int((self._wall() - seconds) * 1000)), 0)
