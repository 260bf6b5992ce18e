"""Answers a unit feed's questions about its member from the ring and the replicator."""

from typing import TYPE_CHECKING

from hypercache.replication.old_members import is_old

if TYPE_CHECKING:
    from hypercache.replication.stream.replicator import RingReplicator


class Recipient:
    """The member of a feed, as the rest of this node sees it."""

    def __init__(self, replicator: RingReplicator, node_id: int) -> None:
        self._replicator = replicator
        self._node_id = node_id

    def epoch(self) -> int:
        """Return the epoch of the changes that are queued for it (`hypercache.replication.stream.epochs`)."""
        return self._replicator.epoch

    def needs_whole_units(self) -> bool:
        """Return whether it is connected, and commits wait for it."""
        link = self._replicator.link_to(self._node_id)
        greeting = None if link is None else link.greeting
        return greeting is not None and (
            self._node_id in self._replicator.ring.view.live or self._node_id in self._replicator.joining
        )

    def is_old(self) -> bool:
        """Return whether it runs 0.7.0, which knows no FORGET."""
        return is_old(self._replicator.link_to(self._node_id))

    def on_closed(self) -> None:
        """Handle its refusal of a unit whose epoch it has closed."""
        self._replicator.refused_as_closed(self._node_id)

    def reference_to(self, value: bytes) -> bytes | None:
        """Return a reference to a value that it has sent and still retains, or None."""
        link = self._replicator.link_to(self._node_id)
        return None if link is None else link.kept.reference_to(value)

    def on_full(self, store: str, count: int) -> None:
        """Handle its lack of memory for ``count`` records."""
        self._replicator.evict_for(self._node_id, store, count)
