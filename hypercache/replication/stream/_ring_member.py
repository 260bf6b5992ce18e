"""Answers a feed's questions about its peer from the ring and the replicator."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hypercache.replication.stream.replicator import RingReplicator


class RingMember:
    """The `Recipient` of one of a replicator's feeds."""

    def __init__(self, replicator: RingReplicator, node_id: int, *, extended: bool) -> None:
        self._replicator = replicator
        self._node_id = node_id
        self._extended = extended

    def epoch(self) -> int:
        return self._replicator.epoch

    def needs_whole_units(self) -> bool:
        link = self._replicator.link_to(self._node_id)
        greeting = None if link is None else link.greeting
        return greeting is not None and (
            self._node_id in self._replicator.ring.view.live or self._node_id in self._replicator.joining
        )

    def on_closed(self) -> None:
        self._replicator.refused_as_closed(self._node_id)

    def reference_to(self, value: bytes) -> bytes | None:
        peer = self._replicator.peers.get(self._node_id)
        return None if peer is None or peer.link is None else peer.link.kept.reference_to(value)

    def on_full(self, store: str, count: int) -> None:
        if self._extended:
            self._replicator.evict_for(self._node_id, store, count)
