"""Keeps the transactions of a node that was cut off from being merged with those of the majority (consistency.md, rule 21).

Such a node serves the slots of the nodes that it suspects. Its writes there to keys that are not independent are *minority writes*.
They are discarded as stale writes, but only by members that know of its failover, and a partition can heal before there is one.

So from its first minority write, a node exchanges no data with a member until a PartitionResponse shows one of these:

- The member is cut off too. It gets the changes, and then has minority writes itself.
- The member has applied the node's failover. If it has had a majority all along, the node proposes that failover.
- A majority of the voters were cut off, stalled or restarted in that time. No side can claim to be the majority, so all are merged.

Without minority writes, it only waits until its ring is as new as that of a member that it has suspected. If it was replaced, its
clients would otherwise see the successor's changes among its own unreplicated ones.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.changes.dispatcher import Sink
from hypercache.errors import HyperCacheError
from hypercache.levels import ASYNC
from hypercache.listeners import Listeners
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.releases import COPY_HISTORIES_LEVEL
from hypercache.replication.sync._screening import IndependentKeys, merges_all_writes
from hypercache.replication.sync.handlers import SyncHandler
from hypercache.serving import Event
from hypercache.serving.reasons import CUT_OFF
from hypercache.slots import slot_of
from hypercache.wire.messages import PartitionRequest, PartitionResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.outbox import Change
    from hypercache.cluster_state.state import ControlState
    from hypercache.errors import RequestError
    from hypercache.net.peers.factory import PeerContext
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.service import Replication
    from hypercache.ring import View
    from hypercache.serving import Serving
    from hypercache.store import Store
    from hypercache.wire import Message

_log = Logger()
_FEATURE_LEVEL: Final = 5
_CHECK_SECONDS: Final = 0.05


class PartitionFence(Sink):
    """Finds this node's minority writes, and withholds its changes until their fate is known.

    ``check_stall`` reports a stall to ``serving`` if one has just ended. ``silence`` is the least number of seconds for which a
    member is silent before this node suspects it.

    Attributes:
        report_due: notified when `must_fail_over` becomes true.
    """

    def __init__(
        self,
        serving: Serving,
        ring: RingView,
        replication: Replication,
        state: Callable[[], ControlState],
        *,
        clock: IReactorTime,
        check_stall: Callable[[], None],
        silence: float,
    ) -> None:
        self.report_due: Listeners[[]] = Listeners()
        self._serving = serving
        self._ring = ring
        self._replication = replication
        self._replicator = replication.replicator
        self._state = state
        self._clock = clock
        self._check_stall = check_stall
        self._silence = silence
        self._started_at: float = clock.seconds()
        self._cut_off_at = self._started_at  # when the partition of the first minority write began
        self._has_writes = False
        self._has_lost = False  # whether a member has had a majority since then
        self._has_failed_over = False
        self._suspected: frozenset[int] = frozenset()  # the members that it has suspected, until its ring is known to be current
        self._interrupted: set[int] = set()  # the members that have not had a majority all along
        self._released: set[int] = set()  # the members with which it exchanges data again
        self._requests: dict[int, int] = {}  # by member, the number of the request in flight
        self._periodic = PeriodicTask(self._check, clock)  # runs from a partition until nothing is withheld
        ring.changed.subscribe(self._ring_changed)
        serving.changed.subscribe(self._on_event)

    def handler(self) -> SyncHandler:
        """Return the handler of PartitionRequest."""
        return SyncHandler(PartitionRequest, self._respond)

    def stop(self) -> None:
        """Stop sending requests."""
        self._periodic.stop()

    def has_minority_writes(self) -> bool:
        """Return True if this node has minority writes, and the members would still merge them."""
        return self._has_writes and self._ring.is_in_sync and not self._has_failed_over

    def must_fail_over(self) -> bool:
        """Return True if this node must be marked down, so that its minority writes are discarded."""
        return self._has_lost and self.has_minority_writes()

    def withholds(self, node_id: int) -> bool:
        """Return True if this node must exchange no data with a member."""
        return (self._has_writes or node_id in self._suspected) and node_id not in self._released

    # Finding minority writes

    def _on_event(self, event: Event) -> None:
        if event is Event.CUT_OFF:
            self._on_cut_off()
        elif event is Event.RECONNECTED:
            self._requests.clear()
            # A suspended script reports its writes when it ends.
            self._replicator.progress.wait(lambda: not self._replication.changes.script_suspended(), self._stop_watching)
            if self._periodic.running:
                self._check()

    def _on_cut_off(self) -> None:
        if not self._has_writes:
            # The stall that has silenced the others may have ended a moment ago.
            self._cut_off_at, self._interrupted = self._clock.seconds() - self._silence, set()
        self._has_lost = self._has_failed_over = False
        self._released.clear()
        self._requests.clear()
        self._replication.withholding_changed()
        has_level = _FEATURE_LEVEL <= self._state().feature_level < COPY_HISTORIES_LEVEL
        if self._serving.serves_alone and self._ring.needs_majority and has_level:
            self._replication.changes.add(self, received=False)
            self._periodic.start(_CHECK_SECONDS, now=False)

    def _stop_watching(self) -> None:
        if not self._serving.is_set(CUT_OFF):
            self._replication.changes.remove(self)

    def _ring_changed(self, old: View, new: View) -> None:
        # A node with the only copy can be back before any member has responded.
        self._has_failed_over |= self._has_lost and not self._ring.is_in_sync
        if self._periodic.running:
            self._set_suspected(self._suspected)

    def _set_suspected(self, former: frozenset[int]) -> None:
        """Withhold from the present suspects and some former ones. A node that is not in sync has no successor to wait for."""
        self._suspected = (self._ring.suspects | former).intersection(
            self._ring.committed.other_nodes() if self._ring.is_in_sync else ()
        )
        self._replication.withholding_changed()

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Look for a minority write (`Sink`). The replicator sends these changes only at the end of the iteration."""
        if self._has_writes or store.level != ASYNC or merges_all_writes(store):
            return
        independent = IndependentKeys(store)
        slots = [slot_of(key) for key in (*whole, *deadlines) if key not in independent]
        # A slot becomes this node's own only when the failover of its old primary has ended.
        for view in (self._ring.committed, *self._replication.failover.pending_views().values()):
            primaries = view.of(store.name).primaries_by(self._replicator.replicas_of(store))
            if any(primaries[slot] != self._ring.own_id for slot in slots):
                self._note_writes()

    def _note_writes(self) -> None:
        if not self._has_writes:
            self._has_writes = True
            # The requests in flight do not announce them.
            self._requests.clear()
            self._periodic.start(_CHECK_SECONDS, now=False)
            self._replication.withholding_changed()

    # Deciding on them

    def _check(self) -> None:
        is_cut_off, voters = self._serving.is_set(CUT_OFF), set(self._state().voters)
        had_no_majority = not self._has_lost and 2 * len(voters & {self._ring.own_id, *self._interrupted}) > len(voters)
        # A node that is in sync again has replaced its stale writes.
        are_settled = self._has_writes and self._ring.is_in_sync and (self._has_failed_over or had_no_majority)
        if not is_cut_off and (are_settled or not (self._has_writes or self._suspected)):
            self._has_writes, self._suspected = False, frozenset()
            self._periodic.stop()
            self._replication.withholding_changed()
        must_wait = self.has_minority_writes() and not is_cut_off
        self._serving.record(Event.MINORITY_WRITES_FOUND if must_wait else Event.MINORITY_WRITES_SETTLED, self._clock.seconds())
        if not self.must_fail_over():
            self._send_requests()

    def _send_requests(self) -> None:
        request = PartitionRequest(int((self._clock.seconds() - self._cut_off_at) * 1000), self._has_writes)
        for node_id, peer in self._replicator.peers.items():
            if peer.link is not None and peer.is_withheld and node_id not in self._requests:
                with suppress(HyperCacheError):
                    self._requests[node_id] = peer.link.ask(request, partial(self._on_response, node_id))

    def _on_response(self, node_id: int, number: int, response: Message | RequestError) -> None:
        if self._requests.get(node_id) != number:
            return
        del self._requests[node_id]
        if not isinstance(response, PartitionResponse):
            return
        is_cut_off, version = self._serving.is_set(CUT_OFF), self._ring.committed.version
        if self._has_writes:
            # A member on this side of the partition may not have noticed it yet.
            self._decide(node_id, response, is_current=response.ring_version == version and not is_cut_off)
        elif response.ring_version <= version:
            self._set_suspected(self._suspected - {node_id} if is_cut_off else frozenset())

    def _decide(self, node_id: int, response: PartitionResponse, *, is_current: bool) -> None:
        if not response.had_majority:
            self._interrupted.add(node_id)
        elif is_current and not (self._has_lost or self._has_failed_over):
            _log.warn("the majority kept serving while this node was cut off, so its writes to keys with a hash tag are discarded")
            self._has_lost = True
            self.report_due()
        knows_failover = is_current and not self._ring.is_in_sync
        self._has_failed_over |= knows_failover
        # A member that is not in sync would pass them on as soon as it has reconnected.
        if knows_failover or (response.is_cut_off and node_id in self._ring.committed.live):
            self._released.add(node_id)
            self._replication.withholding_changed()

    def _respond(self, context: PeerContext, request: PartitionRequest) -> PartitionResponse:
        self._check_stall()
        is_cut_off = self._serving.is_set(CUT_OFF)
        if is_cut_off and request.has_writes:
            self._note_writes()
        interrupted_at = max(self._started_at, self._serving.last(Event.RECONNECTED, Event.STALLED))
        had_majority = not is_cut_off and interrupted_at < self._clock.seconds() - request.age_ms / 1000
        return PartitionResponse(self._ring.committed.version, is_cut_off, had_majority)
