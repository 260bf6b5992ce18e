"""Pushes the cluster state to members that do not receive the Raft log (consistency.md, rule 19)."""

from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from hypercache.cluster_state.state import ControlState, encode_state
from hypercache.wire.messages import ClusterState

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink


class StatePusher:
    """Sends ClusterState over each new link, and after each change to the members outside the Raft group."""

    def __init__(self, state: Callable[[], ControlState], links: Callable[[], Iterable[PeerLink]], clock: IReactorTime) -> None:
        self._state = state
        self._links = links
        self._clock = clock
        # The last encoded state and its message, shared by all links.
        self._encoded_state = ControlState()
        self._message = ClusterState(0, b"")
        self._timer: Any = None

    def link_up(self, link: PeerLink) -> None:
        """Send the state to a newly linked member."""
        if link.extended and self._state().cluster_id:
            link.send(self._current())

    def changed(self) -> None:
        """Schedule a push. Changes within one reactor iteration are coalesced."""
        if self._timer is None:
            self._timer = self._clock.callLater(0, self._push)

    def stop(self) -> None:
        """Cancel the scheduled push."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _push(self) -> None:
        self._timer = None
        state = self._state()
        for link in self._links():
            if link.extended and not state.in_group(link.node_id):
                link.send(self._current())

    def _current(self) -> ClusterState:
        state = self._state()
        if state is not self._encoded_state:
            # Plug-in metadata can be large, and only cache nodes use it.
            self._encoded_state, self._message = state, ClusterState(state.version, encode_state(replace(state, metadata={})))
        return self._message
