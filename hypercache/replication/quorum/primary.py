"""What a node does for the slots of one store of level `quorum` that it is the primary of (docs/internals/quorum.md).

`hypercache.replication.quorum.model.takeover` and `hypercache.replication.quorum.model.pending_writes` decide; here it is done.
What is asked of replicas is in
`comparing`, `taking` and `syncing`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.outbox import COPIED
from hypercache.changes.record_codec import stamp_in
from hypercache.limits import QUORUM_EXPIRE_COUNT
from hypercache.replication.quorum.digest_compare import DigestComparer
from hypercache.replication.quorum.epochs import Epochs
from hypercache.replication.quorum.feed import QuorumFeed, SentChange
from hypercache.replication.quorum.local_ack import LocalAcks
from hypercache.replication.quorum.model.pending_writes import PendingWrites
from hypercache.replication.quorum.model.takeover import SETTLED, Confirm, Epoch, Pause, Phase, Probe, Serve, Settle, Take
from hypercache.replication.quorum.records import rewrite, stamp_of, told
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
    from hypercache.wire import Message
    from hypercache.wire.messages import QuorumRecord

    Release = Callable[[str | None], None]
    Hear = Callable[[Epoch], list[Effect]]

UNKNOWN: Final = "UNKNOWN no majority of the key's replicas has confirmed the write in time; it may or may not have happened"
TRYAGAIN: Final = "TRYAGAIN the latest change of the key is not with a majority of its replicas yet"

FORGOTTEN: Final = (
    "CLUSTERDOWN {count} of the {all} replicas of hash slot {slot} have started again and cannot prove that they hold all they "
    "acknowledged. To go on with what is left: HYPERCACHE.STORE RECOVER {store} ACCEPT-LOSS"
)


class QuorumPrimary:
    """A node's part as a primary.

    Args:
        outbox_max: how many keys may wait for one replica.

    Attributes:
        own_id: this node.
        store: as given.
        epoch_groups: the epochs of the slots that this node is the primary of.
        epochs: the same by slot; not to be changed.
        pending: which changes wait for a majority, and who waits for them.
        owned: 1 for each slot that is served here, as far as the slot goes. It is changed in place.
        unserved: 1 for each slot that this node is the primary of and does not serve. It is changed in place.
        takeovers: how many slots came to be served.
        comparing, taking, syncing: what is asked of replicas, and answered to them.
    """

    def __init__(self, node: QuorumNode, store: Store, levels: SlotViews, *, outbox_max: int) -> None:
        self.own_id = node.own_id
        self.store = store
        self.epoch_groups = Epochs()
        self.epochs = self.epoch_groups.by_slot
        self.pending = PendingWrites(node.own_id)
        self.owned = bytearray(SLOTS)
        self.unserved = bytearray(SLOTS)
        self.takeovers = 0
        self.comparing = DigestComparer(self, levels)
        self.taking = TakeoverPuller(self)
        self.syncing = ReplicaSyncer(self)
        self._node = node
        self._levels = levels
        self._own = LocalAcks(node)
        self._outbox_max = outbox_max
        self._feeds: dict[int, QuorumFeed] = {}
        # While all feeds are sent: what one was told of a key, for the others.
        self._told: dict[bytes, tuple[SentChange, QuorumRecord]] = {}
        # The epochs that want to hear the time, and when.
        self._restless: dict[Epoch, float] = {}

    # The node, for the parts

    @property
    def view(self) -> int:
        """The ring version that the node goes by."""
        return self._node.version

    def now(self) -> float:
        """Return the time, seconds."""
        return self._node.seconds()

    def is_linked(self, node_id: int) -> bool:
        """Say whether another node can be reached, in its latest start that is known."""
        return self._node.is_linked(node_id)

    def ask(self, node_id: int, message: Message, sink: Callable[[Any], None]) -> bool:
        """Ask another node something; the sink takes the answer, None where none is to be had. False where it is away."""
        return self._node.ask(node_id, message, sink)

    def schedule_send(self) -> None:
        """Have what was gathered sent at the end of this turn of the reactor."""
        self._node.schedule_send()

    # Epochs

    def begin(self, slots: Iterable[int], acting: Acting, *, until: float, former: tuple[int, int] | None) -> None:
        """Be the primary of slots from now on (`hypercache.replication.quorum.model.takeover.Epoch`)."""
        by_level: dict[int, list[int]] = {}
        for slot in slots:
            by_level.setdefault(self._levels.level(slot), []).append(slot)
            self.unserved[slot] = 1
        for level, some in by_level.items():
            epoch = Epoch(self.own_id, acting, level=level, until=until, now=self.now(), former=former)
            self.epoch_groups.begin(epoch, some)
            self._restless[epoch] = epoch.due
            self._do(epoch, epoch.start())

    def go_on(self, epoch: Epoch, slots: Collection[int], acting: Acting) -> None:
        """Go on as the primary of slots, which share an epoch, under other lists, or in another view."""
        part = self._part(epoch, slots)
        self._restless[part] = part.due
        self._do(part, part.changed(acting))
        self._recount(slots)

    def give_up(self, slots: Iterable[int]) -> None:
        """Be the primary of slots no longer."""
        gone = set(slots)
        if not gone:
            return
        for epoch in self.epoch_groups.end(gone):
            self._restless.pop(epoch, None)
        for slot in gone:
            self.owned[slot] = self.unserved[slot] = 0
        self.comparing.forget(gone)
        self.taking.forget(gone)
        # Last: who is answered may ask something else at once.
        for slot in gone:
            self._fail(self.pending.close(slot))

    def heard(self, epoch: Epoch, slots: Collection[int], hear: Hear) -> None:
        """Take what was heard of slots that share an epoch; where others count by then, some may have waited for that.

        Args:
            epoch: the one that they have.
            slots: the slots.
            hear: tells it to the epoch that it is given, and returns what that makes of it.
        """
        part = self._part(epoch, slots)
        counted = len(part.quorum.level), part.quorum.planned
        self._do(part, hear(part))
        if (len(part.quorum.level), part.quorum.planned) != counted:
            self._restless[part] = part.due
            self._recount(slots)

    def _part(self, epoch: Epoch, slots: Collection[int]) -> Epoch:
        """Return an epoch that these slots share with no others."""
        part = self.epoch_groups.part(epoch, slots)
        if part is not epoch:
            self.pending.move(slots, part.quorum)
            if epoch in self._restless:
                self._restless[part] = self._restless[epoch]
        return part

    def _do(self, epoch: Epoch, effects: Iterable[Effect]) -> None:
        """Do what an epoch wants to be done, for all its slots."""
        slots = self.epoch_groups.slots_of(epoch)
        for effect in effects:
            if isinstance(effect, Probe):
                self.comparing.probe(slots, epoch, effect)
            elif isinstance(effect, Take):
                self.taking.add(slots, effect)
                self.schedule_send()
            elif isinstance(effect, Settle):
                for slot in slots:
                    self._levels.reach(slot, epoch.acting.epoch)
                self._own.then([("settled", slot) for slot in slots], partial(self._settled, epoch))
                self.schedule_send()
            elif isinstance(effect, Serve):
                self.takeovers += len(slots)
                for slot in slots:
                    self.pending.open(slot, epoch.quorum)
            elif isinstance(effect, Confirm) and effect.node == self.own_id:
                self._own.then([("confirmed", slot) for slot in slots], partial(self._confirmed, epoch))
                self.schedule_send()
            elif isinstance(effect, Confirm):
                self.comparing.confirm(slots, epoch, effect.node)
            else:
                # `Pause` is seen by `Epoch.serves`, `Ready` by `Epoch.ready`.
                assert isinstance(effect, Pause) or epoch.ready
        serves = epoch.serves
        if self.owned[next(iter(slots))] != serves:
            for slot in slots:
                self.owned[slot], self.unserved[slot] = serves, not serves
        if epoch in self._restless:
            self._restless[epoch] = epoch.due

    def _settled(self, epoch: Epoch, about: Iterable[tuple[str, int]]) -> None:
        for part, slots in self.epoch_groups.group_current({slot: epoch for _, slot in about}).items():
            self.heard(part, slots, lambda each: each.heard(self.own_id, each.acting.epoch))

    def _confirmed(self, epoch: Epoch, about: Iterable[tuple[str, int]]) -> None:
        for part, slots in self.epoch_groups.group_current({slot: epoch for _, slot in about}).items():
            self.heard(part, slots, lambda each: each.confirmed(self.own_id))

    def lost(self, node_id: int) -> None:
        """Note that a node has started anew: what it had acknowledged proves nothing of what it holds."""
        for epoch, slots in list(self.epoch_groups.items()):
            if node_id in epoch.acting.nodes:
                self.heard(epoch, slots, lambda each: each.heard(node_id, 0))
        self.comparing.lost(node_id)
        self.syncing.lost(node_id)

    def met(self, node_id: int) -> None:
        """Note that a node can be reached again."""
        self._restless.update((epoch, epoch.due) for epoch, _ in self.epoch_groups.items() if node_id in epoch.acting.nodes)
        feed = self._feeds.get(node_id)
        if feed is not None:
            feed.retry_at = 0.0
        self.comparing.sweep(node_id, self._shared_with(node_id))
        self.schedule_send()

    def _shared_with(self, node_id: int) -> list[int]:
        return [slot for epoch, slots in self.epoch_groups.items() if node_id in epoch.acting.nodes for slot in slots]

    def unready(self, *, lost: bool) -> int:
        """Return how many slots keep the pending plan from becoming active; ``lost``: what is not served does not count."""
        return sum(
            len(slots)
            for epoch, slots in self.epoch_groups.items()
            if epoch.acting.planned and epoch.ready != epoch.acting.view and (epoch.serves or not lost)
        )

    def refusal(self, slot: int) -> str:
        """Return the error line for a slot that is not served and will not be by itself; empty where it may be soon."""
        epoch = self.epochs.get(slot)
        forgotten = epoch.forgotten if epoch is not None else 0
        if epoch is None or not forgotten:
            return ""
        return FORGOTTEN.format(count=forgotten, all=len(epoch.acting.active), slot=slot, store=self.store.name)

    # Time

    def tick(self, now: float) -> None:
        """Ask again, send again, and let nobody wait for ever."""
        store = self.store
        for key in store.due_keys(QUORUM_EXPIRE_COUNT):
            store.delete_expired(key)
        store.expire_fields(QUORUM_EXPIRE_COUNT)
        for epoch in [epoch for epoch, due in self._restless.items() if due <= now]:
            self._do(epoch, epoch.tick(now))
            if self._is_quiet(epoch):
                del self._restless[epoch]
        self.comparing.tick(now)
        self._fail(self.pending.overdue(now))
        for node_id, feed in self._feeds.items():
            if feed.overflowed and self.is_linked(node_id):
                feed.overflowed = False
                self.comparing.sweep(node_id, self._shared_with(node_id))

    def _is_quiet(self, epoch: Epoch) -> bool:
        """Whether time changes nothing: it serves, the plan is seen to, and who is not in sync is away."""
        if epoch.phase is not Phase.SERVING or (epoch.acting.planned and not epoch.ready):
            return False
        return not any(self.is_linked(node_id) for node_id in epoch.acting.nodes if node_id not in epoch.quorum.level)

    def send(self) -> None:
        """Send what was gathered in this turn of the reactor."""
        self._own.wait()
        self.comparing.send()
        self.taking.send()
        now = self.now()
        try:
            for feed in self._feeds.values():
                feed.send(now)
        finally:
            self._told.clear()

    def told(self, slot: int, key: bytes, epoch: Epoch) -> tuple[SentChange, QuorumRecord]:
        """Return what a key is now, for a feed that is being sent."""
        found = self._told.get(key)
        if found is None:
            record = told(self.store, key)
            found = self._told[key] = SentChange(slot, key, stamp_in(record), epoch), record
        return found

    # Changes

    def changed(self, keys: Iterable[bytes]) -> None:
        """Have the others told what has changed here, and wait for a majority."""
        store, epochs = self.store, self.epochs
        for key in keys:
            slot = slot_of(key)
            epoch = epochs.get(slot)
            if epoch is None or epoch.phase not in SETTLED:
                continue
            stamp = stamp_of(store, key)
            if not stamp:
                # It is gone without a trace, which the others could not be told.
                stamp = store.next_stamp()
                store.apply_delete(key, stamp)
            if epoch.serves:
                self._write(slot, key, stamp, epoch)
            self._tell_all(slot, key, epoch)
        self.schedule_send()
        # At once: what the disk is about to write has it already.
        self._own.wait()

    def _write(self, slot: int, key: bytes, stamp: int, epoch: Epoch) -> None:
        """Wait until a majority of the replicas holds a change; this node is one of them."""
        waits = self._own.waits
        if done := self.pending.write(slot, key, stamp, held=not waits):
            self._release(done)
        if waits:
            self._own.then((key,), partial(self._holds, SentChange(slot, key, stamp, epoch)))

    def _holds(self, change: SentChange, about: object) -> None:
        self.acknowledged(self.own_id, (change,))

    def _tell_all(self, slot: int, key: bytes, epoch: Epoch) -> None:
        keys = {key: COPIED}
        for node_id in epoch.acting.nodes:
            if node_id != self.own_id:
                feed = self._feeds.get(node_id)
                if feed is None:
                    feed = self._feeds[node_id] = QuorumFeed(node_id, self, self._outbox_max)
                feed.add(slot, keys)

    def supersede(self, slot: int, epoch: Epoch, key: bytes, above: int) -> None:
        """Write what is held here of a key under a stamp that is later than one of another node."""
        store = self.store
        stamp = rewrite(store, key, told(store, key), above)
        if self.pending.is_pending(slot, key):
            self._write(slot, key, stamp, epoch)
        self._tell_all(slot, key, epoch)
        self.schedule_send()

    def acknowledged(self, node_id: int, changes: Iterable[SentChange]) -> None:
        """Note that a node holds changes; those of a former epoch count for nothing."""
        pending, is_in = self.pending, self.epoch_groups.is_in
        done: list[object] = []
        for change in changes:
            if not pending.count:
                break
            if is_in(change.slot, change.epoch):
                done += pending.acknowledged(change.slot, change.key, node_id, change.stamp)
        # Last: who is answered may ask something else at once.
        self._release(done)

    def held_later(self, node_id: int, change: SentChange, stamp: int) -> None:
        """Note that a node holds a key under a later stamp: what is held here is written above it."""
        epoch = self.epochs[change.slot]
        if stamp > stamp_of(self.store, change.key) and epoch.phase in SETTLED:
            self.supersede(change.slot, epoch, change.key, stamp)

    # Answers that wait

    def hold(self, keys: Iterable[tuple[int, bytes]], done: Release, deadline: float, *, wrote: bool) -> bool:
        """Say whether an answer must wait until majorities hold what it tells of; ``done`` is called then."""
        return self.pending.hold(keys, done, deadline, wrote=wrote)

    def _recount(self, slots: Iterable[int]) -> None:
        for slot in self.pending.with_changes(slots):
            self._release(self.pending.recount(slot))

    def _release(self, tokens: Iterable[object]) -> None:
        for token in tokens:
            token(None)  # type: ignore[operator]

    def _fail(self, overdue: Iterable[Overdue]) -> None:
        for each in overdue:
            each.token(UNKNOWN if each.wrote else TRYAGAIN)  # type: ignore[operator]
