"""What clients that track keys hear of those at other nodes (`hypercache.resp.pubsub.tracking`).

A node is asked with each read to tell of the next change of what is read (`CommandFlag.TRACKED`); it does that by Invalidate, as it
does for near caches. Prefixes are told to all nodes as channels are.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.resp.pubsub.channels import PREFIX
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.wire.codes import Capability
from hypercache.wire.messages import Interest, Interests, Invalidate

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.tracking import Trackers
    from hypercache.ring import View

_WHOLE_STORE: Final = 0xFFFF


class TrackedElsewhere:
    """Has this node's clients hear what other nodes tell."""

    def __init__(self, trackers: Trackers) -> None:
        self._trackers = trackers
        # By link, the prefixes that it was told.
        self._told: dict[PeerLink, frozenset[bytes]] = {}
        trackers.watchers.append(self._look)

    # Links and the ring

    def link_up(self, link: PeerLink) -> None:
        """Tell a node what clients here want to hear of."""
        if link.capabilities & Capability.TYPES:
            self._told[link] = frozenset()
            self._tell(link)

    def link_down(self, link: PeerLink) -> None:
        """Have clients forget what may have changed there unheard."""
        self._told.pop(link, None)
        if self._trackers.elsewhere.count or self._trackers.prefixes:
            self._trackers.forget(everybody=bool(self._trackers.prefixes))

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Begin anew over another link to the same node."""
        self.link_down(old)
        self.link_up(new)

    def ring_changed(self, before: View, after: View) -> None:
        """Have clients forget everything where slots have other primaries now: who served them may not hear of changes."""
        if before.primaries != after.primaries:
            self._trackers.forget()

    # What other nodes say

    def take(self, link: PeerLink, message: Invalidate) -> None:
        """Take what has changed of what was read at a node."""
        if message.slot != _WHOLE_STORE:
            self._trackers.changes(message.store, [each.key for each in message.keys], elsewhere=True)
        elif self._trackers.elsewhere.has(message.store):
            self._trackers.forget()

    def heard(self, message: bytes) -> None:
        """Take the names of keys that have changed and begin as clients here have said."""
        self._trackers.broadcast([text_of(each) for each in elements(message)])

    # What is said to them

    def _look(self) -> None:
        for link in self._told:
            self._tell(link)

    def _tell(self, link: PeerLink) -> None:
        prefixes = self._trackers.prefixes.keys()
        told = self._told[link]
        interests = [*_interests(prefixes - told, 1), *_interests(told - prefixes, 0)]
        if interests:
            self._told[link] = frozenset(prefixes)
            link.send(Interests(tuple(interests)))


def _interests(prefixes: Iterable[bytes], count: int) -> list[Interest]:
    return [Interest(PREFIX, count, prefix) for prefix in prefixes]
