"""The cluster barrier: waits until every live node and proxy acts on a change that this member has made.

A round sends one Barrier request over each link. Links deliver in order, so a response proves that the peer has handled this
member's earlier messages, such as its subscriptions. The request may also name a cluster state that the peer must reach first.

A barrier never fails. It stops waiting for a member when its link is lost or silent for as long as the failure detector tolerates,
and later rounds skip that member until it sends a message.

A command that has already run locally holds the output of its connection, so a message cannot overtake the confirmation of its
subscription. Further subscriptions on that connection take effect at once, and other commands wait. A command that changes no
subscription needs no barrier. After a stall, a barrier begins only when the node has rejoined.

For a flush, a proxy with a near cache responds only after a barrier of its own, which collects the invalidations from all nodes.
"""

from functools import partial
from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.cluster.clients._limits import BARRIER_CHECK_SECONDS, BARRIER_MAX_SECONDS
from hypercache.core.handlers import ImmediateFastPath
from hypercache.limits import SUSPICION_PAUSE_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.peers.function_handler import FunctionHandler
from hypercache.wire import NodeType
from hypercache.wire.messages import Barrier, BarrierPassed, ImportBarrier

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.clients._deliveries import Deliveries
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink

    CatchUp = Callable[[Barrier, Callable[[], None]], None]

_log = Logger()


def serves_clients(link: PeerLink) -> bool:
    """Return whether a link leads to a cache node or a proxy."""
    return link.greeting is not None and link.greeting.node_type != NodeType.STORAGE


class _Round(msgspec.Struct, eq=False):
    """The callers that share one request to each member."""

    request: Barrier | ImportBarrier
    callbacks: list[Callable[[], None]]
    deadline: float
    pending: dict[int, PeerLink]  # the members that have not responded, each with the link that carries the request


def _demands_state(request: Barrier) -> bool:
    """Return whether a request demands more than that the earlier messages are handled."""
    return bool(request.index or request.version or request.near_caches)


class _BarrierHandler(FunctionHandler, ImmediateFastPath):
    """Handles Barrier requests."""

    def __init__(self, barrier: ClusterBarrier) -> None:
        super().__init__(Barrier.TYPE, barrier._respond, requires_auth=True)
        self._barrier = barrier

    def handle_at_once(self, link: PeerLink, message: Barrier) -> object:
        """Respond, unless this member may have to wait first."""
        deliveries = self._barrier.deliveries
        if _demands_state(message) or (deliveries is not None and not deliveries.pass_on()):
            return NotImplemented
        return BarrierPassed()


class ClusterBarrier:
    """Runs this member's barriers, and responds to those of other members (`hypercache.resp.contracts.Barrier`).

    ``heartbeat`` is the heartbeat interval in seconds. Callers of one reactor iteration share a round.
    """

    def __init__(self, clock: IReactorTime, heartbeat: float, catch_up: CatchUp = lambda _, done: done()) -> None:
        self.before_round: Listeners[[]] = Listeners()  # sends the messages that the round must cover
        self.deliveries: Deliveries | None = None  # the notifications for clients, which a response follows
        # Takes another member's request, and calls the callback once this member has done what it demands.
        self._catch_up = catch_up
        self._clock = clock
        # A live member sends a message at least every 2 heartbeat intervals.
        self._silence_max = SUSPICION_PAUSE_SECONDS + 2 * heartbeat
        self._links: dict[int, PeerLink] = {}
        self._queued: dict[Barrier | ImportBarrier, list[Callable[[], None]]] = {}
        self._rounds: dict[_Round, None] = {}
        self._suspects: dict[int, float] = {}  # the time of the last message from each suspected member
        self._checking = False
        self._is_held: Callable[[], bool] = bool

    @property
    def has_peers(self) -> bool:
        """Whether there is any member to wait for."""
        return bool(self._links) or self._is_held()

    def is_held(self) -> bool:
        """Return whether this member may have lost its links unnoticed."""
        return self._is_held()

    def hold_while(self, is_held: Callable[[], bool], changed: Listeners[...]) -> None:
        """Neither start nor end a round while this member may have lost its links unnoticed. ``changed`` reports when that ends."""
        self._is_held = is_held
        changed.subscribe(lambda *_: self._queued and self._clock.callLater(0, self._start_rounds))

    def wait(self, done: Callable[[], None], *, index: int = 0, version: int = 0, near_caches: bool = False) -> None:
        """Call ``done`` later, once the live members have handled all messages sent so far.

        Cache nodes also apply the log up to ``index``, and all members wait for the cluster state ``version``. With
        ``near_caches``, proxies first receive the invalidations that any node has sent them.
        """
        self._queue(Barrier(index, version, near_caches), done)

    def wait_for_importers(self, done: Callable[[], None]) -> None:
        """Like `wait`. The members also wait for the last commands of the importers that they have disconnected."""
        self._queue(ImportBarrier(), done)

    def _queue(self, request: Barrier | ImportBarrier, done: Callable[[], None]) -> None:
        if not self._queued:
            self._clock.callLater(0, self._start_rounds)
        self._queued.setdefault(request, []).append(done)

    def handler(self) -> FunctionHandler:
        """Return the handler for Barrier requests."""
        return _BarrierHandler(self)

    def _respond(self, context: PeerContext, request: Barrier) -> BarrierPassed | Deferred[BarrierPassed]:
        deliveries, demands_state = self.deliveries, _demands_state(request)
        if not context.member or (not demands_state and (deliveries is None or deliveries.pass_on())):
            return BarrierPassed()
        response: Deferred[BarrierPassed] = Deferred()
        respond = partial(response.callback, BarrierPassed())

        def caught_up() -> None:
            if deliveries is None:
                respond()
            elif demands_state:
                # Applying the log may have caused notifications for other members.
                deliveries.pass_on()
                deliveries.after_delivery(None, respond)
            else:
                deliveries.after_redirects(respond)

        if demands_state:
            self._catch_up(request, caught_up)
        else:
            caught_up()
        return response

    # Links

    def link_up(self, link: PeerLink) -> None:
        """Include a member in later rounds."""
        if serves_clients(link):
            self._links[link.node_id] = link

    def link_down(self, link: PeerLink) -> None:
        """Exclude a member from later rounds. Its pending requests fail when the link closes."""
        self._links.pop(link.node_id, None)
        self._suspects.pop(link.node_id, None)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Repeat the pending requests on the new link, over which this member has sent its subscriptions again."""
        self.link_down(old)
        self.link_up(new)
        for round_ in list(self._rounds):
            if new.node_id in round_.pending:
                round_.pending[new.node_id] = new
                self._request(round_, new)

    # Rounds

    def _start_rounds(self) -> None:
        if not self._queued or self._is_held():
            return
        queued, self._queued = self._queued, {}
        self.before_round()
        links = {node_id: link for node_id, link in self._links.items() if self._suspects.get(node_id) != link.last_received}
        for request, callbacks in queued.items():
            round_ = _Round(request, callbacks, self._clock.seconds() + BARRIER_MAX_SECONDS, dict(links))
            self._rounds[round_] = None
            for link in links.values():
                self._request(round_, link)
            self._finish_if_complete(round_)
        if self._rounds and not self._checking:
            self._checking = True
            self._clock.callLater(BARRIER_CHECK_SECONDS, self._check, set())

    def _request(self, round_: _Round, link: PeerLink) -> None:
        responded = partial(self._responded, round_, link)
        is_sent = False
        if link.conn is not None:
            is_sent = link.conn.gather(round_.request, responded, BARRIER_MAX_SECONDS)
            # This also writes the subscriptions that were gathered, which the request must not overtake.
            link.conn.flush()
        if not is_sent:
            link.request(round_.request, timeout=BARRIER_MAX_SECONDS).addBoth(responded)

    def _responded(self, round_: _Round, link: PeerLink, *_: object) -> None:
        """Stop waiting for a member that has responded, or whose request has failed."""
        if round_.pending.get(link.node_id) is link:
            del round_.pending[link.node_id]
            self._finish_if_complete(round_)

    def _check(self, silent_before: set[int]) -> None:
        """Stop waiting for silent members, and end the rounds that have reached their deadline.

        A member must be silent in two checks in a row. After a stall of this process every link looks silent until it is read.
        """
        now = self._clock.seconds()
        silent = {node_id for node_id, link in self._links.items() if link.silence(now) > self._silence_max}
        suspects = silent & silent_before
        self._suspects.update({node_id: self._links[node_id].last_received for node_id in suspects})
        for round_ in list(self._rounds):
            for node_id in list(round_.pending):
                if node_id in suspects or node_id not in self._links or now >= round_.deadline:
                    del round_.pending[node_id]
            self._finish_if_complete(round_)
        self._checking = bool(self._rounds)
        if self._checking:
            self._clock.callLater(BARRIER_CHECK_SECONDS, self._check, silent)

    def _finish_if_complete(self, round_: _Round) -> None:
        if round_.pending or round_ not in self._rounds:
            return
        del self._rounds[round_]
        if self._is_held():
            self._queued.setdefault(round_.request, []).extend(round_.callbacks)
            return
        for callback in round_.callbacks:
            try:
                callback()
            except Exception:  # noqa: BLE001 - one client's error must not leave the others of the round waiting
                _log.failure("a reply that waited for the cluster could not be sent")
