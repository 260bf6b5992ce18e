"""Records from ring changes where past writes ran, and whether a failure may have lost them."""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import QUORUM, RAFT, level_of
from hypercache.replication._limits import WAIT_FAILURES_MAX_COUNT
from hypercache.resp.client_writes import OTHERS, NodeFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.replication.stream.replicator import Ring
    from hypercache.ring import View

_FORGOTTEN: Final = NodeFailure(OTHERS, (), {})


def failed_between(old: View, new: View) -> frozenset[int]:
    """Return the nodes that are no longer in sync in a view, and those that have failed while they served without being in sync."""
    views, gone = {old, *old.stores.values()}, old.syncing - new.syncing - new.live
    # With one replica, WAIT confirms nothing.
    acting = (gone.intersection(view.acting(count)) for view in views for count in range(2, view.table.length + 1)) if gone else ()
    return (old.live - new.live).union(*acting)


class WriteHistory:
    """The part of `hypercache.resp.wait.progress.ReplicationProgress` that nodes and proxies share.

    The time of an event is that of the wall clock in Unix milliseconds, raised above all earlier times. So their order holds when
    the clock steps back.

    Args:
        replicas_of: returns a store's replication factor.
        voters: returns the voting members of the Raft group.

    Attributes:
        now_ms: a time after all events so far, and before all later ones.
        lost_ms: when another member was last lost, along with any data that only it had; 0 for never.
    """

    def __init__(self, ring: Ring, replicas_of: Callable[[Any], int], voters: Callable[[], Sequence[int]]) -> None:
        self.own_id = ring.view.own_id
        self.now_ms = 1
        self.lost_ms = 0
        self.copies_of = replicas_of
        self._ring = ring
        self._voters = voters
        self._changed_ms = 0
        self._replaced_ms = 0  # when this node was last declared down or not in sync
        self._replaced_version = 0  # the ring version of that
        self._failures: deque[tuple[int, NodeFailure]] = deque()
        self._forgotten_ms = 0  # the time of the last failure that was dropped from `_failures`
        # The primary of each unsharded store, and since when it has been.
        self._primaries: dict[str, tuple[int, int]] = {}

    # Events

    def member_lost(self, node_id: int, view: View, now_ms: int) -> None:
        """Record that a node, which may be this one, has failed, restarted or stepped down. ``view`` is the one until then."""
        event_ms = self._next_event(now_ms)
        if node_id == self.own_id:
            self._replaced_ms = event_ms
        else:
            self.lost_ms = event_ms
        members = tuple(each.node_id for each in view.table.members)
        holders = {name: tuple(each.holders(0, each.table.length)) for name, each in view.stores.items() if each.unsharded}
        self._failures.append((event_ms, NodeFailure(node_id, members, holders)))
        if len(self._failures) > WAIT_FAILURES_MAX_COUNT:
            self._forgotten_ms, _ = self._failures.popleft()

    def ring_changed(self, old: View, view: View, now_ms: int) -> None:
        """Record the primaries of the unsharded stores, and whether this node was replaced."""
        if view.own_id in failed_between(old, view):
            self.member_lost(view.own_id, old, now_ms)
            self._replaced_version = view.version
        self._changed_ms = event_ms = self._next_event(now_ms)
        before, self._primaries = self._primaries, {}
        for name, each in view.stores.items():
            if each.unsharded:
                primary, since_ms = before.get(name, (0, 0))
                self._primaries[name] = each.primaries[0], since_ms if primary == each.primaries[0] else event_ms

    def _next_event(self, wall_ms: int) -> int:
        event_ms = max(wall_ms, self.now_ms + 1)
        self.now_ms = event_ms + 1
        return event_ms

    # Queries

    def failures_since(self, since_ms: int) -> list[NodeFailure]:
        """Return the failures after a time, oldest first."""
        forgotten = [_FORGOTTEN] if self._forgotten_ms > since_ms else []
        return forgotten + [failure for event_ms, failure in self._failures if event_ms > since_ms]

    def ring_version(self) -> int:
        """Return the version of this member's ring."""
        return self._ring.view.version

    def was_replaced_after(self, version: int) -> bool:
        """Return whether this node has ceased to be in sync after a ring version, and so may have given up writes."""
        return self._replaced_version > version

    def is_live(self, node_id: int) -> bool:
        """Return whether a node is up and in sync."""
        return node_id in self._ring.view.live

    def has_changed(self, since_ms: int) -> bool:
        """Return whether the ring has changed or a member has restarted since a time."""
        return self._changed_ms >= since_ms or self.lost_ms >= since_ms

    def sole_writer(self, store: Any, since_ms: int) -> int:
        """Return the node that has run all writes to a store since a time, or 0 if several may have."""
        primary, primary_since_ms = self._primaries.get(store.name, (0, 0))
        return primary if primary_since_ms < since_ms else 0

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node that ran writes to a store since a time may have been lost before it replicated them."""
        if self.lost_ms <= since_ms and self._replaced_ms <= since_ms:
            return False
        writer = self.sole_writer(store, since_ms)
        if writer in (OTHERS, self.own_id):
            return writer == OTHERS
        # While this node was not in sync, it may have missed a failure of the writer.
        return any(each.node_id in (writer, self.own_id, OTHERS) for each in self.failures_since(since_ms))

    def max_replicas(self, store: Any) -> int:
        """Return the number of other nodes that hold each key of a store."""
        return max(0, min(self.copies_of(store), len(self._ring.view.table.members)) - 1)

    def holders_of(self, store: Any) -> Sequence[int]:
        """Return the nodes that hold keys of a store."""
        view = self._ring.view.of(store.name)
        return view.holders(0, self.copies_of(store)) if view.unsharded else [each.node_id for each in view.table.members]

    def replicas_in_sync(self, store: Any) -> int:
        """Return how many nodes besides the primary hold each key of a store and are in sync, at least."""
        return max(0, self.max_replicas(store) - sum(not self.is_live(each) for each in self.holders_of(store)))

    def guaranteed_replicas(self, store: Any) -> int | None:
        """Return how many other nodes are guaranteed to have each acknowledged write, or None if they must be counted."""
        if level_of(store) == RAFT:
            return len(self._voters()) // 2
        return self.replicas_in_sync(store) if store.level == QUORUM else None
