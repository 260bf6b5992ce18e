"""Whether a link has room for the replies to more commands: a peer that asks for much gets it as fast as it reads.

Replies may be a thousand times as long as the commands. Were all run that were read, a few clients that read long values through
another node could make a link carry more than it holds, and be cut.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import PEER_OUTPUT_PAUSE_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink

_POLL_SECONDS: Final = 0.005


class ReplyRoom:
    """Holds commands back while their link does not take the replies to those before."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        # By link: what waits for room, in its order.
        self._held: dict[PeerLink, deque[Callable[[], None]]] = {}
        # What was replied in this turn of the reactor, which no link has taken yet.
        self._turn_bytes = 0
        self.is_in_use = False  # whether there is any of both, and so a next turn

    def has(self, link: PeerLink | None) -> bool:
        """Say whether commands that came over a link may run now."""
        return link is None or (link not in self._held and self._takes(link))

    def hold(self, link: PeerLink, go_on: Callable[[], None]) -> None:
        """Call back once the link has room, and whoever came before has had it; never where it is lost before."""
        self._held.setdefault(link, deque()).append(go_on)
        self._poll(_POLL_SECONDS)

    def spent(self, size: int) -> None:
        """Take note of replies that are about to be sent, in bytes."""
        self._turn_bytes += size
        self._poll(0)

    def _takes(self, link: PeerLink) -> bool:
        return link.outgoing.writable and self._turn_bytes + link.departures.waiting_bytes <= PEER_OUTPUT_PAUSE_BYTES

    def _poll(self, seconds: float) -> None:
        if not self.is_in_use:
            self.is_in_use = True
            self._clock.callLater(seconds, self._turn)

    def _turn(self) -> None:
        """A new turn: see who has room."""
        self.is_in_use = False
        self._turn_bytes = 0
        for link, held in list(self._held.items()):
            while held and link.connected_now and self._takes(link):
                held.popleft()()
            if not held or not link.connected_now:
                del self._held[link]
        if self._held:
            self._poll(_POLL_SECONDS)
