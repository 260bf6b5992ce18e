"""Feeds store changes into client-side caching invalidation (`hypercache.resp.pubsub.tracking`)."""

from typing import TYPE_CHECKING, Protocol

from hypercache.changes.dispatcher import Sink
from hypercache.resp._limits import TRACKING_STEP_COUNT
from hypercache.resp.pubsub.channels import PREFIX
from hypercache.resp.pubsub.tracking import FLUSHED_STORE, REPLACED_STORE
from hypercache.resp.replies import bulks, null_array
from hypercache.slots import slot_of
from hypercache.wire import NodeType
from hypercache.wire.messages import Publish

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.outbox import Change
    from hypercache.listeners import Listeners
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.tracking import Trackers
    from hypercache.store import Store


class _Deliveries(Protocol):
    """The part of `hypercache.cluster.clients._deliveries.Deliveries` that lets replies wait for invalidations."""

    tracking_links: set[PeerLink]
    tracking_changed: Listeners[[]]

    def invalidated(self, link: PeerLink) -> None: ...
    def changed(self, keys: Collection[bytes]) -> None: ...


class TrackingSink(Sink):
    """A sink of `Changes` that is registered only while some client of any node tracks keys.

    Clients in broadcast mode, including those on other nodes, are notified by the key's primary.
    """

    needs_swapped_keys = False

    def __init__(self, trackers: Trackers, changes: Changes, deliveries: _Deliveries | None = None) -> None:
        self._trackers = trackers
        self._deliveries = deliveries
        self._tracking_links: set[PeerLink] = set()
        if deliveries is not None:
            self._tracking_links = deliveries.tracking_links
            deliveries.tracking_changed.subscribe(self._update_registration)
        self._changes = changes
        # By link: the prefixes that the peer's clients track, each with the keys still to report.
        self._prefixes: dict[PeerLink, dict[bytes, list[bytes]]] = {}
        self._cursors: dict[Store, int] = {}  # how far the keys of each replaced store have been broadcast
        self._registered = False
        trackers.catch_up = changes.drain
        trackers.watchers.subscribe(self._update_registration)

    def _update_registration(self) -> None:
        """Register or unregister the sink, depending on whether any client tracks keys."""
        wanted = bool(self._trackers or self._prefixes or self._tracking_links)
        if wanted and not self._registered:
            self._changes.add(self, invalidated=True)
        elif self._registered and not wanted:
            self._changes.remove(self)
            self._cursors.clear()
        self._registered = wanted

    # Other nodes

    def interested(self, link: PeerLink, prefix: bytes, count: int) -> None:
        """Record how many clients of another node track a prefix."""
        prefixes = self._prefixes.setdefault(link, {})
        if count:
            prefixes.setdefault(prefix, [])
        else:
            prefixes.pop(prefix, None)
        if not prefixes:
            del self._prefixes[link]
        self._update_registration()

    def link_up(self, link: PeerLink) -> None:
        """Do nothing: the peer sends its prefixes itself."""

    def link_down(self, link: PeerLink) -> None:
        """Drop the prefixes of a disconnected node."""
        if self._prefixes.pop(link, None) is not None:
            self._update_registration()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Drop the old link's prefixes. The peer sends them again."""
        self.link_down(old)

    # Sink methods

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Invalidate locally changed keys."""
        for keys in (whole, deadlines):
            if keys:
                self._trackers.changes(store.name, keys)
                self._broadcast(keys)
                if self._deliveries is not None:
                    self._deliveries.changed(keys)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Invalidate keys changed by other nodes."""
        self._trackers.changes(store.name, keys)

    def forgot(self, store: Store, keys: Collection[bytes] | None) -> None:
        """Invalidate discarded writes. Their primary changes nothing, and so does not broadcast them."""
        self._broadcast(keys or ())

    def invalidated(self, store: Store, keys: Collection[bytes]) -> None:
        """Invalidate expired keys. Of all replicas, only the primary broadcasts them."""
        writer, self._trackers.writer = self._trackers.writer, None
        self._trackers.changes(store.name, keys)
        self._broadcast_owned(store, keys)
        self._trackers.writer = writer

    def flushed(self, store: Store, floor: int) -> None:
        """Invalidate everything after a flush. A primary also reports it to the other members, as a list without keys."""
        if floor and floor == store.creation_floor:
            return
        # A raft store has no floor. Its time is that of the log, and so the same on all nodes.
        floor = floor or store.flushed_ms
        is_primary = store.owned is None or 1 in store.owned
        self._trackers.flushed(store.name, floor, is_primary=is_primary)
        links = [link for link in self._prefixes if _is_proxy(link) and link not in self._tracking_links]
        if is_primary:
            # All cache nodes apply the flush of a raft store.
            links += [link for link in self._tracking_links if store.log is None or _is_proxy(link)]
        for link in sorted(links, key=lambda link: link.node_id):
            self._send(link, b"%b%d %b" % (FLUSHED_STORE, floor, store.name.encode()), bulks([]))

    def replaced(self, store: Store) -> None:
        """Invalidate all keys of a store. Proxies get a null instead of a list of keys.

        Clients in broadcast mode that have selected another store get the names of the keys, as if those had been written.
        """
        self._trackers.invalidate_all(store.name)
        self._trackers.close_broadcast_clients(lambda selected: selected.name == store.name)
        for link in filter(_is_proxy, self._prefixes):
            self._send(link, REPLACED_STORE + store.name.encode(), null_array(2))
        self._cursors[store] = 0
        self._changes.schedule_dispatch()

    def _send(self, link: PeerLink, channel: bytes, message: bytes) -> None:
        if link.usable:
            if self._deliveries is not None:
                self._deliveries.invalidated(link)
            link.send(Publish(PREFIX, channel, message))

    def _broadcast_replaced(self) -> None:
        cursors, self._cursors = self._cursors, {}
        if not (self._trackers.prefixes or self._prefixes):
            return
        for store, cursor in cursors.items():
            following, keys = store.scan(cursor, TRACKING_STEP_COUNT)
            self._broadcast_owned(store, keys)
            if following:
                self._cursors[store] = following
                self._changes.schedule_dispatch()

    def _broadcast_owned(self, store: Store, keys: Collection[bytes]) -> None:
        owned = store.owned
        # Each cache node applies the log of a raft store itself.
        self._broadcast(keys if owned is None else [key for key in keys if owned[slot_of(key)]], only_proxies=store.log is not None)

    def on_iteration_end(self) -> None:
        """Continue with the keys of replaced stores, and send the collected keys."""
        if self._cursors:
            self._broadcast_replaced()
        self.send_keys()

    def send_keys(self) -> None:
        """Send the collected keys to the other nodes."""
        for link, prefixes in self._prefixes.items():
            for prefix, keys in prefixes.items():
                if keys:
                    self._send(link, prefix, bulks(keys))
                    prefixes[prefix] = []

    def _broadcast(self, keys: Collection[bytes], *, only_proxies: bool = False) -> None:
        if self._trackers.prefixes:
            self._trackers.broadcast(keys)
        origin_link, own = self._changes.invalidated_by
        for link, prefixes in self._prefixes.items():
            if only_proxies and not _is_proxy(link):
                continue
            others = [key for key in keys if key not in own] if link is origin_link else keys
            for prefix, pending in prefixes.items():
                pending += [key for key in others if key.startswith(prefix)]


def _is_proxy(link: PeerLink) -> bool:
    return link.greeting is not None and link.greeting.node_type == NodeType.PROXY
