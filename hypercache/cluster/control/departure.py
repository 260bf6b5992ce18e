"""Acts on this node's own removal, unless that is only history in the log."""

from typing import TYPE_CHECKING, Any

from hypercache.cluster._limits import DEPARTURE_RETRY_SECONDS
from hypercache.cluster_state.state import MemberState
from hypercache.errors import HyperCacheError

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState


class Departure:
    """Calls ``drain`` when this node is leaving and owns no slots, and ``end`` when it has been removed.

    A node that rejoins with its id replays the removal of its former self. So the state counts only after one linearizable
    ``read``, which shows that the replay is complete. A removed node gets no read; the members refuse its links instead.
    """

    def __init__(
        self,
        own_id: int,
        state: Callable[[], ControlState],
        read: Callable[[], Deferred[None]],
        clock: IReactorTime,
        *,
        drain: Callable[[], None],
        end: Callable[[], None],
    ) -> None:
        self._own_id = own_id
        self._state = state
        self._read = read
        self._clock = clock
        self._drain = drain
        self._end = end
        self._has_replayed = self._is_stopped = False
        self._timer: Any = None  # starts the next read; None unless one is due or pending

    def check(self) -> None:
        """Handle a change of the members."""
        state = self._state()
        own, has_left = state.members.get(self._own_id), state.has_left(self._own_id)
        if self._is_stopped or not (has_left or (own is not None and own.state is MemberState.LEAVING)):
            return
        if not self._has_replayed:
            # Deferred, because an entry is being applied.
            self._timer = self._timer or self._clock.callLater(0, self._confirm)
        elif has_left:
            self._end()
        elif not state.in_ring(self._own_id):
            self._drain()

    def stop(self) -> None:
        """Start no more reads."""
        self._is_stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _confirm(self) -> None:
        self._read().addCallbacks(self._confirmed, self._failed)

    def _confirmed(self, _: None) -> None:
        self._has_replayed = True
        self.check()

    def _failed(self, failure: Failure) -> None:
        failure.trap(HyperCacheError)
        if not self._is_stopped:
            self._timer = self._clock.callLater(DEPARTURE_RETRY_SECONDS, self._confirm)
