"""Command routing in a proxy, which has no keys and forwards everything (docs/guide/proxy.md)."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.levels import RAFT
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.proxy.forwarding import ProxyForwarding, written_keys
from hypercache.proxy.reads import InFlightRead, ProxyReads, ReadOptions
from hypercache.resp.execution.batch import parse_batch
from hypercache.resp.execution.failover import NO_PRIMARY
from hypercache.resp.metadata.traits import IS_BATCH, SELECTS_STORE
from hypercache.resp.placement import cross_slot_error, key_positions, may_split, only_slot
from hypercache.resp.session import Session
from hypercache.routing.bundles import Bundles
from hypercache.routing.forwarding import CommandTask, Forwarding, refuse
from hypercache.routing.pending_batch import PendingBatch
from hypercache.routing.router import DOWN, Router
from hypercache.wire.codes import CommandFlag

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.proxy.any_node import AnyNode
    from hypercache.proxy.circuit_breaker import CircuitBreakers
    from hypercache.resp.table import Command
    from hypercache.routing.pending_batch import Call, Done
    from hypercache.routing.router import Ring

_NO_COPY: Final = "CLUSTERDOWN the hedged read failed"


class ProxyRouter(Router):
    """Routes commands to the nodes that own their keys.

    ``replicas`` is the default number of replicas per slot. ``options`` configures reads. ``any_node`` forwards
    commands on Raft stores.
    """

    relays = True

    def __init__(
        self,
        ring: Ring,
        *,
        replicas: int,
        link_to: Callable[[int], PeerLink | None],
        clock: IReactorTime,
        breakers: CircuitBreakers,
        options: ReadOptions,
        any_node: AnyNode,
        get: Command,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
        grace_period: Callable[[], float] = float,
    ) -> None:
        super().__init__(
            ring,
            replicas=replicas,
            link_to=link_to,
            clock=clock,
            client_address=lambda _: None,
            timeout=timeout,
            tracer=tracer,
            grace_period=grace_period,
        )
        self.forwarding: ProxyForwarding = ProxyForwarding(
            link_to,
            self._retry_later,
            breakers=breakers,
            clock=clock,
            wrote=self._on_written,
            timeout=timeout,
            tracer=tracer,
            is_unsharded=self.is_unsharded,
            version_at=self._version_at,
            outcomes=self.forwarding.outcomes,
        )
        self._hedges = Forwarding(link_to, _fail_hedge, timeout=timeout)
        self._any_node = any_node
        self._get = get
        self._is_forward_only = options.is_forward_only
        self._token = _ChangeToken()
        self.reads = ProxyReads(options, clock=clock, primary_of=self._primary_of, get=get, send_hedge=self._send_hedge)
        self._bundles = Bundles(self.forwarding, clock, timeout, relays_gets=self._is_forward_only)
        self.forward_queue = self._bundles.queue

    def run(
        self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]], call: Call, done: Done
    ) -> list[bytes] | None:
        """Forward commands to the owners of their keys (`hypercache.resp.contracts.Router`)."""
        store: Any = session.store
        if store.level == RAFT:
            pending = PendingBatch(len(entries), call, done, self._any_node.deadline())
            pairs = enumerate(zip(entries, requests, strict=True))
            self._any_node.send(session, [CommandTask(entry, request, pending, index) for index, (entry, request) in pairs])
            return pending.settle()
        if session.tracking is None and not session.import_source and (hits := self.reads.near_replies(session, entries, requests)):
            return hits
        flushed = "all" if IS_BATCH in entries[0].traits and _writes_unlisted_keys(session, requests[0]) else entries[0].flushes
        emptied = None if flushed == "all" else store.name

        def on_reply(replies: list[bytes]) -> None:
            if flushed:
                self.reads.flushes(emptied)
            done(replies)

        pending = PendingBatch(len(entries), call, on_reply, self._clock.seconds() + self._timeout)
        return self._spread_out(session, entries, requests, pending)

    @property
    def ownership_inputs(self) -> tuple[Ring, Any]:
        """The objects that determine the primaries (`Router.ownership_inputs`)."""
        return self._ring, self._token

    def fast_path_primaries(self, session: Session) -> tuple[int, ...]:
        """Return the primary of each slot if the compiled core may forward single-key commands, otherwise an empty tuple."""
        store: Any = session.store
        if store.level == RAFT or session.server.scheduler.suspended or session.tracking is not None:
            return ()
        return self.primaries(store)

    def run_on_any(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Forward a command to any cache node."""
        self._any_node.request(session, entry, request, done)

    def set_replicas(self, replicas: int) -> None:
        """Adopt the cluster's default number of replicas per slot."""
        if replicas != self._replicas:
            self._replicas, self._seen = replicas, None
            self.refresh_engines()

    def refresh_engines(self) -> None:
        """Make the compiled engines reload what they have cached about their stores."""
        self._token.waiting = object()

    def _dispatch(self, session: Session, tasks: Sequence[CommandTask]) -> None:
        """Send each command to its node, preserving the order per node."""
        store: Any = session.store
        primaries = self.primaries(store)
        if not (self.version or primaries[0]):
            # The proxy has not received the ring yet.
            self._retry_later(session, list(tasks))
            return
        if not (tasks := self._refuse_stalled(session, tasks)):
            return
        view, count = self.view.of(store.name), self.count_of(store)
        # Tracking clients must read from the primary, which sends the invalidations. Importers see other keys than the rest.
        served = not self._is_forward_only and session.tracking is None and not session.import_source
        if view.unsharded:
            if not primaries[0]:
                refuse(tasks, NO_PRIMARY)
                return
            # A write without a fixed key may change keys that it does not name.
            served = served and all(each.entry.only_key or "write" not in each.entry.flags for each in tasks)
        written = written_keys(tasks) if served else set()
        to_primaries: dict[int, list[CommandTask]] = {}
        to_replicas: dict[int, list[CommandTask]] = {}
        for task in tasks:
            entry, request = task.entry, task.request
            slot = only_slot(entry, request)
            if slot < 0:
                if view.unsharded:
                    to_primaries.setdefault(primaries[0], []).append(task)
                elif not key_positions(entry, request):
                    # A node runs a command without keys itself, or has its error reply.
                    self._any_node.send(session, [task])
                elif may_split(entry, request):
                    self._spread(session, task, primaries, [], to_primaries)
                else:
                    task.refuse(cross_slot_error(session))
                continue
            primary = primaries[slot]
            if not primary:
                task.refuse(DOWN.format(slot=slot))
            elif not served or entry is not self._get or request[1] in written:
                to_primaries.setdefault(primary, []).append(task)
            elif task.attempts:
                if isinstance(task.sink, InFlightRead):
                    self.reads.mark_retried(task.sink)
                to_primaries.setdefault(primary, []).append(task)
            else:
                sent = self.reads.serve(session, task, slot, primary, view, count)
                if sent is not None:
                    node, task = sent
                    (to_primaries if node == primary else to_replicas).setdefault(node, []).append(task)
        for node, node_tasks in to_primaries.items():
            self.forwarding.send(node, session, node_tasks)
        for node, node_tasks in to_replicas.items():
            self.forwarding.send(node, session, node_tasks, CommandFlag.READ_REPLICA)

    def _on_written(self, session: Session, written: Iterable[bytes]) -> None:
        """Invalidate written keys after a node has answered, or the outcome has become unknown."""
        store: Any = session.store
        if store.level != RAFT:
            self.reads.writes(store.name, written)
            if self.reads.options.filters is not None:
                self.reads.options.filters.wrote(store.name, written)

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        return self.reads.stats()

    def _primary_of(self, store: Any, slot: int) -> int:
        return self.primaries(store)[slot]

    def _send_hedge(self, node: int, session: Session, task: CommandTask) -> None:
        self._hedges.send(node, session, [task], CommandFlag.READ_REPLICA)


class _ChangeToken:
    """Holds an object that the compiled core checks for changes."""

    def __init__(self) -> None:
        self.waiting = object()


def _writes_unlisted_keys(session: Session, request: list[bytes]) -> bool:
    """Return whether a transaction flushes a store or reaches another one, so that its key list does not cover its writes."""
    try:
        entries = map(session.server.table.resolve, parse_batch(request)[1])
    except CommandError:
        return False
    return any(entry is not None and (entry.flushes or SELECTS_STORE in entry.traits) for entry in entries)


def _fail_hedge(session: Session, tasks: list[CommandTask]) -> None:
    """Fail a hedged read instead of retrying it."""
    refuse(tasks, _NO_COPY)
