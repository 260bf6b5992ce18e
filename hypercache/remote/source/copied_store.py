"""One store at one source node: the keys that its standby lacks, and which of them go into the next unit."""

from collections import defaultdict
from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.limits import FEED_FLUSH_WAIT_SECONDS, FEED_RESEND_MAX_COUNT, REMOTE_ATOMIC_BYTES
from hypercache.remote._limits import REMOTE_ATOMIC_MISSING_COUNT, REMOTE_STEP_BYTES
from hypercache.remote.messages import HASH_BYTES, Section, StoreProgress, stamp_bytes
from hypercache.remote.source.encoder import RecordEncoder
from hypercache.remote.source.slots import QueriedSlots, SlotStates, large_last
from hypercache.replication.sync.diff import keys_of
from hypercache.slots import SLOTS, flags_of, slot_of, slots_in
from hypercache.store.changed_keys import add_feed, new_changed_keys, remove_feed

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.external_replicas.outbound.placement import Placement
    from hypercache.remote.messages import Finding
    from hypercache.store import Store


class Sent(msgspec.Struct):
    """A section in flight."""

    generation: int  # of its store
    since: float  # the time of its oldest change
    keys: list[bytes]
    has_floor: bool
    queried: QueriedSlots | None
    is_partial: bool
    copied: int = 0  # the slots whose copy it completes


class CopiedStore:
    """Times are monotonic seconds. ``on_change`` must not use the store. Beyond ``keys_max`` keys, all slots are compared."""

    def __init__(
        self, name: str, identity: int, placement: Placement, on_change: Callable[[], None], now: Callable[[], float], keys_max: int
    ) -> None:
        self.name = name
        self.identity = identity
        self.is_whole = False  # whether its transactions may span slots
        self.slots = SlotStates()
        self.encoder = RecordEncoder()
        self.sent_bytes = 0
        self._store: Store | None = None  # None until it exists
        self._placement = placement
        self._on_change = on_change
        self._now = now
        self._keys_max = keys_max
        self._recorder: Any = new_changed_keys([b""])
        self._recorder.on_first = self._changed
        self._recorder.limit_to(bytes(SLOTS))
        self._recorded_slots = 0
        self._waiting: dict[bytes, None] = {}  # the changed keys of the slots that stream
        self._held: defaultdict[int, dict[bytes, None]] = defaultdict(dict)  # those of the recorded slots
        self._held_count = 0
        self._requeued_slots = 0  # those whose copy is in `_waiting`, because its section got no receipt
        self._unsent_changes = 0  # how many of these keys clients have changed, as opposed to those that a comparison has found
        self._changed_at: float | None = None  # of the oldest change in the recorder or in `_waiting`
        self._syncing_since = 0.0
        self._generation = 0  # increases when the sections in flight no longer matter
        self._is_partial = False  # whether a whole store is being sent slot by slot
        self._floor = self._sent_floor = 0  # the store's floor as of the last `collect`, and the latest in a section
        self._standby_floor = 0
        self._copies_after = 0.0

    # Events of the node

    def attach(self, store: Store) -> None:
        """Record the changes of the store."""
        self._store, self._floor = store, store.floor
        store.observe(self._standby_floor)
        add_feed(store.table, self._recorder)

    def detach(self) -> None:
        """Stop recording."""
        if self._store is not None:
            remove_feed(self._store.table, self._recorder)

    def assign(self, slots: int, *, are_equal: bool = False) -> None:
        """Follow these slots. ``are_equal`` if the standby has the same records now. No section may be in flight."""
        if slots == self.slots.assigned:
            return
        self.collect()
        self._begin_syncing()
        self.slots.assign(slots)
        if are_equal:
            self.slots.stream(slots)
        self._slots_changed()
        self.encoder.forget()
        waiting, self._waiting = self._waiting, {}
        self._keep(waiting)

    def reset(self) -> None:
        """Assume nothing about the standby."""
        self._begin_syncing()
        self.slots.reset()
        self._slots_changed()
        self.encoder.forget()
        self._generation += 1
        self._waiting, self._changed_at, self._is_partial, self._sent_floor = {}, None, False, 0
        self._recorder.take()

    def clock_stepped_back(self) -> None:
        """Compare again, because a cluster of 0.7.0 then lowers its stamps and floors."""
        self._standby_floor = 0
        self.reset()

    def _changed(self) -> None:
        if self._changed_at is None:
            self._changed_at = self._now()
        self._on_change()

    def _begin_syncing(self) -> None:
        if not self.slots.syncing:
            self._syncing_since = self._now() if self._changed_at is None else self._changed_at

    def _slots_changed(self) -> None:
        """Record the keys of the slots that need it, and drop those of the others."""
        slots = self.slots
        if slots.streaming | slots.recorded != self._recorded_slots:
            self._recorded_slots = slots.streaming | slots.recorded
            self._recorder.limit_to(self._recorded_slots.to_bytes(SLOTS))
        for slot in slots_in(flags_of(self._held) & ~slots.recorded) if self._held else ():
            self._held_count -= len(self._held.pop(slot))

    # Keys

    @property
    def has_changes(self) -> bool:
        """Whether keys or a flush wait for the next unit."""
        is_flushed = self._store is not None and self._store.floor > self._sent_floor and self.slots.assigned
        return bool(self._recorder.count or self._waiting or is_flushed)

    @property
    def has_copying(self) -> bool:
        """Whether there are slots to compare or to send, now or soon."""
        return bool(self.slots.ready or self.slots.has_queries)

    def collect(self) -> None:
        """Take the changed keys from the recorder."""
        store = self._store
        self._unsent_changes = min(self._unsent_changes, len(self._waiting) + self._held_count)
        if self._unsent_changes > self._keys_max:
            if not (self.is_whole and self.slots.ready) or self._is_partial:
                self.reset()
            # The differences that are known may still be sent in time.
            self._is_partial, self._unsent_changes = bool(self.slots.ready), 0
        if store is None or not self._recorder.count:
            return
        changed, is_flushed, self._floor = self._recorder.take(), store.floor > self._floor, store.floor
        if changed is not None:
            self._unsent_changes += len(changed)
            if self.slots.syncing:
                self._keep(changed)
            elif self._waiting:
                self._waiting.update(changed)
            else:
                self._waiting = changed
        elif is_flushed and not self.slots.syncing and not store.settles and store.count <= FEED_RESEND_MAX_COUNT:
            self.encoder.forget()
            self._waiting = {}
            self._keep([key for slot in store.slots_in_use() for key in store.table.keys(slot)])
        else:
            self.reset()

    def _keep(self, keys: Iterable[bytes]) -> None:
        """Queue keys for the next unit, hold them back or drop them, depending on their slots."""
        streaming, recorded = self.slots.streaming.to_bytes(SLOTS), self.slots.recorded.to_bytes(SLOTS)
        for key in keys:
            slot = slot_of(key)
            if streaming[slot]:
                self._waiting[key] = None
            elif recorded[slot] and key not in self._held[slot]:
                self._held[slot][key] = None
                self._held_count += 1
        if not self._waiting and not self._recorder.count:
            self._changed_at = None
        elif self._changed_at is None:
            self._changed_at = self._now()

    def backlog_sizes(self, before: float) -> list[int]:
        """Return the size of each key for the next unit, if some have waited since before a time."""
        store = self._store
        if store is None or self._changed_at is None or self._changed_at >= before:
            return []
        return [self.encoder.size_of(store, key) for key in self._waiting]

    def put_off(self) -> None:
        """Send the keys that wait slot by slot, because they are too many for one unit."""
        if self._waiting:
            self._begin_syncing()
            self._hold_back(flags_of(map(slot_of, self._waiting)))
            self._is_partial, self._unsent_changes = self.is_whole, 0

    def _hold_back(self, slots: int) -> None:
        waiting, self._waiting = self._waiting, {}
        self.slots.put_off(slots)
        self._keep(waiting)

    # Sections

    def cut(self, *, may_copy: bool) -> tuple[Section, Sent] | None:
        """Return the store's part of the next unit, with a step of copying and comparing if that is allowed. `collect` first."""
        store, slots, now = self._store, self.slots, self._now()
        if self.is_whole and slots.syncing and slots.streaming and not self._is_partial:
            # The store has just been unsharded, and a transaction may have keys in both kinds of slots.
            self._hold_back(slots.streaming)
        section = Section(self.name, self.identity, self.is_whole)
        since = now if self._changed_at is None else self._changed_at
        sent = Sent(self._generation, since, list(self._waiting), has_floor=False, queried=None, is_partial=False)
        self._waiting, self._changed_at, sent.copied, self._requeued_slots = {}, None, self._requeued_slots, 0
        if store is not None and store.floor > self._sent_floor and slots.assigned:
            section.floor, sent.has_floor, self._sent_floor = stamp_bytes(store.floor), True, store.floor
        copies = may_copy and now >= self._copies_after and not (store is not None and store.settles)
        if copies:
            may_list = self._held_count < self._keys_max
            if slots.ready and (not self.is_whole or self._is_partial or slots.ready == slots.syncing or not may_list):
                self._release(sent)
            if query := slots.next_query(store, self._placement.unserved(self.name, slots.assigned), may_list=may_list):
                section.query, sent.queried = query
            self._slots_changed()
        # While slots are held back, even the changes of the others may be half a transaction.
        sent.is_partial = sent.is_partial or (self._is_partial and bool(slots.syncing))
        if store is not None and sent.keys:
            self.encoder.encode(store, sent.keys, section)
        return (section, sent) if sent.keys or sent.has_floor or sent.queried else None

    def _release(self, sent: Sent) -> None:
        """Move the keys of some ready slots into a unit. A slot is split only if it is too large, and so is a whole store."""
        slots, store = self.slots, self._store
        with_keys = slots.ready & (slots.missing | flags_of(self._held))
        missing, visited, released, size, largest = slots.missing.to_bytes(SLOTS), [], [], 0, 0
        is_atomic = self.is_whole and not self._is_partial
        if is_atomic and store is not None:
            is_atomic = store.count_among(missing) <= REMOTE_ATOMIC_MISSING_COUNT
        keys: list[bytes] = []
        is_split = False
        for slot in large_last(store, with_keys) if store is not None else ():
            assert store is not None
            held = self._held[slot]
            visited.append(slot)
            if missing[slot]:
                held.update(dict.fromkeys(store.table.keys(slot)))
                self._held_count += len(held)
            while held and size - largest <= REMOTE_ATOMIC_BYTES:
                key, _ = held.popitem()
                keys.append(key)
                key_size = self.encoder.size_of(store, key)
                size, largest, self._held_count = size + key_size, max(largest, key_size), self._held_count - 1
            if held:
                is_split = True
                break
            released.append(slot)
            if size >= REMOTE_STEP_BYTES and not is_atomic:
                break
        slots.put_off(flags_of(visited))
        copied = flags_of(released)
        sent.keys += keys
        sent.since, sent.copied = self._syncing_since, sent.copied | copied
        slots.stream(slots.ready & ~with_keys | copied)
        self._is_partial = self.is_whole and bool(slots.syncing)
        sent.is_partial = is_split or self._is_partial
        self._pass_floor(sent.keys)

    def _pass_floor(self, keys: Iterable[bytes]) -> None:
        """Write the records again that the standby would take for flushed."""
        store = self._store
        if store is not None and self._standby_floor > store.floor:
            for key in keys:
                if 0 < store.table.stamp_of(key) <= self._standby_floor:
                    store.supersede(key, self._standby_floor)

    def requeue(self, sent: Sent) -> None:
        """Take back a section that will get no receipt."""
        if sent.generation != self._generation:
            return
        if sent.has_floor:
            self._sent_floor = 0
        if sent.queried is not None:
            self.collect()
            self.slots.requeue(sent.queried)
            self._slots_changed()
        if sent.keys:
            self.encoder.forget(sent.keys)
            self._requeued_slots |= sent.copied
            self._changed_at = min(sent.since, self._now() if self._changed_at is None else self._changed_at)
            self._keep(sent.keys)

    def acknowledge(self, sent: Sent, findings: Sequence[Finding]) -> bool:
        """Apply the standby's findings on a section. Return False if it lacks changes that should have arrived by now."""
        self.collect()
        if sent.generation != self._generation:
            return False
        if self._has_later_flush(max((int.from_bytes(each.floor) for each in findings), default=0)):
            return False
        keys = self._supersede({key: int.from_bytes(stamp) for each in findings for key, stamp in each.newer.items()})
        if sent.queried is not None:
            self.slots.answer(sent.queried, findings)
            self._slots_changed()
            wanted = b"".join(each.wanted for each in findings)
            hashes = {int.from_bytes(wanted[start : start + HASH_BYTES]) for start in range(0, len(wanted), HASH_BYTES)}
            if hashes and self._store is not None:
                keys += keys_of(self._store, slots_in(sent.queried.summaries), hashes)
        if keys:
            self.encoder.forget(keys)
            self._keep(keys)
        return not keys

    def _has_later_flush(self, floor: int) -> bool:
        """Return True, and start again, if the standby has had a flush that is news here."""
        store = self._store
        if floor <= self._standby_floor:
            return False
        self._standby_floor = floor
        if store is None or floor <= store.floor:
            return False
        store.observe(floor)
        self.reset()
        # Another source node may have sent it. Records that are written again before it arrives here would survive it.
        self._copies_after = self._now() + FEED_FLUSH_WAIT_SECONDS
        return True

    def _supersede(self, newer: dict[bytes, int]) -> list[bytes]:
        """Make this node's state of some keys later than the standby's stamps. Return the keys."""
        store = self._placement.keyspace.by_name(self.name, create=True) if newer else None
        if store is None:
            return []
        for key, stamp in newer.items():
            store.observe(stamp)
            # A key without a record or a tombstone is deleted with a new stamp anyway.
            if 0 < store.last_stamp(key) <= stamp:
                store.supersede(key, stamp)
        return list(newer)

    def progress(self, in_flight: Sequence[Sent]) -> StoreProgress | None:
        """Return the lag; None for a store that has no keys and has sent none."""
        store, syncing = self._store, self.slots.syncing
        in_flight = [each for each in in_flight if each.keys or each.has_floor]
        times = [each.since for each in in_flight] + ([self._syncing_since] if syncing else [])
        if self.has_changes:
            times.append(self._now() if self._changed_at is None else self._changed_at)
        is_used = bool(self.sent_bytes or (store is not None and store.count))
        if not (times or is_used):
            return None
        keys = abs(self._recorder.count) + len(self._waiting) + sum(len(each.keys) for each in in_flight)
        keys += store.count_among(syncing.to_bytes(SLOTS)) if store is not None and syncing else 0
        lag_ms = int((self._now() - min(times)) * 1000) + 1 if times else 0
        # A slot is reported as syncing until the standby has acknowledged its copy.
        for copied in (self._requeued_slots if self._waiting else 0, *(each.copied for each in in_flight)):
            syncing |= copied
        return StoreProgress(lag_ms, keys, syncing.bit_count(), self.sent_bytes, is_used)
