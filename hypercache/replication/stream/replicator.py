"""Replicator: sends each change to the replicas of its slot, and queues it for replicas that are offline."""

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
_EMPTY: Final[Mapping[bytes, Change]] = {}
_SKEW_MAX_MS: Final = int(CLOCK_SKEW_MAX_SECONDS * 1000)


class Ring(Protocol):
    """The slot assignment; see `hypercache.replication.ring_view.RingView`."""

    changed: list[Callable[[View, View], None]]

    @property
    def view(self) -> View:
        """The current ring, excluding the nodes that this node suspects."""
        ...

    @property
    def committed(self) -> View:
        """The committed ring, regardless of this node's suspicions."""
        ...


@implementer(IReplicator, IPushProducer)
class RingReplicator(Sink):
    """Sends changes to the members that hold their slots. A base peer holds no slots and gets all changes.

    A member's feed is kept while it is offline, and its queued keys are sent as hints when it returns. If the feed overflows or the
    member may have lost its data, `on_sync_needed` starts a sync.

    Args:
        make_feed: creates a feed. Its argument says whether the peer is extended.
        replicas: the default replication factor; 0 for the length of the ring's replica lists.
        skew_max_ms: an error is logged for a peer whose clock is further ahead than this.
        tracer: tracks which changes are traced; None if tracing is off.

    Attributes:
        traced: the changed keys that have a trace.
        met: called with a member's id when it connects, before anything is sent to it.
        on_sync_needed: called with ``(node_id, known)`` if a member needs a sync. ``known`` is True if the member has not
            restarted, so that only this node knows of the need.
        on_link_lost: called with a member's id when its link is lost.
        remote_eviction: evicts on behalf of members that are out of memory.
        lost_ms: when a ring member last went down or returned from a restart, in Unix milliseconds; 0 for never.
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
        self.met: Callable[[int], None] = _noop
        self.on_sync_needed: Callable[[int, bool], None] = _no_sync
        self.on_link_lost: Callable[[int], None] = _noop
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
        self._sender: Any = None
        if COMPILED:
            self._sender = _compiled.ChangeSender(
                keyspace.stores, changes, self.plan_for, self.traced, deletion_of, Change, KeyBatch, Sent
            )

    @property
    def peers(self) -> Mapping[int, PeerFeed]:
        """The `PeerFeed` of each member, by node id."""
        return self._peers

    @property
    def feeds(self) -> Mapping[int, Feed]:
        """The `Feed` of each member, by node id."""
        return {node_id: peer.feed for node_id, peer in self._peers.items()}

    def replicas_of(self, store: Store) -> int:
        """Return a store's replication factor."""
        return store.replicas or self._replicas or self.ring.view.table.length

    def link_to(self, node_id: int) -> PeerLink | None:
        """Return the link to a member, or None while it is offline."""
        peer = self._peers.get(node_id)
        return peer.link if peer is not None else None

    def activate(self) -> None:
        """Start journaling changes and deletions.

        This happens when the first member connects. A node that has had members before, or is about to join a cluster, calls it at
        startup, so that a member that connects later cannot resurrect keys deleted in the meantime.
        """
        if not self._active:
            self._active = True
            self._changes.add(self, received=False)
            self._changes.awaited = self._has_work
            if self.tracer is not None:
                self.tracer.replicates = True

    def _has_work(self) -> bool:
        """Return True if there is work even without new changes: a traced change has completed, or a feed has overflowed."""
        return bool(self.traced.held) or any(map(_IS_OVERFLOWED, self._peers.values()))

    # Link events

    def link_up(self, link: PeerLink) -> None:
        """Send a member the changes it missed, then all new ones. Members that store no data are ignored."""
        greeting = link.greeting
        if greeting is not None and greeting.node_type != NodeType.CACHE:
            return
        # Journaling is off until the first member connects.
        self.activate()
        self._changes.drain(halves=False)
        if not link.extended:
            # A base peer has no stamps and cannot report what it holds, so it gets a full copy of this node's primary slots.
            peer = self._peers[link.node_id] = self._new_peer(link.node_id, extended=False)
            peer.follow(link)
            view = self.ring.view
            peer.feed.start_copy((lambda name: view.of(name).owned) if view.everyone() else None)
            self.poke()
            return
        self.met(link.node_id)
        known = self._peers.get(link.node_id)
        peer = known if known is not None and known.feed.extended else self._new_peer(link.node_id, extended=True)
        self._peers[link.node_id] = peer
        if greeting is not None:
            peer.feed.limit_frame(link.carries(ReplicateData.TYPE))
            self._observe_clock(link, greeting.clock)
        same = peer.boot == link.boot
        if peer.boot and not same:
            self.lost_ms = self._now_ms()
        peer.boot = link.boot
        peer.follow(link)
        peer.feed.linked(restarted=not same)
        peer.feed.send_floors(self._replicated_stores())
        self.poke()
        if not same or peer.feed.overflowed:
            self.on_sync_needed(peer.node_id, same)

    def link_down(self, link: PeerLink) -> None:
        """Keep a member's feed until it returns. A base peer's feed is dropped, since it gets a full copy then."""
        peer = self._peers.get(link.node_id)
        if peer is None or peer.link is not link:
            return
        peer.leave()
        peer.feed.unlinked()
        self.remote_eviction.forget(peer.node_id)
        if not peer.feed.extended or peer.node_id not in self.ring.view.everyone():
            del self._peers[peer.node_id]
        self.on_link_lost(peer.node_id)
        self._check_in_sync()

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Continue on a new link to the same member. Nothing was missed, and requests in flight complete on the old link."""
        peer = self._peers.get(new.node_id)
        if peer is None or peer.link is not old:
            self.link_up(new)
            return
        peer.leave()
        peer.follow(new)
        self.poke()

    def resumeProducing(self) -> None:
        """Resume sending, because a member reads again (`IPushProducer`)."""
        self.poke()

    def pauseProducing(self) -> None:
        """Do nothing: each send checks whether the link is writable (`IPushProducer`)."""

    def stopProducing(self) -> None:
        """Do nothing: `link_down` reports the lost link (`IPushProducer`)."""

    def poke(self) -> None:
        """Schedule a send for the end of this reactor iteration."""
        if self._active:
            self._changes.poke()

    def is_backlogged(self) -> bool:
        """Return True if the outbox of a connected member is more than half full."""
        return any(peer.link is not None and peer.feed.outbox.is_backlogged for peer in self._peers.values())

    def is_half_written(self, store: Store, keys: Iterable[bytes]) -> bool:
        """Return whether a script that has not ended may have written one of these keys: no member may get such a record yet."""
        return self._changes.script_suspended() and bool(dirty := store.dirty) and any(key in dirty for key in keys)

    def flush(self) -> Deferred[None]:
        """Return a Deferred that fires when every connected member has acknowledged all changes."""
        in_sync: Deferred[None] = Deferred()
        self._waiting.append(in_sync)
        self._changes.drain()
        for peer in self._peers.values():
            peer.feed.prompt()
        self.poke()
        self._check_in_sync()
        return in_sync

    # Anti-entropy

    def add_backfill(self, node_id: int, backfill: Backfill) -> bool:
        """Queue a backfill for a member. Returns False if it is offline."""
        peer = self._peers.get(node_id)
        if peer is None or peer.link is None:
            return False
        peer.feed.add_backfill(backfill)
        self.poke()
        return True

    def evict_for(self, node_id: int, store: str, count: int) -> None:
        """Evict ``count`` records of a store from a member's slots, because it had no memory for that many."""
        self.remote_eviction.want(node_id, store, count)
        self.poke()

    def evict_for_keys(self, node_id: int, name: str, keys: Iterable[bytes]) -> None:
        """Free memory on a syncing member for half of the keys that it refused. The sync retries until it succeeds.

        Only half, because by the next attempt the member has also received earlier evictions that it may lack now. Other primaries
        do the same for their slots.
        """
        owned = self._keyspace.stores[name].owned
        own = sum(owned is None or owned[slot_of(key)] for key in keys)
        if own:
            self.evict_for(node_id, name, (own + 1) // 2)

    def send_floors(self, node_id: int) -> None:
        """Send a member the floors that it has not acknowledged yet."""
        peer = self._peers.get(node_id)
        if peer is not None and peer.feed.extended:
            peer.feed.send_floors(self._replicated_stores())
            self.poke()

    def _replicated_stores(self) -> dict[str, Store]:
        """Return the stores whose floors are replicated. Quorum stores have no floors to replicate."""
        return {name: store for name, store in self._keyspace.stores.items() if store.level != QUORUM}

    # Changes

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Queue changed keys for the members that hold their slots (`Sink`)."""
        if store.level == QUORUM:
            # `hypercache.replication.quorum.manager` replicates these.
            return
        whole = self._send_compiled(store, whole)
        if not (whole or deadlines):
            return
        name = store.name
        view = self.ring.view.of(name)
        count = self.replicas_of(store)
        shared = view.alike(count)
        if shared is not None:
            self._changed_for(shared, store, whole, deadlines)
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
        """Send changed keys to some members: immediately in shared messages if possible, otherwise through their outboxes."""
        peers = [self._peer_of(node_id) for node_id in targets]
        shared = (
            [peer for peer in peers if peer.accepts_batches]
            if whole and store.conflict_resolver is None and not self.traced.held
            else []
        )
        remaining = _send_shared(shared, store, whole) if shared else whole
        for peer in peers:
            rest = remaining if peer in shared else whole
            if rest or deadlines:
                peer.feed.changed(store.name, rest, deadlines)

    def plan_for(self, table: Any) -> Any:
        """Return the compiled core's plan for sending a table's journal (`core/peers/change_sender.pxi`), or None to use Python.

        The plan is valid until `Changes` is poked or drained, which every event that ends a member's steady state does.
        """
        store = next((each for each in self._keyspace.stores.values() if each.table is table), None)
        if store is None or store.level == QUORUM or self._waiting or not self._changes.is_sole_reader(self, store):
            return None
        return self._plan_of(store)

    def _plan_of(self, store: Store) -> Any:
        """Return the compiled core's send plan for a store, or None unless all members are connected and steady."""
        view, peers = self.ring.view, self._peers
        everyone = view.everyone()
        if not everyone or peers.keys() != set(everyone) or not all(peer.is_steady for peer in peers.values()):
            return None
        view, count = view.of(store.name), self.replicas_of(store)
        common = view.alike(count)
        listeners = {node_id: _compiled.ReplicaSender(self._sender, peers[node_id]) for node_id in common or everyone}
        return _compiled.ReplicationPlan(store, listeners, None if common else view.targets_by(count))

    def _send_compiled(self, store: Store, whole: Mapping[bytes, Change]) -> Mapping[bytes, Change]:
        """Send changed keys through the compiled core, and let it send future ones if it can. Returns the unsent keys."""
        table: Any = store.table
        if self._sender is None or type(table) is not _compiled.Table:
            return whole
        table.teller = self._sender
        plan = self._plan_of(store) if whole and store.conflict_resolver is None and not self.traced.held else None
        if plan is None:
            return whole
        change = next(iter(whole.values()))
        return dict.fromkeys(self._sender.tell_keys(plan, table, list(whole), change), change)

    def flushing(self, store: Store) -> None:
        """Queue a deletion of each key for base peers, which do not support floors (`Sink`)."""
        change = Change(0, store.next_stamp(), store.floor)
        for peer in self._peers.values():
            feed = peer.feed
            if feed.extended:
                continue
            before = feed.incomplete_flushes
            feed.emptied(store.name, store.keys(), change)
            if feed.incomplete_flushes > before:
                _log.warn(
                    "node {id} does not support flushes, and {store} has too many keys to delete them all there",
                    id=peer.node_id,
                    store=store.name,
                )

    def flushed(self, store: Store, floor: int) -> None:
        """Replicate a local flush. Remote flushes are replicated by their origin (`Sink`)."""
        view = self.ring.view
        if origin_of(floor) != view.own_id or store.level == QUORUM:
            return
        for node_id in view.everyone():
            self._peer_of(node_id)
        for peer in self._peers.values():
            if peer.feed.extended:
                peer.feed.flushed(store.name)

    def on_iteration_end(self) -> None:
        """Send to all members whose links can accept data (`Sink`)."""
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
                self.on_sync_needed(peer.node_id, True)
            if feed.is_idle:
                if feed.holds is not None and feed.is_in_sync:
                    feed.holds = None
                continue
            if peer.usable and peer.send(stores, now_ms):
                more = True
            if feed.retry_at_ms:
                retry_at_ms = min(retry_at_ms or feed.retry_at_ms, feed.retry_at_ms)
        if self.remote_eviction.is_due:
            # The evictions are sent with the next iteration's changes, ahead of the retries.
            for node_id in self.remote_eviction.work() & self._peers.keys():
                self._peers[node_id].feed.retry_now(now_ms)
            more = True
        if more:
            self.poke()
        if retry_at_ms and (self._retry is None or not self._retry.active()):
            self._retry = self._clock.callLater(max(0.001, (retry_at_ms - now_ms) / 1000), self.poke)
        self._check_in_sync()

    # Internals

    def _now_ms(self) -> int:
        return int(self._wall() * 1000)

    def _new_peer(self, node_id: int, *, extended: bool) -> PeerFeed:
        feed = self._make_feed(extended)
        if extended:
            feed.full = partial(self.evict_for, node_id)
        return PeerFeed(node_id, feed, self, poke=self.poke, settled=self._settled, now_ms=self._now_ms)

    def _settled(self, feed: Feed) -> None:
        """Schedule a send after a success response, but only if it unblocks something: a dispatch costs more than a response."""
        if self._waiting or feed.holds is not None or feed.overflowed or not feed.is_idle:
            self.poke()

    def _peer_of(self, node_id: int) -> PeerFeed:
        """Return a member's `PeerFeed`, creating it if necessary, even if the member is offline."""
        peer = self._peers.get(node_id)
        if peer is None:
            peer = self._peers[node_id] = self._new_peer(node_id, extended=True)
        return peer

    def _ring_changed(self, old: View, new: View) -> None:
        """Make the feeds recheck each queued key before sending it, since its slot may have moved."""
        held = set(new.everyone())
        if not held.isdisjoint(old.live - new.live):
            self.lost_ms = self._now_ms()
        for node_id, peer in list(self._peers.items()):
            if not peer.feed.extended:
                continue
            if node_id not in held and peer.link is None:
                del self._peers[node_id]
            elif not peer.feed.is_in_sync:
                peer.feed.holds = partial(self._needs_key, node_id)
        self.poke()

    def _needs_key(self, node_id: int, name: str, key: bytes) -> bool:
        view = self.ring.view.of(name)
        store = self._keyspace.stores[name]
        count = self.replicas_of(store)
        slot = slot_of(key)
        if node_id not in view.targets(slot, count):
            return False
        # A key that is missing because this node dropped its slot must not be replicated as a deletion.
        return view.holds(slot, count) or store.record(key) is not None or bool(store.tombstone(key))

    def _trace(self, store: Store, key: bytes, trace: Trace) -> None:
        """Attach a trace to the change for members that support tracing. A trace that may not propagate further ends here."""
        assert self.tracer is not None
        targets = self.ring.view.of(store.name).targets(slot_of(key), self.replicas_of(store))
        for peer in self._peers.values():
            link = peer.link
            if link is not None and link.capabilities & Capability.TRACING and peer.node_id in targets:
                try:
                    peer.feed.traced(store.name, key, self.tracer.child(trace))
                except TraceLoopError:
                    return

    def _observe_clock(self, link: PeerLink, hlc: int) -> None:
        """Make all future stamps exceed the peer's clock (consistency.md, rule 7)."""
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


def _send_shared(peers: Sequence[PeerFeed], store: Store, whole: Mapping[bytes, Change]) -> Mapping[bytes, Change]:
    """Send changed keys in batches that all these members share. Returns the keys that must go through their outboxes."""
    change = next(iter(whole.values()))
    keys = list(whole)
    remaining: list[bytes] = []
    start = 0
    while True:
        payload, batch, individual, start = tell_keys(store, keys, start, change)
        remaining += individual
        if batch:
            link = peers[0].link
            assert link is not None
            # All links share one sequence of request numbers.
            number = link.factory.numbers.take(2)
            request = records_request(store.name, payload, number)
            frame, key_batch = encode_frames([(ReplicateData.TYPE, request.payload)]), KeyBatch(batch, change)
            for peer in peers:
                peer.tell(store, request, key_batch, number, frame)
        if start == len(keys) or not all(peer.accepts_batches for peer in peers):
            break
    return dict.fromkeys(remaining + keys[start:], change) if remaining or start < len(keys) else _EMPTY


def _by_targets(view: View, count: int, keys: Mapping[bytes, Change]) -> dict[Replicas, dict[bytes, Change]]:
    """Group changed keys by their target nodes."""
    found: dict[Replicas, dict[bytes, Change]] = {}
    for key, change in keys.items():
        targets = view.targets(slot_of(key), count)
        group = found.get(targets)
        if group is None:
            group = found[targets] = {}
        group[key] = change
    return found


def _no_sync(node_id: int, known: bool) -> None:
    """Default `RingReplicator.on_sync_needed` callback that does nothing."""


def _noop(node_id: int) -> None:
    """Default callback that does nothing."""
