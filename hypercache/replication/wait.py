"""How many other nodes have what was written here: what WAIT asks every node that takes writes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import QUORUM

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.changes.dispatcher import Changes
    from hypercache.replication.stream.peer_feed import PeerFeed
    from hypercache.replication.sync.anti_entropy import AntiEntropy

_LOOK_SECONDS: Final = 0.001


class ReplicaAcks:
    """Knows what members have acknowledged.

    Args:
        voters: returns who may vote on what the log takes.
    """

    def __init__(self, changes: Changes, anti_entropy: AntiEntropy, *, clock: Any, voters: Callable[[], Sequence[int]]) -> None:
        self._changes = changes
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._clock = clock
        self._voters = voters

    @property
    def lost_ms(self) -> int:
        """When a member was last lost, with what it alone had, Unix milliseconds; 0 for never."""
        return self._replicator.lost_ms

    def most(self, store: Any) -> int:
        """Return how many other nodes hold a key of a store."""
        view = self._replicator.ring.view
        return max(0, min(self._replicator.replicas_of(store), len(view.table.members)) - 1)

    def always(self, store: Any) -> int | None:
        """Return how many other nodes have each write that was answered; None where that must be asked."""
        if store.log is not None:
            return len(self._voters()) // 2
        return (self.most(store) + 1) // 2 if store.level == QUORUM else None

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None]) -> None:
        """Count the other nodes that have all that was written here until now, of every slot that this node holds.

        Args:
            store: the store.
            wanted: with so many it need not go on.
            seconds: for how long it may; it ends before where all that can be reached have it.
            done: called once, with how many there are at least.
        """
        if self._changes.script_suspended():
            self._clock.callLater(_LOOK_SECONDS, self.count, store, wanted, seconds, done)
            return
        self._changes.drain()
        told = [_Told(peer) for peer in self._replicator.peers.values()]
        for each in told:
            each.peer.feed.prompt()
        self._changes.poke()
        self._look(store, wanted, self._clock.seconds() + seconds, told, done)

    def _look(self, store: Any, wanted: int, until: float, told: Sequence[_Told], done: Callable[[int], None]) -> None:
        there = [each for each in told if each.peer.link is not None and not self._anti_entropy.has_missed(each.peer.node_id)]
        in_sync = {each.peer.node_id for each in there if each.is_in_sync()}
        reached = self._among(store, in_sync)
        if reached >= wanted or len(in_sync) == len(there) or self._clock.seconds() >= until:
            done(reached)
        else:
            self._clock.callLater(_LOOK_SECONDS, self._look, store, wanted, until, told, done)

    def _among(self, store: Any, in_sync: set[int]) -> int:
        """Return how many other holders of each slot are among some nodes: of the slot that has the fewest."""
        view = self._replicator.ring.view
        most = self.most(store)
        if in_sync.issuperset(view.everyone()):
            return most
        own, count = view.own_id, self._replicator.replicas_of(store)
        lists = [order[:count] for order in view.table.orders if own in order[:count]]
        return min((sum(node in in_sync for node in each) for each in lists), default=most)


class _Told:
    """Whether a member has what it was to be told at one moment."""

    __slots__ = ("_asked", "_setbacks", "peer")

    def __init__(self, peer: PeerFeed) -> None:
        self.peer = peer
        self._asked: frozenset[int] | None = None
        self._setbacks = 0

    def is_in_sync(self) -> bool:
        feed = self.peer.feed
        if self._asked is None or self._setbacks != feed.setbacks:
            if feed.has_unsent or feed.overflowed:
                return False
            # All of it is under way.
            self._asked, self._setbacks = feed.asked(), feed.setbacks
        self._asked &= feed.asked()
        return not self._asked
