"""Detects that this node has no contact to a majority of the voters, before the majority replaces it.

A voter that accepts a heartbeat promises not to report the sender's silence for `cluster.failover_after`. The primary of an
unsharded store serves only while the promises of a majority hold, so a queue does not run on both sides of a partition
(docs/internals/failover.md). For other nodes, any traffic counts. The node resumes after a linearizable read of the Raft log, which
shows whether it is still the primary. Busy voters make no promises, so that wait begins as a pause without errors.

During a pause the node stays ready, and holds all commands on ``async`` stores. The only voter of a cluster needs no other node.

A primary that follows the log keeps serving during a change of the voters, because its earlier promises stay valid. One that cannot
apply the change stops until it can.
"""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

from twisted.logger import Logger

from hypercache.errors import HyperCacheError
from hypercache.serving import Event
from hypercache.serving.reasons import MAJORITY_LATE, NO_MAJORITY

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

    @property
    def leader(self) -> int:
        """The id of the leader as far as this node knows; 0 for none."""

    @property
    def voter_epoch(self) -> int | None:
        """The epoch of the voters in `state`; None while they change."""

    def last_contact(self, node_id: int) -> float | None:
        """Return the clock time at which traffic with a member last flowed both ways; None if it is not linked."""

    def read(self) -> Deferred[None]:
        """Fire once this node has applied every entry that was committed before the call."""


class MajorityFence:
    """Sets the reason `MAJORITY_LATE` after ``silence`` seconds without support from a majority.

    That becomes `NO_MAJORITY` at once if the majority is silent, and otherwise after another ``silence``. ``grace_period`` returns
    by how many seconds busy members postpone it. ``request_promise`` is that of `hypercache.cluster.links.heartbeats.Heartbeats`.
    """

    def __init__(
        self,
        group: Group,
        ring: RingView,
        serving: Serving,
        *,
        clock: IReactorTime,
        silence: float,
        request_promise: Callable[[int, int, Callable[[], None]], None] | None = None,
        grace_period: Callable[[], float] = float,
    ) -> None:
        self.valid_until = inf  # the clock time after which `check` must be called before commands run
        self._group = group
        self._ring = ring
        self._serving = serving
        self._clock = clock
        self._silence = silence
        self._request_promise = request_promise
        self._grace_period = grace_period
        self._last_contact: dict[int, float] = {}  # by other voter, the time of its last traffic; it outlasts the link
        self._contact_until = inf  # when the majority will have been silent for too long, as of the last check
        self._promised_until: float | None = None  # when the promises of a majority end; None unless this node is a primary
        # The time of the latest request for promises, and the voters that have granted it, in the order of their responses.
        self._renewed_at = -inf
        self._granted: list[int] = []
        self._reading: Deferred[None] | None = None

    def renew(self) -> None:
        """Request new promises if that is due. Call it several times per second.

        While every request is granted in time, it goes only to as many voters as a majority needs. The leader is the last choice,
        because the links to the others need heartbeats anyway.
        """
        now, group, own = self._clock.seconds(), self._group, self._ring.own_id
        if self._request_promise is None or now < self._renewed_at + self._silence / _RENEWALS_COUNT or not self._is_primary():
            return
        epoch, voters = group.voter_epoch, group.state.voters
        if epoch is None:
            return
        needed = self._others_needed()
        others = [node for node in voters if node != own]
        responsive = sorted((node for node in self._granted if node in others), key=lambda node: node == group.leader)
        is_steady = len(responsive) >= needed and now < self._renewed_at + self._silence
        self._renewed_at, self._granted = now, []
        if not needed:
            self._extend(now)
        for node in responsive[:needed] if is_steady else others:
            self._request_promise(node, epoch, partial(self._promised, node, self._granted, needed, now))

    def _promised(self, node: int, granted: list[int], needed: int, requested_at: float) -> None:
        granted.append(node)
        if len(granted) == needed:
            self._extend(requested_at)

    def _extend(self, requested_at: float) -> None:
        if self._promised_until is not None:
            self._promised_until = max(self._promised_until, requested_at + self._silence)

    def _is_primary(self) -> bool:
        ring = self._ring
        views = ring.view.stores.values()
        return self._is_needed() and any(view.unsharded and view.primaries[0] == ring.own_id for view in views)

    def _others_needed(self) -> int:
        voters = self._group.state.voters
        return len(voters) // 2 + 1 - (self._ring.own_id in voters)

    def check(self) -> None:
        """Report that the majority is late or silent, or confirm the view if it is back. Call it several times per second."""
        serving, now, until = self._serving, self._clock.seconds(), self._supported_until()
        is_stopped = serving.is_set(MAJORITY_LATE) or serving.is_set(NO_MAJORITY)
        if now > until:
            self._reading, self.valid_until = None, inf
            if not is_stopped:
                serving.record(Event.MAJORITY_LATE, now)
        elif not is_stopped:
            self.valid_until = until
        elif until == inf:
            self._release()
        elif self._reading is None:
            reading = self._reading = self._group.read()
            reading.addCallbacks(self._confirmed, self._failed, (reading,), {}, (reading,), {})
        wait_seconds = self._grace_period() + (0.0 if now > self._contact_until else self._silence)
        if now >= serving.since(MAJORITY_LATE) + wait_seconds:
            self._refuse()

    def hold(self) -> None:
        """Set `NO_MAJORITY` until a read of the log that begins after this call has finished."""
        self._reading = None
        if not self._serving.is_set(NO_MAJORITY) and self._is_needed():
            self._refuse()

    def _refuse(self) -> None:
        _log.warn("no contact with a majority of the voters: this node stops serving")
        self.valid_until = inf
        self._serving.record(Event.MAJORITY_SILENT, self._clock.seconds())

    def _is_needed(self) -> bool:
        return any(node != self._ring.own_id for node in self._group.state.voters)

    def _supported_until(self) -> float:
        """Return the time from which a majority may replace this node; infinity if that does not matter."""
        if not self._is_needed():
            self._last_contact, self._contact_until, self._promised_until = {}, inf, None
            return inf
        own, now, needed = self._ring.own_id, self._clock.seconds(), self._others_needed()
        self._last_contact = {
            node: self._group.last_contact(node) or self._last_contact.get(node, now)
            for node in self._group.state.voters
            if node != own
        }
        times = sorted(self._last_contact.values())
        self._contact_until = times[-needed] + self._silence if 0 < needed <= len(times) else inf
        if self._request_promise is None or not self._is_primary():
            self._promised_until = None
            return self._contact_until
        if self._promised_until is None:
            # A new primary starts from its last traffic.
            self._promised_until = min(self._contact_until, now + self._silence)
        return self._promised_until

    def _confirmed(self, _: None, reading: Deferred[None]) -> None:
        if reading is self._reading:
            self._release()

    def _failed(self, failure: Failure, reading: Deferred[None]) -> None:
        failure.trap(HyperCacheError)
        if reading is self._reading:
            self._reading = None

    def _release(self) -> None:
        if self._serving.is_set(NO_MAJORITY):
            _log.info("contact with a majority of the voters is restored")
        self._reading, self.valid_until = None, self._supported_until()
        self._serving.record(Event.MAJORITY_CONFIRMED, self._clock.seconds())
