"""Wiring of the cuckoo filters: the local filters, their pusher, and the filters received from other nodes."""

from typing import TYPE_CHECKING

from hypercache.levels import RAFT
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.proxy.filtering.filters import StoreFilters
from hypercache.proxy.filtering.push import FilterPusher
from hypercache.proxy.filtering.view import FilterView
from hypercache.wire import Capability, NodeType
from hypercache.wire.messages import FilterUpdate

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.ring_view import RingView
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store


class Filtering:
    """The filter components of a cache node or a proxy. A proxy has no ``keyspace`` and only receives filters."""

    def __init__(
        self, ring: RingView, *, clock: IReactorTime, keyspace: Keyspace | None = None, changes: Changes | None = None
    ) -> None:
        self.view = FilterView(clock)
        self.view.version = ring.view.version
        self.pusher: FilterPusher | None = None  # sends the local filters to proxies; None on a proxy
        self._filters: StoreFilters | None = None
        self._changes: Changes | None = None
        if keyspace is not None and changes is not None:
            self._filters = StoreFilters(keyspace, clock=clock, wanted=_is_complete)
            # Subscribe to changes only once a proxy wants filters.
            self._changes = changes
            self.pusher = FilterPusher(
                self._filters,
                clock=clock,
                version=lambda: ring.view.version,
                drain=changes.drain,
                wants=_is_proxy,
                script_suspended=lambda: changes.script_suspended(),
            )
        ring.changing.subscribe(self._ring_changed)

    def handler(self) -> OneWayHandler:
        """Return the handler for FilterUpdate messages."""
        return OneWayHandler(FilterUpdate, self.view.on_update, *([self.pusher.on_update] if self.pusher is not None else []))

    def link_up(self, link: PeerLink) -> None:
        """Start sending filters to a peer if it is a proxy that supports them."""
        if self.pusher is None or self._filters is None:
            return
        if self._changes is not None and _is_proxy(link) and link.capabilities & Capability.CUCKOO_FILTERS:
            self._changes.add(self._filters)
            self._changes = None
        self.pusher.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Drop a peer's filters and stop sending to it."""
        self.view.link_down(link)
        if self.pusher is not None:
            self.pusher.link_down(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Switch to a new link to the same peer."""
        self.view.link_down(old)
        if self.pusher is not None:
            self.link_up(new)
            self.pusher.link_down(old)

    def stop(self) -> None:
        """Stop sending and drop the local filters."""
        if self.pusher is not None:
            self.pusher.stop()
        if self._filters is not None:
            self._filters.deactivate()

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        stats = self.view.stats()
        if self.pusher is not None and self._filters is not None:
            stats["filters_own_bytes"] = self._filters.used_bytes()
            stats["filters_rebuilt"] = self._filters.rebuilt
            stats["filters_updates_sent"] = self.pusher.sent
            stats["filters_bytes_sent"] = self.pusher.sent_bytes
        return stats

    def _ring_changed(self, old: View, new: View) -> None:
        self.view.version = new.version
        if self.pusher is not None and old.version != new.version:
            self.pusher.ring_changed()


def _is_complete(store: Store) -> bool:
    """Return whether a store can use a filter: a miss is final, and readers tolerate seeing a new key slightly late."""
    return store.level != RAFT and store.source is None


def _is_proxy(link: PeerLink) -> bool:
    return link.greeting is not None and link.greeting.node_type == NodeType.PROXY
