"""A short pause of all stores of level `quorum` around a planned change of primaries.

A primary that loses a slot cannot tell whether its pending writes survive, and must answer them with ``-UNKNOWN``. So the node that
proposes such a change first has every primary hold back new commands and finish its pending ones. Consistency does not depend on
the pause: the change is proposed after `QUORUM_DRAIN_SECONDS` in any case.
"""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, DeferredList

from hypercache.replication.quorum._limits import QUORUM_DRAIN_SECONDS, QUORUM_PAUSE_SECONDS
from hypercache.waiters import Waiters
from hypercache.wire.messages import QuorumPause, QuorumPaused, QuorumResume

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink


class HandoverPause:
    """Both sides of the pause.

    Args:
        version: returns the ring version that this node has applied.
        is_drained: returns whether no reply or outbound feed of this node waits for a majority.

    Attributes:
        requests: by requesting node, the timer that ends its pause. No command may start while there is one.
        drained: the pauses that wait for ``is_drained``. The owner reports each event that may change its result.
    """

    def __init__(
        self,
        own_id: int,
        *,
        version: Callable[[], int],
        is_drained: Callable[[], bool],
        link_to: Callable[[int], PeerLink | None],
        clock: IReactorTime,
    ) -> None:
        self.requests: dict[int, Any] = {}
        self.drained = Waiters(clock)
        self._own_id = own_id
        self._version = version
        self._is_drained = is_drained
        self._link_to = link_to
        self._clock = clock
        # By requesting node, the ring version with which its pause ends.
        self._resume_at: dict[int, int] = {}

    def around(self, primaries: Iterable[int], propose: Callable[[], Deferred[bytes]]) -> Deferred[bytes]:
        """Pause this node and the other ``primaries``, call ``propose``, and resume them when it has its result."""
        found = (self._link_to(node) for node in primaries if node != self._own_id)
        links = [link for link in found if link is not None]
        drained: list[Deferred[Any]] = [self.pause(self._own_id)]
        # The timeouts of requests are checked too rarely for so short a wait.
        drained += [link.request(QuorumPause()).addTimeout(QUORUM_DRAIN_SECONDS, self._clock) for link in links]

        def resume(result: Any) -> Any:
            version = self._version()
            self.resume(self._own_id, version)
            for link in links:
                if link.connected_now:
                    link.send(QuorumResume(version))
            return result

        proposed: Deferred[bytes] = DeferredList(drained, consumeErrors=True).addCallback(lambda _: propose())
        return proposed.addBoth(resume)

    def pause(self, node_id: int) -> Deferred[QuorumPaused]:
        """Hold back new commands on behalf of a node; fire when the pending ones have their replies."""
        self._end(node_id)
        self.requests[node_id] = self._clock.callLater(QUORUM_PAUSE_SECONDS, self._end, node_id)
        response: Deferred[QuorumPaused] = Deferred()
        # Not at once: commands that ran earlier in this iteration of the event loop are not counted yet.
        self._clock.callLater(
            0, self.drained.wait, self._is_drained, lambda: response.callback(QuorumPaused()), QUORUM_DRAIN_SECONDS
        )
        return response

    def resume(self, node_id: int, version: int) -> None:
        """End a node's pause as soon as this node has applied that ring version."""
        if node_id in self.requests:
            self._resume_at[node_id] = version
            self.ring_changed()

    def ring_changed(self) -> None:
        """End the pauses whose ring version has been applied."""
        for node_id in [node_id for node_id, version in self._resume_at.items() if version <= self._version()]:
            self._end(node_id)

    def _end(self, node_id: int) -> None:
        self._resume_at.pop(node_id, None)
        timer = self.requests.pop(node_id, None)
        if timer is not None and timer.active():
            timer.cancel()
