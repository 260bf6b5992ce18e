"""Counts the replicas that have acknowledged this node's writes. WAIT queries every node that accepts writes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import QUORUM
from hypercache.replication.stream.peer_feed import AckWatch

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.changes.dispatcher import Changes
    from hypercache.replication.sync.anti_entropy import AntiEntropy

_POLL_SECONDS: Final = 0.001


class ReplicaAcks:
    """Tracks the members' acknowledgements for WAIT.

    Args:
        voters: returns the voting members of the Raft group.
    """

    def __init__(self, changes: Changes, anti_entropy: AntiEntropy, *, clock: Any, voters: Callable[[], Sequence[int]]) -> None:
        self._changes = changes
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._clock = clock
        self._voters = voters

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

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None]) -> None:
        """Count the other nodes that have all local writes so far, taking the minimum over this node's slots.

        Args:
            store: the store.
            wanted: stop once this many are reached.
            seconds: the timeout. Counting ends earlier if all reachable nodes have the writes.
            done: called once, with a lower bound of the count.
        """
        if self._changes.script_suspended():
            self._clock.callLater(_POLL_SECONDS, self.count, store, wanted, seconds, done)
            return
        self._replicator.queue_changes()
        watches = [AckWatch(peer) for peer in self._replicator.peers.values()]
        for each in watches:
            each.peer.feed.prompt()
        self._poll(store, wanted, self._clock.seconds() + seconds, watches, done)

    def _poll(self, store: Any, wanted: int, until: float, watches: Sequence[AckWatch], done: Callable[[int], None]) -> None:
        connected = [
            each for each in watches if each.peer.link is not None and not self._anti_entropy.has_missed(each.peer.node_id)
        ]
        in_sync = {each.peer.node_id for each in connected if each.is_in_sync()}
        reached = self._min_replicas(store, in_sync)
        if reached >= wanted or len(in_sync) == len(connected) or self._clock.seconds() >= until:
            done(reached)
        else:
            self._clock.callLater(_POLL_SECONDS, self._poll, store, wanted, until, watches, done)

    def _min_replicas(self, store: Any, in_sync: set[int]) -> int:
        """Return the minimum, over this node's slots, of the number of other replicas that are in ``in_sync``."""
        view = self._replicator.ring.view.of(store.name)
        most = self.most(store)
        if in_sync.issuperset(view.everyone()):
            return most
        own, count = view.own_id, self._replicator.replicas_of(store)
        lists = [order[:count] for order in view.table.orders if own in order[:count]]
        return min((sum(node in in_sync for node in each) for each in lists), default=most)
