"""Keeps the primary of an exclusive store (`RingView`) from serving it without contact to a majority of the voters.

The majority replaces a primary about half a second after the silence that the failure detector tolerates. The primary stops at the
end of that silence, so a queue does not run on both sides of a partition. It resumes after a linearizable read of the Raft log,
which shows whether it is still the primary. This relies on timing: it is not a lease.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Protocol

from twisted.logger import Logger

from hypercache.errors import HyperCacheError

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.sync.groups import SyncGroups

_log = Logger()


class Group(Protocol):
    """The Raft group as the fence uses it; `hypercache.cluster.control.control_plane.ControlPlane` provides it."""

    @property
    def state(self) -> ControlState:
        """The cluster state that this node has applied."""

    def last_contact(self, node_id: int) -> float | None:
        """Return the clock time at which traffic with a member last flowed both ways; None if it is not linked."""

    def read(self) -> Deferred[None]:
        """Fire once this node has applied every entry that was committed before the call."""


class MajorityFence:
    """Holds this node's exclusive stores after ``silence`` seconds without traffic from a majority."""

    def __init__(self, group: Group, ring: RingView, groups: SyncGroups, *, clock: IReactorTime, silence: float) -> None:
        self.valid_until = inf  # the clock time after which `check` must be called before commands run
        self._group = group
        self._ring = ring
        self._groups = groups
        self._clock = clock
        self._silence = silence
        self._last_contact: dict[int, float] = {}  # by other voter, the time of its last traffic; it outlasts the link
        self._holding = False
        self._reading: Deferred[None] | None = None

    def check(self) -> None:
        """Hold the stores if the majority is silent, and confirm the view if it is back. Call it several times per second."""
        until = self._contact_until()
        if self._clock.seconds() > until:
            self.hold()
        elif not self._holding:
            self.valid_until = until
        elif until == inf:
            self._release()
        elif self._reading is None:
            reading = self._reading = self._group.read()
            reading.addCallbacks(self._confirmed, self._failed, (reading,), {}, (reading,), {})

    def hold(self) -> None:
        """Hold the stores until a read of the log that begins after this call has finished."""
        self._reading = None
        if not self._holding and self._is_needed():
            _log.warn("no contact with a majority of the voters: this node stops serving unsharded stores")
            self._holding, self.valid_until = True, inf
            self._groups.hold_unsharded(holding=True)

    def _is_needed(self) -> bool:
        return self._ring.needs_majority and any(view.exclusive for view in self._ring.committed.stores.values())

    def _contact_until(self) -> float:
        """Return the time at which the majority will have been silent for too long; infinity if that does not matter."""
        if not self._is_needed():
            self._last_contact = {}
            return inf
        voters, own, now = self._group.state.voters, self._ring.own_id, self._clock.seconds()
        self._last_contact = {
            node: self._group.last_contact(node) or self._last_contact.get(node, now) for node in voters if node != own
        }
        others = len(voters) // 2 + 1 - (own in voters)
        return sorted(self._last_contact.values())[-others] + self._silence if 0 < others <= len(self._last_contact) else inf

    def _confirmed(self, _: None, reading: Deferred[None]) -> None:
        if reading is self._reading:
            self._release()

    def _failed(self, failure: Failure, reading: Deferred[None]) -> None:
        failure.trap(HyperCacheError)
        if reading is self._reading:
            self._reading = None

    def _release(self) -> None:
        _log.info("contact with a majority of the voters is restored")
        self._holding, self._reading, self.valid_until = False, None, self._contact_until()
        self._groups.hold_unsharded(holding=False)
