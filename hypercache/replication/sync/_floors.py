"""The floors of this node that a member must have judged before a sync with it begins or ends."""

from typing import TYPE_CHECKING

from hypercache.changes.stamps import origin_of
from hypercache.store._relocation import is_swap_floor

if TYPE_CHECKING:
    from collections.abc import Container

    from hypercache.replication.sync.anti_entropy import AntiEntropy


class AwaitedFloors:
    """Sends the floors to the member of one sync, and again for as long as the sync waits for them."""

    def __init__(self, anti_entropy: AntiEntropy, node_id: int) -> None:
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._node_id = node_id
        self._swaps: dict[str, int] = {}

    def send(self) -> None:
        """Send the floors. Later swaps are not awaited, because they may never end."""
        self._replicator.send_floors(self._node_id)
        self._swaps = self._replicator.swap_floors_for(self._node_id)

    def delay_start(self) -> bool:
        """Return True until the swaps are judged. The member rewrites its records above a stale one, which hides them here."""
        return self._resend_if(self._has_open_offer() or self._has_open_swap())

    def delay_end(self, stores: Container[str]) -> bool:
        """Return True until the flushes of some stores are judged. The member would accept a stale one from a node in sync."""
        return self._has_open_offer() or self._resend_if(self._has_open_flush(stores))

    def _resend_if(self, is_waiting: bool) -> bool:
        if is_waiting:
            self._replicator.send_floors(self._node_id)
        return is_waiting

    def _has_open_offer(self) -> bool:
        replacer = self._anti_entropy.replacer
        return replacer is not None and replacer.check_floors(self._node_id)

    def _has_open_swap(self) -> bool:
        peer = self._replicator.peers.get(self._node_id)
        if peer is None or peer.link is None:
            return False
        acknowledged, current = peer.feed.floors.acknowledged, self._replicator.swap_floors_for(self._node_id)
        return any(acknowledged.get(name, 0) < min(floor, current.get(name, 0)) for name, floor in self._swaps.items())

    def _has_open_flush(self, stores: Container[str]) -> bool:
        replicator, node_id = self._replicator, self._node_id
        committed, peer = replicator.ring.view, replicator.peers.get(node_id)
        if peer is None or committed.own_id in committed.live:
            return False
        return any(
            name in stores
            and store.floor > max(store.creation_floor, peer.feed.floors.acknowledged.get(name, 0))
            and origin_of(store.floor) != node_id
            and not is_swap_floor(store.floor)
            and committed.of(name).unsharded
            and committed.of(name).primaries_by(replicator.replicas_of(store))[0] == node_id
            for name, store in replicator.floors_for(node_id).items()
        )
