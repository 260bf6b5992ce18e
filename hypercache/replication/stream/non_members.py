"""Delays a non-member's changes to slots that this node does not hold, until the cluster state records that it may have any slot.

Otherwise the node could fail with such a key on its disk while the others collect the key's tombstone (consistency.md, rule 11).
"""

from typing import TYPE_CHECKING, NamedTuple

from twisted.internet.defer import Deferred, maybeDeferred

from hypercache.changes.apply import RETRY_LATER
from hypercache.cluster_state.former_rings import may_take_any_slot
from hypercache.listeners import Listeners
from hypercache.replication.stream._limits import NON_MEMBER_WAIT_SECONDS
from hypercache.slots import slot_of
from hypercache.waiters import Waiters

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState
    from hypercache.replication.stream.replicator import Ring
    from hypercache.wire.messages import ReplicateData, ReplicateResponse


class _Delayed(NamedTuple):
    """A change that waits. ``apply`` takes the Unix time in milliseconds."""

    apply: Callable[[int], ReplicateResponse]
    response: Deferred[ReplicateResponse]


class NonMemberGate:
    """The links' limit on pending responses limits the changes that wait. ``dispatch`` logs and sends the applied changes.

    ``boot`` is this node's boot number if it was a member before, otherwise 0.

    Attributes:
        has_changes: whether this boot has received a non-member's change while it did not hold all slots.
        report_due: notified when that becomes true.
        has_admitted: whether this boot has received any such change.
    """

    def __init__(
        self,
        ring: Ring,
        state: Callable[[], ControlState],
        dispatch: Callable[[], None],
        *,
        boot: int,
        clock: IReactorTime,
        wall: Callable[[], float],
    ) -> None:
        self._applying: Listeners[[str, int]] = Listeners()
        self._watches: list[Callable[[], bool]] = []
        self.has_changes = self.has_admitted = False
        self.report_due: Listeners[[]] = Listeners()
        self._ring = ring
        self._state = state
        self._dispatch = dispatch
        self._boot = boot
        self._clock = clock
        self._wall = wall
        self._open_in: ControlState | None = None  # the last state in which no change had to wait
        self._delayed: list[_Delayed] = []
        self._delayed_keys: set[bytes] = set()  # a key's later changes must not overtake
        self._waiters = Waiters(clock)

    def watch(self, is_watching: Callable[[], bool], on_change: Callable[[str, int], None]) -> None:
        """Call ``on_change`` with the store and the slot before each change is applied, at least while ``is_watching``."""
        self._watches.append(is_watching)
        self._applying.subscribe(on_change)

    def stop(self) -> None:
        """End the wait of all changes."""
        self._waiters.stop()

    def state_changed(self) -> None:
        """Apply the changes that wait, if the cluster state now allows it."""
        self._waiters.check_soon()

    def admits_all(self) -> bool:
        """Note that a non-member has sent a change. Return True if no change has to wait."""
        return self._delays_nothing() and not any(is_watching() for is_watching in self._watches)

    def is_delaying(self, key: bytes) -> bool:
        """Return True if a change of a key waits."""
        return key in self._delayed_keys

    def admit(
        self, message: ReplicateData, now_ms: int, apply: Callable[[int], ReplicateResponse]
    ) -> ReplicateResponse | Deferred[ReplicateResponse]:
        """Call ``apply`` with the time, now or later, and return its response. That is RETRY_LATER if the record takes too long."""
        self._applying(message.store or "default", slot_of(message.key))
        if self._delays_nothing() or (message.key not in self._delayed_keys and self._holds(message)):
            return apply(now_ms)
        delayed = _Delayed(apply, Deferred())
        self._delayed.append(delayed)
        self._delayed_keys.add(message.key)
        if not self._waiters.waiting:
            self._waiters.wait(self._is_open, self._release, NON_MEMBER_WAIT_SECONDS)
        return delayed.response

    def _delays_nothing(self) -> bool:
        self.has_admitted = True
        return not self._delayed and self._is_open()

    def _holds(self, message: ReplicateData) -> bool:
        name = message.store or "default"
        return self._ring.view.of(name).holds(slot_of(message.key), self._state().replicas_of(name))

    def _is_open(self) -> bool:
        state, own_id = self._state(), self._ring.view.own_id
        if state is self._open_in:
            return True
        if state.in_ring(own_id) and len(state.ring) <= state.longest_list():
            self._open_in = state
        elif not self._boot or (own_id in state.members and state.members[own_id].boot == self._boot):
            # Earlier states are those of the log's replay.
            if not self.has_changes:
                self.has_changes = True
                self._clock.callLater(0, self.report_due)
            if may_take_any_slot(state, own_id):
                self._open_in = state
        return state is self._open_in

    def _release(self) -> None:
        delayed, now_ms, is_open = self._delayed, int(self._wall() * 1000), self._is_open()
        self._delayed, self._delayed_keys = [], set()
        # A change that raises fails only its own request.
        responses = [maybeDeferred(each.apply if is_open else lambda _: RETRY_LATER, now_ms) for each in delayed]
        self._dispatch()
        for each, response in zip(delayed, responses, strict=True):
            response.chainDeferred(each.response)
