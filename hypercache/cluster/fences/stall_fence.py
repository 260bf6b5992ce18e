"""Detects stalls, after which a node may no longer own its slots (consistency.md, rule 6).

A node stalls when its process is stopped, its machine is suspended, or one command runs for seconds. Other nodes may take over its
slots meanwhile. A write that it ran afterwards on its old copy would get the latest stamp and overwrite theirs. So after a stall
its view is unconfirmed until a linearizable read of the Raft log shows that it is current.

Stores of level ``quorum`` and ``raft`` are served meanwhile: they have leases and the read index.

A forwarded script or transaction on a ``raft`` store that was not proposed before the stall does not run, and neither do the
commands behind one that waits for the log. A proxy that still waits repeats them.
"""

from typing import TYPE_CHECKING, Protocol

from twisted.logger import Logger

from hypercache.cluster._limits import STALL_CONFIRM_RETRY_SECONDS, STALL_CONFIRM_SECONDS
from hypercache.errors import HyperCacheError
from hypercache.limits import STALL_SECONDS
from hypercache.serving import Event
from hypercache.serving.reasons import VIEW_UNCONFIRMED

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IDelayedCall, IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster.fences.majority_fence import MajorityFence
    from hypercache.replication.ring_view import RingView
    from hypercache.ring import View
    from hypercache.serving import Serving

_log = Logger()


class Log(Protocol):
    """The Raft log as the fence uses it; `hypercache.cluster.control.control_plane.ControlPlane` provides it."""

    @property
    def leader(self) -> int:
        """The id of the leader as far as this node knows; 0 for none."""

    def read(self) -> Deferred[None]:
        """Fire once this node has applied every entry that was committed before the call."""


class StallFence:
    """Reports stalls of this node to ``serving``, confirms its view, and reports whether it was replaced.

    A node that finds no leader within `STALL_CONFIRM_SECONDS` counts as cut off. ``grace_period`` returns by how many seconds busy
    members extend that wait. A pause of more than ``seconds`` is a stall. That assumes the worst about the node's last messages.
    So the limit is `STALL_SECONDS` if ``has_kept_sending`` shows that no member has had a reason to suspect it since a time.
    """

    def __init__(
        self,
        log: Log,
        ring: RingView,
        serving: Serving,
        majority: MajorityFence,
        *,
        clock: IReactorTime,
        grace_period: Callable[[], float] = float,
        seconds: float = STALL_SECONDS,
        has_kept_sending: Callable[[float], bool] = lambda since: False,
    ) -> None:
        self._has_kept_sending = has_kept_sending
        self.seconds = seconds
        self.serving = serving
        self.stalls = 0  # stalls after which the view had to be confirmed
        self._log = log
        self._ring = ring
        self._majority = majority
        self._clock = clock
        self._grace_period = grace_period
        self._ticked_at: float = clock.seconds()
        self._has_ticked = False  # the time until then is spent on loading the stores
        # Numbers the confirmations: a read that began before the latest stall proves nothing.
        self._round = 0
        self._give_up_at = 0.0
        self._reading = False
        self._retry: IDelayedCall | None = None
        ring.changing.subscribe(self._ring_changed)

    @property
    def stalled_at(self) -> float:
        """The clock time at which the last stall ended; the current time if `check` has yet to detect it."""
        now: float = self._clock.seconds()
        return now if self._has_stalled(now) else self.serving.last(Event.STALLED)

    def _has_stalled(self, now: float) -> bool:
        gap = now - self._ticked_at
        return gap > self.seconds and (gap > STALL_SECONDS or not self._has_kept_sending(self._ticked_at))

    def tick(self) -> None:
        """Note that timers run, and so heartbeats are sent. Call it from a timer, more often than every `seconds`."""
        self.check()
        self._ticked_at, self._has_ticked = self._clock.seconds(), True
        self._majority.renew()
        if not self.serving.is_set(VIEW_UNCONFIRMED):
            self._majority.check()

    def check(self) -> None:
        """Detect a stall: one long pause, or many commands with no `tick` between them. Call it before commands run."""
        now = self._clock.seconds()
        gap = now - self._ticked_at
        if gap > self.seconds and self._has_stalled(now) and self._ring.view.other_nodes():
            self._ticked_at = now
            if self._has_ticked:
                self.stalls += 1
                _log.warn("this node stalled for {seconds:.1f} s; it confirms its view before it serves its slots", seconds=gap)
            self.confirm(Event.STALLED)
        elif now > self._majority.valid_until and not self.serving.is_set(VIEW_UNCONFIRMED):
            self._majority.check()

    def confirm(self, cause: Event = Event.VIEW_DOUBTED) -> None:
        """Leave this node's view unconfirmed until a read of the log that begins now has finished."""
        self._round += 1
        self._reading = False
        self._give_up_at = self._clock.seconds() + STALL_CONFIRM_SECONDS
        self.serving.record(cause, self._clock.seconds())
        self._schedule(0)

    def stop(self) -> None:
        """Cancel the confirmation that is under way."""
        self._round += 1
        if self._retry is not None and self._retry.active():
            self._retry.cancel()

    def _schedule(self, delay: float) -> None:
        if self._retry is not None and self._retry.active():
            self._retry.cancel()
        self._retry = self._clock.callLater(delay, self._attempt)

    def _attempt(self) -> None:
        number = self._round
        self.tick()
        if number != self._round:
            return
        if not self._log.leader and self._clock.seconds() >= self._give_up_at + self._grace_period():
            _log.warn("no leader has confirmed the view of this node; it counts as cut off from the majority")
            self._majority.hold()
            self._end(Event.CONFIRMATION_FAILED)
            return
        self._schedule(STALL_CONFIRM_RETRY_SECONDS)
        if not self._reading:
            self._reading = True
            self._log.read().addCallbacks(self._confirmed, self._failed, (number,), {}, (number,), {})

    def _confirmed(self, _: None, number: int) -> None:
        self.check()
        if number == self._round:
            self._end(Event.VIEW_CONFIRMED)

    def _failed(self, failure: Failure, number: int) -> None:
        failure.trap(HyperCacheError)
        if number == self._round:
            self._reading = False

    def _end(self, outcome: Event) -> None:
        self.stop()
        self.serving.record(outcome, self._clock.seconds())

    def _ring_changed(self, old: View, new: View) -> None:
        own = new.own_id
        was_marked_down = own in old.live | old.syncing and own not in new.live | new.syncing
        # A node that steps down in order hands its writes over. After a gap in the versions, it may have been down instead.
        if was_marked_down or (own in old.live - new.live and new.version > old.version + 1):
            self.serving.record(Event.REPLACED, self._clock.seconds())
