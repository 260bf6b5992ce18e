"""What is agreed on, told to those who have no part in the log (consistency.md, rule 19)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.state import ControlState, encode_state
from hypercache.wire.messages import ClusterState

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.net.peers.protocol import PeerLink


class StateTelling:
    """Sends ClusterState: over each link as it comes up, and behind each change to whoever is not sent the log."""

    def __init__(self, state: Callable[[], ControlState], links: Callable[[], Iterable[PeerLink]], clock: Any) -> None:
        self._state = state
        self._links = links
        self._clock = clock
        # What was sent last, and of which state: it is the same for everybody.
        self._told = ControlState()
        self._message = ClusterState(0, b"")
        self._soon: Any = None

    def greet(self, link: PeerLink) -> None:
        """Tell a member that was linked just now."""
        if link.extended and self._state().cluster_id:
            link.send(self._current())

    def changed(self) -> None:
        """Tell the others soon: what changes in one turn is told once."""
        if self._soon is None:
            self._soon = self._clock.callLater(0, self._tell)

    def stop(self) -> None:
        """Tell nobody any more."""
        if self._soon is not None and self._soon.active():
            self._soon.cancel()

    def _tell(self) -> None:
        self._soon = None
        state = self._state()
        for link in self._links():
            if link.extended and not state.in_group(link.node_id):
                link.send(self._current())

    def _current(self) -> ClusterState:
        state = self._state()
        if state is not self._told:
            self._told, self._message = state, ClusterState(state.version, encode_state(state))
        return self._message
