"""The primary role for the slots of one quorum store (docs/internals/quorum.md).

This module executes the decisions of `hypercache.replication.quorum.model.takeover` and
`hypercache.replication.quorum.model.pending_writes`. The exchanges with replicas are in `digest_compare`, `takeover_pull` and
`replica_sync`.
"""

import weakref
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.outbox import COPIED
from hypercache.changes.record_codec import NOTHING, TOMBSTONE, entry, stamp_in
from hypercache.listeners import Listeners
from hypercache.replication.quorum._limits import QUORUM_EXPIRE_COUNT, QUORUM_EXPIRE_FIELD_STEPS_COUNT
from hypercache.replication.quorum._refill import Refiller
from hypercache.replication.quorum.digest_compare import DigestComparer
from hypercache.replication.quorum.epochs import Epochs
from hypercache.replication.quorum.feed import QuorumFeed, SentChange
from hypercache.replication.quorum.group_writer import GroupWriter
from hypercache.replication.quorum.local_ack import LocalAcks
from hypercache.replication.quorum.model.pending_writes import PendingWrites
from hypercache.replication.quorum.model.takeover import SETTLED, Confirm, Epoch, Pause, Phase, Probe, Pull, Refill, Serve, Settle
from hypercache.replication.quorum.records import current_record, rewrite, sendable_record, stamp_of_change
from hypercache.replication.quorum.replica_sync import ReplicaSyncer
from hypercache.replication.quorum.takeover_pull import TakeoverPuller
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from hypercache.replication.quorum.contracts import QuorumNode
    from hypercache.replication.quorum.model.pending_writes import Overdue
    from hypercache.replication.quorum.model.takeover import Effect
    from hypercache.replication.quorum.model.views import Acting, SlotViews
    from hypercache.store import Store
    from hypercache.store._frozen_record import FrozenRecord
    from hypercache.wire import Message
    from hypercache.wire.messages import QuorumRecord

    Release = Callable[[str | None], None]
    Event = Callable[[Epoch], list[Effect]]

UNKNOWN: Final = "UNKNOWN no majority of the key's replicas has confirmed the write in time; it may or may not have happened"
TRYAGAIN: Final = "TRYAGAIN the latest change of the key is not with a majority of its replicas yet"

FORGOTTEN: Final = (
    "CLUSTERDOWN {count} of the {all} replicas of hash slot {slot} have started again and cannot prove that they hold all they "
    "acknowledged. To go on with what is left: HYPERCACHE.STORE RECOVER {store} ACCEPT-LOSS"
)
NOT_REFILLED: Final = "CLUSTERDOWN hash slot {slot} must be refilled from the storage tier, which cannot be read now"


class QuorumPrimary:
    """A node's primary role in one store.

    Args:
        outbox_max: maximum number of queued keys per replica.

    Attributes:
        own_id: this node's id.
        epoch_groups: the epochs of this node's primary slots.
        epochs: the same by slot; read-only.
        pending: the changes that wait for a majority, and the replies that wait for them.
        owned: 1 for each slot whose state allows serving. Modified in place.
        unserved: 1 for each primary slot that is not being served. Modified in place.
        takeovers: number of slots taken over so far.
        released: called after held replies have been sent or failed.
        groups: sends the changes in the plain case.
        comparer, puller, syncing: the exchanges with replicas.
        refiller: reads slots from the storage tier after an accepted loss.
    """

    def __init__(self, node: QuorumNode, store: Store, synced: SlotViews, *, outbox_max: int) -> None:
        self.own_id = node.own_id
        self.store = store
        self.epoch_groups = Epochs()
        self.epochs = self.epoch_groups.by_slot
        self.large_writes = 0  # held replies that may outlast the timeout of a node that has forwarded their commands
        self.pending = PendingWrites(node.own_id)
        self.owned = bytearray(SLOTS)
        self.unserved = bytearray(SLOTS)
        self.takeovers = 0
        self.released: Listeners[[]] = Listeners()
        self.comparer = DigestComparer(self, synced)
        self.puller = TakeoverPuller(self)
        self.syncing = ReplicaSyncer(self)
        self.refiller = Refiller(self)
        self._node = node
        self._synced = synced
        self._local_acks = LocalAcks(node)
        self._outbox_max = outbox_max
        self._feeds: dict[int, QuorumFeed] = {}
        self.groups = GroupWriter(self, self._local_acks)
        # Cache of encoded records that the feeds share during one `send`.
        self._record_cache: dict[bytes, tuple[SentChange, QuorumRecord]] = {}
        # The epochs that need a `tick`, and when.
        self._tick_at: dict[Epoch, float] = {}

    # Node access for the components

    @property
    def view(self) -> int:
        """The ring version that the node has applied."""
        return self._node.version

    def now(self) -> float:
        """Return the time in seconds."""
        return self._node.seconds()

    def is_linked(self, node_id: int) -> bool:
        """Return True if the node's latest known boot is reachable."""
        return self._node.is_linked(node_id)

    def request(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Send a request. ``sink`` gets the response, or None on failure. Returns False if the node is unreachable."""
        return self._node.request(node_id, message, sink)

    def encode(self, records: Iterable[FrozenRecord], done: Callable[[], object]) -> None:
        """Encode frozen records in steps, and then call ``done``."""
        self._node.encode(records, done)

    def schedule_send(self) -> None:
        """Send the queued messages at the end of this reactor iteration."""
        self._node.schedule_send()

    # Epochs

    def begin(self, slots: Iterable[int], acting: Acting, *, until: float, former: tuple[int, int] | None) -> None:
        """Start taking over slots as their primary (`hypercache.replication.quorum.model.takeover.Epoch`)."""
        self.groups.dissolve_all()
        by_epoch: dict[int, list[int]] = {}
        for slot in slots:
            by_epoch.setdefault(self._synced.epoch_of(slot), []).append(slot)
            self.unserved[slot] = 1
        has_tier = self.store.backing is not None
        for synced_epoch, some in by_epoch.items():
            epoch = Epoch(
                self.own_id, acting, synced_epoch=synced_epoch, until=until, now=self.now(), former=former, has_tier=has_tier
            )
            self.epoch_groups.begin(epoch, some)
            self._tick_at[epoch] = epoch.due
            self._execute(epoch, epoch.start())

    def continue_epoch(self, epoch: Epoch, slots: Collection[int], acting: Acting) -> None:
        """Remain the primary of slots of one epoch in a new view, possibly with new replica lists."""
        self.groups.dissolve_all()
        group = self._split(epoch, slots)
        self._tick_at[group] = group.due
        self._execute(group, group.changed(acting))
        self._recount(slots)

    def end_lease_wait(self, view: int) -> None:
        """Stop waiting for earlier leases in the epochs that began up to a ring version."""
        for epoch, slots in list(self.epoch_groups.items()):
            if epoch.phase not in SETTLED and epoch.acting.epoch <= view:
                self.deliver(epoch, slots, lambda each: each.end_lease_wait(self.now()))

    def step_down(self, slots: Iterable[int]) -> None:
        """Step down as the primary of slots."""
        removed = set(slots)
        if not removed:
            return
        self.groups.dissolve_all()
        for epoch in self.epoch_groups.end(removed):
            self._tick_at.pop(epoch, None)
        for slot in removed:
            self.owned[slot] = self.unserved[slot] = 0
        self.comparer.forget(removed)
        self.puller.forget(removed)
        # This comes last, because a client that gets its reply may send another command at once.
        for slot in removed:
            self._fail(self.pending.close(slot))

    def close(self) -> None:
        """Step down from all slots, because the store was dropped or emptied."""
        # Dissolving the groups would give their keys tombstones in the next store of this name.
        overdue = self.pending.close_groups()
        self.step_down(list(self.epochs))
        self._fail(overdue)
        # The components refer to this object, and those cycles would keep its tables in memory after each flush. Requests in
        # flight still hold the old components. The new ones have no slots, so they start none.
        self.groups.close()
        closed: QuorumPrimary = weakref.proxy(self)
        self.comparer = DigestComparer(closed, self._synced)
        self.puller = TakeoverPuller(closed)
        self.syncing = ReplicaSyncer(closed)
        self.refiller = Refiller(closed)
        self.groups = GroupWriter(closed, self._local_acks)
        self._feeds = {}

    def deliver(self, epoch: Epoch, slots: Collection[int], event: Event) -> None:
        """Deliver an event to slots of one epoch, and re-evaluate their pending writes if the quorum changes.

        Args:
            epoch: their current epoch.
            slots: the slots.
            event: applies the event to the given epoch and returns the effects.
        """
        self.groups.dissolve_all()
        group = self._split(epoch, slots)
        counted = len(group.quorum.in_sync), group.quorum.planned
        self._execute(group, event(group))
        if (len(group.quorum.in_sync), group.quorum.planned) != counted:
            self._tick_at[group] = group.due
            self._recount(slots)

    def _split(self, epoch: Epoch, slots: Collection[int]) -> Epoch:
        """Return an epoch exclusive to these slots."""
        group = self.epoch_groups.part(epoch, slots)
        if group is not epoch:
            self.pending.move(slots, group.quorum)
            if epoch in self._tick_at:
                self._tick_at[group] = self._tick_at[epoch]
        return group

    def _execute(self, epoch: Epoch, effects: Iterable[Effect]) -> None:
        """Execute an epoch's effects for all its slots."""
        slots = self.epoch_groups.slots_of(epoch)
        for effect in effects:
            if isinstance(effect, Probe):
                self.comparer.probe(slots, epoch, effect)
            elif isinstance(effect, Pull):
                self.puller.add(slots, effect)
                self.schedule_send()
            elif isinstance(effect, Refill):
                self.refiller.add(slots)
                self.schedule_send()
            elif isinstance(effect, Settle):
                for slot in slots:
                    self._synced.reach(slot, epoch.acting.epoch)
                self._local_acks.then([("settled", slot) for slot in slots], partial(self._settled, epoch))
                self.schedule_send()
            elif isinstance(effect, Serve):
                self.takeovers += len(slots)
                for slot in slots:
                    self.pending.open(slot, epoch.quorum)
            elif isinstance(effect, Confirm) and effect.node == self.own_id:
                self._local_acks.then([("confirmed", slot) for slot in slots], partial(self._confirmed, epoch))
                self.schedule_send()
            elif isinstance(effect, Confirm):
                self.comparer.confirm(slots, epoch, effect.node)
            else:
                # `Pause` and `Ready` need no action: they show in `Epoch.serves` and `Epoch.ready`.
                assert isinstance(effect, Pause) or epoch.ready
        serves = epoch.serves
        if self.owned[next(iter(slots))] != serves:
            for slot in slots:
                self.owned[slot], self.unserved[slot] = serves, not serves
        if epoch in self._tick_at:
            self._tick_at[epoch] = epoch.due

    def _settled(self, epoch: Epoch, about: Iterable[tuple[str, int]]) -> None:
        for group, slots in self.epoch_groups.group_current({slot: epoch for _, slot in about}).items():
            self.deliver(group, slots, lambda each: each.record_synced_epoch(self.own_id, each.acting.epoch))

    def _confirmed(self, epoch: Epoch, about: Iterable[tuple[str, int]]) -> None:
        for group, slots in self.epoch_groups.group_current({slot: epoch for _, slot in about}).items():
            self.deliver(group, slots, lambda each: each.confirmed(self.own_id))

    def lost(self, node_id: int) -> None:
        """Handle a node's restart: its earlier acknowledgements no longer prove what it holds."""
        for epoch, slots in list(self.epoch_groups.items()):
            if node_id in epoch.acting.nodes:
                self.deliver(epoch, slots, lambda each: each.record_synced_epoch(node_id, 0))
        self.comparer.lost(node_id)
        self.syncing.lost(node_id)

    def on_reconnect(self, node_id: int) -> None:
        """Handle a node's reconnection."""
        self._tick_at.update((epoch, epoch.due) for epoch, _ in self.epoch_groups.items() if node_id in epoch.acting.nodes)
        feed = self._feeds.get(node_id)
        if feed is not None:
            feed.retry_at = 0.0
        self.comparer.sweep(node_id, self._shared_with(node_id))
        self.schedule_send()

    def _shared_with(self, node_id: int) -> list[int]:
        return [slot for epoch, slots in self.epoch_groups.items() if node_id in epoch.acting.nodes for slot in slots]

    def unready(self, *, lost: bool) -> int:
        """Return how many slots block the pending plan. With ``lost``, unserved slots count only during a refill."""
        return sum(
            len(slots)
            for epoch, slots in self.epoch_groups.items()
            if epoch.acting.planned and not self._is_ready(epoch) and (epoch.serves or epoch.needs_refill or not lost)
        )

    def _is_ready(self, epoch: Epoch) -> bool:
        """Return True if a plan may become active. Without its new replicas, one more failure could leave no majority in sync."""
        acting = epoch.acting
        return epoch.ready == acting.view and not set(acting.planned).difference(acting.active, epoch.quorum.in_sync)

    def refusal(self, slot: int) -> str:
        """Return the error for a slot that needs an operator to recover it, or an empty string if it may be served soon."""
        epoch = self.epochs.get(slot)
        if epoch is not None and epoch.refill is not None and self.refiller.is_failing:
            return NOT_REFILLED.format(slot=slot)
        forgotten = epoch.forgotten if epoch is not None else 0
        if epoch is None or not forgotten:
            return ""
        return FORGOTTEN.format(count=forgotten, all=len(epoch.acting.active), slot=slot, store=self.store.name)

    # Periodic work

    @property
    def has_outbound_feeds(self) -> bool:
        """Whether an external replica follows the store. It needs a full copy if slots move while any write is pending."""
        return self.store.table.feed_keys is not None

    def expire(self) -> None:
        """Delete some expired keys and fields. These are writes, which need a majority."""
        store = self.store
        for key in store.due_keys(QUORUM_EXPIRE_COUNT):
            store.delete_expired(key)
        for _ in range(QUORUM_EXPIRE_FIELD_STEPS_COUNT):
            if not store.expire_fields(QUORUM_EXPIRE_COUNT // QUORUM_EXPIRE_FIELD_STEPS_COUNT):
                break

    def tick(self, now: float) -> None:
        """Retry requests and time out waiting replies."""
        self.groups.tick()
        for epoch in [epoch for epoch, due in self._tick_at.items() if due <= now]:
            self.groups.dissolve_all()
            self._execute(epoch, epoch.tick(now))
            if self._is_quiet(epoch):
                del self._tick_at[epoch]
        self.comparer.tick(now)
        self._fail(self.pending.overdue(now))
        for node_id, feed in self._feeds.items():
            if feed.overflowed and self.is_linked(node_id):
                feed.overflowed = False
                # A comparison that finds no difference acknowledges nothing.
                for slot, key in self.pending.unsettled():
                    feed.outbox.add_copies(slot, (key,))
                self.comparer.sweep(node_id, self._shared_with(node_id))

    def _is_quiet(self, epoch: Epoch) -> bool:
        """Return True if the epoch needs no ticks: it serves, is ready for any plan, and all unsynced replicas are offline."""
        if epoch.phase is not Phase.SERVING or (epoch.acting.planned and not epoch.ready):
            return False
        return not any(self.is_linked(node_id) for node_id in epoch.acting.nodes if node_id not in epoch.quorum.in_sync)

    def send(self) -> None:
        """Send the messages queued in this reactor iteration."""
        now = self.now()
        self.groups.send(now)
        self._local_acks.wait()
        self.comparer.send()
        self.puller.send()
        self.refiller.send(now)
        try:
            for feed in self._feeds.values():
                feed.send(now)
        finally:
            self._record_cache.clear()

    def current_record(self, slot: int, key: bytes, epoch: Epoch) -> tuple[SentChange, QuorumRecord]:
        """Return the key's current state for a feed, during `send`."""
        found = self._record_cache.get(key)
        if found is None:
            record = sendable_record(self.store, key)
            if record.kind == NOTHING and (stamp := self.pending.stamp_of(slot, key)):
                # The tombstone was dropped at its limit.
                record = entry(TOMBSTONE, key, stamp)
            found = self._record_cache[key] = SentChange(slot, key, stamp_in(record), epoch), record
        return found

    # Changes

    def changed(self, keys: Collection[bytes]) -> None:
        """Queue local changes for the replicas, and mark them pending until a majority has them."""
        self.groups.add(keys)
        self.schedule_send()
        # Wait now, so that the upcoming disk write covers these changes.
        self._local_acks.wait()

    def track_singly(self, keys: Iterable[bytes]) -> None:
        """Like `changed`, for keys that cannot be part of a group."""
        store, epochs = self.store, self.epochs
        for key in keys:
            slot = slot_of(key)
            epoch = epochs.get(slot)
            if epoch is None or epoch.phase not in SETTLED:
                continue
            stamp = stamp_of_change(store, key)
            if epoch.serves:
                self._write(slot, key, stamp, epoch)
            self._enqueue(slot, key, epoch)
        self.schedule_send()

    def _write(self, slot: int, key: bytes, stamp: int, epoch: Epoch) -> None:
        """Mark a change as pending until a majority of the replicas, which may include this node, has it."""
        waits = self._local_acks.waits
        if done := self.pending.write(slot, key, stamp, is_durable=not waits):
            self.release(done)
        if waits:
            self._local_acks.then((key,), partial(self._on_durable, SentChange(slot, key, stamp, epoch)))

    def _on_durable(self, change: SentChange, about: object) -> None:
        self.acknowledged(self.own_id, (change,))

    def _enqueue(self, slot: int, key: bytes, epoch: Epoch) -> None:
        keys = {key: COPIED}
        for node_id in epoch.acting.nodes:
            if node_id != self.own_id:
                self.feed_to(node_id).add(slot, keys)

    def feed_to(self, node_id: int) -> QuorumFeed:
        """Return the feed to a replica."""
        feed = self._feeds.get(node_id)
        if feed is None:
            feed = self._feeds[node_id] = QuorumFeed(node_id, self, self._outbox_max)
        return feed

    def supersede(self, slot: int, epoch: Epoch, key: bytes, above: int) -> None:
        """Rewrite the key's local state with a stamp later than another node's stamp ``above``."""
        store = self.store
        stamp = rewrite(store, key, current_record(store, key), above)
        if self.pending.is_pending(slot, key):
            self._write(slot, key, stamp, epoch)
        self._enqueue(slot, key, epoch)
        self.schedule_send()

    def acknowledged(self, node_id: int, changes: Iterable[SentChange]) -> None:
        """Record that a node has acknowledged changes. Changes of a former epoch are ignored."""
        pending, is_in = self.pending, self.epoch_groups.is_in
        done: list[object] = []
        for change in changes:
            if not pending.count:
                break
            if is_in(change.slot, change.epoch):
                done += pending.acknowledged(change.slot, change.key, node_id, change.stamp)
        # This comes last, because a client that gets its reply may send another command at once.
        self.release(done)

    def on_later_stamp(self, node_id: int, change: SentChange, stamp: int) -> None:
        """Handle a replica that holds the key with a later stamp: rewrite the local state above that stamp."""
        epoch = self.epochs[change.slot]
        if stamp > self.store.last_stamp(change.key) and epoch.phase in SETTLED:
            self.supersede(change.slot, epoch, change.key, stamp)

    # Waiting replies

    def hold(self, keys: Collection[bytes] | None, done: Release, deadline: float, *, wrote: bool) -> bool:
        """Hold a reply until its keys have reached a majority, then call ``done``. Returns False if it need not wait.

        ``keys`` is None if the reply may reveal any key.
        """
        pending = self.pending
        if keys is None:
            return pending.hold(
                pending.unsettled(), done, deadline, [key for group in pending.groups for key in group.keys], wrote=wrote
            )
        return pending.hold(zip(map(slot_of, keys), keys, strict=True), done, deadline, keys, wrote=wrote)

    def _recount(self, slots: Iterable[int]) -> None:
        for slot in self.pending.with_changes(slots):
            self.release(self.pending.recount(slot))

    def release(self, tokens: Iterable[object]) -> None:
        """Send held replies."""
        for token in tokens:
            token(None)  # type: ignore[operator]
        self.released()

    def _fail(self, overdue: Iterable[Overdue]) -> None:
        for each in overdue:
            each.token(UNKNOWN if each.wrote else TRYAGAIN)  # type: ignore[operator]
        self.released()
