"""Detects that this node has no contact to a majority of the voters, before the majority replaces it.

A voter that accepts a heartbeat promises not to report the sender's silence for `cluster.failover_after`. The primary of an
unsharded store serves only while the promises of a majority hold, so a queue does not run on both sides of a partition
(docs/internals/failover.md). For other nodes, any traffic counts. The node resumes after a linearizable read of the Raft log, which
shows whether it is still the primary.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

from twisted.logger import Logger

from hypercache.cluster_state.sharding import needs_leader
from hypercache.errors import HyperCacheError
from hypercache.serving import Event
from hypercache.serving.reasons import NO_MAJORITY

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.ring_view import RingView
    from hypercache.serving import Serving

_log = Logger()
_RENEWALS_COUNT: Final = 6
"""How often an active primary renews its promises within the silence."""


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
    """Sets the reason `NO_MAJORITY` after ``silence`` seconds without traffic from a majority, if some store needs one.

    ``request_promise`` is `hypercache.cluster.links.heartbeats.Heartbeats.request_promise`.
    """

    def __init__(
        self,
        group: Group,
        ring: RingView,
        serving: Serving,
        *,
        clock: IReactorTime,
        silence: float,
        request_promise: Callable[[int, Callable[[], None]], None] | None = None,
    ) -> None:
        self._request_promise = request_promise
        self._renewed_at = -inf
        self._needs_promises = False  # whether this node was the primary of an unsharded store at the last check
        self.valid_until = inf  # the clock time after which `check` must be called before commands run
        self._group = group
        self._ring = ring
        self._serving = serving
        self._clock = clock
        self._silence = silence
        self._last_contact: dict[int, float] = {}  # by other voter, the time of its last traffic or promise; it outlasts the link
        self._reading: Deferred[None] | None = None

    def renew(self) -> None:
        """Request new promises if that is due. Call it several times per second."""
        now = self._clock.seconds()
        if self._request_promise is not None and now >= self._renewed_at + self._silence / _RENEWALS_COUNT and self._is_primary():
            self._renewed_at = now
            for node in self._group.state.voters:
                self._request_promise(node, partial(self._promised, node, now))

    def _promised(self, node: int, requested_at: float) -> None:
        self._last_contact[node] = max(self._last_contact.get(node, -inf), requested_at)

    def _is_primary(self) -> bool:
        ring = self._ring
        views = ring.committed.stores.values()
        return ring.needs_majority and any(view.unsharded and view.primaries[0] == ring.own_id for view in views)

    def check(self) -> None:
        """Report that the majority is silent, or confirm the view if it is back. Call it several times per second."""
        until = self._contact_until()
        if self._clock.seconds() > until:
            self.hold()
        elif not self._serving.is_set(NO_MAJORITY):
            self.valid_until = until
        elif until == inf:
            self._release()
        elif self._reading is None:
            reading = self._reading = self._group.read()
            reading.addCallbacks(self._confirmed, self._failed, (reading,), {}, (reading,), {})

    def hold(self) -> None:
        """Set the reason until a read of the log that begins after this call has finished."""
        self._reading = None
        if not self._serving.is_set(NO_MAJORITY) and self._is_needed():
            _log.warn("no contact with a majority of the voters: this node stops serving what needs one")
            self.valid_until = inf
            self._serving.record(Event.MAJORITY_SILENT, self._clock.seconds())

    def _is_needed(self) -> bool:
        ring = self._ring
        return ring.needs_majority and (
            any(view.unsharded for view in ring.committed.stores.values()) or needs_leader(self._group.state)
        )

    def _contact_until(self) -> float:
        """Return the time at which the majority will have been silent for too long; infinity if that does not matter."""
        if not self._is_needed():
            self._last_contact, self._needs_promises = {}, False
            return inf
        voters, own, now = self._group.state.voters, self._ring.own_id, self._clock.seconds()
        # A new primary starts from its last traffic.
        traffic = {} if self._needs_promises else {node: self._group.last_contact(node) for node in voters}
        self._last_contact = {node: traffic.get(node) or self._last_contact.get(node, now) for node in voters if node != own}
        self._needs_promises = self._request_promise is not None and self._is_primary()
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
        self._reading, self.valid_until = None, self._contact_until()
        self._serving.record(Event.MAJORITY_CONFIRMED, self._clock.seconds())
