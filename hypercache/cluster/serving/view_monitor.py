"""Detects that this node may no longer own its slots, and confirms its view (consistency.md, rule 6).

Other nodes may take over its slots while it has no contact with a majority of the voters, and while it stalls: its process is
stopped, its machine is suspended, or one command runs for seconds. So it holds new commands until a linearizable read of the Raft
log shows that its view is current. They are then forwarded to its successor, instead of failing for want of a lease. A slot's only
holder has no lease, and relies on this alone.

Stores of level ``raft`` are served meanwhile: they have the read index.

A forwarded script or transaction on a ``raft`` store that was not proposed before the stall does not run, and neither do the
commands behind one that waits for the log. A proxy that still waits repeats them.
"""

from math import inf
from typing import TYPE_CHECKING, Protocol

from twisted.logger import Logger

from hypercache.cluster._limits import STALL_CONFIRM_RETRY_SECONDS, STALL_CONFIRM_SECONDS
from hypercache.errors import HyperCacheError
from hypercache.limits import STALL_SECONDS
from hypercache.serving import Event
from hypercache.serving.reasons import NO_MAJORITY, VIEW_UNCONFIRMED

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IDelayedCall, IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster.serving.majority_contact import MajorityContact
    from hypercache.replication.ring_view import RingView
    from hypercache.ring import View
    from hypercache.serving import Serving

_log = Logger()


class Log(Protocol):
    """The Raft log as the monitor uses it; `hypercache.cluster.control.control_plane.ControlPlane` provides it."""

    @property
    def leader(self) -> int:
        """The id of the leader as far as this node knows; 0 for none."""

    def read(self) -> Deferred[None]:
        """Fire once this node has applied every entry that was committed before the call."""


class ViewMonitor:
    """Reports stalls and lost contact to ``serving``, confirms the view, and reports whether this node was replaced.

    The confirmation fails at once without contact to a majority, and after `STALL_CONFIRM_SECONDS` in other cases. The node is then
    not ready, and keeps trying. ``grace_period`` returns by how many seconds busy members postpone the failure.

    A pause of more than ``seconds`` is a stall. That assumes the worst about the node's last messages.
    So the limit is `STALL_SECONDS` if ``has_kept_sending`` shows that no member has had a reason to suspect it since a time.
    """

    def __init__(
        self,
        log: Log,
        ring: RingView,
        serving: Serving,
        contact: MajorityContact,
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
        self._contact = contact
        self._contact_until = inf  # as of the last check; infinity during a confirmation
        self._clock = clock
        self._grace_period = grace_period
        self._ticked_at: float = clock.seconds()
        self._has_ticked = False  # the time until then is spent on loading the stores
        # Numbers the confirmations: a read that began before the latest stall or silence proves nothing.
        self._round = 0
        self._give_up_at = 0.0
        self._reading = False
        self._retry: IDelayedCall | None = None  # None unless a confirmation is under way
        self._is_stopped = False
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
        self._check_contact()

    def check(self) -> None:
        """Detect lost contact, and a stall: a pause, or many commands with no `tick` between them. Call it before commands run."""
        now = self._clock.seconds()
        gap = now - self._ticked_at
        if gap > self.seconds and self._has_stalled(now) and self._ring.view.other_nodes():
            self._ticked_at = now
            if self._has_ticked and not self._is_stopped:
                self.stalls += 1
                _log.warn("this node stalled for {seconds:.1f} s; it confirms its view before it serves its slots", seconds=gap)
            self.confirm(Event.STALLED)
        elif now > self._contact_until:
            self._check_contact()

    def _check_contact(self) -> None:
        if self._retry is None and not self._is_stopped:
            now = self._clock.seconds()
            self._contact_until = self._contact.until(now)
            if now > self._contact_until:
                self.confirm(Event.MAJORITY_LATE, seconds=0.0)

    def _has_contact(self) -> bool:
        now: float = self._clock.seconds()
        return now <= self._contact.until(now)

    def confirm(self, cause: Event = Event.VIEW_DOUBTED, *, seconds: float = STALL_CONFIRM_SECONDS) -> None:
        """Leave this node's view unconfirmed until a read of the log that begins now has finished. That fails after ``seconds``."""
        self._abandon_read()
        self._contact_until, self._give_up_at = inf, self._clock.seconds() + seconds
        if not self._is_stopped:
            # After a stall, the voters' traffic may still be in the sockets.
            self._schedule(0, needs_contact=cause is Event.MAJORITY_LATE)
        self.serving.record(cause, self._clock.seconds())

    def stop(self) -> None:
        """Cancel the confirmation that is under way, and begin no other. Without ticks, a later gap is not reported as a stall."""
        self._is_stopped = True
        self._abandon_read()
        self._cancel_retry()

    def _abandon_read(self) -> None:
        self._round += 1
        self._reading = False

    def _cancel_retry(self) -> None:
        retry, self._retry = self._retry, None
        if retry is not None and retry.active():
            retry.cancel()

    def _schedule(self, delay: float, *, needs_contact: bool = True) -> None:
        self._cancel_retry()
        self._retry = self._clock.callLater(delay, self._attempt, needs_contact)

    def _attempt(self, needs_contact: bool) -> None:
        number = self._round
        self.tick()
        if number != self._round:
            return
        self._schedule(STALL_CONFIRM_RETRY_SECONDS)
        has_contact = self._has_contact()
        if needs_contact and not has_contact:
            self._abandon_read()
        elif not self._reading:
            self._reading = True
            self._log.read().addCallbacks(self._confirmed, self._failed, (number,), {}, (number,), {})
        is_overdue = self._clock.seconds() >= self._give_up_at + self._grace_period()
        if is_overdue and not (has_contact and self._log.leader) and self.serving.is_set(VIEW_UNCONFIRMED):
            _log.warn("no contact with a majority of the voters: this node stops serving")
            self.serving.record(Event.CONFIRMATION_FAILED, self._clock.seconds())

    def _confirmed(self, _: None, number: int) -> None:
        self.check()
        if number != self._round:
            return
        self._abandon_read()
        if self._has_contact():
            if self.serving.is_set(NO_MAJORITY):
                _log.info("contact with a majority of the voters is restored")
            self._cancel_retry()
            self._contact_until = self._contact.until(self._clock.seconds())
            self.serving.record(Event.VIEW_CONFIRMED, self._clock.seconds())

    def _failed(self, failure: Failure, number: int) -> None:
        failure.trap(HyperCacheError)
        if number == self._round:
            self._reading = False

    def _ring_changed(self, old: View, new: View) -> None:
        own = new.own_id
        was_marked_down = own in old.live | old.syncing and own not in new.live | new.syncing
        # A node that steps down in order hands its writes over. After a gap in the versions, it may have been down instead.
        if was_marked_down or (own in old.live - new.live and new.version > old.version + 1):
            self.serving.record(Event.REPLACED, self._clock.seconds())
