"""Background repair: finds and fixes differences between replicas, and collects the tombstones that all replicas have.

Each primary compares its slots with their other replicas once per `replication.repair_interval`: first many slots with one joint
digest, then individually if that differs. Writes in flight make slots differ briefly, so a slot is repaired only if it differs
twice without a write in between, or differs repeatedly, and not while large changes are in transit. The stores that are empty
on all nodes cost one request per member together.
"""

from collections import deque
from collections.abc import Sequence
from enum import Enum, auto
from functools import partial
from itertools import compress, repeat
from math import ceil, inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.stamps import make_stamp
from hypercache.cluster_state.state import ControlState
from hypercache.errors import HyperCacheError
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.replication.sync._limits import (
    ANTI_ENTROPY_DIGESTS_COUNT,
    ANTI_ENTROPY_DIGESTS_RECORDS_COUNT,
    ANTI_ENTROPY_SLICE_COUNT,
    FORMER_SLOTS_SECONDS,
    REPAIR_DOUBT_SECONDS,
    REPAIR_JOINT_SLOTS_COUNT,
    REPAIR_LOOK_SECONDS,
    REPAIR_PART_SLOTS_COUNT,
    REPAIR_RECORDS_COUNT,
    REPAIR_SINGLE_SLOTS_COUNT,
    REPAIR_STRIKES_COUNT,
    REPAIR_SUSPECTS_MAX_COUNT,
    REPAIR_TICK_SECONDS,
)
from hypercache.replication.sync._used_stores import USED_STORES_REQUEST, used_stores_in
from hypercache.replication.sync.anti_entropy import is_synced, settle
from hypercache.replication.sync.deletion_horizon import DeletionHorizon
from hypercache.replication.sync.diff import keys_of
from hypercache.slots import SLOTS, flags_of, numbered, slots_in, without
from hypercache.wire import Extension, More
from hypercache.wire.messages import DigestRequest, DigestResponse, JointDigest, SlotDigest

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator

    from hypercache.errors import RequestError
    from hypercache.net.peers.factory import PeerLink
    from hypercache.replication.sync.anti_entropy import AntiEntropy
    from hypercache.ring import SlotTable, View
    from hypercache.store import Store
    from hypercache.wire import Message

_PLANNED_SLOTS_COUNT: Final = 256
_PLANNED_STEPS_COUNT: Final = 16
"""Slots per planning step, and planning steps per tick."""
_STAMPED_SLOTS_COUNT: Final = SLOTS // 4
"""Slots per planning step once they are grouped."""


class _Way(Enum):
    JOINT = auto()
    PART = auto()  # also by a joint digest: some slots of a chunk that had too many records to hash
    SINGLE = auto()


_Chunk = tuple[str, Sequence[int], Sequence[int], _Way]
"""(store, slots, the members that hold them, how to compare them)."""

_Groups = dict[tuple[tuple[int, ...], frozenset[int]], list[int]]
"""Slots by their other replicas, and by the members that may have their data (`DeletionHorizon.tables_of`)."""


class Repair:
    """Compares this node's primary slots with their other replicas.

    Args:
        interval: the duration of a round, in seconds.
        state: returns the applied cluster state.

    Attributes:
        rounds: number of rounds started.
        repaired: number of slots that differed and were repaired.
        dropped: number of slots dropped because this node no longer holds them.
        stored_until: returns the stamp up to which the storage tier has all of a store, or None if the store does not use it. Later
            tombstones are kept (consistency.md, rule 11).
    """

    def __init__(
        self,
        anti_entropy: AntiEntropy,
        *,
        wall: Callable[[], float],
        interval: float,
        state: Callable[[], ControlState] = ControlState,
    ) -> None:
        self.rounds = 0
        self.repaired = 0
        self.dropped = 0
        self._deletions = DeletionHorizon(state, wall, interval)
        self.stored_until: Callable[[Store], int | None] = _not_stored
        self._anti_entropy = anti_entropy
        self._replicator = anti_entropy.replicator
        self._keyspace = anti_entropy.keyspace
        self._wall = wall
        self._interval = interval
        # Start of this round, in reactor time.
        self._began = -inf
        self._chunks: deque[_Chunk] = deque()
        # Generator that plans the chunks of a round.
        self._planning: Generator[None] | None = None
        # The slots of this round, and those in `_chunks`. The pace is in slots, because a chunk may be split.
        self._total = self._queued = 0
        # Cache until the ring changes: this node's primary slots, by the arguments of `_group`.
        self._planned: dict[tuple[View, int, tuple[SlotTable, ...]], _Groups] = {}
        self._planned_by: View | None = None  # the ring that this round was planned with
        self._unsettled_at = -inf  # when the ring last changed or `has_former_slots` saw a sync, in reactor time
        self._dropped_ms = 0  # when a slot was last dropped, in Unix milliseconds
        # Number of requests in flight.
        self._open = 0
        # For this round, by store and slot: the stamp up to which its tombstones are collected once it is in sync; and one bit for
        # each target not yet seen in sync (created when the first one is).
        self._stamps: dict[str, dict[int, int]] = {}
        self._unseen: dict[str, dict[int, int]] = {}
        # By store and slot: the stamp up to which all replicas were seen in sync. It is sent to them.
        self._settled: dict[str, dict[int, int]] = {}
        # Suspected differences: (member, store, slot) to (time, local digest at that time, number of mismatches).
        self._mismatches: dict[tuple[int, str, int], tuple[float, int, int]] = {}
        anti_entropy.replicator.ring.changed.subscribe(self._ring_changed)
        self._call = PeriodicTask(self._tick, anti_entropy.clock, rests=True)
        self._rest = idle_detector_of(anti_entropy.clock)
        # Timer for the next slice of work.
        self._soon: Any = None

    def start(self) -> None:
        """Start the repair rounds."""
        self._call.start(REPAIR_LOOK_SECONDS, now=False)

    def stop(self) -> None:
        """Stop the repair rounds."""
        self._call.stop()
        if self._soon is not None:
            self._soon.cancel()
            self._soon = None

    def has_former_slots(self, unsaved_since_ms: int) -> bool:
        """Return whether this node has data of slots that it does not hold, or may yet get some.

        ``unsaved_since_ms`` is since when its disk lacks deletions, or 0.
        """
        now = self._anti_entropy.clock.seconds()
        if self._anti_entropy.jobs:
            # The sync may have begun under a former ring.
            self._unsettled_at = now
        if now < self._unsettled_at + FORMER_SLOTS_SECONDS or self._may_reload_dropped_slots(unsaved_since_ms):
            return True
        view = self._replicator.ring.view
        return any(self._former_slots(store, view.of(name)) for name, store in self._keyspace.stores.items() if store.log is None)

    def _ring_changed(self, old: View, new: View) -> None:
        self._unsettled_at = self._anti_entropy.clock.seconds()
        self._planned.clear()
        # The new replicas of each slot must first be seen in sync.
        if old.tables != new.tables or old.primaries is not new.primaries or not new.has_same_primaries(old):
            self._unseen.clear()
            self._settled.clear()

    # Rounds

    def _tick(self) -> None:
        """Do the next slice of work, but only once earlier requests are answered: more would only queue at a busy member."""
        self._update_tombstone_collection()
        if (self._open or self._do_some()) and self._soon is None:
            self._soon = self._anti_entropy.clock.callLater(REPAIR_TICK_SECONDS, self._continue)

    def _continue(self) -> None:
        self._soon = None
        self._tick()

    def _do_some(self) -> bool:
        """Do a slice of the work that is due in this round. Returns True if more is due."""
        now = self._anti_entropy.clock.seconds()
        if now >= self._began + self._interval and not self._chunks and self._planning is None:
            self._began, self._planning = now, self._plan()
        if self._planning is not None:
            for _ in range(_PLANNED_STEPS_COUNT):
                if next(self._planning, self) is self:
                    # Planning is complete.
                    self._planning = None
                    break
            else:
                return True
        # A round that overruns its interval continues without skipping anything. An idle node does not pace the round, so that
        # it wakes the members only briefly.
        left = 0.0 if self._rest.is_on else max(0.0, self._total * (1 - (now - self._began) / self._interval))
        # The responses to a slice are handled in about one iteration, which only an idle node can spend on a whole store.
        joint_max = SLOTS if self._rest.is_on else SLOTS // 4
        records = single_slots = joint_slots = 0
        while (
            self._queued > left
            and records < REPAIR_RECORDS_COUNT
            and single_slots < REPAIR_SINGLE_SLOTS_COUNT
            and joint_slots < joint_max
        ):
            name, slots, members, way = self._chunks.popleft()
            self._queued -= len(slots)
            store = self._keyspace.stores.get(name)
            if store is None:
                continue
            if way is _Way.SINGLE:
                records += sum(map(store.digest_cost, slots))
                single_slots += len(slots)
                self._compare(members, name, slots)
            else:
                records += REPAIR_RECORDS_COUNT // 2 if way is _Way.PART else 0
                joint_slots += len(slots)
                self._compare_jointly(members, store, slots)
        self._recheck_mismatches()
        return self._queued > left

    def _update_tombstone_collection(self) -> None:
        """Collect tombstones by age only while no member is offline. They are queued by age, not by slot."""
        forgets = self._deletions.seen_until() is None
        for store in self._keyspace.stores.values():
            if is_synced(store):
                store.forgets = forgets

    def _plan(self) -> Generator[None]:
        """Start a round: plan which slots to compare with which members, a few slots per step."""
        self.rounds += 1
        unused = yield from self._find_unused_stores()
        planned_by = self._planned_by = self._replicator.ring.view
        horizon = self._deletions.now()
        for name, store in list(self._keyspace.stores.items()):
            if store.log is not None or name in unused:
                for by_store in (self._stamps, self._unseen, self._settled):
                    by_store.pop(name, None)
                continue
            stored = self.stored_until(store)
            self._unseen[name] = {}
            self._settled.setdefault(name, {})
            stamps = self._stamps[name] = {}
            count = self._replicator.replicas_of(store)
            view = planned_by.of(name)
            key = view, count, self._deletions.tables_of(name, planned_by, horizon)
            planned = self._planned.get(key)
            if planned is None:
                planned = yield from _group(*key)
                if planned_by is self._replicator.ring.view:
                    self._planned[key] = planned
            for (members, holders), slots in planned.items():
                stamp = make_stamp(max(0, horizon.of(holders)), 0)
                stamps.update(dict.fromkeys(slots, stamp if stored is None else min(stamp, stored)))
                parts = range(0, len(slots), REPAIR_JOINT_SLOTS_COUNT)
                self._chunks += ((name, slots[i : i + REPAIR_JOINT_SLOTS_COUNT], members, _Way.JOINT) for i in parts)
                self._queued += len(slots)
            if moved := self._former_slots(store, view):
                self._anti_entropy.slices.add(partial(self._drop, store, deque(slots_in(moved))))
            yield from repeat(None, ceil(len(stamps) / _STAMPED_SLOTS_COUNT))
        self._total = self._queued

    def _find_unused_stores(self) -> Generator[None, None, set[str]]:
        """Return the stores that are empty here and at all members that can be compared now."""
        is_empty = self._anti_entropy.is_empty
        unused = {name for name, store in self._keyspace.stores.items() if is_synced(store) and is_empty(name)}

        def on_response(number: int, response: Message | RequestError) -> None:
            self._open -= 1
            used = used_stores_in(response)
            if used is None:
                unused.clear()
            else:
                unused.difference_update(used)

        if unused:
            self._request(self._replicator.ring.view.other_nodes(), USED_STORES_REQUEST, (), lambda node_id: on_response)
        while self._open:
            yield
        return unused

    def _split(self, store: Store, slots: Sequence[int]) -> Iterator[Sequence[int]]:
        """Split slots into chunks with a limited number of slots, and of records to hash."""
        mean = (store.count // SLOTS if store.settles else sum(map(store.digest_cost, slots)) // len(slots)) + 1
        size = max(1, min(ANTI_ENTROPY_DIGESTS_COUNT, ANTI_ENTROPY_DIGESTS_RECORDS_COUNT // mean))
        return (slots[i : i + size] for i in range(0, len(slots), size))

    def _compare_jointly(self, members: Sequence[int], store: Store, slots: Sequence[int]) -> None:
        """Compare these slots with members by one joint digest, and individually if it differs."""
        if store.dirty and not self._replicator.changes.script_suspended():
            # The members must have the changes that the digest includes.
            self._replicator.request_acks()
        digest = store.joint_digest(slots, REPAIR_RECORDS_COUNT)
        if digest is None:
            self._compare_in_parts(members, store, slots)
            return
        same: list[int] = []
        in_flight = set(members)

        def on_response(node_id: int, number: int, response: Message | RequestError) -> None:
            self._open -= 1
            in_flight.discard(node_id)
            if isinstance(response, DigestResponse) and response.slots == b"\0":
                same.append(node_id)
            else:
                self._compare_singly((node_id,), store, slots)
            if in_flight:
                return
            if len(same) == len(members) and self._planned_by is self._replicator.ring.view:
                for each in same:
                    self._forget_mismatches(each, store.name, slots)
                self._all_in_sync(store, slots)
                return
            for each in same:
                self._are_same(each, store.name, slots)

        self._request(
            members, JointDigest(digest, store.name, numbered(slots)), slots, lambda node_id: partial(on_response, node_id)
        )

    def _compare_in_parts(self, members: Sequence[int], store: Store, slots: Sequence[int]) -> None:
        """Queue slots that have too many records to hash at once, because writes do not update the digests of small slots."""
        size = REPAIR_PART_SLOTS_COUNT
        if len(slots) <= size:
            self._compare_singly(members, store, slots)
            return
        self._chunks.extendleft((store.name, slots[i : i + size], members, _Way.PART) for i in range(0, len(slots), size))
        self._queued += len(slots)

    def _compare_singly(self, members: Sequence[int], store: Store, slots: Sequence[int]) -> None:
        """Queue slots for individual comparison in this round."""
        self._chunks.extendleft((store.name, some, members, _Way.SINGLE) for some in self._split(store, slots))
        self._queued += len(slots)

    def _compare(self, members: Iterable[int], name: str, slots: Sequence[int]) -> None:
        """Send the digests of these slots to members."""
        digests = tuple([SlotDigest(slot, self._anti_entropy.digest_of(name, slot)) for slot in slots])
        self._request(
            members, DigestRequest(False, name, digests), slots, lambda node_id: partial(self._on_digests, node_id, name, digests)
        )

    def _request(
        self,
        members: Iterable[int],
        request: DigestRequest | JointDigest,
        slots: Sequence[int],
        sink_for: Callable[[int], Callable[[int, Any], None]],
    ) -> None:
        """Send a request about slots to members, with the stamp up to which all replicas of those slots were in sync."""
        settled_by_slot = self._settled.get(request.store, {})
        settled = min([settled_by_slot.get(slot, 0) for slot in slots]) if settled_by_slot else 0
        extension = Extension(stamp=settled, more=More(view=self._replicator.ring.view.version))
        for node_id in members:
            link = self._usable(node_id)
            if link is None:
                continue
            try:
                link.ask(request, sink_for(node_id), extension=extension)
            except HyperCacheError:
                # The next round compares them.
                continue
            self._open += 1

    def _usable(self, node_id: int) -> PeerLink | None:
        """Return the link to a member if it is available for a comparison now."""
        link = self._replicator.link_to(node_id)
        if link is None or not link.usable or not link.writable or node_id not in self._replicator.ring.view.live:
            return None
        return link

    def _on_digests(
        self, node_id: int, name: str, digests: tuple[SlotDigest, ...], number: int, response: Message | RequestError
    ) -> None:
        self._open -= 1
        if not isinstance(response, DigestResponse):
            return
        now = self._anti_entropy.clock.seconds()
        self._are_same(node_id, name, [each.slot for each, differs in zip(digests, response.slots, strict=False) if not differs])
        differing = compress(digests, response.slots)
        to_repair = [(name, each.slot) for each in differing if self._needs_repair(node_id, name, each.slot, each.digest, now)]
        store = self._keyspace.stores.get(name)
        if to_repair and store is not None:
            self.repaired += len(to_repair)
            self._replicator.overwrite(name, keys_of(store, [slot for _, slot in to_repair], None))

    def _are_same(self, node_id: int, name: str, slots: Sequence[int]) -> None:
        """Record that a member's digests of some slots match."""
        self._forget_mismatches(node_id, name, slots)
        self._seen_in_sync(node_id, name, slots)

    def _forget_mismatches(self, node_id: int, name: str, slots: Sequence[int]) -> None:
        if self._mismatches:
            for slot in slots:
                self._mismatches.pop((node_id, name, slot), None)

    def _needs_repair(self, node_id: int, name: str, slot: int, digest: int, now: float) -> bool:
        """Return True if a slot's difference is not explained by writes in flight."""
        entry = node_id, name, slot
        since, before, strikes = self._mismatches.pop(entry, (now, -1, 0))
        if self._replicator.lags(node_id) or not self._replicates_to(node_id, name, slot):
            return False
        if strikes >= REPAIR_STRIKES_COUNT or (before == digest and now - since >= REPAIR_DOUBT_SECONDS):
            return True
        if len(self._mismatches) < REPAIR_SUSPECTS_MAX_COUNT:
            self._mismatches[entry] = (now if before != digest else since, digest, strikes + 1)
        return False

    def _replicates_to(self, node_id: int, name: str, slot: int) -> bool:
        """Return True if this node is a slot's primary, and a member holds it. The round may have been planned with a former ring.

        A pull by a replica could overtake writes that are in flight, and tear its copy.
        """
        store, view = self._keyspace.stores.get(name), self._replicator.ring.view.of(name)
        if store is None or view.primaries_by(self._replicator.replicas_of(store))[slot] != view.own_id:
            return False
        is_waiting = self._replicator.ring.view.awaiting_slots(name) & flags_of((slot,))
        return node_id in view.holders(slot, self._replicator.replicas_of(store)) and not is_waiting

    def _recheck_mismatches(self) -> None:
        """Compare the slots again that differed a while ago."""
        due = self._anti_entropy.clock.seconds() - REPAIR_DOUBT_SECONDS
        again: dict[tuple[int, str], list[int]] = {}
        for (node_id, name, slot), (since, _, _) in self._mismatches.items():
            # The entries are ordered oldest first.
            if since > due:
                break
            slots = again.setdefault((node_id, name), [])
            slots.append(slot)
            if len(slots) >= ANTI_ENTROPY_DIGESTS_COUNT:
                break
        for (node_id, name), slots in again.items():
            if self._replicator.link_to(node_id) is None:
                for slot in slots:
                    del self._mismatches[node_id, name, slot]
            else:
                self._compare((node_id,), name, slots)

    # Tombstones

    def _seen_in_sync(self, node_id: int, name: str, slots: Iterable[int]) -> None:
        """Record that a member is in sync in some slots. Once all replicas of a slot are, its old tombstones are collected."""
        store, unseen = self._keyspace.stores.get(name), self._unseen.get(name)
        if store is None or unseen is None:
            return
        view, count = self._replicator.ring.view.of(name), self._replicator.replicas_of(store)
        stamps, settled = self._stamps[name], self._settled[name]
        remembers = bool(store.tombstones)
        for slot in slots:
            left = unseen.get(slot, -1)
            if not left:
                continue
            targets = view.targets(slot, count)
            if node_id not in targets:
                continue
            if left < 0:
                left = (1 << len(targets)) - 1
            unseen[slot] = left = left & ~(1 << targets.index(node_id))
            if not left:
                settled[slot] = stamp = stamps.get(slot, 0)
                if remembers:
                    settle(store, slot, stamp)

    def _all_in_sync(self, store: Store, slots: Sequence[int]) -> None:
        """Like `_seen_in_sync`, for all replicas of the slots at once."""
        if store.name not in self._unseen:
            # The view has changed and changed back since the comparison began.
            return
        stamp = min(map(self._stamps[store.name].get, slots, repeat(0)))
        self._unseen[store.name].update(dict.fromkeys(slots, 0))
        self._settled[store.name].update(dict.fromkeys(slots, stamp))
        if store.tombstones:
            store.settle_slots(slots, stamp)

    # Slots that have moved away

    def _former_slots(self, store: Store, view: View) -> int:
        """Return the slots in which a store has data although this node does not hold them (`slots_in`)."""
        return without(store.nonempty_slots(), view.slots_of(self._replicator.replicas_of(store)))

    def _may_reload_dropped_slots(self, unsaved_since_ms: int) -> bool:
        """Return whether the snapshot, the log or the write-behind queue may have keys of a slot that was dropped."""
        if not self.dropped:
            return False
        # The clock may have stepped back before the drop.
        until_ms = self._dropped_ms + int(CLOCK_SKEW_MAX_SECONDS * 1000)
        # All stores share the queue, so one that is further behind waits for something else.
        stored = [each for each in map(self.stored_until, self._keyspace.stores.values()) if each is not None]
        return 0 < unsaved_since_ms <= until_ms or max(stored, default=inf) < make_stamp(until_ms, 0)

    def _drop(self, store: Store, slots: deque[int]) -> int:
        """Drop a slice of the slots that this node no longer holds. An election, or this node's last writes, may need them."""
        ring = self._replicator.ring.view
        if ring.own_id not in ring.live or self._replicator.is_resigning or store.name in ring.waits:
            return 0
        for _ in range(min(len(slots), ANTI_ENTROPY_SLICE_COUNT)):
            slot = slots.popleft()
            if not ring.of(store.name).holds(slot, self._replicator.replicas_of(store)):
                self._replicator.changes.drop_slot(store, slot)
                self.dropped += 1
                self._dropped_ms = int(self._wall() * 1000)
        if slots:
            self._anti_entropy.slices.add(partial(self._drop, store, slots))
        return ANTI_ENTROPY_SLICE_COUNT


def _group(view: View, count: int, tables: tuple[SlotTable, ...]) -> Generator[None, None, _Groups]:
    """Group this node's primary slots that have other replicas, a few per step. A group shares its tombstone limit."""
    groups: _Groups = {}
    # Slots that have the same replica list in every table are in the same group.
    by_lists: dict[tuple[int, ...], list[int]] = {}
    list_indexes = [table.list_index for table in (view.table, view.pending or view.table, *tables)]
    for number, (slot, lists) in enumerate(compress(enumerate(zip(*list_indexes, strict=True)), view.owned_by(count))):
        if not number % _PLANNED_SLOTS_COUNT:
            yield
        group = by_lists.get(lists)
        if group is None:
            members = view.targets(slot, count)
            holders = frozenset([node for table in tables for node in table.orders[table.list_index[slot]]])
            group = by_lists[lists] = groups.setdefault((members, holders), []) if members else []
        group.append(slot)
    return groups


def _not_stored(store: Store) -> int | None:
    """Default `Repair.stored_until` callback: there is no storage tier."""
    return None
