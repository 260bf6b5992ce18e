"""Back pressure for forwarded commands: they run only as fast as the forwarding node reads their replies.

Replies can be 1,000 times larger than their commands. Without this, a few clients that read large values through another node could
overflow the link's write queue, which aborts the link. Replies that wait for a commit have a limit of their own.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.limits import HELD_RESPONSES_MAX_BYTES, PEER_OUTPUT_PAUSE_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink

_POLL_SECONDS: Final = 0.005


class ReplyBudget:
    """Delays commands while their link is still holding or sending the replies to earlier ones."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        # The delayed callbacks of each link, in order.
        self._delayed: dict[PeerLink, deque[Callable[[], None]]] = {}
        # Reply bytes produced in this reactor iteration that no link has written yet.
        self._iteration_bytes = 0
        self.is_in_use = False  # whether either is non-empty, so that a poll is scheduled

    def has(self, link: PeerLink | None) -> bool:
        """Return whether commands received on a link may run now."""
        return link is None or (link not in self._delayed and self._has_capacity(link))

    def hold(self, link: PeerLink, resume: Callable[[], None]) -> None:
        """Call back, in order, once the link has capacity. The callback is dropped if the link is lost first."""
        if link.held_bytes:
            # The link must go on reading, because it may carry the ack that frees the capacity.
            link.held_count += 1
            resume = partial(_resume_held, link, resume)
        self._delayed.setdefault(link, deque()).append(resume)
        self._poll(_POLL_SECONDS)

    def spent(self, size: int) -> None:
        """Account for ``size`` bytes of replies that are about to be sent."""
        self._iteration_bytes += size
        self._poll(0)

    def _has_capacity(self, link: PeerLink) -> bool:
        if link.held_bytes and link.held_bytes > min(HELD_RESPONSES_MAX_BYTES, link.buffer_bytes):
            return False
        return link.outgoing.writable and self._iteration_bytes + link.departures.waiting_bytes <= PEER_OUTPUT_PAUSE_BYTES

    def _poll(self, seconds: float) -> None:
        if not self.is_in_use:
            self.is_in_use = True
            self._clock.callLater(seconds, self._resume)

    def _resume(self) -> None:
        """Reset the per-iteration count, and resume the commands of links that have capacity."""
        self.is_in_use = False
        self._iteration_bytes = 0
        for link, queue in list(self._delayed.items()):
            while queue and link.connected_now and self._has_capacity(link):
                queue.popleft()()
            if not queue or not link.connected_now:
                del self._delayed[link]
        if self._delayed:
            self._poll(_POLL_SECONDS)


def _resume_held(link: PeerLink, resume: Callable[[], None]) -> None:
    link.held_count -= 1
    resume()
