"""Replication: every change goes to the nodes that hold its slot, and waits for those that are away."""

from __future__ import annotations

from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.changes.dispatcher import Sink
from hypercache.changes.message_builder import deletion_of, records_request
from hypercache.changes.outbox import Change, KeyBatch
from hypercache.changes.record_batches import tell_keys
from hypercache.changes.stamps import ORIGIN_BITS, is_too_far_ahead, origin_of
from hypercache.changes.traced_keys import TracedKeys
from hypercache.core import COMPILED
from hypercache.interfaces import IReplicator
from hypercache.levels import QUORUM
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS, REPLICAS_COUNT
from hypercache.net.peers.write_queue import encode_frames
from hypercache.replication.remote_eviction import RemoteEviction
from hypercache.replication.stream.feed import Sent
from hypercache.replication.stream.peer_feed import PeerFeed
from hypercache.slots import slot_of
from hypercache.wire import Capability, NodeType
from hypercache.wire.extension import TraceLoopError
from hypercache.wire.messages import ReplicateData

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from hypercache.changes.dispatcher import Changes
    from hypercache.net.peers.factory import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.replication.stream.backfill import Backfill
    from hypercache.replication.stream.feed import Feed
    from hypercache.ring import Replicas, View
    from hypercache.store import Keyspace, Store
    from hypercache.wire.extension import Trace

if COMPILED:
    from hypercache.core import _compiled

_log = Logger()
_IS_OVERFLOWED: Final = attrgetter("feed.overflowed")
_NOTHING: Final[Mapping[bytes, Change]] = {}
_SKEW_MAX_MS: Final = int(CLOCK_SKEW_MAX_SECONDS * 1000)


class Ring(Protocol):
    """Who holds what; `hypercache.replication.ring_view.RingView` knows."""

    changed: list[Callable[[View, View], None]]

    @property
    def view(self) -> View:
        """The ring as of now."""
        ...

    @property
    def committed(self) -> View:
        """The ring as all agree on it, whomever this node suspects."""
        ...


@implementer(IReplicator, IPushProducer)
class RingReplicator(Sink):
    """Sends changes to the members that hold their slots; a base peer, which holds no slots, gets all of them.

    A member's feed is kept while it is away: what waits in it are the hints that it gets when it is back. Where that is too much,
    or the member may have lost what it had, `meeting` has both synced.

    Args:
        make_feed: returns a new feed, told whether the peer is extended.
        replicas: how many nodes hold a slot of a store that does not say so itself; 0 for as many as the ring's lists have.
        skew_max_ms: a peer whose clock is further ahead than this is reported, in milliseconds.
        tracer: knows which changes are traced; None where none are.

    Attributes:
        ring: as given.
        traced: the changed keys that are traced.
        met: called with the id of a member that is linked, before it is sent anything.
        meeting: called with a member's id where it must be synced: ``meeting(node_id, known)``; ``known`` where the member has
            not restarted, so that this node alone knows of it.
        parting: called with a member's id when its link is lost.
        remote_eviction: evicts for members that have no room.
        lost_ms: when a member of the ring was last gone, or back as another start, Unix milliseconds; 0 for never.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        changes: Changes,
        ring: Ring,
        *,
        clock: Any,
        wall: Callable[[], float],
        make_feed: Callable[[bool], Feed],
        replicas: int = REPLICAS_COUNT,
        skew_max_ms: int = _SKEW_MAX_MS,
        tracer: Tracer | None = None,
    ) -> None:
        self.ring = ring
        self.tracer = tracer
        self.met: Callable[[int], None] = _nobody
        self.meeting: Callable[[int, bool], None] = _no_meeting
        self.parting: Callable[[int], None] = _nobody
        self._keyspace = keyspace
        self._changes = changes
        self._clock = clock
        self._wall = wall
        self._make_feed = make_feed
        self._replicas = replicas
        self._skew_max_ms = skew_max_ms
        self._peers: dict[int, PeerFeed] = {}
        self._retry: Any = None
        self._waiting: list[Deferred[None]] = []
        self._active = False
        self.lost_ms = 0
        self.remote_eviction = RemoteEviction(keyspace, ring, self.replicas_of)
        ring.changed.append(self._ring_changed)
        self.traced = TracedKeys() if tracer is None else tracer.changed
        self._teller: Any = None
        if COMPILED:
            self._teller = _compiled.Teller(
                keyspace.stores, changes, self.plan_for, self.traced, deletion_of, Change, KeyBatch, Sent
            )

    @property
    def peers(self) -> Mapping[int, PeerFeed]:
        """What each member is sent, by its id."""
        return self._peers

    @property
    def feeds(self) -> Mapping[int, Feed]:
        """The feed of each member, by its id."""
        return {node_id: peer.feed for node_id, peer in self._peers.items()}

    def replicas_of(self, store: Store) -> int:
        """Return how many nodes hold a slot of a store."""
        return store.replicas or self._replicas or self.ring.view.table.length

    def link_to(self, node_id: int) -> PeerLink | None:
        """Return the link to a member; None while it is away."""
        peer = self._peers.get(node_id)
        return peer.link if peer is not None else None

    def activate(self) -> None:
        """Note from now on what changes and what is deleted.

        The first member has it done. A node that has had members before, or is about to join some, does it at its start: a
        member that it meets later must not bring back what was deleted here meanwhile.
        """
        if not self._active:
            self._active = True
            self._changes.add(self, received=False)
            self._changes.awaited = self._awaits_turn
            if self.tracer is not None:
                self.tracer.replicates = True

    def _awaits_turn(self) -> bool:
        """Say whether there is something to do though nothing has changed: a traced change has ended, or somebody missed much."""
        return bool(self.traced.held) or any(map(_IS_OVERFLOWED, self._peers.values()))

    # Members come and go

    def link_up(self, link: PeerLink) -> None:
        """Send a member what it missed, then every change; nothing to a member that keeps no data of its own."""
        greeting = link.greeting
        if greeting is not None and greeting.node_type != NodeType.CACHE:
            return
        # Until the first member there is nobody to tell, and nothing is noted.
        self.activate()
        self._changes.drain(halves=False)
        if not link.extended:
            # It knows no stamps, and says nothing of what it holds: it gets all of which this node is the primary.
            peer = self._peers[link.node_id] = self._new_peer(link.node_id, extended=False)
            peer.follow(link)
            peer.feed.start_copy(self.ring.view.owned if self.ring.view.everyone() else None)
            self.poke()
            return
        self.met(link.node_id)
        known = self._peers.get(link.node_id)
        peer = known if known is not None and known.feed.extended else self._new_peer(link.node_id, extended=True)
        self._peers[link.node_id] = peer
        if greeting is not None:
            peer.feed.limit_frame(link.carries(ReplicateData.TYPE))
            self._hear_clock(link, greeting.clock)
        same = peer.boot == link.boot
        if peer.boot and not same:
            self.lost_ms = self._now_ms()
        peer.boot = link.boot
        peer.follow(link)
        peer.feed.linked(restarted=not same)
        peer.feed.send_floors(self._stores_told())
        self.poke()
        if not same or peer.feed.overflowed:
            self.meeting(peer.node_id, same)

    def link_down(self, link: PeerLink) -> None:
        """Keep what a member is to be sent until it is back; a base peer gets everything then."""
        peer = self._peers.get(link.node_id)
        if peer is None or peer.link is not link:
            return
        peer.leave()
        peer.feed.unlinked()
        self.remote_eviction.forget(peer.node_id)
        if not peer.feed.extended or peer.node_id not in self.ring.view.everyone():
            del self._peers[peer.node_id]
        self.parting(peer.node_id)
        self._check_in_sync()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Go on over another link to the same member: nothing was missed, and what was asked is answered over the old one."""
        peer = self._peers.get(new.node_id)
        if peer is None or peer.link is not old:
            self.link_up(new)
            return
        peer.leave()
        peer.follow(new)
        self.poke()

    def resumeProducing(self) -> None:
        """Go on: a member reads again (`IPushProducer`)."""
        self.poke()

    def pauseProducing(self) -> None:
        """Hold back: a member does not read; `poke` asks its link (`IPushProducer`)."""

    def stopProducing(self) -> None:
        """Nothing more can be sent to a member: its link is lost, and says so itself (`IPushProducer`)."""

    def poke(self) -> None:
        """Send what was written, at the end of this turn of the reactor."""
        if self._active:
            self._changes.poke()

    def is_backlogged(self) -> bool:
        """Say whether a member that is there has much to hear yet."""
        return any(peer.link is not None and peer.feed.outbox.is_backlogged for peer in self._peers.values())

    def is_half_written(self, store: Store, keys: Iterable[bytes]) -> bool:
        """Return whether a script that has not ended may have written one of these keys: no member may get such a record yet."""
        return self._changes.script_suspended() and bool(dirty := store.dirty) and any(key in dirty for key in keys)

    def flush(self) -> Deferred[None]:
        """Return a Deferred that fires when every linked member has everything."""
        in_sync: Deferred[None] = Deferred()
        self._waiting.append(in_sync)
        self._changes.drain()
        for peer in self._peers.values():
            peer.feed.prompt()
        self.poke()
        self._check_in_sync()
        return in_sync

    # Anti-entropy

    def add_backfill(self, node_id: int, owed: Backfill) -> bool:
        """Have a member sent records beside what changes; False where it is away."""
        peer = self._peers.get(node_id)
        if peer is None or peer.link is None:
            return False
        peer.feed.add_backfill(owed)
        self.poke()
        return True

    def evict_for(self, node_id: int, store: str, count: int) -> None:
        """Evict so many records of a store of what a member holds: it has no room for as many."""
        self.remote_eviction.want(node_id, store, count)
        self.poke()

    def evict_for_keys(self, node_id: int, name: str, keys: Iterable[bytes]) -> None:
        """Make a synced member room for some keys that it could not take, half at a time: it is tried again until all is in sync.

        By then it has heard of what went before, which it may not have now. Of slots that are another's that node does the same.
        """
        owned = self._keyspace.stores[name].owned
        own = sum(owned is None or owned[slot_of(key)] for key in keys)
        if own:
            self.evict_for(node_id, name, (own + 1) // 2)

    def send_floors(self, node_id: int) -> None:
        """Have a member hear of the floors that it has not taken yet."""
        peer = self._peers.get(node_id)
        if peer is not None and peer.feed.extended:
            peer.feed.send_floors(self._stores_told())
            self.poke()

    def _stores_told(self) -> dict[str, Store]:
        """Return the stores whose floors members are told; of level quorum there are none."""
        return {name: store for name, store in self._keyspace.stores.items() if store.level != QUORUM}

    # What has changed

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Put changed keys into the outboxes of the members that hold them (`Sink`)."""
        if store.level == QUORUM:
            # `hypercache.replication.quorum.manager` sees to those.
            return
        whole = self._tell_compiled(store, whole)
        if not (whole or deadlines):
            return
        view = self.ring.view
        count = self.replicas_of(store)
        name = store.name
        alike = view.alike(count)
        if alike is not None:
            self._changed_for(alike, store, whole, deadlines)
        else:
            spread = _by_targets(view, count, whole)
            spread_deadlines = _by_targets(view, count, deadlines)
            for targets in {**spread, **spread_deadlines}:
                self._changed_for(targets, store, spread.get(targets, {}), spread_deadlines.get(targets, {}))
        for peer in self._peers.values():
            if not peer.feed.extended:
                peer.feed.changed(name, whole, deadlines)
        for (traced_store, key), trace in self.traced.held.items():
            if traced_store == name and (key in whole or key in deadlines):
                self._trace(store, key, trace)

    def _changed_for(
        self, targets: Replicas, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]
    ) -> None:
        """Tell some members of changed keys: at once and all alike where that can be, else by their outboxes."""
        peers = [self._peer_of(node_id) for node_id in targets]
        alike = (
            [peer for peer in peers if peer.accepts_batches]
            if whole and store.conflict_resolver is None and not self.traced.held
            else []
        )
        left = _tell_alike(alike, store, whole) if alike else whole
        for peer in peers:
            rest = left if peer in alike else whole
            if rest or deadlines:
                peer.feed.changed(store.name, rest, deadlines)

    def plan_for(self, table: Any) -> Any:
        """Return whom compiled code tells of a table's journal (`core/peers/change_sender.pxi`); None where more is to be done.

        It holds until `Changes` is poked or drained, as it is for all that ends a member's steady state.
        """
        store = next((each for each in self._keyspace.stores.values() if each.table is table), None)
        if store is None or store.level == QUORUM or self._waiting or not self._changes.is_sole_reader(self, store):
            return None
        return self._plan_of(store)

    def _plan_of(self, store: Store) -> Any:
        """Return whom compiled code tells of a store's changes; None unless all members are there, and steady."""
        view, peers = self.ring.view, self._peers
        everyone = view.everyone()
        if not everyone or peers.keys() != set(everyone) or not all(peer.is_steady for peer in peers.values()):
            return None
        listeners = {node_id: _compiled.Listener(self._teller, peers[node_id]) for node_id in everyone}
        count = self.replicas_of(store)
        return _compiled.Plan(store, listeners, None if view.alike(count) else view.targets_by(count))

    def _tell_compiled(self, store: Store, whole: Mapping[bytes, Change]) -> Mapping[bytes, Change]:
        """Have compiled code tell of changed keys, and of those to come where it can; return what is left."""
        table: Any = store.table
        if self._teller is None or type(table) is not _compiled.Table:
            return whole
        table.teller = self._teller
        plan = self._plan_of(store) if whole and store.conflict_resolver is None and not self.traced.held else None
        if plan is None:
            return whole
        change = next(iter(whole.values()))
        return dict.fromkeys(self._teller.tell_keys(plan, table, list(whole), change), change)

    def flushing(self, store: Store) -> None:
        """Have base peers, which know no floors, hear of each key (`Sink`)."""
        change = Change(0, store.next_stamp(), store.floor)
        for peer in self._peers.values():
            feed = peer.feed
            if feed.extended:
                continue
            before = feed.incomplete_flushes
            feed.emptied(store.name, store.keys(), change)
            if feed.incomplete_flushes > before:
                _log.warn(
                    "node {id} knows no flush, and {store} has too many keys to delete them all there",
                    id=peer.node_id,
                    store=store.name,
                )

    def flushed(self, store: Store, floor: int) -> None:
        """Tell the members of a flush that was made here; of others they hear from who made them (`Sink`)."""
        view = self.ring.view
        if origin_of(floor) != view.own_id or store.level == QUORUM:
            return
        for node_id in view.everyone():
            self._peer_of(node_id)
        for peer in self._peers.values():
            if peer.feed.extended:
                peer.feed.flushed(store.name)

    def on_iteration_end(self) -> None:
        """Send to whoever takes it (`Sink`)."""
        if self.traced.held:
            self.traced.take()
        now_ms = self._now_ms()
        stores = self._keyspace.stores
        retry_at_ms = 0
        more = False
        for peer in [*self._peers.values()]:
            feed = peer.feed
            if peer.link is None:
                continue
            if feed.overflowed and feed.extended:
                self.meeting(peer.node_id, True)
            if feed.is_idle:
                if feed.holds is not None and feed.is_in_sync:
                    feed.holds = None
                continue
            if peer.usable and peer.send(stores, now_ms):
                more = True
            if feed.retry_at_ms:
                retry_at_ms = min(retry_at_ms or feed.retry_at_ms, feed.retry_at_ms)
        if self.remote_eviction.is_due:
            # Told with the next turn's changes, ahead of what was put off.
            for node_id in self.remote_eviction.work() & self._peers.keys():
                self._peers[node_id].feed.hurry(now_ms)
            more = True
        if more:
            self.poke()
        if retry_at_ms and (self._retry is None or not self._retry.active()):
            self._retry = self._clock.callLater(max(0.001, (retry_at_ms - now_ms) / 1000), self.poke)
        self._check_in_sync()

    # Inside

    def _now_ms(self) -> int:
        return int(self._wall() * 1000)

    def _new_peer(self, node_id: int, *, extended: bool) -> PeerFeed:
        feed = self._make_feed(extended)
        if extended:
            feed.full = partial(self.evict_for, node_id)
        return PeerFeed(node_id, feed, self, poke=self.poke, settled=self._settled, now_ms=self._now_ms)

    def _settled(self, feed: Feed) -> None:
        """Go on where an answer that was as it should be lets something go on: a turn takes longer than the answer."""
        if self._waiting or feed.holds is not None or feed.overflowed or not feed.is_idle:
            self.poke()

    def _peer_of(self, node_id: int) -> PeerFeed:
        """Return what is for a member that holds slots; one that is away has a feed, too."""
        peer = self._peers.get(node_id)
        if peer is None:
            peer = self._peers[node_id] = self._new_peer(node_id, extended=True)
        return peer

    def _ring_changed(self, old: View, new: View) -> None:
        """Have each key looked at again before it is sent: its slot may have moved since it was noted."""
        held = set(new.everyone())
        if not held.isdisjoint(old.live - new.live):
            self.lost_ms = self._now_ms()
        for node_id, peer in list(self._peers.items()):
            if not peer.feed.extended:
                continue
            if node_id not in held and peer.link is None:
                del self._peers[node_id]
            elif not peer.feed.is_in_sync:
                peer.feed.holds = partial(self._is_to_hear, node_id)
        self.poke()

    def _is_to_hear(self, node_id: int, name: str, key: bytes) -> bool:
        view = self.ring.view
        store = self._keyspace.stores[name]
        count = self.replicas_of(store)
        slot = slot_of(key)
        if node_id not in view.targets(slot, count):
            return False
        # What is gone since this node gave the slot up is not deleted.
        return view.holds(slot, count) or store.record(key) is not None or bool(store.tombstone(key))

    def _trace(self, store: Store, key: bytes, trace: Trace) -> None:
        """Have the members that know traces hear whose change it is; a trace that may go no further ends here."""
        assert self.tracer is not None
        targets = self.ring.view.targets(slot_of(key), self.replicas_of(store))
        for peer in self._peers.values():
            link = peer.link
            if link is not None and link.capabilities & Capability.TRACING and peer.node_id in targets:
                try:
                    peer.feed.traced(store.name, key, self.tracer.child(trace))
                except TraceLoopError:
                    return

    def _hear_clock(self, link: PeerLink, hlc: int) -> None:
        """Have every later stamp exceed the peer's clock (consistency.md, rule 7)."""
        stamp = hlc << ORIGIN_BITS
        if is_too_far_ahead(stamp, self._now_ms(), self._skew_max_ms):
            ahead = (hlc >> 16) / 1000 - self._wall()
            _log.error(
                "the clock of {address} is {ahead:.0f} seconds ahead: its writes are refused", address=link.address, ahead=ahead
            )
            return
        for store in self._keyspace.kept():
            store.observe(stamp)

    def _check_in_sync(self) -> None:
        if self._waiting and all(peer.link is None or peer.feed.is_in_sync for peer in self._peers.values()):
            waiting, self._waiting = self._waiting, []
            for each in waiting:
                each.callback(None)


def _tell_alike(peers: Sequence[PeerFeed], store: Store, whole: Mapping[bytes, Change]) -> Mapping[bytes, Change]:
    """Tell members that take runs of changed keys, each message to all of them; return those that are left for their outboxes."""
    change = next(iter(whole.values()))
    keys = list(whole)
    left: list[bytes] = []
    at = 0
    while True:
        told, run, alone, at = tell_keys(store, keys, at, change)
        left += alone
        if run:
            link = peers[0].link
            assert link is not None
            # All links draw from the same numbers.
            number = link.factory.numbers.take(2)
            request = records_request(store.name, told, number)
            frame, keys_told = encode_frames([(ReplicateData.TYPE, request.payload)]), KeyBatch(run, change)
            for peer in peers:
                peer.tell(store, request, keys_told, number, frame)
        if at == len(keys) or not all(peer.accepts_batches for peer in peers):
            break
    return dict.fromkeys(left + keys[at:], change) if left or at < len(keys) else _NOTHING


def _by_targets(view: View, count: int, keys: Mapping[bytes, Change]) -> dict[Replicas, dict[bytes, Change]]:
    """Sort changed keys by the nodes that must hear of them."""
    found: dict[Replicas, dict[bytes, Change]] = {}
    for key, change in keys.items():
        targets = view.targets(slot_of(key), count)
        group = found.get(targets)
        if group is None:
            group = found[targets] = {}
        group[key] = change
    return found


def _no_meeting(node_id: int, known: bool) -> None:
    """Nobody brings members in sync."""


def _nobody(node_id: int) -> None:
    """Nobody wants to know."""
