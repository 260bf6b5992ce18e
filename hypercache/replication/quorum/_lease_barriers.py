"""Ends a takeover's wait for earlier leases as soon as the leader knows that none is valid (docs/internals/failover.md).

Each node sends the leader a LeaseBarrier for each ring version and term. Without a response, a takeover waits for a whole lease.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred, maybeDeferred
from zope.interface import implementer

from hypercache.errors import HyperCacheError
from hypercache.interfaces import IMessageHandler
from hypercache.replication.quorum.lease_service import Log
from hypercache.replication.quorum.model.leases import Holder, Ledger
from hypercache.wire import ErrorCode, Message
from hypercache.wire.messages import BarrierPassed, GenericError, LeaseBarrier

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.quorum.manager import QuorumStores

_TIMER_SLACK_SECONDS: Final = 0.001


class Group(Log, Protocol):
    """The part of `hypercache.cluster.control.control_plane.ControlPlane` that the barriers use."""

    @property
    def term(self) -> int:
        """This node's current term."""

    @property
    def electorate(self) -> tuple[int, ...]:
        """The voters that have elected the current leader; empty if that is not certain."""

    def quiet_seconds(self) -> float:
        """Return for how long this node has not supported a leader of an earlier term."""


@implementer(IMessageHandler)
class LeaseBarriers:
    """Sends this node's barriers and, while it leads, responds to those of all nodes."""

    message_type = LeaseBarrier.TYPE
    requires_auth = True

    def __init__(
        self, stores: QuorumStores, boot: int, group: Group, *, link_to: Callable[[int], PeerLink | None], clock: IReactorTime
    ) -> None:
        self._stores = stores
        self._boot = boot
        self._group = group
        self._link_to = link_to
        self._clock = clock
        self._requested = (0, 0)  # the ring version and term of the last barrier, unless it has failed
        self._term, self._ledger = 0, Ledger(clock.seconds())
        self._waiting: dict[int, tuple[int, Deferred[Message]]] = {}  # by node, its latest ring version and the response
        self._timer: IDelayedCall | None = None

    # Every node

    def request_if_due(self) -> None:
        """Send a barrier if the ring version or the term has changed."""
        stores, group = self._stores, self._group
        wanted = stores.version, group.term
        if wanted == self._requested or not stores.registered:
            return
        barrier = LeaseBarrier(*wanted, int(group.quiet_seconds() * 1000))
        response: Deferred[Any]
        if group.leads:
            response = maybeDeferred(self._respond, (stores.own_id, self._boot), barrier)
        elif (link := self._link_to(group.leader)) is not None:
            response = link.request(barrier)
        else:
            return
        self._requested = wanted
        response.addErrback(lambda failure: failure.trap(HyperCacheError)).addCallback(partial(self._on_response, wanted))

    def _on_response(self, requested: tuple[int, int], response: object) -> None:
        if isinstance(response, BarrierPassed):
            self._stores.end_lease_wait(requested[0])
        elif requested == self._requested:
            self._requested = (0, 0)

    # The leader

    def granted(self, holder: Holder, seconds: float) -> None:
        """Record a lease that this node has granted. The holder limits it to its own duration."""
        seconds = min(seconds, self._stores.lease_durations.by_holder.get(holder, seconds))
        self._current_ledger().granted(holder, seconds, self._clock.seconds())

    def handle(self, context: PeerContext, message: LeaseBarrier) -> Message | Deferred[Message]:
        """Handle a member's barrier."""
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members have leases")
        return self._respond((context.node_id, context.link.boot), message)

    def _respond(self, holder: Holder, barrier: LeaseBarrier) -> Message | Deferred[Message]:
        group, node_id = self._group, holder[0]
        # A leader that has the version is not older than its entry. Later leaders grant leases only to nodes that have applied it.
        if not group.leads or barrier.term != group.term or barrier.view > self._stores.version:
            return GenericError(ErrorCode.NOT_LEADER, 0, "this node does not lead that term, or lacks that ring version")
        ledger = self._current_ledger()
        ledger.applied(holder, barrier.view)
        ledger.contact_ended(node_id, self._clock.seconds() - barrier.quiet_ms / 1000, group.electorate)
        self._cancel(node_id)
        response: Deferred[Message] = Deferred()
        self._waiting[node_id] = barrier.view, response
        self._check_after(0.0)
        return response

    def _current_ledger(self) -> Ledger:
        if self._term != self._group.term:
            self._term, self._ledger = self._group.term, Ledger(self._clock.seconds())
            for node_id in list(self._waiting):
                self._cancel(node_id)
        return self._ledger

    def _cancel(self, node_id: int) -> None:
        if node_id in self._waiting:
            self._waiting.pop(node_id)[1].callback(GenericError(ErrorCode.STALE_RING, 0, "the barrier is outdated"))

    def _check_after(self, seconds: float) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = self._clock.callLater(seconds, self._check)

    def _check(self) -> None:
        now, durations = self._clock.seconds(), self._stores.lease_durations.by_holder
        ends = {view: self._ledger.end_of_leases(view, durations) for view in {view for view, _ in self._waiting.values()}}
        if later := [end for end in ends.values() if end > now]:
            self._check_after(min(later) - now + _TIMER_SLACK_SECONDS)
        passed = [node_id for node_id, (view, _) in self._waiting.items() if ends[view] <= now]
        for _, response in [self._waiting.pop(node_id) for node_id in passed]:
            response.callback(BarrierPassed())
