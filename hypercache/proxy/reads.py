"""GET handling in a proxy: near cache, cuckoo filters, replica reads and hedging."""

from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.logger import Logger

from hypercache.errors import MalformedMessageError
from hypercache.proxy.filtering.view import FilterView
from hypercache.proxy.near_cache.cache import NearCache, NearReply
from hypercache.proxy.recent_keys import RecentKeys
from hypercache.proxy.replica_choice import PRIMARY, HedgeBudget, LatencyTracker, ReadPolicies, ReplicaChooser
from hypercache.resp.commands.cluster.near_get import near_get, near_request
from hypercache.resp.replies import NIL2, NIL3, error
from hypercache.routing.forwarding import CommandTask

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.ring import View

_log = Logger()
_INTERNAL_ERROR: Final = error("ERR internal error, see the node's log")
_FIRST: Final = 0
_HEDGE: Final = 1
_NILS: Final = frozenset((NIL2, NIL3))


class ReadOptions(msgspec.Struct):
    """The optional components of a proxy's read path."""

    policies: ReadPolicies
    choice: ReplicaChooser
    latencies: LatencyTracker
    near: NearCache | None = None  # None if disabled
    filters: FilterView | None = None  # the nodes' key filters; None if disabled
    budget: HedgeBudget | None = None  # limits hedged reads; None disables hedging
    # Keys recently written through this proxy, which are read from the primary. None if all reads go to the primary.
    recent: RecentKeys | None = None

    @property
    def is_forward_only(self) -> bool:
        """Whether every read is simply forwarded to its primary."""
        return (self.near, self.filters, self.budget) == (None, None, None) and not self.policies.reads_replicas


class InFlightRead:
    """An in-flight GET of one client (`hypercache.routing.forwarding.ReplySink`)."""

    __slots__ = (
        "_reads",
        "call",
        "deadline",
        "done",
        "key",
        "near",
        "node",
        "number",
        "replicas",
        "sent_at",
        "session",
        "slot",
        "source",
        "store",
        "task",
    )

    def __init__(self, reads: ProxyReads, session: Session, task: CommandTask, slot: int, node: int) -> None:
        self._reads = reads
        self.store: str = session.store.name
        self.session = session
        self.key = task.request[1]
        self.slot = slot
        self.node = node
        # The link on which the request was sent, or None if the reply must not be cached.
        self.source: PeerLink | None = None
        self.near = False  # whether the request is a HYPERCACHE.NEAR GET
        self.sent_at = 0.0  # reactor time of the request
        self.number = 0  # increasing sequence number
        self.done = False
        self.replicas: tuple[int, ...] = ()
        self.task = task
        self.call: Callable[[Command, list[bytes]], bytes] = task.sink.call
        self.deadline: float = task.sink.deadline

    def put(self, index: int, reply: bytes) -> None:
        """Handle a reply."""
        self._reads.on_reply(self, index, reply)


class ProxyReads:
    """Serves the GETs of a proxy's clients on quorum and async stores."""

    def __init__(
        self,
        options: ReadOptions,
        *,
        clock: IReactorTime,
        primary_of: Callable[[Any, int], int],
        get: Command,
        send_hedge: Callable[[int, Session, CommandTask], None],
    ) -> None:
        self.options = options
        self._clock = clock
        self._seconds: Callable[[], float] = clock.seconds
        # Returns a slot's primary, given the store, whose replica count matters.
        self._primary_of = primary_of
        self._get = get
        self._send_hedge = send_hedge  # sends a hedged request to another replica
        # By store and key, the one flight whose reply may fill the near cache.
        self._fills: dict[tuple[str, bytes], InFlightRead] = {}
        # Heap of flights by the time at which they are hedged.
        self._due: list[tuple[float, int, InFlightRead]] = []
        self._timer: Any = None
        self._filters = options.filters
        self._is_timed = options.budget is not None or options.policies.reads_replicas
        self._number = 0  # sequence number of the last flight
        # Counters.
        self.filtered = self.hedged = self.hedge_wins = self.replica_reads = 0

    def near_replies(self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]]) -> list[bytes] | None:
        """Return the replies to a batch of GETs if the near cache has all of them, otherwise None."""
        near, store = self.options.near, session.store
        if near is None or not near.serves(store) or self.options.policies.of(store.name) != PRIMARY:
            return None
        if entries.count(self._get) != len(entries):
            return None
        return near.get_all(store.name, [request[1] for request in requests], session.resp)

    def serve(
        self, session: Session, task: CommandTask, slot: int, primary: int, view: View, count: int
    ) -> tuple[int, CommandTask] | None:
        """Serve a GET locally, or decide where to send it.

        ``count`` is the store's number of replicas. Returns the node and the request to send, or None if nothing needs to be sent.
        A node other than the primary means a replica read.
        """
        store: Any = session.store
        name, key, options = store.name, task.request[1], self.options
        near = options.near if options.near is not None and options.near.serves(store) else None
        policy = options.policies.of(name)
        if near is not None and policy == PRIMARY:
            reply = near.get(name, key, session.resp)
            if reply is not None:
                task.reply(reply)
                return None
        node = primary
        if policy != PRIMARY and not self._is_recent(name, key):
            node = options.choice.choose(policy, primary, view.holders(slot, count), view.live)
        elif policy == PRIMARY and self._filters is not None and not self._filters.may_contain(primary, name, key):
            self.filtered += 1
            task.reply(NIL2 if session.resp == 2 else NIL3)
            return None
        elif policy == PRIMARY and near is not None:
            return node, self._start_flight(session, task, slot, node, near, view, count)
        if node != primary:
            self.replica_reads += 1
        return node, self._start_flight(session, task, slot, node, None, view, count)

    def _start_flight(
        self,
        session: Session,
        task: CommandTask,
        slot: int,
        node: int,
        near: NearCache | None,
        view: View,
        count: int,
    ) -> CommandTask:
        """Start a flight and return the request to send."""
        self._number += 1
        flight = InFlightRead(self, session, task, slot, node)
        flight.number = self._number
        if self._is_timed or near is not None:
            flight.sent_at = self._seconds()
        budget = self.options.budget
        if budget is not None:
            budget.earn()
            if not self._is_recent(flight.store, flight.key):
                self._schedule_hedge(flight, node, view.holders(slot, count), view.live)
        if near is not None:
            flight.near = True
            # The earliest flight fills the cache. The latest one would never do so for a hot key.
            earlier = self._fills.get((flight.store, flight.key))
            if earlier is None or earlier.source is None:
                self._fills[flight.store, flight.key] = flight
                flight.source = near.source_of(node)
            return CommandTask(near_get, near_request(flight.key), flight, _FIRST)
        return CommandTask(task.entry, task.request, flight, _FIRST)

    def mark_retried(self, flight: InFlightRead) -> None:
        """Mark a flight as retried: its node and start time are no longer known."""
        flight.source = None
        flight.sent_at = 0.0

    # Replies

    def on_reply(self, flight: InFlightRead, index: int, reply: bytes) -> None:
        """Handle the reply to a flight's first or hedged request."""
        if index == _HEDGE:
            if flight.done or reply.startswith(b"-"):
                return
            self.hedge_wins += 1
        else:
            if flight.sent_at and self._is_timed and not reply.startswith(b"-"):
                self.options.latencies.record(flight.node, self._seconds() - flight.sent_at)
            if flight.near:
                reply = self._cache_reply(flight, reply)
            if self._filters is not None and reply in _NILS:
                self._filters.missed(flight.node, flight.store)
            if flight.done:
                return
        flight.done = True
        if self._fills.get((flight.store, flight.key)) is flight:
            del self._fills[flight.store, flight.key]
            # After a hedge has won, a write could no longer invalidate the first request.
            flight.source = None
        flight.task.reply(reply)

    def _cache_reply(self, flight: InFlightRead, reply: bytes) -> bytes:
        """Cache a HYPERCACHE.NEAR reply if it is still valid, and return the GET reply for the client."""
        try:
            parsed = NearReply.parse(reply)
        except MalformedMessageError as malformed:
            _log.error("node {node} sent a malformed reply to a read: {malformed}", node=flight.node, malformed=malformed)
            return _INTERNAL_ERROR
        if parsed is None:
            return reply
        near = self.options.near
        if near is not None and flight.source is not None and self._primary_of(flight.session.store, flight.slot) == flight.node:
            near.fill(flight.node, flight.source, flight.store, flight.key, parsed, flight.sent_at)
        return parsed.reply

    # Writes

    def writes(self, store: str, keys: Iterable[bytes]) -> None:
        """Invalidate cached and in-flight reads of written keys. Call this before the client sees the write's reply."""
        near, recent = self.options.near, self.options.recent
        for key in keys if self._fills else ():
            if (flight := self._fills.pop((store, key), None)) is not None:
                flight.source = None
        if near is not None:
            near.wrote(store, keys)
        if recent is not None:
            recent.add(store, keys)

    def flushes(self, store: str | None) -> None:
        """Like `writes`, for a flush of one store or, with None, of all stores."""
        for flight in self._fills.values():
            if store is None or flight.store == store:
                flight.source = None
        if self.options.near is not None:
            self.options.near.flushed(store)

    # Hedging

    def _is_recent(self, store: str, key: bytes) -> bool:
        return self.options.recent is not None and self.options.recent.may_contain(store, key)

    def _schedule_hedge(self, flight: InFlightRead, node: int, holders: tuple[int, ...], live: frozenset[int]) -> None:
        """Schedule a hedged request to another replica in case the reply is slow."""
        threshold = self.options.latencies.threshold(node)
        if threshold is None:
            return
        flight.replicas = tuple(each for each in holders if each != node and each in live)
        if not flight.replicas:
            return
        due = flight.sent_at + threshold
        heappush(self._due, (due, flight.number, flight))
        timer = self._timer
        if timer is None or not timer.active():
            self._timer = self._clock.callLater(max(0.0, due - self._seconds()), self._hedge_due)
        elif due < timer.getTime():
            timer.reset(max(0.0, due - self._seconds()))

    def _hedge_due(self) -> None:
        now = self._seconds()
        due = self._due
        while due and (due[0][2].done or due[0][0] <= now):
            flight = heappop(due)[2]
            if not flight.done:
                self._hedge(flight)
        if due:
            self._timer = self._clock.callLater(max(0.0, due[0][0] - now), self._hedge_due)

    def _hedge(self, flight: InFlightRead) -> None:
        options = self.options
        assert options.budget is not None, "hedges are only scheduled with a budget"
        node = options.choice.another(flight.node, flight.replicas, frozenset(flight.replicas))
        if not node or not options.budget.spend():
            return
        self.hedged += 1
        self._send_hedge(node, flight.session, CommandTask(self._get, [b"GET", flight.key], flight, _HEDGE))

    def stop(self) -> None:
        """Stop hedging."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        budget = self.options.budget
        return {
            "reads_filtered": self.filtered,
            "reads_of_copies": self.replica_reads,
            "hedges": self.hedged,
            "hedge_wins": self.hedge_wins,
            "hedges_denied": 0 if budget is None else budget.denied,
        }
