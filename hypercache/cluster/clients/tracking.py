"""CLIENT TRACKING across nodes: invalidates a client's cached keys when they change on another node.

A tracking client's read is forwarded with `CommandFlag.TRACKED`. The node that serves the key then sends an Invalidate message at
the key's next change, and this module passes it to `hypercache.resp.pubsub.tracking`. Prefixes tracked in broadcast mode are sent
to all nodes, like channel subscriptions. So is the fact that this node has tracking clients at all.

Each primary reports a flush with its floor. A client gets one null per floor, and another only if it has run a command in
between. In broadcast mode it gets the null after the last report, or after 0.5 s.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster.clients.pubsub import send_interests
from hypercache.resp.pubsub.channels import PREFIX, TRACKING
from hypercache.resp.replies import null_array
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.wire import NodeType
from hypercache.wire.messages import Invalidate

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.channels import Name
    from hypercache.resp.pubsub.tracking import Trackers
    from hypercache.ring import View

_WHOLE_STORE: Final = 0xFFFF


class RemoteTracking:
    """Passes invalidations from other nodes to this node's tracking clients."""

    def __init__(self, trackers: Trackers, replicas_of: Callable[[Any], int] = lambda store: store.replicas) -> None:
        self._replicas_of = replicas_of
        self._trackers = trackers
        # The interests sent over each link.
        self._sent: dict[PeerLink, frozenset[Name]] = {}
        self._view: View | None = None
        trackers.watchers.subscribe(self._prefixes_changed)

    # Links and the ring

    def link_up(self, link: PeerLink) -> None:
        """Send the tracked prefixes to a newly linked node."""
        if link.extended:
            self._sent[link] = frozenset()
            self._send_prefixes(link)

    def link_down(self, link: PeerLink) -> None:
        """Invalidate the keys of other nodes, because changes on a cache node may be missed."""
        self._sent.pop(link, None)
        if link.greeting is not None and link.greeting.node_type != NodeType.CACHE:
            return
        self._trackers.invalidate_all(only_elsewhere=True)
        if self._has_sent_all_changes(link):
            # The keys of a store with one replica leave with their node.
            self._trackers.close_broadcast_clients(lambda store: self._replicas_of(store) == 1)
        else:
            self._trackers.close_broadcast_clients()

    def _has_sent_all_changes(self, link: PeerLink) -> bool:
        """Return whether a link ends in order, and its node stops or is no primary."""
        if self._view is None:
            return False
        return link.shutdown.is_peer_stopping or (link.usable and not self._view.is_primary(link.node_id))

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Start over on another link to the same node."""
        self.link_down(old)
        self.link_up(new)

    def ring_changed(self, before: View, after: View) -> None:
        """Invalidate the clients' caches if any primary changed: the old primary may not see further writes."""
        self._view = after
        if after.has_same_primaries(before):
            return
        self._trackers.invalidate_all()
        unlinked = after.live - before.live - {after.own_id, *(link.node_id for link in self._sent)}
        if any(map(after.is_primary, unlinked)):
            self._trackers.close_broadcast_clients()

    # Incoming messages

    def on_invalidate(self, link: PeerLink, message: Invalidate) -> None:
        """Handle an invalidation of keys that were read on another node."""
        if message.slot != _WHOLE_STORE:
            self._trackers.changes(message.store, [each.key for each in message.keys], elsewhere=True)
        elif not message.view:
            self._trackers.invalidate_all(message.store, only_elsewhere=True)
        elif self._trackers.elsewhere.has(message.store):
            self._trackers.forget()

    def on_tracked_keys(self, message: bytes) -> None:
        """Handle a list of changed keys that match a tracked prefix. An empty list stands for a flush, and a null for any keys."""
        if message == null_array(2):
            self._trackers.close_broadcast_clients()
        elif keys := [text_of(each) for each in elements(message)]:
            self._trackers.broadcast(keys)
        else:
            self._trackers.forget(everybody=True)

    def on_replaced_store(self, name: str) -> None:
        """Handle the news that all keys of a store have changed."""
        self._trackers.close_broadcast_clients(lambda store: store.name == name)

    # Outgoing messages

    def _prefixes_changed(self) -> None:
        for link in self._sent:
            self._send_prefixes(link)

    def _send_prefixes(self, link: PeerLink) -> None:
        names = {(PREFIX, prefix) for prefix in self._trackers.prefixes}
        if self._trackers:
            names.add((TRACKING, b""))
        sent = self._sent[link]
        if names != sent:
            self._sent[link] = frozenset(names)
            send_interests([link], [(name, int(name in names)) for name in sorted(names ^ sent)])
