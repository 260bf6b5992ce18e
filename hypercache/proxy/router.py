"""Which nodes run the commands of a proxy's clients: never the proxy itself, which has no keys (docs/guide/proxy.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import ASYNC, RAFT
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.proxy.batches import Batches
from hypercache.proxy.forwarding import ProxyForwarding, written_keys
from hypercache.proxy.reads import Flight, ProxyReads, ReadMeans
from hypercache.resp.placement import CROSS_SLOT, key_places, may_split, only_slot
from hypercache.resp.session import REPLY_ON, Session
from hypercache.routing.bundles import Bundles
from hypercache.routing.forwarding import Forwarding, Piece, refuse
from hypercache.routing.router import DOWN, PendingBatch, Router
from hypercache.wire.codes import CommandFlag

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.proxy.any_node import AnyNode
    from hypercache.proxy.circuit_breaker import Breakers
    from hypercache.resp.table import Command
    from hypercache.routing.router import Call, Done, Ring

_NO_COPY: Final = "CLUSTERDOWN no other copy of that is asked any more"


class ProxyRouter(Router):
    """Has commands run where their keys are, from a node that has none.

    ``replicas`` is the default number of nodes a slot. ``means`` serves reads of stores of level async, ``anywhere`` runs commands
    on those of level raft.
    """

    relays = True

    def __init__(
        self,
        ring: Ring,
        *,
        replicas: int,
        link_to: Callable[[int], PeerLink | None],
        clock: Any,
        breakers: Breakers,
        means: ReadMeans,
        anywhere: AnyNode,
        get: Command,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
    ) -> None:
        super().__init__(
            ring, replicas=replicas, link_to=link_to, clock=clock, client_address=lambda _: None, timeout=timeout, tracer=tracer
        )
        self.forwarding: ProxyForwarding = ProxyForwarding(
            link_to, self._put_off, breakers=breakers, clock=clock, wrote=self._answered, timeout=timeout, tracer=tracer
        )
        self._hedges = Forwarding(link_to, _let_go, timeout=timeout)
        self._anywhere = anywhere
        self._get = get
        # What is under way by runs; None where reads are more than sent on.
        self.batches = Batches(self.forwarding, get, coalesce=means.coalesce) if means.are_plain else None
        self.post = Bundles(self.forwarding, clock, timeout, self.batches).post
        self._followed = _Followed(replicas)
        self.reads = ProxyReads(means, clock=clock, primary_of=self._primary_of, get=get, send_hedge=self._send_hedge)

    def run(
        self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]], call: Call, done: Done
    ) -> list[bytes] | bytes | None:
        """Have commands run where their keys are (`hypercache.resp.contracts.Router`)."""
        store: Any = session.store
        if store.level == RAFT:
            pending = PendingBatch(len(entries), call, done, self._anywhere.deadline())
            pairs = enumerate(zip(entries, requests, strict=True))
            self._anywhere.send(session, [Piece(entry, request, pending, place) for place, (entry, request) in pairs])
            return pending.settle()
        flushed = entries[0].flushes
        emptied = None if flushed == "all" else store.name

        def answered(replies: list[bytes] | bytes) -> None:
            if flushed:
                self._flushes(emptied)
            session.seen = self._last()
            done(replies)

        pending = PendingBatch(len(entries), call, answered, self._clock.seconds() + self._timeout)
        replies = self._spread_out(session, entries, requests, pending)
        if replies is not None:
            session.seen = self._last()
        return replies

    @property
    def decisive(self) -> tuple[Ring, Any]:
        """What the primaries of stores of level `async` follow from (`Router.decisive`)."""
        return self._ring, self._followed

    def passes_on(self, session: Session) -> tuple[int, ...]:
        """Return the primary of each slot where compiled code may send commands on one key each on; else nothing."""
        store: Any = session.store
        if self.batches is None or store.level == RAFT or session.server.aside.away or session.tracking is not None:
            return ()
        return self.primaries(store)

    def ask_any(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Have any cache node run a command."""
        self._anywhere.ask(session, entry, request, done)

    def _run_plain(
        self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]], pending: PendingBatch
    ) -> bool:
        """Have commands on one key each run where their keys are; False where the run is of another kind, and nothing was done."""
        if session.trace is not None or session.reply_mode != REPLY_ON or session.tracking is not None:
            return False
        store: Any = session.store
        if self.batches is None:
            return self.reads.serve_near(session, entries, requests, pending)
        return self.batches.run(session, entries, requests, pending, self.primaries(store))

    def follow(self, replicas: int) -> None:
        """Go by another number of nodes that hold a slot of a store that does not say so itself: the members agree on it."""
        if replicas != self._replicas:
            self._replicas = self._followed.waiting = replicas
            self._seen = None

    def _dispatch(self, session: Session, pieces: Sequence[Piece]) -> None:
        """Send each piece where it belongs; those for the same node leave in their order."""
        store: Any = session.store
        primaries = self.primaries(store)
        if not (self.version or primaries[0]):
            # The proxy has not heard of the ring yet.
            self._put_off(session, list(pieces))
            return
        view, count = self.view, self.count_of(store)
        relaxed = store.level == ASYNC
        written = written_keys(pieces) if relaxed else set()
        # Who is to hear of changes reads at the primary, which tells them.
        served = relaxed and self.batches is None and session.tracking is None
        away: dict[int, list[Piece]] = {}
        copies: dict[int, list[Piece]] = {}
        for piece in pieces:
            entry, request = piece.entry, piece.request
            slot = only_slot(entry, request)
            if slot < 0:
                if entry.runs_script and not key_places(entry, request):
                    self._anywhere.send(session, [piece])
                elif may_split(entry):
                    self._spread(session, piece, primaries, [], away)
                else:
                    piece.refuse(CROSS_SLOT)
                continue
            primary = primaries[slot]
            if not primary:
                piece.refuse(DOWN.format(slot=slot))
            elif not served or entry is not self._get or request[1] in written:
                away.setdefault(primary, []).append(piece)
            elif piece.attempts:
                if isinstance(piece.sink, Flight):
                    self.reads.tried_again(piece.sink)
                away.setdefault(primary, []).append(piece)
            else:
                sent = self.reads.serve(session, piece, slot, primary, view, count)
                if sent is not None:
                    node, piece = sent
                    (away if node == primary else copies).setdefault(node, []).append(piece)
        for node, theirs in away.items():
            self.forwarding.send(node, session, theirs)
        for node, theirs in copies.items():
            self.forwarding.send(node, session, theirs, CommandFlag.READ_REPLICA)

    def _answered(self, session: Session, written: Iterable[bytes]) -> None:
        """Take note that a node has answered writes that it was sent, or that nobody knows what became of them."""
        store: Any = session.store
        if store.level == ASYNC:
            self._writes(store.name, written)
            if self.reads.means.filters is not None:
                self.reads.means.filters.wrote(store.name, written)

    def _writes(self, store: str, keys: Iterable[bytes]) -> None:
        if self.batches is not None:
            self.batches.writes(store, keys)
        else:
            self.reads.writes(store, keys)

    def _flushes(self, store: str | None) -> None:
        if self.batches is not None:
            self.batches.flushes(store)
        else:
            self.reads.flushes(store)

    def _last(self) -> int:
        return self.reads.number if self.batches is None else self.batches.number

    def figures(self) -> dict[str, int]:
        """Return what operators see."""
        figures = self.reads.figures()
        if self.batches is not None:
            figures["reads_joined"] += self.batches.joined
        return figures

    def _primary_of(self, store: Any, slot: int) -> int:
        return self.primaries(store)[slot]

    def _send_hedge(self, node: int, session: Session, piece: Piece) -> None:
        self._hedges.send(node, session, [piece], CommandFlag.READ_REPLICA)


class _Followed:
    """What the members agree on, for compiled code that looks whether it is the same yet."""

    def __init__(self, replicas: int) -> None:
        self.waiting = replicas


def _let_go(session: Session, pieces: list[Piece]) -> None:
    """A second read is not worth a third."""
    refuse(pieces, _NO_COPY)
