"""Tombstones: the stamps of deletions, which stop an older record from bringing a key back (consistency.md, rules 7 and 11).

`hypercache.replication.sync.retention` decides when they are no longer needed. At their limit, and in a full memory, the oldest are
dropped earlier and counted as lost, unless the storage tier may lack the deletion.

A full cache removes a key for each one that it adds, so its evictable keys leave no tombstones. It keeps only its *recent
removals*, which give a deletion its stamp in the log and in a unit, and stop an older record that is still in transit. They are
not listed, saved or counted as used memory.
"""

from itertools import count
from typing import TYPE_CHECKING, Any, Final

from hypercache.core import _compiled
from hypercache.limits import RECENT_REMOVALS_MAX_BYTES, TOMBSTONE_SETTLE_SECONDS
from hypercache.slots import slot_of
from hypercache.store.memory import COLLECTED_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator

# The core's containers keep keys and stamps outside of Python's allocator, which rarely returns memory to the system.
_KeyStamps: Final[Any] = _compiled.KeyStamps

_ORDER_BYTES: Final = 18
"""Size of a queue entry, without the key's bytes."""

_SLOT_BYTES: Final = 64 + COLLECTED_BYTES
"""Size of a slot's entry in `Tombstones.by_slot`, beyond ``__sizeof__``."""

_EVICTED_BYTES: Final = 64
"""Size of a set entry."""

_STEP_COUNT: Final = 64
_STALE_SLACK_COUNT: Final = 64

_EMPTY: Final[dict[bytes, int]] = {}

_GENERATION_MS: Final = int(TOMBSTONE_SETTLE_SECONDS * 1000)


class Tombstones:
    """Deleted keys and their deletion stamps. At ``limit`` entries, the oldest is dropped."""

    __slots__ = (
        "_aged",
        "_generation_ms",
        "_recent",
        "by_slot",
        "count",
        "evicted",
        "is_needed",
        "is_pinned",
        "latest",
        "latest_dropped",
        "latest_lost",
        "limit",
        "lost",
        "removals",
        "stored_until",
        "used_bytes",
    )

    def __init__(self, limit: int) -> None:
        self.limit = limit  # maximum number of tombstones
        self.count = 0
        self.used_bytes = 0  # approximate memory use
        self.lost = 0  # number dropped early
        self.latest = 0  # the latest stamp that any has had
        self.latest_lost = 0  # a deletion up to this stamp may have neither a tombstone nor a recent removal, although it is young
        self.latest_dropped = 0  # the latest stamp of one that has left the memory. The log may still have it
        self.removals: list[Any] = []  # the generations of recent removals, newest first. It is never rebound
        self._generation_ms = 0  # when `age_removals` last began one, in Unix milliseconds
        self.is_pinned = False  # whether only a flush removes tombstones, and neither their age nor a limit
        self.is_needed: Callable[[bytes], bool] | None = None  # returns whether a tombstone stays even beyond the limits
        self.stored_until: Callable[[int], int] | None = None  # as in `Store.follow_tier`
        self.evicted: set[bytes] = set()  # keys that were evicted rather than deleted; the storage tier has them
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
            stamp = self.removals.pop().latest()
            self.latest_lost, self.latest_dropped = max(self.latest_lost, stamp), max(self.latest_dropped, stamp)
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
        self.latest = max(self.latest, stamp)
        self._recent.append((key, stamp))
        self.used_bytes += stamps.__sizeof__() - before + len(key) + _ORDER_BYTES
        # Limit the steps: many stale entries may precede the oldest live one.
        for _ in range(_STEP_COUNT):
            if self.count <= self.limit or self.is_pinned:
                break
            self._drop_oldest()
        if len(self._aged) + len(self._recent) > 2 * self.count + _STALE_SLACK_COUNT:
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

    def drop_slot(self, slot: int) -> None:
        """Drop all state of a slot that this node no longer holds."""
        stamps = self.by_slot.pop(slot, None)
        if stamps is not None:
            self.count -= len(stamps)
            self.used_bytes -= stamps.__sizeof__() + _SLOT_BYTES
            if self.evicted:
                for key in stamps:
                    self._unmark_evicted(key)

    def rewind(self, limit: int) -> None:
        """Lower `latest` and the like to ``limit``."""
        self.latest = min(self.latest, limit)
        self.latest_lost = min(self.latest_lost, limit)
        self.latest_dropped = min(self.latest_dropped, limit)

    def clear(self) -> None:
        """Drop all state."""
        self.count = self.used_bytes = 0
        self.removals[:] = [_KeyStamps() for _ in self.removals]
        for container in (self.evicted, self.by_slot, self._aged, self._recent):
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
            if is_current and stamp > until and self._must_stay(slot, key, stamp):
                self._recent.append((key, stamp))
                return
            self.used_bytes -= len(key) + _ORDER_BYTES
            if is_current:
                self.latest_dropped = max(self.latest_dropped, stamp)
                if stamp > until:
                    self.lost += 1
                    self.latest_lost = max(self.latest_lost, stamp)
                self._forget(slot, key)

    def _must_stay(self, slot: int, key: bytes, stamp: int) -> bool:
        if self.stored_until is not None and key not in self.evicted and stamp > self.stored_until(slot):
            return True
        return self.is_needed is not None and self.is_needed(key)

    def _sweep_one(self) -> None:
        if not self._recent:
            self._recent, self._aged = self._aged, self._recent
            if not self._recent:
                return
        key, stamp = entry = self._recent.popleft()
        if self.by_slot.get(slot_of(key), _EMPTY).get(key) == stamp:
            self._aged.append(entry)
        else:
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
