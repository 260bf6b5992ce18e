"""Tombstones: the timestamps of deletions, which stop older copies from resurrecting a key (consistency.md, rules 7 and 11).

A tombstone is removed when all replicas of its slot have it (`settle`), or by age. Their number is also limited:

- Near the limit, a slot's oldest tombstones are replaced by one timestamp, the slot's *floor*. A received record counts as deleted
  if its key is missing here and it is not newer than the floor. This is safe only up to the timestamp at which all replicas of the
  slot were in sync (`slot_in_sync`), so newer tombstones stay.
- At the limit, the oldest tombstone is dropped. Unless a floor covers it, it is counted as lost, because a replica that missed the
  deletion may resurrect the key.

A full cache removes a key for each one that it adds, so its evictable keys leave no tombstones. It keeps only its *recent
removals*, which give a deletion its stamp in the log and in a unit, and stop an older record that is still in transit. They are
not listed, saved or counted as used memory.
"""

from itertools import count, islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.core import _compiled
from hypercache.limits import RECENT_REMOVALS_MAX_BYTES, TOMBSTONE_SETTLE_SECONDS
from hypercache.slots import SLOTS, slot_of
from hypercache.store.memory import COLLECTED_BYTES, STAMP_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator, Sequence

# The core's containers keep keys and stamps outside of Python's allocator, which rarely returns memory to the system.
_KeyStamps: Final[Any] = _compiled.KeyStamps

_ORDER_BYTES: Final = 18
"""Size of a queue entry, without the key's bytes."""

_SLOT_BYTES: Final = 64 + COLLECTED_BYTES
"""Size of a slot's entry in `Tombstones.by_slot`, beyond ``__sizeof__``."""

_MARK_BYTES: Final = STAMP_BYTES + 80
"""Size of a per-slot stamp and its dict entry."""

_SYNCED_BYTES: Final = 8 * SLOTS
"""Size of a list with a stamp for each slot. The slots of one comparison share one stamp object."""

_EVICTED_BYTES: Final = 64
"""Size of a set entry."""

_STEP_COUNT: Final = 64
_STALE_SLACK_COUNT: Final = 64

_REBUILT_MAX_COUNT: Final = 1024
"""A slot with more tombstones, as hash tags cause, is collected in several steps."""

_NEAR_SHARE: Final = 8
"""The limit is near when less than 1/8 of it is left. Each insertion then sweeps 8 entries, covering all before the limit."""

_EMPTY: Final[dict[bytes, int]] = {}

_GENERATION_MS: Final = int(TOMBSTONE_SETTLE_SECONDS * 1000)


class Tombstones:
    """Deleted keys and their deletion stamps. At ``limit`` entries, the oldest is dropped."""

    __slots__ = (
        "_aged",
        "_collection",
        "_generation_ms",
        "_near",
        "_recent",
        "_settled",
        "_synced",
        "by_slot",
        "count",
        "evicted",
        "floors",
        "is_needed",
        "is_pinned",
        "latest_lost",
        "limit",
        "loaded_ms",
        "lost",
        "raises_floors",
        "removals",
        "ttl_ms",
        "used_bytes",
    )

    def __init__(self, limit: int, ttl_ms: int) -> None:
        self.limit = limit  # maximum number of tombstones
        self.ttl_ms = ttl_ms  # how long a tombstone is kept
        self.loaded_ms = 0  # when the store was loaded from disk, in Unix milliseconds
        self.count = 0
        self.used_bytes = 0  # approximate memory use
        self.lost = 0  # number dropped before all replicas were known to have them
        self.latest_lost = 0  # the latest stamp among those, and among the removals that are no longer recent
        self.removals: list[Any] = []  # the generations of recent removals, newest first. It is never rebound
        self._generation_ms = 0  # when `age_removals` last began one, in Unix milliseconds
        self.floors: dict[int, int] = {}  # by slot, the stamp at or below which a missing key counts as deleted
        # Whether a slot's oldest tombstones become its floor near the limit, or are just dropped. False with a storage tier, where
        # a key that is missing from memory may still exist.
        self.raises_floors = True
        self.is_pinned = False  # whether only `settle` and a flush remove tombstones, and neither their age nor a limit
        self.is_needed: Callable[[bytes], bool] | None = None  # returns whether a tombstone stays even beyond the limits
        self.evicted: set[bytes] = set()  # keys that were evicted rather than deleted; the storage tier has them
        self._near = limit - limit // _NEAR_SHARE
        # By slot, the stamp up to which all its replicas are in sync. It is empty until the first one. A dict would need 2 MB.
        self._synced: list[int] = []
        # The slots that `settle` has left to `collect_settled`, each with its stamp, and the steps that remain of the current one.
        self._settled: dict[int, int] = {}
        self._collection: Iterator[None] | None = None
        self.by_slot: dict[int, dict[bytes, int]] = {}  # never rebound: the compiled table checks whether it is empty
        # (key, stamp) in insertion order: all of `_aged`, then `_recent`. An entry is stale if its stamp is no longer the key's. A
        # sweep moves live entries from one queue to the other and drops stale ones, so that repeatedly deleted keys neither fill
        # memory nor displace other tombstones.
        self._aged = _compiled.StampQueue()
        self._recent = _compiled.StampQueue()

    def get(self, slot: int, key: bytes) -> int:
        """Return the stamp of the key's deletion, or 0."""
        stamp = self.by_slot.get(slot, _EMPTY).get(key, 0)
        for generation in self.removals:
            stamp = stamp or generation.get(key, 0)
        return stamp

    def begin_removals(self, stamp: int) -> None:
        """Prepare for `add_removal`. Other replicas may have removed keys without a tombstone up to ``stamp``."""
        if not self.removals:
            self.removals.append(_KeyStamps())
            self.latest_lost = max(self.latest_lost, stamp)

    def add_removal(self, key: bytes, stamp: int) -> None:
        """Remember for a short time that a key without a tombstone was removed."""
        if self.removals[0].__sizeof__() >= RECENT_REMOVALS_MAX_BYTES:
            self._begin_generation()
        self.removals[0][key] = stamp

    def age_removals(self, now_ms: int, max_bytes: int, *, expects_more: bool) -> None:
        """Forget the older generation once a minute, and when the newer one has ``max_bytes``."""
        if abs(now_ms - self._generation_ms) >= _GENERATION_MS or self.removals[0].__sizeof__() >= max_bytes:
            self._generation_ms = now_ms
            self._begin_generation()
            if not expects_more and not any(self.removals):
                self.removals.clear()

    def _begin_generation(self) -> None:
        if len(self.removals) > 1:
            self.latest_lost = max(self.latest_lost, self.removals.pop().latest())
        self.removals.insert(0, _KeyStamps())

    def removals_after(self, stamp: int) -> list[tuple[bytes, int]]:
        """Return the recent removals with a later stamp, as (key, stamp)."""
        return [pair for generation in self.removals for pair in generation.later_than(stamp)]

    def discard_removal(self, key: bytes) -> None:
        """Forget a key's recent removal, if it has one."""
        for generation in self.removals:
            if key in generation:
                del generation[key]

    def of_slot(self, slot: int) -> dict[bytes, int]:
        """Return the deleted keys of a slot and their stamps."""
        return dict(self.by_slot.get(slot, _EMPTY).items())

    def slots(self) -> list[int]:
        """Return the slots that have tombstones."""
        return list(self.by_slot)

    def items(self) -> Iterator[tuple[bytes, int]]:
        """Yield each key and its stamp. Tombstones that are added during the iteration may be missed, and keys may repeat."""
        for slot in self.slots():
            for key in reversed(self.by_slot.get(slot, _EMPTY)):
                if stamp := self.get(slot, key):
                    yield key, stamp

    def bury(self, slot: int, key: bytes, stamp: int, *, evicted: bool = False) -> None:
        """Add a tombstone for a deleted or evicted key, replacing any older one."""
        if self.removals:
            self.discard_removal(key)
        if evicted:
            if key not in self.evicted:
                self.evicted.add(key)
                self.used_bytes += _EVICTED_BYTES
        elif self.evicted:
            self._unmark_evicted(key)
        stamps = self.by_slot.get(slot)
        if stamps is None:
            stamps = self.by_slot[slot] = _KeyStamps()
            before = -_SLOT_BYTES
        else:
            before = stamps.__sizeof__()
        old_count = len(stamps)
        stamps[key] = stamp
        self.count += len(stamps) - old_count
        self._recent.append((key, stamp))
        self.used_bytes += stamps.__sizeof__() - before + len(key) + _ORDER_BYTES
        # Limit the steps: many stale entries may precede the oldest live one.
        for _ in range(_STEP_COUNT):
            if self.count <= self.limit or self.is_pinned:
                break
            self._drop_oldest()
        if self.count > self._near:
            for _ in range(_NEAR_SHARE):
                self._sweep_one()
        elif len(self._aged) + len(self._recent) > 2 * self.count + _STALE_SLACK_COUNT:
            self._sweep_one()
            self._sweep_one()

    def discard(self, slot: int, key: bytes) -> None:
        """Remove the tombstone of a key that was written again."""
        if key in self.by_slot.get(slot, _EMPTY):
            self._forget(slot, key)
        elif self.removals:
            self.discard_removal(key)

    def collect(self, until: int, out_of_time: Callable[[], bool]) -> None:
        """Drop the oldest entries while they are stale or at or below the stamp ``until``. Stops at ``out_of_time()``."""
        for step in count(1):
            order = self._aged or self._recent
            if not order:
                return
            key, stamp = order[0]
            if stamp > until and self.by_slot.get(slot_of(key), _EMPTY).get(key) == stamp:
                break
            self._drop_oldest(until)
            if not step % _STEP_COUNT and out_of_time():
                return
        for step in count(1):
            if len(self._aged) + len(self._recent) <= 2 * self.count + _STALE_SLACK_COUNT:
                return
            self._sweep_one()
            if not step % _STEP_COUNT and out_of_time():
                return

    def collect_slot(self, slot: int, stamp: int) -> None:
        """Drop a slot's tombstones at or below ``stamp``, which all its replicas have."""
        stamps = self.by_slot.get(slot)
        if stamps is None:
            return
        # Rebuild the dict, because deleting entries does not shrink it.
        remaining = _KeyStamps([pair for pair in stamps.items() if pair[1] > stamp])
        self.count -= len(stamps) - len(remaining)
        self.used_bytes -= stamps.__sizeof__() + _SLOT_BYTES
        if self.evicted:
            for key in set(stamps).difference(remaining):
                self._unmark_evicted(key)
        if remaining:
            self.by_slot[slot] = remaining
            self.used_bytes += remaining.__sizeof__() + _SLOT_BYTES
        else:
            del self.by_slot[slot]

    def slot_in_sync(self, slot: int, stamp: int) -> None:
        """Record that all replicas of a slot are in sync up to ``stamp``."""
        self._mark_in_sync((slot,), stamp)

    def _mark_in_sync(self, slots: Sequence[int], stamp: int) -> None:
        synced = self._synced
        if not synced:
            synced += [0] * SLOTS
            self.used_bytes += _SYNCED_BYTES
        for slot in slots:
            if synced[slot] < stamp:
                synced[slot] = stamp

    def settle(self, slots: Sequence[int], stamp: int) -> None:
        """Do `slot_in_sync` for slots, and `collect_slot` for a few tombstones. The others are left to `collect_settled`."""
        self._mark_in_sync(slots, stamp)
        left = _STEP_COUNT
        for slot in filter(self.by_slot.__contains__, slots):
            left -= len(self.by_slot[slot])
            if left >= 0:
                self.collect_slot(slot, stamp)
            else:
                self._settled[slot] = stamp

    def collect_settled(self, out_of_time: Callable[[], bool]) -> None:
        """Drop the tombstones that `settle` has left. Stops at ``out_of_time()``."""
        while self._collection or self._settled:
            self._collection = self._collection or self._collect_in_steps(*self._settled.popitem())
            if any(out_of_time() for _ in self._collection):
                return
            self._collection = None

    def _collect_in_steps(self, slot: int, stamp: int) -> Iterator[None]:
        stamps = self.by_slot.get(slot, _EMPTY)
        if len(stamps) <= _REBUILT_MAX_COUNT:
            self.collect_slot(slot, stamp)
            yield
            return
        keys = reversed(stamps)
        while some := list(islice(keys, _STEP_COUNT)):
            for key in some:
                if 0 < self.by_slot.get(slot, _EMPTY).get(key, 0) <= stamp:
                    self._forget(slot, key)
            yield

    def _cancel_collection(self) -> None:
        """Forget what `settle` has left. The next comparison of the replicas settles the slots again."""
        self._settled.clear()
        self._collection = None

    def drop_slot(self, slot: int) -> None:
        """Drop all state of a slot that this node no longer holds."""
        self._cancel_collection()
        stamps = self.by_slot.pop(slot, None)
        if stamps is not None:
            self.count -= len(stamps)
            self.used_bytes -= stamps.__sizeof__() + _SLOT_BYTES
            if self.evicted:
                for key in stamps:
                    self._unmark_evicted(key)
        self.forget_marks_of(slot)

    def forget_marks_of(self, slot: int) -> None:
        """Drop a slot's sync stamp and floor."""
        if self._synced:
            self._synced[slot] = 0
        if self.floors.pop(slot, None) is not None:
            self.used_bytes -= _MARK_BYTES

    @property
    def latest_mark(self) -> int:
        """The latest of the per-slot sync stamps and floors; 0 for none."""
        return max((*self._synced, *self.floors.values()), default=0)

    def forget_marks_above(self, limit: int) -> None:
        """Drop the per-slot sync stamps and floors that are above ``limit``."""
        self._cancel_collection()
        self.latest_lost = min(self.latest_lost, limit)
        self._synced = [0 if stamp > limit else stamp for stamp in self._synced]
        for slot in [slot for slot, stamp in self.floors.items() if stamp > limit]:
            del self.floors[slot]
            self.used_bytes -= _MARK_BYTES

    def clear(self) -> None:
        """Drop all state."""
        self._cancel_collection()
        self.count = self.used_bytes = 0
        self.removals[:] = [_KeyStamps() for _ in self.removals]
        for container in (self._synced, self.floors, self.evicted, self.by_slot, self._aged, self._recent):
            container.clear()

    def drop_some(self, unreplicated: Container[bytes] = (), *, evicted: bool = False) -> bool:
        """Drop a few of the oldest tombstones to free memory. Returns False if none may be dropped.

        Evictions in ``unreplicated`` are kept, since they have not been replicated yet. With ``evicted``, only eviction markers are
        dropped.
        """
        entries = len(self._aged) + len(self._recent)
        for _ in range(_STEP_COUNT):
            order = self._aged or self._recent
            if not order or self.is_pinned:
                break
            if order[0][0] in unreplicated if order[0][0] in self.evicted else evicted:
                break
            self._drop_oldest()
        return len(self._aged) + len(self._recent) < entries

    def _drop_oldest(self, until: int = 0) -> None:
        """Drop the oldest entry. It does not count as lost if its stamp is at or below ``until``."""
        order = self._aged or self._recent
        if order:
            key, stamp = order.popleft()
            slot = slot_of(key)
            is_current = self.by_slot.get(slot, _EMPTY).get(key) == stamp
            if is_current and stamp > until and self.is_needed is not None and self.is_needed(key):
                self._recent.append((key, stamp))
                return
            self.used_bytes -= len(key) + _ORDER_BYTES
            if is_current:
                if stamp > until and not self._raise_floor(slot, stamp):
                    self.lost += 1
                    self.latest_lost = max(self.latest_lost, stamp)
                self._forget(slot, key)

    def _raise_floor(self, slot: int, stamp: int) -> bool:
        """Raise the slot's floor to ``stamp`` if all its replicas are in sync up to it. Returns False if they are not."""
        if not self._synced or stamp > self._synced[slot]:
            return False
        if not self.raises_floors:
            return True
        floor = self.floors.get(slot)
        if floor is None:
            self.used_bytes += _MARK_BYTES
        if floor is None or stamp > floor:
            self.floors[slot] = stamp
        return True

    def _sweep_one(self) -> None:
        if not self._recent:
            self._recent, self._aged = self._aged, self._recent
            if not self._recent:
                return
        key, stamp = entry = self._recent.popleft()
        slot = slot_of(key)
        if self.by_slot.get(slot, _EMPTY).get(key) == stamp:
            if self.count <= self._near or not self._raise_floor(slot, stamp):
                self._aged.append(entry)
                return
            self._forget(slot, key)
        self.used_bytes -= len(key) + _ORDER_BYTES

    def _forget(self, slot: int, key: bytes) -> None:
        stamps = self.by_slot[slot]
        before = stamps.__sizeof__()
        del stamps[key]
        self.used_bytes += stamps.__sizeof__() - before
        if self.evicted:
            self._unmark_evicted(key)
        if not stamps:
            # An emptied dict keeps its memory.
            self.used_bytes -= stamps.__sizeof__() + _SLOT_BYTES
            del self.by_slot[slot]
        self.count -= 1

    def _unmark_evicted(self, key: bytes) -> None:
        if key in self.evicted:
            self.evicted.remove(key)
            self.used_bytes -= _EVICTED_BYTES
