"""Cuckoo filters put together: what this node holds, who is told, and what others have told."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.levels import ASYNC
from hypercache.net.peers.handlers import ToldHandler
from hypercache.proxy.filtering.filters import StoreFilters
from hypercache.proxy.filtering.push import FilterPusher
from hypercache.proxy.filtering.view import FilterView
from hypercache.wire import Capability, NodeType
from hypercache.wire.messages import FilterUpdate

if TYPE_CHECKING:
    from hypercache.changes.dispatcher import Changes
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.ring_view import RingView
    from hypercache.ring import View
    from hypercache.store import Keyspace, Store


class Filtering:
    """The filters of a cache node, or of a proxy, which holds nothing. A proxy has no ``keyspace``."""

    def __init__(self, ring: RingView, *, clock: Any, keyspace: Keyspace | None = None, changes: Changes | None = None) -> None:
        self.view = FilterView(clock)
        self.view.version = ring.committed.version
        self.pusher: FilterPusher | None = None  # tells proxies what this node holds; None at a proxy
        self._filters: StoreFilters | None = None
        self._changes: Changes | None = None
        if keyspace is not None and changes is not None:
            self._filters = StoreFilters(keyspace, clock=clock, wanted=_is_complete)
            # Who keeps no filters need not hear of changes.
            self._changes = changes
            self.pusher = FilterPusher(
                self._filters, clock=clock, version=lambda: ring.committed.version, drain=changes.drain, wants=_is_proxy
            )
        ring.committed_changed.append(self._ring_changed)

    def handler(self) -> ToldHandler:
        """Return the handler of what others send."""
        return ToldHandler(FilterUpdate, self.view.take, *([self.pusher.take] if self.pusher is not None else []))

    def link_up(self, link: PeerLink) -> None:
        """Tell a peer what is held here, where it wants that."""
        if self.pusher is None or self._filters is None:
            return
        if self._changes is not None and _is_proxy(link) and link.capabilities & Capability.CUCKOO_FILTERS:
            self._changes.add(self._filters)
            self._changes = None
        self.pusher.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Forget what a peer told."""
        self.view.link_down(link)
        if self.pusher is not None:
            self.pusher.link_down(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Go on over another link to the same peer."""
        self.view.link_down(old)
        if self.pusher is not None:
            self.link_up(new)
            self.pusher.link_down(old)

    def stop(self) -> None:
        """Tell nobody anything more."""
        if self.pusher is not None:
            self.pusher.stop()
        if self._filters is not None:
            self._filters.deactivate()

    def figures(self) -> dict[str, int]:
        """Return what operators see."""
        figures = self.view.figures()
        if self.pusher is not None and self._filters is not None:
            figures["filters_own_bytes"] = self._filters.used_bytes()
            figures["filters_rebuilt"] = self._filters.rebuilt
            figures["filters_updates_sent"] = self.pusher.sent
            figures["filters_bytes_sent"] = self.pusher.sent_bytes
        return figures

    def _ring_changed(self, old: View, new: View) -> None:
        self.view.version = new.version
        if self.pusher is not None and old.version != new.version:
            self.pusher.ring_changed()


def _is_complete(store: Store) -> bool:
    """Say whether a key that a store lacks is nowhere else, and whether its readers may hear of a new key a little late."""
    return store.level == ASYNC and store.source is None


def _is_proxy(link: PeerLink) -> bool:
    return link.greeting is not None and link.greeting.node_type == NodeType.PROXY
