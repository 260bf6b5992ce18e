"""Counts the replicas that have acknowledged this node's writes. WAIT queries every node that accepts writes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import QUORUM
from hypercache.limits import BULK_POLL_SECONDS, BULK_WAIT_SECONDS
from hypercache.replication.stream.peer_feed import AckWatch

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.resp.commands.cluster.wait import Confirm
    from hypercache.ring import View

_POLL_SECONDS: Final = 0.001
_NOT_REPLICATED: Final = (
    "UNKNOWN no replica has the write, and another node may serve the key by now; it may or may not have happened"
)


class ReplicaAcks:
    """Tracks the members' acknowledgements for WAIT.

    Args:
        voters: returns the voting members of the Raft group.
    """

    def __init__(
        self,
        changes: Changes,
        anti_entropy: AntiEntropy,
        *,
        clock: IReactorTime,
        voters: Callable[[], Sequence[int]],
        is_fenced: Callable[[str], bool],
    ) -> None:
        self._changes = changes
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._clock = clock
        self._voters = voters
        # Returns whether this node must confirm that it is still a store's primary. If it is not, the replicas acknowledge its
        # writes but discard them.
        self._is_fenced = is_fenced
        self._replaced_ms = 0  # when this node was last declared down or not in sync
        # The primary of each unsharded store, and since when it has been, in Unix milliseconds.
        self._primaries: dict[str, tuple[int, int]] = {}

    def ring_changed(self, old: View, view: View, now_ms: int) -> None:
        """Record the primaries of the unsharded stores, and whether this node was replaced."""
        if view.own_id in old.live - view.live:
            self._replaced_ms = now_ms
        before, self._primaries = self._primaries, {}
        for name, each in view.stores.items():
            if each.unsharded:
                primary, since_ms = before.get(name, (0, 0))
                self._primaries[name] = each.primaries[0], since_ms if primary == each.primaries[0] else now_ms

    def sole_writer(self, store: Any, since_ms: int) -> int:
        """Return the node that has run all writes to a store since a time, or 0 if several may have."""
        primary, primary_since_ms = self._primaries.get(store.name, (0, 0))
        return primary if primary_since_ms < since_ms else 0

    def may_have_lost(self, store: Any, since_ms: int) -> bool:
        """Return whether a node that ran writes to a store since a time may have been lost before it replicated them."""
        lost = max(self.lost_ms, self._replaced_ms) > since_ms
        return lost and self.sole_writer(store, since_ms) != self._replicator.ring.view.own_id

    @property
    def lost_ms(self) -> int:
        """When a member was last lost, along with any data that only it had, in Unix milliseconds; 0 for never."""
        return self._replicator.lost_ms

    def most(self, store: Any) -> int:
        """Return the number of other nodes that hold each key of a store."""
        view = self._replicator.ring.view
        return max(0, min(self._replicator.replicas_of(store), len(view.table.members)) - 1)

    def always(self, store: Any) -> int | None:
        """Return how many other nodes are guaranteed to have each acknowledged write, or None if they must be counted."""
        if store.log is not None:
            return len(self._voters()) // 2
        return (self.most(store) + 1) // 2 if store.level == QUORUM else None

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None], confirm: Confirm | None = None) -> None:
        """Count the other nodes that have all local writes so far, taking the minimum over this node's slots.

        Args:
            store: the store.
            wanted: stop once this many are reached.
            seconds: the timeout. Counting ends earlier if all reachable nodes have the writes.
            done: called once, with a lower bound of the count.
            confirm: gets the nodes that have the writes, and reports which of them count.
        """
        if self._changes.script_suspended():
            self._clock.callLater(_POLL_SECONDS, self.count, store, wanted, seconds, done, confirm)
            return
        for peer in self._replicator.peers.values():
            peer.feed.resend_rejected(store.name)
            self._anti_entropy.resync_if_lacking(peer.node_id)
        watches = self._send_changes()

        def on_acks(in_sync: set[int]) -> None:
            if confirm is None:
                done(self._min_replicas(store, in_sync))
                return
            # A node that reconnects meanwhile may have restarted without the writes.
            links = [(each.peer, each.peer.link) for each in watches]
            confirm(
                in_sync,
                lambda nodes: done(self._min_replicas(store, nodes & {peer.node_id for peer, link in links if peer.link is link})),
            )

        self._poll(store, wanted, self._clock.seconds() + seconds, watches, on_acks)

    def watch(self) -> Callable[[], bool]:
        """Send all changes so far. Return a function that tells whether the connected members have acknowledged them."""
        watches: list[AckWatch] = []

        def are_acknowledged() -> bool:
            if not watches:
                if self._changes.script_suspended():
                    return False
                watches.extend(self._send_changes())
            return all(each.peer.link is None or each.is_in_sync() for each in watches)

        return are_acknowledged

    def _send_changes(self) -> list[AckWatch]:
        self._replicator.queue_changes()
        watches = [AckWatch(peer) for peer in self._replicator.peers.values()]
        for each in watches:
            each.peer.feed.prompt()
        return watches

    def _poll(self, store: Any, wanted: int, until: float, watches: Sequence[AckWatch], done: Callable[[set[int]], None]) -> None:
        connected = [
            each for each in watches if each.peer.link is not None and not self._anti_entropy.lacks_changes(each.peer.node_id)
        ]
        connected = [each for each in connected if store.name not in each.peer.feed.rejected]
        in_sync = {each.peer.node_id for each in connected if each.is_in_sync()}
        if self._min_replicas(store, in_sync) >= wanted or len(in_sync) == len(connected) or self._clock.seconds() >= until:
            done(in_sync)
        else:
            self._clock.callLater(_POLL_SECONDS, self._poll, store, wanted, until, watches, done)

    def after_bulk(self, store: Any, done: Callable[[str | None], None]) -> None:
        """Call ``done`` at once or, if large changes are in transit, when a replica has all writes so far.

        A failover discards what no replica has, even from this node's disk, and a large value takes seconds to arrive. ``done``
        gets an error reply if no replica has the writes and this node may have been replaced.
        """
        if self._replicator.has_bulk():
            for feed in self._replicator.feeds.values():
                feed.prompt()
            self._poll_bulk(store, self._replicator.queued_positions(), self._clock.seconds() + BULK_WAIT_SECONDS, done)
        else:
            done(None)

    def _poll_bulk(self, store: Any, positions: Mapping[int, int], until: float, done: Callable[[str | None], None]) -> None:
        replicator = self._replicator
        awaited = replicator.delivering_to(positions)
        feeds = replicator.feeds
        confirmed = {node for node, feed in feeds.items() if node in positions and feed.window.last_confirmed >= positions[node]}
        if self._min_replicas(store, confirmed):
            done(None)
        elif awaited and self._clock.seconds() < until:
            self._clock.callLater(BULK_POLL_SECONDS, self._poll_bulk, store, positions, until, done)
        else:
            committed = replicator.ring.committed
            is_replaced = self._is_fenced(store.name) or committed.own_id not in committed.live
            done(_NOT_REPLICATED if is_replaced and not confirmed else None)

    def _min_replicas(self, store: Any, in_sync: set[int]) -> int:
        """Return the minimum, over this node's slots, of the number of other replicas that are in ``in_sync``."""
        if self._is_fenced(store.name):
            return 0
        view = self._replicator.ring.view.of(store.name)
        most = self.most(store)
        if in_sync.issuperset(view.other_nodes()):
            return most
        own, count = view.own_id, self._replicator.replicas_of(store)
        lists = [order[:count] for order in view.table.orders if own in order[:count]]
        return min((sum(node in in_sync for node in each) for each in lists), default=most)
