"""Barrier that waits until the Raft log records the latest start of this node and of each connected member.

Each start of a node is a numbered *boot*. A node whose boot is not committed yet cannot distinguish a new `quorum` store from one
that its previous boot wrote to (docs/internals/quorum.md). A store created in that window would never be served without
``ACCEPT-LOSS``.
"""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from hypercache.cluster._limits import STARTS_KNOWN_SECONDS
from hypercache.errors import NotLeaderError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.persistence.identity import Identity


class BootBarrier:
    """Holds callers until the current boots are committed."""

    def __init__(
        self, identity: Identity, state: Callable[[], ControlState], links: Callable[[], Iterable[PeerLink]], clock: IReactorTime
    ) -> None:
        self._identity = identity
        self._state = state
        self._links = links
        self._clock = clock
        self._waiting: dict[Deferred[None], Any] = {}  # with each one's timeout call

    def known(self) -> Deferred[None]:
        """Fire once all boots are committed. On timeout, fire if this node's boot is committed, else raise NotLeaderError."""
        done: Deferred[None] = Deferred()
        self._waiting[done] = self._clock.callLater(0 if self.all_known() else STARTS_KNOWN_SECONDS, self._end, done)
        return done

    def changed(self) -> None:
        """Check the barrier again after a membership change."""
        if self._waiting and self.all_known():
            for call in self._waiting.values():
                call.reset(0)

    def stop(self) -> None:
        """Fail all waiters with NotLeaderError."""
        waiting, self._waiting = self._waiting, {}
        for done, call in waiting.items():
            call.cancel()
            done.errback(NotLeaderError(0))

    def _end(self, done: Deferred[None]) -> None:
        del self._waiting[done]
        if self._own_known():
            done.callback(None)
        else:
            done.errback(NotLeaderError(0))

    def _own_known(self) -> bool:
        own = self._state().members.get(self._identity.node_id)
        return own is not None and own.boot == self._identity.boot

    def all_known(self) -> bool:
        """Return whether the log has the current boot of this node and of every linked member."""
        members = self._state().members
        return self._own_known() and all(
            members[link.node_id].boot >= link.boot for link in self._links() if link.node_id in members
        )
