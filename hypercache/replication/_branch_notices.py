"""Tells all members, also proxies, that a node's writes from a partition may be discarded although it has not failed.

WAIT treats that like a failure of the node (docs/internals/wait.md). A notice precedes the node's later responses on each link.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

from hypercache.errors import HyperCacheError
from hypercache.listeners import Listeners
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.wire import NodeType
from hypercache.wire.messages import BranchEnded

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.net.peers.protocol import PeerLink


class BranchNotices:
    """Sends and receives BranchEnded. It observes the links, and ``links`` returns them.

    Attributes:
        ended: called with the id of each such node, which may be this one.
    """

    def __init__(self, own_id: int, links: Callable[[], Iterable[PeerLink]]) -> None:
        self.ended: Listeners[[int]] = Listeners()
        self._own_id = own_id
        self._links = links
        self._count = 0
        self._seen: dict[int, tuple[int, int]] = {}  # by member, the boot and the count of its last notice

    def handler(self) -> OneWayHandler:
        """Return the handler of BranchEnded."""
        return OneWayHandler(BranchEnded, self._on_notice)

    def announce(self) -> None:
        """Report that this node has reconnected with such writes."""
        self._count += 1
        for link in self._links():
            self.link_up(link)
        self.ended(self._own_id)

    def link_up(self, link: PeerLink) -> None:
        """Repeat the last notice, which the member may have missed."""
        greeting = link.greeting
        if self._count and greeting is not None and greeting.node_type != NodeType.STORAGE:
            with suppress(HyperCacheError):
                link.send(BranchEnded(self._count))

    def link_down(self, link: PeerLink) -> None:
        """Do nothing: the next link repeats the notice."""

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Repeat the last notice, which a response on the new link could overtake."""
        self.link_up(new)

    def _on_notice(self, link: PeerLink, message: BranchEnded) -> None:
        boot, count = self._seen.get(link.node_id, (0, 0))
        # A node that was admitted again may have a lower boot number.
        if boot != link.boot or count < message.count:
            self._seen[link.node_id] = link.boot, message.count
            self.ended(link.node_id)
