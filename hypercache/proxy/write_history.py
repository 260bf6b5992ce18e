"""A proxy's knowledge of its clients' writes, for WAIT and WAITAOF. The nodes count the copies."""

from typing import TYPE_CHECKING, Any

from hypercache.replication.write_history import WriteHistory, failed_between
from hypercache.resp.client_writes import NO_POSITION
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.ring_view import RingView
    from hypercache.ring import View


class ProxyWriteHistory(WriteHistory):
    """Implements `hypercache.resp.wait.progress.ReplicationProgress`. ``wall`` returns Unix seconds.

    A node sends each new cluster state on the link that carries its responses. So the proxy knows that a node was replaced before
    it gets a count from it that no longer includes the discarded writes.
    """

    def __init__(
        self, ring: RingView, replicas_of: Callable[[Any], int], voters: Callable[[], Sequence[int]], wall: Callable[[], float]
    ) -> None:
        super().__init__(ring, replicas_of, voters)
        self._wall = wall
        self._boots: dict[int, int] = {}
        ring.changed.subscribe(self._on_ring)

    def position(self) -> int:
        """Return no position, because no write runs on a proxy."""
        return NO_POSITION

    def has_received(self, node_id: int, position: int) -> bool:
        """Return False, because a proxy is no replica."""
        return False

    def holds_confirmations(self) -> bool:
        """Return True if no node is known to be in sync."""
        return not self._ring.view.live

    def count(self, store: Any, wanted: int, seconds: float, done: Callable[[int], None]) -> None:
        """Report the highest possible count, because no write runs on a proxy."""
        done(self.max_replicas(store))

    def link_up(self, link: PeerLink) -> None:
        """Notice the restart of a node that holds keys. The ring reports it only later."""
        if link.greeting is not None and link.greeting.node_type == NodeType.CACHE:
            if self._boots.get(link.node_id, link.boot) != link.boot:
                self.member_lost(link.node_id, self._ring.view, int(self._wall() * 1000))
            self._boots[link.node_id] = link.boot

    def _on_ring(self, old: View, new: View) -> None:
        now_ms = int(self._wall() * 1000)
        holders = set(new.other_nodes())
        # In the versions that this proxy has missed, a node may have failed and returned.
        has_gap = 0 < old.version < new.version - 1
        for node_id in holders.union(old.other_nodes()) if has_gap else holders.intersection(failed_between(old, new)):
            self.member_lost(node_id, old, now_ms)
        for node_id in set(old.other_nodes()) - holders:
            self._boots.pop(node_id, None)
        self.ring_changed(old, new, now_ms)
