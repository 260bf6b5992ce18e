"""Manages a node's `quorum` stores: ring changes, the lease and peer requests (docs/internals/quorum.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger

from hypercache.changes.dispatcher import Sink
from hypercache.cluster_state.state import Level
from hypercache.errors import HyperCacheError, RequestError
from hypercache.levels import QUORUM
from hypercache.limits import (
    FORWARD_TIMEOUT_SECONDS,
    LEASE_SECONDS,
    QUORUM_FRAME_SPARE_BYTES,
    QUORUM_HELD_MAX_COUNT,
    QUORUM_HELD_SECONDS,
    QUORUM_TICK_SECONDS,
    QUORUM_UNCHECKED_VALUE_BYTES,
    QUORUM_WHOLE_SECONDS,
    REPLICATION_OUTBOX_MAX_COUNT,
    REQUEST_TIMEOUT_SECONDS,
    TRANSFER_MAX_BYTES,
)
from hypercache.net.reactor.periodic import Duty
from hypercache.replication.quorum.contracts import NoPersistence
from hypercache.replication.quorum.guard import QuorumGuard
from hypercache.replication.quorum.model.leases import Lease
from hypercache.replication.quorum.model.pending_writes import is_majority
from hypercache.replication.quorum.model.takeover import SETTLED
from hypercache.replication.quorum.pause import HandoverPause
from hypercache.replication.quorum.store import QuorumStore
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, QuorumPull, QuorumRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.outbox import Change
    from hypercache.cluster_state.state import ControlState, StoreDefinition
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.quorum.contracts import QuorumPersistence
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.replication.ring_view import RingView
    from hypercache.store import Keyspace, Store
    from hypercache.store.store import Replay
    from hypercache.wire import Message

_log = Logger()
_PATIENCE_SHARE: Final = 0.8
"""A reply is given up so long before whoever forwarded the command gives it up."""


class QuorumStores(Sink):
    """All stores of level `quorum` of a node.

    Args:
        boot: which start of the node this is.
        link_to: returns the link to a member; None while it cannot be reached.
        clock: the reactor, whose time goes on while the machine sleeps.
        lease: how long a lease runs, seconds; the same on every node.
        timeout: how long a client may wait for a majority, seconds.
        outbox_max: how many keys may wait for one replica of a store.
        value_max: the longest value, in bytes: a record travels in one message.

    Attributes:
        own_id: this node.
        version: the ring version that it goes by.
        registered: whether this start of it is known to all; it takes no part before.
        lease: its lease.
        stores: by name.
        pause: holds back commands around a planned change of primaries.
        value_max: as given.
        has_majorities: whether it reached a majority of every slot's replicas when it looked last.
        keeping: what is kept of the stores over a restart.
        replay: runs commands on a copy of a value, for changes of long ones; None where this node cannot, and gets them whole.
        wants_lease: called often while there are stores.
        opened: called when there are other stores than before.
    """

    def __init__(
        self,
        boot: int,
        keyspace: Keyspace,
        changes: Changes,
        ring: RingView,
        *,
        link_to: Callable[[int], PeerLink | None],
        clock: Any,
        lease: float = LEASE_SECONDS,
        timeout: float = FORWARD_TIMEOUT_SECONDS,
        outbox_max: int = REPLICATION_OUTBOX_MAX_COUNT,
        value_max: int = TRANSFER_MAX_BYTES - QUORUM_FRAME_SPARE_BYTES,
    ) -> None:
        self.own_id = ring.own_id
        self.version = 0
        self.registered = False
        self.lease = Lease(lease)
        self.stores: dict[str, QuorumStore] = {}
        self.value_max = value_max
        self.has_majorities = False
        self.keeping: QuorumPersistence = NoPersistence()
        self.replay: Replay | None = None
        self.wants_lease: Callable[[], None] = _nobody
        self.opened: Callable[[], None] = _nobody
        self._boot = boot
        self._keyspace = keyspace
        self._changes = changes
        self._ring = ring
        self._link_to = link_to
        self._clock = clock
        self._lease_seconds = lease
        self._timeout = timeout
        self._outbox_max = outbox_max
        self._guards: dict[str, QuorumGuard] = {}
        # The latest start of each node that was heard of; the link to each that was seen last.
        self._boots: dict[int, int] = {}
        self._links: dict[int, PeerLink] = {}
        self._held: list[tuple[float, Any, int, Any, Deferred[Any]]] = []
        # Since when this node reaches too few of those that hold slots with it; None while it reaches enough.
        self._cut_off_since: float | None = None
        # Since when all nodes of the ring are there and in sync; None while one is not.
        self._whole_since: float | None = None
        self._stirred = False
        self._watching = False
        self._ticking = Duty(self._tick, clock)
        self.pause = HandoverPause(
            self.own_id, version=lambda: self.version, is_drained=self._is_drained, link_to=link_to, clock=clock
        )

    def stop(self) -> None:
        """Do nothing more."""
        self._ticking.stop()

    # What all agree on

    def applied(self, before: ControlState, state: ControlState) -> None:
        """Take what an entry, or a snapshot, made of the control plane; the ring and the stores have taken it."""
        if state.ring_version == self.version:
            return
        view = self._ring.committed
        seen = state.ring_version == self.version + 1
        was_registered = self.registered
        own = state.members.get(self.own_id)
        self.registered = own is not None and own.boot == self._boot
        self.version = state.ring_version
        restarted = frozenset(
            node_id
            for node_id, member in state.members.items()
            if node_id in before.members and before.members[node_id].boot != member.boot
        )
        opened = dict(self.stores)
        wanted = {name: each for name, each in state.stores.items() if each.level is Level.QUORUM}
        # Slots that this node has not served yet in a store that begins anew: a lease of a former primary may run.
        unsettled: dict[str, frozenset[int]] = {}
        gone: list[QuorumPrimary] = []
        for name in [
            name for name, each in self.stores.items() if name not in wanted or wanted[name].created_index != each.created
        ]:
            store = self.stores.pop(name)
            gone.append(store.primary)
            epochs = store.primary.epochs.items()
            unsettled[name] = frozenset([slot for slot, epoch in epochs if epoch.phase not in SETTLED])
        made = set()
        for name, definition in wanted.items():
            if name not in self.stores and self._open(name, definition, state):
                made.add(name)
        for name, store in self.stores.items():
            # What was made before this start was known to all may have been written to by an earlier one.
            former = before.stores.get(name)
            new = name in made and seen and was_registered and (former is None or former.created_index != store.created)
            if new:
                store.mark_created(view)
            if wanted[name].accepted_index != store.accepted:
                store.accept_loss(view, wanted[name].accepted_index, registered=self.registered and seen)
            store.become(
                view,
                registered=self.registered,
                first=not was_registered,
                seen=(seen and was_registered) or new,
                restarted=restarted,
                made=new,
                unsettled=unsettled.get(name, frozenset()),
            )
        for node_id, member in state.members.items():
            self._meet(node_id, member.boot)
        if self.stores != opened:
            patience = self._timeout * _PATIENCE_SHARE
            self._guards = {name: QuorumGuard(self, store.primary, patience) for name, store in self.stores.items()}
            self._keyspace.refresh_guards()
            self.opened()
        for primary in gone:
            # Not before: who is answered may ask something else at once.
            primary.give_up(list(primary.epochs))
        self._take_held()
        self.pause.ring_changed()
        self.schedule_send()

    def hand_over(self, propose: Callable[[], Deferred[bytes]]) -> Deferred[bytes]:
        """Call ``propose``, whose entry may change primaries, at a moment when no write is pending; return its result."""
        return self.pause.around(sorted(self._ring.view.live), propose) if self.stores else propose()

    def _is_drained(self) -> bool:
        """Return whether waiting longer would save no reply."""
        waits = self._changes.script_suspended() or any(store.primary.pending.waiting for store in self.stores.values())
        return not (waits and self.has_majorities)

    def _open(self, name: str, definition: StoreDefinition, state: ControlState) -> bool:
        store = self._keyspace.by_name(name)
        if store is None or store.created != definition.created_index:
            return False
        if not self._watching:
            self._watching = True
            self._changes.add(self, received=False)
            self._keyspace.guard_stores(self._guard_of)
            self._ticking.start(QUORUM_TICK_SECONDS, now=False)
        part = self.stores[name] = QuorumStore(
            self,
            self._keyspace,
            store,
            created=definition.created_index,
            accepted=definition.accepted_index,
            replicas=state.replicas_of(name),
            lease=self._lease_seconds,
            outbox_max=self._outbox_max,
        )
        for slot, level in self.keeping.levels_of(name, definition.created_index).items():
            part.levels.reach(slot, level)
        self.keeping.keep(name, part.levels)
        return True

    def _guard_of(self, store: Store) -> QuorumGuard | None:
        return self._guards.get(store.name) if store.level == QUORUM else None

    def of(self, store: Any) -> QuorumStore | None:
        """Return this node's part in a store; None where it is of another level."""
        return self.stores.get(store.name) if store.level == QUORUM else None

    def primaries(self, store: QuorumStore) -> tuple[int, ...]:
        """Return the primary of each slot of a store, as all agree on it."""
        return self._ring.committed.primaries_by(store.replicas)

    def unserved(self, store: QuorumStore) -> bytearray:
        """Return 1 for each slot of a store whose primary this node is, and that it may not serve now."""
        if self.holds_lease() and not self.pause.requests:
            return store.primary.unserved
        return self._ring.committed.owned_by(store.replicas)

    def serves_all(self, store: Any) -> bool:
        """Say whether a command may run unchecked at this moment, whichever of this node's slots of a store it is on."""
        if self.value_max < QUORUM_UNCHECKED_VALUE_BYTES or self.pause.requests:
            return False
        part = self.of(store)
        return part is not None and self.holds_lease() and not part.primary.pending.is_full and 1 not in part.primary.unserved

    # The parts' node (`hypercache.replication.quorum.contracts.QuorumNode`)

    def seconds(self) -> float:
        """Return the time; it goes on while the machine sleeps."""
        return float(self._clock.seconds())

    def holds_lease(self) -> bool:
        """Say whether this node may answer reads at this moment."""
        return self.lease.is_valid(self._clock.seconds())

    def is_linked(self, node_id: int) -> bool:
        """Say whether another node can be reached, in its latest start that is known."""
        link = self._link_to(node_id)
        return link is not None and link.usable and link.boot >= self._boots.get(node_id, 0)

    def ask(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Ask another node something; the sink takes the answer, None where none is to be had. False where it is away."""
        if not self.registered or not self.is_linked(node_id):
            return False
        link = self._link_to(node_id)
        assert link is not None
        boot = link.boot

        def answered(number: int, answer: Message | RequestError) -> None:
            # What an earlier start of it said proves nothing any more.
            sound = not isinstance(answer, RequestError) and boot >= self._boots.get(node_id, 0)
            sink(answer if sound else None)

        try:
            link.ask(message, answered, timeout=REQUEST_TIMEOUT_SECONDS)
        except HyperCacheError as error:
            _log.warn("nothing can be asked of node {id}: {reason}", id=node_id, reason=error)
            return False
        return True

    def tell(self, node_id: int, message: Message) -> None:
        """Send another node something, or lose it."""
        link = self._link_to(node_id)
        if link is not None and self.is_linked(node_id):
            link.send(message)

    def schedule_send(self) -> None:
        """Have what was gathered sent at the end of this turn of the reactor."""
        if not self._stirred:
            self._stirred = True
            self._clock.callLater(0, self._send)

    def drain(self) -> None:
        """Have it told now what has changed in the stores."""
        self._changes.drain()

    def call_later(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call something behind what runs now."""
        self._clock.callLater(0, function, *arguments)

    def _send(self) -> None:
        self._stirred = False
        for store in list(self.stores.values()):
            store.primary.send()

    # What changes here

    def wants_changes(self, store: Store) -> bool:
        """Say whether a store is one of these (`Sink`)."""
        return store.level == QUORUM

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Have the replicas told (`Sink`)."""
        part = self.of(store)
        if part is not None:
            part.primary.changed(whole)
            if deadlines:
                part.primary.changed(deadlines)

    def on_iteration_end(self) -> None:
        """Send at once what the turn has changed (`Sink`)."""
        if self._stirred:
            self._send()

    # What others ask

    def advance(self, now_ms: int) -> None:
        """Set the time of what follows, Unix milliseconds."""
        if self._keyspace.now_ms != now_ms:
            self._keyspace.advance(now_ms)

    def take(self, name: str, node_id: int, message: Any) -> Any:
        """Have a message of another node answered by the ring version that it goes by; later, where this node has not applied that.

        Args:
            name: what is asked: of `_ANSWERS`.
            node_id: who asks.
            message: with ``view`` and ``store``.
        """
        if self._is_early(message):
            if len(self._held) >= QUORUM_HELD_MAX_COUNT:
                return _stale("too much waits here for a later version of the ring")
            answer: Deferred[Any] = Deferred()
            self._held.append((self.seconds() + QUORUM_HELD_SECONDS, name, node_id, message, answer))
            return answer
        if message.view < self.version:
            return _stale(f"version {message.view} of the ring is over")
        store = self.stores.get(message.store)
        if store is None:
            return _stale(f"there is no store {message.store} of level quorum")
        answer = _ANSWERS[name](store, node_id, message)
        return self._durable(answer) if name in _PROMISES else answer

    def _durable(self, answer: Any) -> Any:
        """Give an answer when the disk has all that it tells of, where the next start must find that."""
        later: Deferred[Any] = Deferred()

        def done(durable: bool) -> None:
            later.callback(answer if durable else _FULL)

        return later if self.keeping.wait(done) else answer

    def _is_early(self, message: Any) -> bool:
        """Say whether a message must wait until this node has applied more."""
        return not self.registered or message.view > self.version

    def _take_held(self) -> None:
        held, self._held = self._held, []
        now = self.seconds()
        for until, name, node_id, message, answer in held:
            if now > until:
                answer.callback(_stale("this node has not heard of that version of the ring"))
            elif self._is_early(message):
                self._held.append((until, name, node_id, message, answer))
            else:
                maybeDeferred(self.take, name, node_id, message).chainDeferred(answer)

    # Time

    def _tick(self) -> None:
        if not self.stores:
            return
        now = self.seconds()
        self._look_at_links()
        self._mind_deletions(now)
        self.has_majorities, cut_off = self._reach()
        if not cut_off:
            self._cut_off_since = None
        elif self._cut_off_since is None:
            self._cut_off_since = now
        if self._held:
            self._take_held()
        self.wants_lease()
        for store in list(self.stores.values()):
            store.primary.tick(now)
            store.replica.resume()
        self._changes.poke()
        self._send()

    def _reach(self) -> tuple[bool, bool]:
        """Say whether this node reaches a majority for every slot, and whether others could serve one that it cannot for that."""
        view = self._ring.committed
        there = view.live | view.syncing
        reached = {node_id for node_id in there if node_id == self.own_id or self.is_linked(node_id)}
        if reached.issuperset(view.everyone()):
            return True, False
        counts = {store.replicas for store in self.stores.values()}
        lacking = [
            nodes for nodes in {order[:count] for order in view.table.orders for count in counts} if not is_majority(reached, nodes)
        ]
        return not lacking, any(self.own_id in nodes and is_majority(there, nodes) for nodes in lacking)

    def _mind_deletions(self, now: float) -> None:
        """Let deletions be forgotten only while nobody is away: who comes back with a record would bring it back to life."""
        view = self._ring.committed
        if not view.live.issuperset((view.own_id, *view.everyone())):
            self._whole_since = None
        elif self._whole_since is None:
            self._whole_since = now
        forgets = self._whole_since is not None and now - self._whole_since >= QUORUM_WHOLE_SECONDS
        for part in self.stores.values():
            part.store.forgets = forgets

    def _look_at_links(self) -> None:
        for node_id in self._ring.committed.everyone():
            link = self._link_to(node_id)
            before = self._links.get(node_id)
            if link is before:
                continue
            if link is None:
                del self._links[node_id]
                continue
            self._links[node_id] = link
            self._meet(node_id, link.boot)
            for store in self.stores.values():
                store.primary.met(node_id)

    def _meet(self, node_id: int, boot: int) -> None:
        """Take note of a start of another node."""
        before = self._boots.get(node_id, 0)
        if boot > before:
            self._boots[node_id] = boot
            if before and node_id != self.own_id:
                for store in self.stores.values():
                    store.primary.lost(node_id)

    # Figures

    def can_reach_majority(self) -> bool:
        """Say whether this node may be a primary: not once it was without the majority of a slot for as long as a lease."""
        return self._cut_off_since is None or self.seconds() - self._cut_off_since < self._lease_seconds

    def is_in_sync(self) -> bool:
        """Say whether this start of the node holds all that it should of what others serve."""
        return not self.lacking()

    def lacking(self) -> int:
        """Return how many slots this node has yet to receive, summed over the stores."""
        view = self._ring.committed
        return sum(store.lacking(view) for store in self.stores.values())

    def unready(self, plan: int) -> int:
        """Return how many slots keep the pending plan, named by its entry, from becoming active, as far as this node knows."""
        view = self._ring.committed
        return sum(store.unready(view, plan) for store in self.stores.values())

    def figures(self) -> dict[str, Any]:
        """Return what is told of it."""
        totals = {"stores": len(self.stores), "slots": 0, "serving": 0, "pending": 0, "waiting": 0, "takeovers": 0}
        for store in self.stores.values():
            for name, value in store.figures().items():
                totals[name] += value
        left = max(0.0, self.lease.until - self.seconds())
        return {f"quorum_{name}": value for name, value in totals.items()} | {"quorum_lease_ms": int(left * 1000)}


def _pull(store: QuorumStore, node_id: int, message: QuorumPull) -> QuorumRecords:
    return store.primary.syncing.answer(node_id, message) if not message.kind else store.replica.copy(message)


_ANSWERS: Final[dict[str, Callable[[QuorumStore, int, Any], Any]]] = {
    "compare": lambda store, node_id, message: store.replica.compare(node_id, message),
    "write": lambda store, node_id, message: store.replica.write(node_id, message),
    "pull": _pull,
    "level": lambda store, node_id, message: store.primary.syncing.synced(node_id, message),
}

_PROMISES: Final = frozenset(("compare", "write"))
"""Whose answers say what is held here."""

_FULL: Final = GenericError(ErrorCode.RATE_LIMITED, 0, "the disk is full")


def _stale(text: str) -> GenericError:
    return GenericError(ErrorCode.STALE_RING, 0, text)


def _nobody() -> None:
    """Nobody wants to know."""
