"""The CLIENT PAUSE of the whole cluster, for members that start or return while it lasts.

Members exchange their `PauseState` over each new link, and with each PAUSE and UNPAUSE. Its stamps order these commands, so a
member that has missed an UNPAUSE does not pause the others again. A stamp is the wall clock, raised above all stamps that its
writer knows. The state is not saved: as in Redis, a pause ends when all processes have stopped.
"""

from typing import TYPE_CHECKING

from hypercache.cluster.clients.barrier import serves_clients
from hypercache.wire.messages.members import ClientCommand, PauseState

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.state.admission import CommandAdmission


class ClusterPause:
    """This member's copy of the state. A pause of this member alone is not part of it. ``wall`` returns Unix seconds."""

    def __init__(self, admission: CommandAdmission, wall: Callable[[], float]) -> None:
        self._admission = admission
        self._wall = wall
        self._paused = self._unpaused = 0  # the stamps of the latest PAUSE and UNPAUSE
        self._until_ms = 0
        self._writes_only = False

    def state(self) -> PauseState:
        """Return the state to send."""
        return PauseState(self._paused, self._unpaused, max(0, self._until_ms - self._now_ms()), self._writes_only)

    def record_pause(self, timeout_ms: int, writes_only: bool) -> None:
        """Record a CLIENT PAUSE for the cluster."""
        self._paused = self._next_stamp()
        self._extend(timeout_ms, writes_only)

    def record_unpause(self) -> None:
        """Record a CLIENT UNPAUSE for the cluster."""
        self._unpaused, self._until_ms = self._next_stamp(), 0

    def merge(self, state: PauseState) -> bool:
        """Apply another member's state. Return False if a later command has reversed its last one."""
        if state.unpaused > self._unpaused:
            self._unpaused = state.unpaused
            if self._paused < self._unpaused and self._until_ms > self._now_ms():
                self._admission.pause_until_ms = self._until_ms = 0
        if state.remaining_ms and state.paused >= self._unpaused and state.paused != self._paused:
            self._extend(state.remaining_ms, state.writes_only)
            self._admission.pause(self._now_ms(), state.remaining_ms, writes_only=state.writes_only)
        self._paused = max(self._paused, state.paused)
        return (state.paused >= state.unpaused) == (self._paused >= self._unpaused)

    def link_up(self, link: PeerLink) -> None:
        """Send the state to a newly linked member."""
        if (self._paused or self._unpaused) and serves_clients(link):
            link.ask(ClientCommand([], [], self.state()), lambda *_: None)

    def link_down(self, link: PeerLink) -> None:
        """Do nothing: a pause outlasts the member that has begun it."""

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Send the state again, because the old link may have lost a command."""
        self.link_up(new)

    def _extend(self, timeout_ms: int, writes_only: bool) -> None:
        now_ms = self._now_ms()
        self._writes_only = writes_only and (self._writes_only or self._until_ms <= now_ms)
        self._until_ms = max(self._until_ms, now_ms + timeout_ms)

    def _next_stamp(self) -> int:
        return max(self._now_ms(), self._paused + 1, self._unpaused + 1)

    def _now_ms(self) -> int:
        return int(self._wall() * 1000)
