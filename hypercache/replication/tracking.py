"""Tells clients that track keys what changes in this node's stores (`hypercache.resp.pubsub.tracking`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.changes.dispatcher import Sink
from hypercache.resp.pubsub.channels import PREFIX
from hypercache.resp.replies import bulks
from hypercache.slots import slot_of
from hypercache.wire.messages import Publish

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.outbox import Change
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.tracking import Trackers
    from hypercache.store import Store


class TrackingSink(Sink):
    """A sink of `Changes` for as long as somebody tracks keys.

    Clients in broadcasting mode hear of a key from its primary, also those of other nodes.
    """

    def __init__(self, trackers: Trackers, changes: Changes) -> None:
        self._trackers = trackers
        self._changes = changes
        # What the clients of other nodes want to hear of, and what is to be told of that.
        self._prefixes: dict[PeerLink, dict[bytes, list[bytes]]] = {}
        self._joined = False
        trackers.catch_up = changes.drain
        trackers.watchers.append(self._look)

    def _look(self) -> None:
        """Join or leave, as somebody tracks or nobody does."""
        wanted = bool(self._trackers or self._prefixes)
        if wanted and not self._joined:
            self._changes.add(self, lapsed=True)
        elif self._joined and not wanted:
            self._changes.remove(self)
        self._joined = wanted

    # Other nodes

    def interested(self, link: PeerLink, prefix: bytes, count: int) -> None:
        """Hear how many clients of another node want to hear of keys that begin so."""
        prefixes = self._prefixes.setdefault(link, {})
        if count:
            prefixes.setdefault(prefix, [])
        else:
            prefixes.pop(prefix, None)
        if not prefixes:
            del self._prefixes[link]
        self._look()

    def link_up(self, link: PeerLink) -> None:
        """Wait for what the node there says."""

    def link_down(self, link: PeerLink) -> None:
        """Forget what the clients of a node want to hear."""
        if self._prefixes.pop(link, None) is not None:
            self._look()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Forget what was said over the old link: it is said again."""
        self.link_down(old)

    # As a sink

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Tell what was changed here."""
        for keys in (whole, deadlines):
            if keys:
                self._trackers.changes(store.name, keys)
                self._broadcast(keys)

    def received(self, store: Store, keys: Collection[bytes]) -> None:
        """Tell what other nodes have changed."""
        self._trackers.changes(store.name, keys)

    def lapsed(self, store: Store, keys: Collection[bytes]) -> None:
        """Tell what has expired; of all nodes that hold a copy, one does."""
        writer, self._trackers.writer = self._trackers.writer, None
        self._trackers.changes(store.name, keys)
        owned = store.owned
        self._broadcast(keys if owned is None else [key for key in keys if owned[slot_of(key)]])
        self._trackers.writer = writer

    def flushed(self, store: Store, floor: int) -> None:
        """Tell that a store was emptied."""
        self._trackers.forget(everybody=True)

    def on_iteration_end(self) -> None:
        """Send other nodes what their clients are to hear."""
        for link, prefixes in self._prefixes.items():
            for prefix, keys in prefixes.items():
                if keys:
                    if link.usable:
                        link.send(Publish(PREFIX, prefix, bulks(keys)))
                    prefixes[prefix] = []

    def _broadcast(self, keys: Collection[bytes]) -> None:
        if self._trackers.prefixes:
            self._trackers.broadcast(keys)
        teller, own = self._changes.invalidated_by
        for link, prefixes in self._prefixes.items():
            others = [key for key in keys if key not in own] if link is teller else keys
            for prefix, told in prefixes.items():
                told += [key for key in others if key.startswith(prefix)]
