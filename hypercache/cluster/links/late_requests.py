"""Finds the requests that may have waited so long in a link that their sender has given them up (consistency.md, rule 15).

Members send something at least every two heartbeats. What arrives after a longer gap may have waited in the socket of a frozen
node, or behind a partition. Its client may have sent later writes through another node since. So the link is *late* until the peer
has answered a new request: links deliver in order, so whatever follows that response is new. Forwarded commands and proposals on
a late link are refused. A sender that still waits for them sends them again.
"""

from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from hypercache.cluster.clients.barrier import serves_clients
from hypercache.errors import RequestError
from hypercache.limits import FORWARD_RETRY_MAX_SECONDS
from hypercache.listeners import Listeners
from hypercache.wire.messages import Barrier

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.net.peers.protocol import PeerLink


class LateRequests:
    """Sets and clears `PeerLink.is_late` (`LinkWatcher`). ``max_gap`` is the longest silence, in seconds, that proves nothing.

    Attributes:
        resumed: called with a peer's id before its first data on a new link, or after a gap, is handled.
    """

    def __init__(self, clock: IReactorTime, max_gap: float) -> None:
        self.resumed: Listeners[[int]] = Listeners()
        self._clock = clock
        self._max_gap = max_gap
        self._gaps: WeakKeyDictionary[PeerLink, int] = WeakKeyDictionary()  # by link, the number of gaps so far

    def link_up(self, link: PeerLink) -> None:
        """Watch the link of a node or proxy."""
        if serves_clients(link):
            link.max_gap = self._max_gap
            link.after_gap.subscribe(self._after_gap)
            self.resumed(link.node_id)

    def link_down(self, link: PeerLink) -> None:
        """Do nothing: what is still to be read on the link stays late."""

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Watch the new link too."""
        self.link_up(new)

    def _after_gap(self, link: PeerLink) -> None:
        link.is_late = True
        self._gaps[link] = gap = self._gaps.get(link, 0) + 1
        self._clock.callLater(0, self._ask, link, gap)
        self.resumed(link.node_id)

    def _ask(self, link: PeerLink, gap: int) -> None:
        if link.usable and self._gaps[link] == gap:
            link.request(Barrier(0, 0, False)).addCallbacks(partial(self._answered, link, gap), partial(self._failed, link, gap))

    def _answered(self, link: PeerLink, gap: int, _: object) -> None:
        # After a further gap, the response itself may be old.
        if self._gaps[link] == gap:
            link.is_late = False

    def _failed(self, link: PeerLink, gap: int, failure: Failure) -> None:
        failure.trap(RequestError)
        if link.usable:
            self._clock.callLater(FORWARD_RETRY_MAX_SECONDS, self._ask, link, gap)
