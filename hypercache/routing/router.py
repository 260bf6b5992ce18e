"""Which node runs a command: this one, another one, or several whose replies are joined."""

from __future__ import annotations

from binascii import crc32
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from hypercache.levels import ASYNC, QUORUM
from hypercache.limits import (
    FORWARD_TIMEOUT_SECONDS,
    FORWARD_WAIT_SHARE,
    REDIRECT_DELAY_SECONDS,
)
from hypercache.replication.quorum.guard import bounded
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.placement import CROSS_SLOT, are_whole, join, key_places, may_split, only_slot, split
from hypercache.resp.replies import error
from hypercache.resp.session import REPLY_ON
from hypercache.resp.table import Part
from hypercache.ring import NOBODY
from hypercache.routing.bundles import Bundles
from hypercache.routing.forwarded_batches import ForwardedBatch, spread
from hypercache.routing.forwarding import MOVED, Forwarding, Piece, next_attempt, refuse
from hypercache.routing.scatter_gather import Everywhere
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Protocol

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.replication.quorum.manager import QuorumStores
    from hypercache.replication.quorum.store import QuorumStore
    from hypercache.replication.sync.handover import Handover
    from hypercache.resp import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.ring import View
    from hypercache.store import Store

    Call = Callable[[Command, list[bytes]], bytes]
    Done = Callable[[list[bytes] | bytes], None]

    class Ring(Protocol):
        """Who acts for each slot; `hypercache.replication.ring_view.RingView` knows."""

        @property
        def view(self) -> View:
            """The ring as of now."""
            ...

        @property
        def committed(self) -> View:
            """The same without this node's own suspicions."""
            ...


_VERSION_BITS: Final = 31
_NOWHERE: Final = (NOBODY,) * SLOTS
DOWN: Final = "CLUSTERDOWN Hash slot {slot} is not served: no replica of it is there"
TOO_MANY_PENDING: Final = "TRYAGAIN too many changes wait for a majority of their replicas already"
_UNREACHED: Final = "CLUSTERDOWN the node that serves this key cannot be reached, or is not known yet; try again"


class Router:
    """Has commands run where their keys are (docs/internals/routing.md).

    Args:
        ring: who acts for each slot.
        replicas: how many nodes hold a slot of a store that does not say so itself.
        link_to: returns the link to a member; None where it cannot be reached.
        redirect: whether all clients are told where to go instead of having their commands forwarded; those of Redis Cluster are.
        client_address: returns the host and port at which clients reach a node; None where they are not known.
        timeout: how long a command may take that another node runs, in seconds.
        handover: knows which slots of this node have yet to come from who served them; None where none ever do.
        quorum: this node's part in the stores of level quorum; None where there are none ever.

    Attributes:
        relays: whether no command on data ever runs here: this node has no keys.
        forwarding: what is under way to other nodes.
        post: where compiled code puts commands that are to leave with those of others; None where there is no such code.
        halted: the error line to all commands on data, where this node serves nothing any more; else empty.
    """

    relays = False

    def __init__(
        self,
        ring: Ring,
        *,
        replicas: int,
        link_to: Callable[[int], PeerLink | None],
        clock: Any,
        redirect: bool = False,
        client_address: Callable[[int], tuple[str, int] | None],
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        tracer: Tracer | None = None,
        handover: Handover | None = None,
        quorum: QuorumStores | None = None,
    ) -> None:
        self._ring = ring
        self.halted = ""
        self._quorum = quorum
        self._handover = handover
        self._seen_waiting: bytearray | None = None
        self._replicas = replicas
        self._clock = clock
        self._redirect = redirect
        # The ring by which clients are redirected, and from when on; until then their commands are forwarded.
        self._redirect_view = ring.view
        self._redirect_from = 0.0
        self._client_address = client_address
        self._timeout = timeout
        self.forwarding = Forwarding(link_to, self._put_off, timeout=timeout, tracer=tracer, has_copies=replicas != 1)
        self.post = Bundles(self.forwarding, clock, timeout).post
        self.everywhere = Everywhere(self, link_to, clock)
        self.ask_others = self.everywhere.ask_others
        self._seen: View | None = None
        self._owned: dict[int, bytearray | None] = {}
        # What is tried again once this node serves more slots, in its order.
        self._held: WeakKeyDictionary[Any, None] = WeakKeyDictionary()

    @property
    def view(self) -> View:
        """The ring as of now."""
        return self._ring.view

    @property
    def version(self) -> int:
        """The version of the ring that this node goes by."""
        return self._ring.view.version

    def division(self, store: Store) -> int:
        """Return a number that is the same where nodes divide a store's slots alike: by one ring, and without the same suspects."""
        view, count = self._ring.view, self.count_of(store)
        acting = view.acting(count)
        if self._quorum_of(store) is not None or acting == self._ring.committed.acting(count):
            return view.version
        return view.version + (crc32(repr(acting).encode()) << _VERSION_BITS)

    def count_of(self, store: Store) -> int:
        """Return how many nodes hold a slot of a store."""
        return store.replicas or self._replicas

    @property
    def waiting(self) -> bytearray | None:
        """1 for each slot that is this node's by the ring, and is not served yet; None where there is none."""
        return self._handover.waiting if self._handover is not None else None

    def unserved(self, store: Store) -> bytearray | None:
        """Return 1 for each slot of the store that is this node's by the ring, and is not served now; None where there is none."""
        quorum = self._quorum_of(store)
        if quorum is None or self._quorum is None:
            return self.waiting
        unserved = self._quorum.unserved(quorum)
        return unserved if 1 in unserved else None

    def refusal(self, store: Store, slot: int) -> str:
        """Return the error line for a slot that is not served and will not be by itself; empty where it may be soon."""
        quorum = self._quorum_of(store)
        return quorum.primary.refusal(slot) if quorum is not None else ""

    def owned(self, store: Store) -> bytearray | None:
        """Return 1 for each slot of the store whose commands run here, else 0; None where all do."""
        # Asked once a read of a client: `_quorum_of` and `waiting`, spelt out, are half of it.
        if self._quorum is not None and store.level != ASYNC:
            quorum = self._quorum.of(store)
            if quorum is not None:
                return quorum.primary.owned
        handover = self._handover
        view, waiting = self._ring.view, handover.waiting if handover is not None else None
        if view is not self._seen or waiting is not self._seen_waiting:
            self._seen, self._seen_waiting = view, waiting
            self._owned = {}
        count = store.replicas or self._replicas
        try:
            return self._owned[count]
        except KeyError:
            owned = view.owned_by(count)
            if waiting is not None:
                owned = bytearray((int.from_bytes(owned) & ~int.from_bytes(waiting)).to_bytes(SLOTS))
            found = self._owned[count] = owned if 0 in owned else None
            return found

    @property
    def decisive(self) -> tuple[Ring, Handover | None]:
        """What `owned` follows from for stores of level `async`: it stays while ``view`` and ``waiting`` of these do."""
        return self._ring, self._handover

    def _quorum_of(self, store: Store) -> QuorumStore | None:
        """Return what there is to know of a store of level quorum; None for one of another level."""
        return self._quorum.of(store) if self._quorum is not None and store.level != ASYNC else None

    def run(
        self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]], call: Call, done: Done
    ) -> list[bytes] | bytes | None:
        """Have commands run where their keys are (`hypercache.resp.contracts.Router`)."""
        store: Any = session.store
        owned = self.owned(store)
        if owned is None and store.source is None and not session.clustered:
            return run_here(store, entries, requests, call, done, until=self._until(session))
        pending = PendingBatch(len(entries), call, done, self._clock.seconds() + self._timeout)
        return self._spread_out(session, entries, requests, pending, alone=owned is None)

    def _spread_out(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        *,
        alone: bool = False,
    ) -> list[bytes] | bytes | None:
        """Have commands run at the nodes that have their keys, where this one has not all (``alone``)."""
        if not alone and entries[0].everywhere:
            self.everywhere.run(session, Piece(entries[0], requests[0], pending, 0))
        elif not self._run_plain(session, entries, requests, pending):
            pairs = enumerate(zip(entries, requests, strict=True))
            self._dispatch(session, [Piece(entry, request, pending, place) for place, (entry, request) in pairs])
        return pending.settle()

    def _run_plain(
        self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]], pending: PendingBatch
    ) -> bool:
        """Have commands on one key each run where their keys are; False where the run is of another kind, and nothing was done."""
        primaries = self.passes_on(session)
        nodes = spread(entries, requests, primaries) if primaries else None
        if nodes is None:
            return False
        here = nodes.pop(self._ring.view.own_id, None)
        for node, places in nodes.items():
            self.forwarding.send_forwarded_batch(node, ForwardedBatch(session, entries, requests, pending, places))
        if here is not None:
            call = pending.call
            pending.put_some(here, [call(entries[place], requests[place]) for place in here])
        return True

    def passes_on(self, session: Session) -> tuple[int, ...]:
        """Return the primary of each slot where nothing more is asked of a client's commands on one key each; else nothing."""
        store: Any = session.store
        if store.level != ASYNC or store.guard is not None or store.source is not None:
            return ()
        if self._redirects(session) or self.waiting is not None:
            return ()
        if session.forwarded or session.readonly or session.trace is not None or session.reply_mode != REPLY_ON:
            return ()
        return () if session.server.scheduler.suspended or session.tracking is not None else self.primaries(store)

    def passes_on_guarded(self, session: Session) -> tuple[int, ...]:
        """Do as `passes_on` for a store with a guard, for this moment; 0 for slots of other nodes where these want more care."""
        store: Any = session.store
        if self.halted or session.readonly or session.tracking is not None:
            return ()
        if store.pressure is not None and not store.pressure.admits(store, session.server.table.commands["set"]):
            return ()
        # Commands of several clients share one answer: a slot without a majority would hold up those of others.
        shares = not (session.forwarded or self._redirects(session))
        if store.level == ASYNC:
            if self.waiting is not None:
                return ()
        elif self._quorum is None or not self._quorum.serves_all(store):
            return ()
        else:
            shares = shares and self._quorum.has_majorities
        return self.primaries(store) if shares else _NOWHERE

    def bounded(self, session: Session, call: Call) -> Call:
        """Return what runs a command here, unless it would make a value that the store cannot tell its replicas."""
        store: Any = session.store
        if self._quorum is None or self._quorum_of(store) is None:
            return call
        return bounded(session.server, call, self._quorum.value_max)

    def _until(self, session: Session) -> float:
        """Return until when a client's commands may wait here for room: one at another node must hear of them in time."""
        return self._clock.seconds() + self._timeout * FORWARD_WAIT_SHARE if session.forwarded else 0.0

    def _checked(self, session: Session, store: Store, call: Call, entries: Sequence[Command]) -> Call:
        """Return what runs a command here, unless its slot is another's by then.

        It may have waited for its keys, for room, or for a script.
        """
        if store.source is None and store.pressure is None and not any(entry.runs_script for entry in entries):
            return call

        # Slots of which a command is tried again: those behind it must be, too, though the slot may be this node's again.
        passed: set[int] = set()

        def checked(entry: Command, request: list[bytes]) -> bytes:
            owned = self.owned(store)
            if owned is not None or passed:
                slots = [slot_of(request[at]) for at in key_places(entry, request)]
                for slot in slots:
                    if slot in passed or (
                        owned is not None and not owned[slot] and not (session.readonly and self._may_read_here(store, entry, slot))
                    ):
                        passed.update(slots)
                        return error(self._moved(slot, self.primaries(store)[slot]))
            return call(entry, request)

        return checked

    def primaries(self, store: Store) -> tuple[int, ...]:
        """Return the primary of each slot of a store; 0 where there is none."""
        quorum = self._quorum_of(store)
        if quorum is not None and self._quorum is not None:
            return self._quorum.primaries(quorum)
        return self._ring.view.primaries_by(store.replicas or self._replicas)

    def ask_any(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Never: this node runs such commands itself."""
        raise AssertionError(f"{entry.name} is for nodes")

    # Where each goes

    def _dispatch(self, session: Session, pieces: Sequence[Piece]) -> None:
        """Send each piece where it belongs; those for the same node leave in their order."""
        if self.halted:
            refuse(pieces, self.halted)
            return
        store: Any = session.store
        primaries = self.primaries(store)
        if not (self._ring.view.version or primaries[0]):
            # This node has not heard of the ring yet.
            self._put_off(session, list(pieces))
            return
        here: list[Piece] = []
        away: dict[int, list[Piece]] = {}
        own = self._ring.view.own_id
        quorum = self._quorum_of(store)
        waiting: bytearray | None
        if quorum is not None and self._quorum is not None:
            waiting = self._quorum.unserved(quorum)
            if quorum.primary.pending.is_full:
                refuse(pieces, TOO_MANY_PENDING)
                return
        else:
            waiting = self.waiting
        held: list[Piece] = []
        redirects = self._redirects(session)
        for piece in pieces:
            entry, request = piece.entry, piece.request
            slot = only_slot(entry, request)
            late = -1 if waiting is None else _first_of(waiting, entry, request)
            if late >= 0 and (quorum is not None or not (session.readonly and "readonly" in entry.flags)):
                refusal = self.refusal(store, late)
                if refusal:
                    piece.refuse(refusal)
                    continue
                if slot < 0:
                    # What follows on its other keys must wait behind it.
                    waiting = _with(waiting, entry, request)
                if session.forwarded:
                    piece.refuse(self._moved(late, own))
                else:
                    held.append(piece)
            elif slot >= 0:
                node = primaries[slot]
                if node == own or (session.readonly and self._may_read_here(store, entry, slot)):
                    here.append(piece)
                elif not node:
                    piece.refuse(DOWN.format(slot=slot))
                elif session.forwarded or (redirects and self._is_known() and self._client_address(node)):
                    piece.refuse(self._moved(slot, node))
                else:
                    away.setdefault(node, []).append(piece)
            elif not key_places(entry, request):
                here.append(piece)
            elif redirects or not may_split(entry):
                piece.refuse(CROSS_SLOT)
            else:
                self._spread(session, piece, primaries, here, away)
        for node, theirs in away.items():
            self.forwarding.send(node, session, theirs)
        if here:
            self._run_here(session, here)
        if held:
            call = self._put_off(session, held)
            if call is not None:
                self._held[call] = None

    def elsewhere(self, session: Session, entry: Command, request: list[bytes]) -> str:
        """Return the error line that sends a client of Redis Cluster to where a command's keys are; empty where they are here."""
        if not key_places(entry, request):
            return ""
        slot = only_slot(entry, request)
        if slot < 0:
            return CROSS_SLOT
        store: Any = session.store
        node = self.primaries(store)[slot]
        if node in (NOBODY, self._ring.view.own_id) or (session.readonly and self._may_read_here(store, entry, slot)):
            return ""
        return self._moved(slot, node) if self._is_known() and self._client_address(node) else ""

    def _redirects(self, session: Session) -> bool:
        """Say whether a client is told where to go instead of having its commands forwarded, or split."""
        return self._redirect or session.clustered

    def see_ring(self) -> None:
        """Take note of a ring that has changed: before others surely go by it, too, no client is sent to them."""
        if self._ring.view is not self._redirect_view:
            self._redirect_view, self._redirect_from = self._ring.view, self._clock.seconds() + REDIRECT_DELAY_SECONDS

    def _is_known(self) -> bool:
        """Say whether others surely go by this ring, too: else a client that is sent to one of them is sent back."""
        self.see_ring()
        now: float = self._clock.seconds()
        return now >= self._redirect_from

    def _moved(self, slot: int, node: int) -> str:
        host, port = self._client_address(node) or ("", 0)
        return f"MOVED {slot} {host}:{port}"

    def _may_read_here(self, store: Store, entry: Command, slot: int) -> bool:
        """Say whether a client that takes what a replica has may have this from here."""
        if "readonly" not in entry.flags or store.level == QUORUM:
            return False
        view = self._ring.view
        return view.own_id in view.holders(slot, self.count_of(store))

    def _spread(
        self,
        session: Session,
        piece: Piece,
        primaries: Sequence[int],
        here: list[Piece],
        away: dict[int, list[Piece]],
    ) -> None:
        """Split a command over the nodes that have its keys; where an argument is missing none gets its part."""
        if not are_whole(piece.entry, len(piece.request)):
            piece.refuse(f"ERR wrong number of arguments for '{piece.entry.name}' command")
            return
        parts = split(piece.entry, piece.request, primaries)
        own = self._ring.view.own_id
        if 0 in parts:
            slot = next(slot for at in key_places(piece.entry, piece.request) if not primaries[slot := slot_of(piece.request[at])])
            piece.refuse(DOWN.format(slot=slot))
            return
        if session.forwarded and set(parts) != {own}:
            slot = next(
                slot for at in key_places(piece.entry, piece.request) if primaries[slot := slot_of(piece.request[at])] != own
            )
            piece.refuse(self._moved(slot, primaries[slot]))
            return
        joint = _Join(session.server, piece, list(parts.values()))
        for place, (node, part) in enumerate(parts.items()):
            share = Piece(piece.entry, part.request, joint, place)
            if node == own:
                here.append(share)
            else:
                away.setdefault(node, []).append(share)

    def _run_here(self, session: Session, pieces: list[Piece]) -> None:
        store: Any = session.store
        entries = [piece.entry for piece in pieces]
        requests = [piece.request for piece in pieces]
        call = self.bounded(session, pieces[0].sink.call)

        def done(replies: list[bytes]) -> None:
            moved = []
            for piece, reply in zip(pieces, replies, strict=True):
                if reply.startswith(MOVED) and not (session.forwarded or self._redirects(session)):
                    moved.append(piece)
                else:
                    piece.answer(reply)
            if moved:
                self._put_off(session, moved)

        replies = run_here(store, entries, requests, self._checked(session, store, call, entries), done, until=self._until(session))
        if replies is not None:
            done(replies)

    # What is tried again

    def wake(self) -> None:
        """Try at once what waited for slots: some were handed over."""
        held, self._held = self._held, WeakKeyDictionary()
        for call in list(held):
            if call.active():
                call.reset(0)

    def _put_off(self, session: Session, pieces: list[Piece]) -> Any:
        """Try pieces again a little later, while there is time; return the call that does it, None where there is none."""
        wait = next_attempt(pieces, self._clock.seconds())
        if wait is None:
            refuse(pieces, _UNREACHED)
            return None
        return self._clock.callLater(wait, self._dispatch, session, pieces)


def _first_of(slots: Sequence[int], entry: Command, request: list[bytes]) -> int:
    """Return the first of a command's slots that is one of these; -1 where none is."""
    return next((slot for at in key_places(entry, request) if slots[slot := slot_of(request[at])]), -1)


def _with(slots: Sequence[int] | None, entry: Command, request: list[bytes]) -> bytearray:
    """Return slots and those of a command, 1 for each."""
    found = bytearray(slots or b"")
    for at in key_places(entry, request):
        found[slot_of(request[at])] = 1
    return found


class PendingBatch:
    """The commands of one run, and the replies that are there.

    Args:
        done: takes the replies, where they are not there at once.
        deadline: when nothing is tried again any more, by the clock.

    Attributes:
        count, call, deadline: as given.
    """

    __slots__ = ("_done", "_missing", "_replies", "_settled", "call", "count", "deadline")

    def __init__(self, count: int, call: Call, done: Done, deadline: float) -> None:
        self._replies: list[bytes] | bytes = [b""] * count
        self._missing = self.count = count
        self._done = done
        self._settled = False
        self.call = call
        self.deadline = deadline

    def put(self, place: int, reply: bytes) -> None:
        """Take one reply."""
        self._replies[place] = reply  # type: ignore[index]
        self._missing -= 1
        if not self._missing and self._settled:
            self._done(self._replies)

    def put_some(self, places: Sequence[int], replies: Sequence[bytes]) -> None:
        """Take several replies."""
        held = self._replies
        for place, reply in zip(places, replies, strict=True):
            held[place] = reply  # type: ignore[index]
        self._missing -= len(places)
        if not self._missing and self._settled:
            self._done(held)

    def put_all(self, replies: bytes) -> None:
        """Take all replies, joined; there is no error among them."""
        self._replies = replies
        self._missing = 0
        if self._settled:
            self._done(replies)

    def settle(self) -> list[bytes] | bytes | None:
        """Return the replies where all are there; from now on they go to ``done``."""
        self._settled = True
        return None if self._missing else self._replies


class _Join:
    """The parts of one command that is split, and the replies to them that are there."""

    __slots__ = ("_missing", "_parts", "_piece", "_replies", "_server", "call", "deadline")

    def __init__(self, server: ServerContext, piece: Piece, parts: list[Part]) -> None:
        self._server = server
        self._piece = piece
        self._parts = parts
        self._replies = [b""] * len(parts)
        self._missing = len(parts)
        self.call = piece.sink.call
        self.deadline = piece.sink.deadline

    def put(self, place: int, reply: bytes) -> None:
        """Take the reply to one part."""
        self._replies[place] = reply
        self._missing -= 1
        if not self._missing:
            self._piece.answer_by(self._server, join, self._piece.entry, self._parts, self._replies)
