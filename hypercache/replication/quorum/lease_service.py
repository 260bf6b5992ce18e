"""Leases of nodes: asked for in time, and granted by the leader behind a round of reads (consistency.md, rule 4)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.cluster_state.entries import EntryKind, split_entry
from hypercache.errors import HyperCacheError, MalformedMessageError
from hypercache.limits import REQUEST_TIMEOUT_SECONDS
from hypercache.raft import EntryType
from hypercache.raft.sessions import proposal_of
from hypercache.replication.quorum.model.leases import Grants
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import LeaseRequest, LeaseResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.raft.log import RaftLog
    from hypercache.replication.quorum.manager import QuorumStores
    from hypercache.replication.quorum.model.leases import LeaseRound

_log = Logger()
_AHEAD_SHARE: Final = 0.6
"""A lease is renewed when so much of it, or less, is left."""

_ASKED_SHARE: Final = 0.25
"""An answer is waited for so much of a lease before another request is made."""


class Log(Protocol):
    """What leases need of the log; `hypercache.cluster.control_plane.ControlPlane` has it."""

    @property
    def leads(self) -> bool:
        """Whether this node leads, as far as it knows."""
        ...

    @property
    def leader(self) -> int:
        """Who leads, as far as this node knows; 0 for nobody."""
        ...

    @property
    def state(self) -> ControlState:
        """What is agreed on, as far as this node has applied it."""
        ...

    @property
    def applied(self) -> int:
        """The last entry that this node has applied."""
        ...

    @property
    def last_control_index(self) -> int:
        """The last entry of the control plane in this node's log, committed or not."""
        ...

    def read(self) -> Deferred[None]:
        """Wait until what was applied may be read: a round of reads that begins later has confirmed the leader."""
        ...


class LeaseService:
    """The leader's side."""

    def __init__(self, log: Log, *, seconds: float, clock: Any) -> None:
        self._log = log
        self._clock = clock
        self._grants = Grants(seconds)
        self._answers: dict[int, Deferred[LeaseResponse]] = {}
        self._number = 0
        self._scheduled = False

    def request(self, node_id: int, boot: int, applied: int) -> LeaseResponse | Deferred[LeaseResponse]:
        """Answer a request.

        Args:
            node_id: who asks.
            boot: its start.
            applied: the last entry that it has applied.
        """
        if not self._log.leads:
            return _refused(ErrorCode.NOT_LEADER, self._log.state)
        self._number += 1
        if not self._grants.ask(node_id, boot, applied, self._number):
            return _refused(ErrorCode.RATE_LIMITED, self._log.state)
        answer = self._answers[self._number] = Deferred()
        if not self._scheduled:
            self._scheduled = True
            self._clock.callLater(0, self._begin)
        return answer

    def _begin(self) -> None:
        self._scheduled = False
        begun = self._grants.begin_round()
        if begun is not None:
            self._log.read().addCallbacks(self._confirmed, self._failed, (begun,), {}, (begun,), {})

    def _confirmed(self, _: None, confirmed: LeaseRound) -> None:
        log = self._log
        if not log.leads:
            self._refuse(confirmed)
            return
        state = log.state
        boots = {node_id: member.boot for node_id, member in state.members.items()}
        for grant in self._grants.grant(confirmed, log.last_control_index, boots):
            if grant.seconds:
                answer = LeaseResponse(Status.SUCCESS, 0, int(grant.seconds * 1000), state.ring_version)
            else:
                answer = LeaseResponse(Status.RETRY_LATER, ErrorCode.STALE_RING & 0xFF, 0, state.ring_version)
            self._answers.pop(grant.exchange).callback(answer)

    def _failed(self, failure: Failure, begun: LeaseRound) -> None:
        failure.trap(HyperCacheError)
        self._refuse(begun)

    def _refuse(self, begun: LeaseRound) -> None:
        for _, _, _, exchange in begun.requests:
            self._answers.pop(exchange).callback(_refused(ErrorCode.NOT_LEADER, self._log.state))


class LeaseRenewer:
    """The holder's side: asks again before its lease ends.

    Args:
        boot: this start of the node.
        desk: answers, where this node leads itself.
        link_to: returns the link to a member; None while it cannot be reached.
    """

    def __init__(
        self,
        stores: QuorumStores,
        boot: int,
        log: Log,
        desk: LeaseService,
        *,
        link_to: Callable[[int], PeerLink | None],
        seconds: float,
    ) -> None:
        self._stores = stores
        self._boot = boot
        self._log = log
        self._desk = desk
        self._link_to = link_to
        self._seconds = seconds
        self._asked = 0.0
        self._waits = False

    def look(self) -> None:
        """Ask, where it is time to."""
        stores = self._stores
        now = stores.seconds()
        if stores.lease.until - now > self._seconds * _AHEAD_SHARE or not stores.registered:
            return
        if self._waits and now - self._asked < self._seconds * _ASKED_SHARE:
            return
        leader = self._log.leader
        if not leader:
            return
        self._asked, self._waits = now, True

        def answered(answer: Any) -> None:
            if now == self._asked:
                self._waits = False
            if isinstance(answer, LeaseResponse) and answer.status == Status.SUCCESS:
                stores.lease.granted(now, answer.lease_ms / 1000)

        applied = self._log.applied
        if leader == stores.own_id:
            given = self._desk.request(stores.own_id, self._boot, applied)
            if isinstance(given, Deferred):
                given.addCallback(answered)
            else:
                answered(given)
            return
        link = self._link_to(leader)
        if link is None:
            self._waits = False
            return
        try:
            link.ask(
                LeaseRequest(stores.own_id, self._boot, applied),
                lambda number, answer: answered(answer),
                timeout=REQUEST_TIMEOUT_SECONDS,
            )
        except HyperCacheError as error:
            _log.warn("no lease can be asked for: {reason}", reason=error)


def last_control_index(log: RaftLog, applied: int, known: int) -> int:
    """Return the last entry of the control plane in a log, committed or not.

    Args:
        log: the log.
        applied: the last entry that was applied.
        known: the last one of the control plane among those.
    """
    last = log.last_index
    first = max(applied + 1, log.first_index)
    for back, entry in enumerate(reversed(log.entries(first, last))):
        if entry.type == EntryType.DATA and _is_control(entry.data):
            return last - back
    # What a snapshot holds was not counted.
    return max(known, log.snapshot.index)


def _is_control(data: bytes) -> bool:
    try:
        return split_entry(proposal_of(data).data)[2] == EntryKind.CONTROL
    except MalformedMessageError:
        # Nobody applies it; to take it for one costs a refusal.
        return True


def _refused(code: ErrorCode, state: ControlState) -> LeaseResponse:
    return LeaseResponse(Status.ERROR, code & 0xFF, 0, state.ring_version)
