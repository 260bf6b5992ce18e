"""Records from ring changes where past writes ran, and whether a failure may have lost them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.levels import QUORUM, RAFT

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.replication.stream.replicator import Ring
    from hypercache.ring import View


class WriteHistory:
    """The part of `hypercache.resp.commands.cluster.wait.ReplicationProgress` that nodes and proxies share.

    Times are Unix milliseconds.

    Args:
        replicas_of: returns a store's replication factor.
        voters: returns the voting members of the Raft group.
    """

    def __init__(self, ring: Ring, replicas_of: Callable[[Any], int], voters: Callable[[], Sequence[int]]) -> None:
        self.own_id = ring.view.own_id
        self._ring = ring
        self._replicas_of = replicas_of
        self._voters = voters
        self._changed_ms = 0
        self._replaced_ms = 0  # when this node was last declared down or not in sync
        # The primary of each unsharded store, and since when it has been.
        self._primaries: dict[str, tuple[int, int]] = {}

    @property
    def lost_ms(self) -> int:
        """When a member was last lost, along with any data that only it had; 0 for never."""
        raise NotImplementedError

    def lost_at(self, node_id: int) -> int:
        """Return `lost_ms` for one other member."""
        raise NotImplementedError

    def has_failed(self, node_id: int, since_ms: int) -> bool:
        """Return whether a node, which may be this one, was lost or replaced at or after a time."""
        return (self._replaced_ms if node_id == self.own_id else self.lost_at(node_id)) >= max(1, since_ms)

    def ring_changed(self, old: View, view: View, now_ms: int) -> None:
        """Record the primaries of the unsharded stores, and whether this node was replaced."""
        self._changed_ms = now_ms
        if view.own_id in old.live - view.live:
            self._replaced_ms = now_ms
        before, self._primaries = self._primaries, {}
        for name, each in view.stores.items():
            if each.unsharded:
                primary, since_ms = before.get(name, (0, 0))
                self._primaries[name] = each.primaries[0], since_ms if primary == each.primaries[0] else now_ms

    def has_changed(self, since_ms: int) -> bool:
        """Return whether the ring has changed or a member has restarted since a time."""
        return self._changed_ms >= since_ms or self.lost_ms >= since_ms

    def sole_writer(self, store: Any, since_ms: int) -> int:
        """Return the node that has run all writes to a store since a time, or 0 if several may have."""
        primary, primary_since_ms = self._primaries.get(store.name, (0, 0))
        return primary if primary_since_ms < since_ms else 0

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node that ran writes to a store since a time may have been lost before it replicated them."""
        lost = self.lost_ms > since_ms or self._replaced_ms > since_ms
        return lost and self.sole_writer(store, since_ms) != self.own_id

    def most(self, store: Any) -> int:
        """Return the number of other nodes that hold each key of a store."""
        return max(0, min(self._replicas_of(store), len(self._ring.view.table.members)) - 1)

    def always(self, store: Any) -> int | None:
        """Return how many other nodes are guaranteed to have each acknowledged write, or None if they must be counted."""
        if store.log is not None or store.level == RAFT:
            return len(self._voters()) // 2
        return (self.most(store) + 1) // 2 if store.level == QUORUM else None
