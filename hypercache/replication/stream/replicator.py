"""Replicator: sends each change to the replicas of its slot, and queues it for replicas that are offline.

An idle node sends a batch immediately. Under load it sends one every 1 to 1.5 ms. If the last batch went to three, four or more
members, the next follows after 2, 3 or 4 ms, and the store log waits as long. Deletions come first in a batch, to free memory.
Large values, traced changes, and the deadline changes of values of `UNIT_DEADLINE_ONLY_MIN_BYTES` have messages of their own.
"""

import itertools
import sys
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.logger import Logger
from zope.interface import implementer

from hypercache._tasks import WorkQueue, scheduler_of
from hypercache.changes.dispatcher import Sink
from hypercache.changes.message_builder import deletion_of
from hypercache.changes.outbox import COPIED, Change, KeyBatch, Outbox
from hypercache.changes.position import StreamPosition
from hypercache.changes.stamps import ORIGIN_BITS, is_too_far_ahead, milliseconds_of, origin_of
from hypercache.changes.traced_keys import TracedKeys
from hypercache.core import _compiled
from hypercache.interfaces import IReplicator
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS, REPLICAS_COUNT, REPLICATION_RETRY_MAX_MS
from hypercache.listeners import Listeners
from hypercache.replication.remote_eviction import RemoteEviction
from hypercache.replication.stream._assumed_bases import AssumedBases
from hypercache.replication.stream._begun_requests import BegunRequests
from hypercache.replication.stream._limits import (
    SCRIPT_SENDS_BURST_COUNT,
    SCRIPT_SENDS_PER_SECOND,
)
from hypercache.replication.stream._plan_cache import PlanCache
from hypercache.replication.stream._store_operations import StoreOperations
from hypercache.replication.stream.base_feed import BaseFeed
from hypercache.replication.stream.peer_feed import PeerFeed
from hypercache.replication.stream.recipient import Recipient
from hypercache.replication.stream.request_writer import Sent
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.replication.write_history import failed_between
from hypercache.ring import View
from hypercache.slots import slot_of, without
from hypercache.store.keyspace import store_name
from hypercache.token_bucket import TokenBucket
from hypercache.waiters import Waiters
from hypercache.wire import Capability, NodeType
from hypercache.wire.extension import TraceLoopError
from hypercache.wire.messages import ReplicateData

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Mapping, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.net.peers.factory import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.replication.stream.backfill import Backfill
    from hypercache.replication.stream.feed import Feed, FeedLimits
    from hypercache.ring import Replicas
    from hypercache.store import Keyspace, Store
    from hypercache.store._relocation import Move, Swap
    from hypercache.wire import Message
    from hypercache.wire.extension import Trace

    _Collected = tuple[Store, Mapping[bytes, Change], Mapping[bytes, Change]]
    """The arguments of one `Sink.changed` call."""


_log = Logger()
_SETTLE_PERIOD: Final = 8
_POSITIONS_PER_MS: Final = 1 << 16
_SKEW_MAX_MS: Final = int(CLOCK_SKEW_MAX_SECONDS * 1000)


class Ring(Protocol):
    """The slot assignment; see `hypercache.replication.ring_view.RingView`."""

    changed: Listeners[[View, View]]

    @property
    def view(self) -> View:
        """The current ring."""
        ...


@implementer(IReplicator, IPushProducer)
class RingReplicator(Sink):
    """Sends changes to the members that hold their slots. A base peer holds no slots and gets all changes.

    A member's feed is kept while it is offline, and its queued keys are sent as hints when it returns. If the feed overflows, the
    member must compare its copies before it is in sync again.

    Args:
        limits: those of each feed.
        replicas: the default replication factor; 0 for the length of the ring's replica lists.
        skew_max_ms: the clock in a peer's greeting is ignored if it is further ahead than this.
        tracer: tracks which changes are traced; None if tracing is off.

    Attributes:
        traced: the changed keys that have a trace.
        linked: called with a member's link when it connects, before anything is sent to it.
        unlinked: called with a member's link when it is lost.
        refused_as_closed: called with the id of a member that has closed the epoch of this node's units.
        epoch: the oldest ring version in which this node may have made a change that is queued.
        is_resigning: whether it has lost slots whose last writes are neither committed nor given up.
        commit_position: returns the position up to which all awaited members have acknowledged their changes.
        ask_old: returns the response to a request that `hypercache.replication.old_members` translates, otherwise None.
        remote_eviction: evicts on behalf of members that are out of memory.
        progress: waits for conditions on the feeds, and for the end of a suspended script.
        lost_ms: when a ring member last went down or returned from a restart, in Unix milliseconds; 0 for never.
        lost_at: the same by member.
        lost: called with such a member's id, the view until then, and that time.
        position: how far this node's stream of units has come.
        commits: learns the position of each write; None if no output waits for a commit.
        joining: the members that this node waits for although they are not marked as in sync yet.
        begun: the forwarded requests whose writes these units may have.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        changes: Changes,
        ring: Ring,
        *,
        clock: IReactorTime,
        wall: Callable[[], float],
        limits: FeedLimits,
        replicas: int = REPLICAS_COUNT,
        skew_max_ms: int = _SKEW_MAX_MS,
        tracer: Tracer | None = None,
    ) -> None:
        self.ring = ring
        self.tracer = tracer
        self.linked: Listeners[[PeerLink]] = Listeners()
        self.unlinked: Listeners[[PeerLink]] = Listeners()
        self.refused_as_closed: Listeners[[int]] = Listeners()
        self.epoch = ring.view.version
        self.is_resigning = False
        self.commit_position: Callable[[], int] = int
        self.ask_old: Callable[[PeerLink, Message], Deferred[Any] | None] = lambda link, request: None
        self._keyspace = keyspace
        self.changes = changes
        self._clock = clock
        self._wall = wall
        self._limits = limits
        self._replicas = replicas
        self._skew_max_ms = skew_max_ms
        self._peers: dict[int, PeerFeed] = {}
        self._retry: Any = None
        self._encoder = WorkQueue(scheduler_of(clock), "replication")
        self.progress = Waiters(clock)
        self._active = False
        self.lost_ms = 0
        self.lost_at: dict[int, int] = {}
        self.lost: Listeners[[int, View, int]] = Listeners()
        self.remote_eviction = RemoteEviction(keyspace, ring, self.replicas_of)
        ring.changed.subscribe(self._ring_changed)
        self.traced = TracedKeys() if tracer is None else tracer.changed
        # This iteration's changes, until they are sent or queued.
        self._collected: list[_Collected] = []
        # Positions start at the time, so that those of two boots differ.
        self.position = StreamPosition(self._now_ms() * _POSITIONS_PER_MS)
        self._tokens = itertools.count(self.position.last)
        self.commits: _compiled.Commits | None = None
        self.joining: set[int] = set()
        self.begun = BegunRequests()
        self._script_sends = TokenBucket(SCRIPT_SENDS_PER_SECOND, SCRIPT_SENDS_BURST_COUNT, clock.seconds())
        self._settled_position = 0
        self._assumed_bases = AssumedBases(self._now_ms())
        self._swap_floor = 0  # of the last local swap. It does not have the id of this node
        self._taken_floors: dict[str, int] = {}  # by store, the last floor that a comparison has brought
        self._plans = PlanCache(ring, changes, self._peers, self.progress, self.replicas_of)
        self._operations = StoreOperations(ring, self._peers, self._peer_of, self.replicas_of)
        self._sender: Any = _compiled.ChangeSender(keyspace.stores, changes, self, self.traced, deletion_of, Change, KeyBatch, Sent)
        changes.on_changes = self._attach_sender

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

    def count_of(self, name: str) -> int:
        """Like `replicas_of`, also for a numbered store that SELECT has yet to create."""
        store = self._keyspace.stores.get(name)
        return (0 if store is None else store.replicas) or self._replicas or self.ring.view.table.length

    def placements(self, ring: View) -> dict[tuple[View, int], list[str]]:
        """Return the stores that a member may have, by their view in a ring and their number of replicas."""
        keyspace, found = self._keyspace, dict[tuple[View, int], list[str]]()
        for name in dict.fromkeys((*map(store_name, range(keyspace.databases)), *keyspace.stores)):
            if (store := keyspace.stores.get(name)) is None or store.log is None:
                found.setdefault((ring.of(name), self.count_of(name)), []).append(name)
        return found

    def led_slots(self, ring: View) -> dict[str, int]:
        """Return, by store, the slots whose data this node may change in a ring (`hypercache.slots.slots_in`)."""
        found: dict[str, int] = {}
        for (view, replicas), names in self.placements(ring).items():
            found |= dict.fromkeys(names, view.led(replicas))
        return found | {name: without(found[name], ring.awaiting_slots(name)) for name in ring.waits.keys() & found.keys()}

    def has_written(self, name: str) -> bool:
        """Return whether this node leads slots of a store that has data."""
        store = self._keyspace.stores.get(name)
        return store is not None and bool(self.led_slots(self.ring.view).get(name, 0) & store.nonempty_slots())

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
            self.changes.add(self, received=False, awaited=self._has_work)
            if self.tracer is not None:
                self.tracer.replicates = True

    def _has_work(self) -> bool:
        """Return True if there is work even without new changes: a traced change has completed.

        Every read from a socket asks, so it must not look at each peer. Whatever overflows a feed also schedules a send.
        """
        return bool(self.traced.traces)

    # Link events

    def link_up(self, link: PeerLink) -> None:
        """Send a member the changes it missed, then all new ones. Members that store no data are ignored."""
        greeting = link.greeting
        if greeting is not None and greeting.node_type != NodeType.CACHE:
            return
        # Journaling is off until the first member connects.
        self.activate()
        self.queue_changes()
        if not link.extended:
            # A base peer has no stamps and cannot report what it holds, so it gets a full copy of this node's primary slots.
            view, base_feed = self.ring.view, BaseFeed(self._limits)
            self._add_peer(link.node_id, base_feed).follow(link)
            base_feed.start_copy((lambda name: view.of(name).owned) if view.other_nodes() else None)
            self.poke()
            return
        self.linked(link)
        if link.node_id in self._peers and not self._peers[link.node_id].feed.extended:
            del self._peers[link.node_id]
        peer = self._peer_of(link.node_id)
        feed = peer.feed
        assert isinstance(feed, UnitFeed)
        if greeting is not None:
            # The link fragments the payloads that are larger than a frame.
            feed.framer.max_frame = link.carries(ReplicateData.TYPE)
            self._observe_clock(link, greeting.clock)
        same = peer.boot == link.boot
        if peer.boot and not same:
            self._note_lost(link.node_id, self.ring.view)
        peer.boot = link.boot
        peer.follow(link)
        feed.linked(restarted=not same)
        self._greet(peer)

    def link_down(self, link: PeerLink) -> None:
        """Keep a member's feed until it returns. A base peer's feed is dropped, since it gets a full copy then."""
        peer = self._peers.get(link.node_id)
        if peer is None or peer.link is not link:
            return
        self._plans.forget()
        peer.leave()
        if isinstance(peer.feed, UnitFeed):
            peer.feed.unlinked()
        self.remote_eviction.forget(peer.node_id)
        if not peer.feed.extended or peer.node_id not in self.ring.view.other_nodes():
            del self._peers[peer.node_id]
        self.unlinked(link)
        self.progress.check_soon()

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
        self._plans.forget()
        if self._active:
            self.changes.schedule_dispatch()

    def is_backlogged(self) -> bool:
        """Return True if the outbox of a connected member is more than half full."""
        return any(peer.link is not None and peer.feed.outbox.is_backlogged for peer in self._peers.values())

    def is_half_written(self, store: Store, keys: Iterable[bytes]) -> bool:
        """Return whether a script that has not ended may have written one of these keys: no member may get such a record yet."""
        return self.changes.script_suspended() and bool(dirty := store.dirty) and any(key in dirty for key in keys)

    def has_bulk(self) -> bool:
        """Return True if large changes are in transit to a member that may be promoted, or changes wait for its link."""
        feeds = self._promotable_feeds().items()
        return any(feed.has_bulk or (feed.outbox.count and not self._peers[node_id].usable) for node_id, feed in feeds)

    def lags(self, node_id: int) -> bool:
        """Return True if changes will take long to reach a member: they are large, or a script holds them back."""
        feed = self.unit_feed(node_id)
        return self.changes.script_suspended() or (feed is not None and feed.has_bulk)

    def unit_feed(self, node_id: int) -> UnitFeed | None:
        """Return the feed of a member that may be promoted and gets whole units, otherwise None."""
        feed = self._promotable_feeds().get(node_id)
        return feed if feed is not None and feed.recipient.needs_whole_units() else None

    def queued_positions(self) -> dict[int, int]:
        """Return, by member that may be promoted, the position that covers all changes so far (`UnitFeed.queued_position`)."""
        self.queue_changes()
        return {node_id: feed.queued_position for node_id, feed in self._promotable_feeds().items()}

    def delivering_to(self, positions: Mapping[int, int]) -> set[int]:
        """Return the members that are still receiving the changes up to their `queued_positions`."""
        return {node_id for node_id, feed in self._promotable_feeds().items() if feed.is_delivering(positions.get(node_id, 0))}

    def _promotable_feeds(self) -> dict[int, UnitFeed]:
        live = self.ring.view.live
        return {
            node_id: peer.feed
            for node_id, peer in self._peers.items()
            if peer.link is not None and node_id in live and isinstance(peer.feed, UnitFeed)
        }

    def flush(self) -> Deferred[None]:
        """Return a Deferred that fires when every connected member has acknowledged all changes."""
        in_sync: Deferred[None] = Deferred()
        self.request_acks()
        peers = self._peers.values()
        self.progress.wait(lambda: all(peer.link is None or peer.feed.is_in_sync for peer in peers), lambda: in_sync.callback(None))
        return in_sync

    def request_acks(self) -> None:
        """Send or queue all changes so far, and ask the members to acknowledge them at once. No command may be in progress."""
        self._send_journals(requests_acks=True)
        if self._collected or self.changes.has_changed():
            self.changes.drain()
            self.changes.schedule_dispatch()
            if self._collected:
                self._send_collected(requests_acks=True)
        planned = self._plans.planned_members()
        for peer in self._peers.values():
            peer.request_acks(is_planned=peer.node_id in planned)

    def send_awaited(self, position: int) -> None:
        """Like `request_acks`, on the fast path if possible. The round with a position has begun afterwards."""
        for store in self._keyspace.stores.values():
            if store.dirty:
                self._sender.flush_journals(store.table)
        self.request_acks()
        if self.position.last < position:
            # The changes are queued, or no member is due any.
            self.next_round()

    def send_before_script(self) -> bool:
        """Send all changes so far, because none can be sent while a script runs. Return False if scripts start too often."""
        if not (self._peers and (self._collected or self.changes.has_changed())):
            return bool(self._peers)
        self._script_sends.refill(self._clock.seconds())
        if not self._script_sends.take(1):
            return False
        self._send_journals(requests_acks=False)
        if self._collected or self.changes.has_changed():
            self.changes.drain()
            self.changes.schedule_dispatch()
            self.on_iteration_end()
        return True

    def _send_journals(self, *, requests_acks: bool) -> None:
        """Send the changes that need only the compiled core."""
        for store in self._keyspace.stores.values():
            if store.dirty:
                self._sender.send_journal(store.table, requests_acks)

    # Anti-entropy

    def add_backfill(self, node_id: int, backfill: Backfill) -> bool:
        """Queue a backfill for a member. Returns False if it is offline."""
        peer = self._peers.get(node_id)
        if peer is None or peer.link is None or not isinstance(peer.feed, UnitFeed):
            return False
        peer.feed.add_backfill(backfill)
        self.poke()
        return True

    def _greet(self, peer: PeerFeed) -> None:
        """Send a member the flushes that it may have missed, and a first unit on which the compiled core can build."""
        view = self.ring.view
        if view.own_id in view.live and isinstance(peer.feed, UnitFeed):
            peer.feed.send_floors(self._operations.shared_floors(self._keyspace.stores.values()))
            peer.want_unit()
        self.poke()

    def overwrite(self, name: str, keys: Iterable[bytes]) -> None:
        """Make the next unit replace each replica's versions of some keys by those of this node, whatever their stamps."""
        if self._keyspace.by_name(name, create=True) is None:
            return
        self.queue_changes()
        by_targets = _by_targets(self.ring.view.of(name), self.count_of(name), dict.fromkeys(keys, COPIED))
        for targets, some in by_targets.items():
            for node_id in targets:
                if isinstance(feed := self._peer_of(node_id).feed, UnitFeed):
                    feed.overwrite(name, some)

    def restart_feeds(self, members: Iterable[int]) -> None:
        """Send some members none of the changes so far (`UnitFeed.restart`)."""
        self.queue_changes()
        for peer in map(self._peers.__getitem__, members):
            if isinstance(peer.feed, UnitFeed):
                peer.feed.restart()
                self._greet(peer)

    def take_floor(self, store: Store, floor: int) -> None:
        """Give a store the floor of another copy. Unless that is later, the store is emptied. No script may be suspended."""
        self._taken_floors[store.name] = floor
        if floor > store.floor:
            store.apply_flush(floor)
        else:
            self.changes.reset(store, floor)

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

    # Changes

    def changed(self, store: Store, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change]) -> None:
        """Collect changed keys (`Sink`). A transaction may still be running, so they are sent at the end of the iteration."""
        if self.commits is not None:
            self.commits.note_keys(store.table, chain(whole, deadlines))
        self._assumed_bases.on_changed(store, whole, self._feeds_in_sync)
        self._collected.append((store, whole, deadlines))
        self.position.covering = self.position.last + 1
        if self.traced.traces:
            self._queue_collected()

    def _feeds_in_sync(self) -> list[Feed]:
        live = self.ring.view.live
        return [peer.feed for node_id, peer in self._peers.items() if node_id in live and peer.feed.extended]

    def queue_changes(self) -> None:
        """Put all changes so far into the feeds, and schedule a send."""
        self.changes.drain()
        self._queue_collected()
        self.poke()

    def _queue_collected(self, served: Container[int] = ()) -> None:
        """Move the collected keys to the feeds of the members that hold their slots, except those in ``served``."""
        collected, self._collected = self._collected, []
        if collected and (not served or self.traced.traces):
            self._plans.forget()
        for store, whole, deadlines in collected:
            name, count = store.name, self.replicas_of(store)
            view = self.ring.view.of(name)
            common = view.common_targets(count)
            spread = _by_targets(view, count, whole) if common is None else {common: whole}
            spread_deadlines = _by_targets(view, count, deadlines) if common is None else {common: deadlines}
            for targets in {**spread, **spread_deadlines}:
                for node_id in targets:
                    if node_id not in served:
                        self._plans.forget_with(node_id)
                        self._peer_of(node_id).feed.changed(name, spread.get(targets, {}), spread_deadlines.get(targets, {}))
            for peer in self._peers.values():
                if not peer.feed.extended:
                    peer.feed.changed(name, whole, deadlines)
            for (traced_store, key), trace in self.traced.traces.items():
                if traced_store == name and (key in whole or key in deadlines):
                    self._trace(store, key, trace)

    # The compiled sender

    def _attach_sender(self, store: Store) -> None:
        """Let the event loop flush a store's next changes itself."""
        store.table.change_sender = self._sender

    def route_for(self, table: Any) -> tuple[Store, list[Sink], bool] | None:
        """Return a table's store, the other sinks to which the event loop may report its changes, and whether they are replicated.

        It is None if they need a dispatch, and valid as long as the result of `plan_for`.
        """
        store = self._store_of(table)
        sinks = None if store is None else self.changes.other_readers(self, store)
        return None if store is None or sinks is None else (store, sinks, self._active)

    def _store_of(self, table: Any) -> Store | None:
        return next((each for each in self._keyspace.stores.values() if each.table is table), None)

    def complete_plan(self, store: Store) -> Any:
        """Return the plan with which the compiled core sends a store's changes, or None if a member needs its feed."""
        plan, is_complete = self._plans.plan_of(store)
        return plan if is_complete else None

    def plan_for(self, table: Any) -> Any:
        """Return the plan with which the compiled core may send a table's journal from the event loop, bypassing `Changes`.

        It is None if another sink needs the changes, or a member needs its feed. The plan is valid until `Changes` is poked or
        drained.
        """
        store = self._store_of(table)
        return self.complete_plan(store) if store is not None and self.changes.is_sole_reader(self, store) else None

    def _poke_for(self, node_id: int) -> None:
        """Like `poke`, for work of one member's feed."""
        self._plans.forget_with(node_id)
        if self._active:
            self.changes.schedule_dispatch()

    def _send_collected(self, *, requests_acks: bool = False) -> None:
        """Send the collected keys through the compiled core if they are all of one store, or else queue them."""
        store = self._collected[0][0]
        plan, is_complete = None, False
        if not self.changes.script_suspended() and all(each[0] is store for each in self._collected):
            plan, is_complete = self._plans.plan_of(store)
        if plan is None or not self._sender.send(plan, *_joined(self._collected), requests_acks):
            self._queue_collected()
        elif is_complete:
            self._collected = []
        else:
            self._queue_collected(plan.senders)

    def next_round(self) -> tuple[int, int]:
        """Return the position for the next units, and the position up to which all members that are in sync have acknowledged."""
        position = self.position.last
        # Under load an older value is good enough: it only delays the trimming of the replicas' backlogs.
        if not (self._plans.by_store and position % _SETTLE_PERIOD):
            self._settled_position = self.commit_position()
        self.position.last = self.position.covering = position + 1
        return position + 1, self._settled_position

    def flushing(self, store: Store) -> None:
        """Queue a deletion of each key for base peers, which do not support floors (`Sink`)."""
        self.await_all_changes()
        self._queue_collected()
        self._operations.queue_deletions(store)

    def await_all_changes(self) -> None:
        """Make the reads of all `quorum` stores wait for the commit of the changes so far."""
        if self.commits is not None:
            self.commits.note_flush()

    def value_moving(self, move: Move) -> None:
        """Queue a local move for the members that hold both keys (`Sink`)."""
        if not move.is_local:
            return
        self._queue_collected()
        self._plans.forget()
        self._operations.queue_move(move)

    def swapping(self, swap: Swap) -> bool:
        """Queue a local swap, or else its floors and keys. Return False if the members hold different slots (`Sink`)."""
        if not swap.is_local:
            return True
        self._queue_collected()
        self._plans.forget()
        self.await_all_changes()
        self._swap_floor, self.position.covering = swap.floor, self.position.last + 1
        return self._operations.queue_swap(swap)

    def flushed(self, store: Store, floor: int) -> None:
        """Replicate a local flush, and pass on that of a sharded store (`Sink`)."""
        self._queue_collected()
        view = self.ring.view
        is_local = floor == self._swap_floor or (origin_of(floor) == view.own_id and floor != self._taken_floors.get(store.name))
        if is_local or (view.own_id in view.live and self._operations.is_shared_floor(store)):
            self.send_flush(store)

    def send_flush(self, store: Store) -> None:
        """Replicate a store's floor to all members."""
        self._queue_collected()
        self.await_all_changes()
        self.position.covering = self.position.last + 1
        self._plans.forget()
        self._operations.queue_floor(store)

    def on_iteration_end(self) -> None:
        """Send to all members whose links can accept data (`Sink`)."""
        is_suspended = self.changes.script_suspended()
        if not is_suspended and any(store.dirty for store in self._keyspace.stores.values()):
            # Another sink has let commands run. A unit reads the current records, so it must include their keys.
            self.changes.drain()
            self.changes.schedule_dispatch()
        if self._collected:
            self._send_collected()
        if self.traced.traces:
            self.traced.pop_all()
        now_ms = self._now_ms()
        positions = None
        retry_at_ms = 0
        planned = self._plans.planned_members()
        for peer in [*self._peers.values()]:
            feed = peer.feed
            if peer.link is None or peer.node_id in planned:
                continue
            if not feed.is_idle and peer.usable:
                if feed.retry_at_ms > now_ms + REPLICATION_RETRY_MAX_MS:
                    # The wall clock has stepped back.
                    feed.retry_now(now_ms)
                if positions is None and not is_suspended:
                    positions = self.next_round()
                if peer.send(self._keyspace.stores, now_ms, positions):
                    self._poke_for(peer.node_id)
            if feed.retry_at_ms:
                retry_at_ms = min(retry_at_ms or feed.retry_at_ms, feed.retry_at_ms)
        if self.remote_eviction.is_due:
            # The evictions are sent with the next iteration's changes, ahead of the retries.
            for node_id in self.remote_eviction.work() & self._peers.keys():
                self._peers[node_id].feed.retry_now(now_ms)
            self.poke()
        if retry_at_ms and (self._retry is None or not self._retry.active()):
            self._retry = self._clock.callLater(max(0.001, (retry_at_ms - now_ms) / 1000), self.poke)
        self.progress.check_soon()

    # Internals

    def _now_ms(self) -> int:
        return int(self._wall() * 1000)

    def _note_lost(self, node_id: int, view: View) -> None:
        self.lost_ms = self.lost_at[node_id] = self._now_ms()
        self.lost(node_id, view, self.lost_ms)

    def _add_peer(self, node_id: int, feed: Feed) -> PeerFeed:
        flush, settled = partial(self._poke_for, node_id), partial(self._settled, node_id)
        peer = PeerFeed(node_id, feed, self, schedule_flush=flush, settled=settled, now_ms=self._now_ms, encoder=self._encoder)
        self._peers[node_id] = peer
        return peer

    def _settled(self, node_id: int, feed: Feed) -> None:
        """Schedule a send after a success response, but only if it unblocks something: a dispatch costs more than a response."""
        if not feed.is_idle:
            self._poke_for(node_id)
        self.progress.check_soon()

    def _peer_of(self, node_id: int) -> PeerFeed:
        """Return a member's `PeerFeed`, creating it if necessary, even if the member is offline."""
        peer = self._peers.get(node_id)
        if peer is None:
            feed = UnitFeed(self._limits, Recipient(self, node_id), self._keyspace.stores, self.begun, self._tokens)
            peer = self._add_peer(node_id, feed)
        return peer

    def _ring_changed(self, old: View, new: View) -> None:
        held = set(new.other_nodes())
        for node_id in held.intersection(failed_between(old, new)):
            self._note_lost(node_id, old)
        for node_id, peer in list(self._peers.items()):
            if not peer.feed.extended:
                continue
            if node_id not in held and peer.link is None:
                del self._peers[node_id]
                continue
            if node_id in new.live and node_id not in old.live and node_id not in self.joining:
                # It has compared its copies with other sources. If this node is one, the overflow is later than the comparison.
                peer.feed.overflowed = False
            if node_id not in new.live and new.version != old.version and isinstance(peer.feed, UnitFeed):
                # It must know that it is not in sync before it gets a part of a transaction, or its copy would count as whole.
                peer.feed.begin_epoch()
            # It may have refused changes because of the old ring.
            peer.feed.retry_now(self._now_ms())
            if new.own_id in new.live - old.live:
                self._greet(peer)
        self.poke()

    def _trace(self, store: Store, key: bytes, trace: Trace) -> None:
        """Attach a trace to the change for members that support tracing. A trace that may not propagate further ends here."""
        assert self.tracer is not None
        targets = self.ring.view.of(store.name).targets(slot_of(key), self.replicas_of(store))
        for peer in self._peers.values():
            link, feed = peer.link, peer.feed
            is_tracing = link is not None and link.capabilities & Capability.TRACING
            if is_tracing and peer.node_id in targets and isinstance(feed, UnitFeed):
                try:
                    feed.traced(store.name, key, self.tracer.child(trace))
                except TraceLoopError:
                    return

    def _observe_clock(self, link: PeerLink, hlc: int) -> None:
        """Make all future stamps exceed the peer's clock (consistency.md, rule 7)."""
        stamp = hlc << ORIGIN_BITS
        if is_too_far_ahead(stamp, self._now_ms(), self._skew_max_ms):
            seconds = milliseconds_of(stamp) / 1000 - self._wall()
            _log.warn(
                "the stamps of {address} are {seconds:.0f} seconds ahead of this clock", address=link.address, seconds=seconds
            )
            return
        for store in self._keyspace.kept():
            store.observe(stamp)


def _joined(collected: Sequence[_Collected]) -> tuple[list[bytes], dict[bytes, int]]:
    """Return all keys of a store's changes, and the former stamps of those of which only the deadline has changed."""
    if len(collected) == 1 and not collected[0][2]:
        return list(collected[0][1]), {}
    outbox: Outbox[None] = Outbox(sys.maxsize)
    for _, whole, deadlines in collected:
        outbox.add(None, whole, deadlines)
    changes, stamp_of = outbox.pop_group()[1], collected[0][0].table.stamp_of
    return list(changes), {key: each.follows for key, each in changes.items() if each.follows and each.stamp == stamp_of(key)}


def _by_targets(view: View, count: int, keys: Mapping[bytes, Change]) -> Mapping[Replicas, Mapping[bytes, Change]]:
    """Group changed keys by their target nodes."""
    found: dict[Replicas, dict[bytes, Change]] = {}
    for key, change in keys.items():
        targets = view.targets(slot_of(key), count)
        group = found.get(targets)
        if group is None:
            group = found[targets] = {}
        group[key] = change
    return found
