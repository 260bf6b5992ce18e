"""The cache of the plans with which the compiled core sends a store's changes to its steady members."""

from typing import TYPE_CHECKING, Any

from hypercache.core import _compiled

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Mapping

    from hypercache.changes.dispatcher import Changes
    from hypercache.replication.stream.peer_feed import PeerFeed
    from hypercache.replication.stream.replicator import Ring
    from hypercache.store import Store
    from hypercache.waiters import Waiters


class PlanCache:
    """Builds the compiled core's plan for each store, and keeps the plans until a member may no longer be steady.

    Args:
        peers: the replicator's peers by node id, which the replicator keeps current.
        progress: the waiters that an acknowledgement may wake.
        replicas_of: returns a store's replication factor.

    Attributes:
        by_store: the plans. Every member in a plan is steady until `forget`, which replaces the dict.
    """

    def __init__(
        self, ring: Ring, changes: Changes, peers: Mapping[int, PeerFeed], progress: Waiters, replicas_of: Callable[[Store], int]
    ) -> None:
        self._ring = ring
        self._changes = changes
        self._peers = peers
        self._progress = progress
        self._replicas_of = replicas_of
        self.by_store: dict[Store, Any] = {}
        self._unplanned: dict[Store, list[int]] = {}  # the peers that need a store's changes, but are not in its plan

    def plan_of(self, store: Store) -> tuple[Any, bool]:
        """Return the compiled core's plan for a store's steady members, or None, and whether no other peer needs the changes."""
        plan, peers = self.by_store.get(store), self._peers
        if plan is not None and plan.replicas == store.replicas:
            unplanned = self._unplanned[store]
            if not any(node_id in peers and peers[node_id].is_steady for node_id in unplanned):
                return plan, not unplanned
        if plan is not None:
            self.forget()
        if store.conflict_resolver is not None:
            return None, False
        view, count = self._ring.view.of(store.name), self._replicas_of(store)
        common = view.common_targets(count)
        members = view.other_nodes() if common is None else common
        senders = {
            node_id: _compiled.ReplicaSender(peers[node_id], self.by_store, self._progress)
            for node_id in members
            if node_id in peers and peers[node_id].is_steady
        }
        if not senders:
            return None, False
        plan = self.by_store[store] = _compiled.ReplicationPlan(store, senders, view.targets_by(count) if common is None else None)
        base_peers = (node_id for node_id, peer in peers.items() if not peer.feed.extended)
        self._unplanned[store] = [*(node_id for node_id in members if node_id not in senders), *base_peers]
        return plan, not self._unplanned[store]

    def planned_members(self) -> Container[int]:
        """Return members that are known to be steady: those of one plan."""
        return next(iter(self.by_store.values())).senders if self.by_store else ()

    def forget(self) -> None:
        """Invalidate the plans, because a member may no longer be steady. Their senders see that the old dict is empty."""
        self._changes.plans.clear()
        if self.by_store:
            self.by_store.clear()
            self.by_store, self._unplanned = {}, {}

    def forget_with(self, node_id: int) -> None:
        """Invalidate the plans if one has a member whose feed gets work. A member that lags is in none."""
        if any(node_id in plan.senders for plan in self.by_store.values()):
            self.forget()
