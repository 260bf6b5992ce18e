"""Node leases: holders renew them early, and the leader grants them after a ReadIndex round (consistency.md, rule 4)."""

from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.cluster_state.apply import may_change_ring
from hypercache.cluster_state.commands import decode_command
from hypercache.cluster_state.entries import EntryKind, split_entry
from hypercache.errors import HyperCacheError, MalformedMessageError
from hypercache.limits import REQUEST_TIMEOUT_SECONDS
from hypercache.listeners import Listeners
from hypercache.raft import EntryType
from hypercache.raft.sessions import proposal_of
from hypercache.replication.quorum.model.leases import Grants
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import LeaseRequest, LeaseResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.raft.log import RaftLog
    from hypercache.replication.quorum.manager import QuorumStores
    from hypercache.replication.quorum.model.leases import Holder, LeaseRound

_log = Logger()
_RENEW_FRACTION: Final = 0.6
"""A lease is renewed when at most this fraction of it remains."""

_IDLE_RENEW_FRACTION: Final = 0.25
"""The same for an idle node, on which a lapse delays no command."""

_RETRY_FRACTION: Final = 0.25
"""An unanswered request is repeated after this fraction of the lease duration."""


class Log(Protocol):
    """The part of `hypercache.cluster.control.control_plane.ControlPlane` that leases use."""

    @property
    def leads(self) -> bool:
        """Whether this node believes that it is the leader."""
        ...

    @property
    def leader(self) -> int:
        """The leader known to this node; 0 for none."""
        ...

    @property
    def state(self) -> ControlState:
        """The cluster state that this node has applied."""
        ...

    @property
    def applied(self) -> int:
        """Index of the last applied entry."""
        ...

    @property
    def last_control_index(self) -> int:
        """Index of the last control plane entry in this node's log, committed or not."""
        ...

    def read(self, *, needs_majority: bool = False) -> Deferred[None]:
        """Wait until the applied state may be read: a ReadIndex round started after this call has confirmed the leader."""
        ...


class LeaseService:
    """Grants leases on the leader."""

    def __init__(self, log: Log, *, seconds: float, clock: IReactorTime) -> None:
        self._log = log
        self._clock = clock
        self.granted: Listeners[[Holder, float]] = Listeners()  # called with each lease's holder and seconds
        self._grants = Grants(seconds)
        self._responses: dict[int, Deferred[LeaseResponse]] = {}
        self._number = 0
        self._scheduled = False

    def request(self, node_id: int, boot: int, applied: int) -> LeaseResponse | Deferred[LeaseResponse]:
        """Handle a lease request.

        Args:
            node_id: the requesting node.
            boot: its boot number.
            applied: the index of its last applied entry.
        """
        if not self._log.leads:
            return _refused(ErrorCode.NOT_LEADER, self._log.state)
        self._number += 1
        if not self._grants.ask(node_id, boot, applied, self._number):
            return _refused(ErrorCode.RATE_LIMITED, self._log.state)
        response = self._responses[self._number] = Deferred()
        if not self._scheduled:
            self._scheduled = True
            self._clock.callLater(0, self._begin)
        return response

    def _begin(self) -> None:
        self._scheduled = False
        begun = self._grants.begin_round()
        if begun is not None:
            # A later leader counts the end of these leases from the last contact with a majority.
            self._log.read(needs_majority=True).addCallbacks(self._confirmed, self._failed, (begun,), {}, (begun,), {})

    def _confirmed(self, _: None, confirmed: LeaseRound) -> None:
        log = self._log
        if not log.leads:
            self._refuse(confirmed)
            return
        state = log.state
        boots = {node_id: member.boot for node_id, member in state.members.items()}
        for grant in self._grants.grant(confirmed, log.last_control_index, boots):
            if grant.seconds:
                self.granted((grant.node_id, boots[grant.node_id]), grant.seconds)
                response = LeaseResponse(Status.SUCCESS, 0, int(grant.seconds * 1000), state.ring_version)
            else:
                response = LeaseResponse(Status.RETRY_LATER, ErrorCode.STALE_RING & 0xFF, 0, state.ring_version)
            self._responses.pop(grant.exchange).callback(response)

    def _failed(self, failure: Failure, begun: LeaseRound) -> None:
        failure.trap(HyperCacheError)
        self._refuse(begun)

    def _refuse(self, begun: LeaseRound) -> None:
        for _, _, _, exchange in begun.requests:
            self._responses.pop(exchange).callback(_refused(ErrorCode.NOT_LEADER, self._log.state))


class LeaseRenewer:
    """Renews this node's lease before it ends.

    Args:
        boot: this node's boot number.
        service: handles the request if this node is the leader.
        link_to: returns the link to a member, or None while it is unreachable.
    """

    def __init__(
        self,
        stores: QuorumStores,
        boot: int,
        log: Log,
        service: LeaseService,
        *,
        link_to: Callable[[int], PeerLink | None],
        seconds: float,
        is_idle: Callable[[], bool] = bool,
    ) -> None:
        self._is_idle = is_idle
        self._stores = stores
        self._boot = boot
        self._log = log
        self._service = service
        self._link_to = link_to
        self._seconds = seconds
        self._requested_at = 0.0
        self._requested_from = 0
        self._in_flight = False

    def renew_if_due(self) -> None:
        """Request a renewal if one is due."""
        stores = self._stores
        now = stores.seconds()
        fraction = _IDLE_RENEW_FRACTION if self._is_idle() else _RENEW_FRACTION
        if stores.lease.until - now > self._seconds * fraction or not stores.registered:
            return
        leader = self._log.leader
        is_pending = self._in_flight and leader == self._requested_from
        if not leader or (is_pending and now - self._requested_at < self._seconds * _RETRY_FRACTION):
            return
        self._requested_at, self._requested_from, self._in_flight = now, leader, True

        def on_response(response: Any) -> None:
            if now == self._requested_at:
                self._in_flight = False
            if isinstance(response, LeaseResponse) and response.status == Status.SUCCESS:
                stores.lease.granted(now, response.lease_ms / 1000)

        applied = self._log.applied
        if leader == stores.own_id:
            result = self._service.request(stores.own_id, self._boot, applied)
            if isinstance(result, Deferred):
                result.addCallback(on_response)
            else:
                on_response(result)
            return
        link = self._link_to(leader)
        if link is None:
            self._in_flight = False
            return
        try:
            link.ask(
                LeaseRequest(stores.own_id, self._boot, applied),
                lambda number, response: on_response(response),
                timeout=REQUEST_TIMEOUT_SECONDS,
            )
        except HyperCacheError as error:
            _log.warn("cannot request a lease: {reason}", reason=error)


def last_control_index(log: RaftLog, applied: int, known: int) -> int:
    """Return the index of the last control plane entry in a log. Unapplied ones count only if they may change a view.

    Args:
        log: the log.
        applied: the index of the last applied entry.
        known: the index of the last applied control plane entry.
    """
    last = log.last_index
    first = max(applied + 1, log.first_index)
    for back, entry in enumerate(reversed(log.entries(first, last))):
        if entry.type == EntryType.DATA and _is_control(entry.data):
            return last - back
    # The entries covered by a snapshot were not inspected.
    return max(known, log.snapshot.index)


def _is_control(data: bytes) -> bool:
    try:
        _, _, kind, command = split_entry(proposal_of(data).data)
        # Others must not end all leases while they wait for the disks of the voters.
        return kind == EntryKind.CONTROL and may_change_ring(decode_command(command))
    except MalformedMessageError:
        # No node applies this entry. Counting it as a control entry costs at most a refused lease.
        return True


def _refused(code: ErrorCode, state: ControlState) -> LeaseResponse:
    return LeaseResponse(Status.ERROR, code & 0xFF, 0, state.ring_version)
