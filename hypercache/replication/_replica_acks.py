"""Follows which replicas have acknowledged all changes that this node had made at one point in time."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hypercache.replication.stream.replicator import RingReplicator


class ReplicaAcks:
    """Requests the acknowledgements of all changes so far. No command may be in progress."""

    def __init__(self, replicator: RingReplicator) -> None:
        self._replicator = replicator
        self._watches = self._replicator.watch_acks()

    def missing(self) -> set[int]:
        """Return the members in sync that have not acknowledged the changes yet."""
        # Each watch must be called every time, because it records the requests in flight.
        self._watches = [each for each in self._watches if not each.is_in_sync() or each.peer.feed.overflowed]
        peers, live = self._replicator.peers, self._replicator.ring.view.live
        return {each.peer.node_id for each in self._watches if peers.get(each.peer.node_id) is each.peer} & live
