"""The stamps of deleted keys, so that an older copy from elsewhere cannot bring a key back (consistency.md, rules 7 and 11).

A tombstone goes when all replicas of its slot have it (`collect_slot`), or with age. There is a bound, too. Near it, the oldest of
a slot become its *floor*: a record at or under it for a key that is not held is one that was deleted. That is so only where all
replicas hold everything up to that stamp, which `slot_in_sync` tells. Tombstones of other slots stay until the bound itself is
reached; what is dropped there is counted as lost, for a copy that did not hear of it may bring its key back.
"""

from __future__ import annotations

from collections import deque
from itertools import count
from sys import getsizeof
from typing import TYPE_CHECKING, Final

from hypercache.slots import slot_of
from hypercache.store.memory import COLLECTED_BYTES, STAMP_BYTES, bytes_cost

if TYPE_CHECKING:
    from collections.abc import Callable, Container

_ORDER_BYTES: Final = STAMP_BYTES + 64 + 8
"""A stamp, the pair of it and its key, and the pair's place in the order."""

_MARK_BYTES: Final = STAMP_BYTES + 80
"""What is remembered of a slot: a stamp and its place in a dictionary."""

_EVICTED_BYTES: Final = 64
"""A key's place in a set."""

_STEP_COUNT: Final = 64
_STALE_SLACK_COUNT: Final = 64

_NEAR_SHARE: Final = 8
"""The bound is near when less than an eighth of it is left; then each burial looks at eight, which is all before it is reached."""

_NOTHING: Final[dict[bytes, int]] = {}


class Tombstones:
    """Deleted keys and when they were deleted, at most ``limit`` of them; at the limit the oldest goes."""

    __slots__ = (
        "_aged",
        "_levels",
        "_near",
        "_recent",
        "by_slot",
        "count",
        "evicted",
        "floors",
        "limit",
        "lost",
        "raises_floors",
        "ttl_ms",
        "used_bytes",
    )

    def __init__(self, limit: int, ttl_ms: int) -> None:
        self.limit = limit  # how many to hold
        self.ttl_ms = ttl_ms  # how long one is kept, in milliseconds
        self.count = 0
        self.used_bytes = 0  # about what they take of memory
        self.lost = 0  # how many were dropped before anybody could know that all replicas have them
        self.floors: dict[int, int] = {}  # by slot, the stamp at or under which a key that is not held was deleted
        # Whether the oldest of a slot become its floor near the bound; else they are forgotten then. So it is where a key that is
        # not held may still exist elsewhere: in the storage tier.
        self.raises_floors = True
        self.evicted: set[bytes] = set()  # the keys among them that were evicted and not deleted: the storage tier has them
        self._near = limit - limit // _NEAR_SHARE
        # By slot, the stamp up to which all its replicas hold everything.
        self._levels: dict[int, int] = {}
        self.by_slot: dict[int, dict[bytes, int]] = {}  # never replaced: the compiled table looks whether it is empty
        # (key, stamp) in the order of burial, oldest first: all of `_aged`, then `_recent`. An entry whose stamp is no longer its
        # key's is stale. A sweep moves what is not from the one to the other, so that keys that are deleted again and again
        # fill no memory and push out no others.
        self._aged: deque[tuple[bytes, int]] = deque()
        self._recent: deque[tuple[bytes, int]] = deque()

    def get(self, slot: int, key: bytes) -> int:
        """Return the stamp under which a key of a slot was deleted, 0 where it was not."""
        return self.by_slot.get(slot, _NOTHING).get(key, 0)

    def of_slot(self, slot: int) -> dict[bytes, int]:
        """Return the deleted keys of a slot and their stamps; not to be changed."""
        return self.by_slot.get(slot, _NOTHING)

    def slots(self) -> list[int]:
        """Return the slots of which keys were deleted."""
        return list(self.by_slot)

    def bury(self, slot: int, key: bytes, stamp: int, *, evicted: bool = False) -> None:
        """Remember that ``key`` was deleted, or evicted, under ``stamp``; an older tombstone of the key is replaced."""
        if evicted:
            if key not in self.evicted:
                self.evicted.add(key)
                self.used_bytes += _EVICTED_BYTES
        elif self.evicted:
            self._not_evicted(key)
        buried = self.by_slot.get(slot)
        if buried is None:
            buried = self.by_slot[slot] = {}
            before = -COLLECTED_BYTES
        else:
            before = buried.__sizeof__()
        held = len(buried)
        buried[key] = stamp
        self.count += len(buried) - held
        self._recent.append((key, stamp))
        self.used_bytes += buried.__sizeof__() - before + bytes_cost(len(key)) + _ORDER_BYTES
        # A bounded number of steps: many stale entries may lie before the oldest that counts.
        for _ in range(_STEP_COUNT):
            if self.count <= self.limit:
                break
            self._drop_oldest()
        if self.count > self._near:
            for _ in range(_NEAR_SHARE):
                self._sweep_one()
        elif len(self._aged) + len(self._recent) > 2 * self.count + _STALE_SLACK_COUNT:
            self._sweep_one()
            self._sweep_one()

    def discard(self, slot: int, key: bytes) -> None:
        """Forget ``key``: it was written again."""
        if key in self.by_slot.get(slot, _NOTHING):
            self._forget(slot, key)

    def collect(self, until: int, out_of_time: Callable[[], bool]) -> None:
        """Drop the oldest while they are stale or their stamps are at or under ``until``, until ``out_of_time()``."""
        for step in count(1):
            order = self._aged or self._recent
            if not order:
                return
            key, stamp = order[0]
            if stamp > until and self.by_slot.get(slot_of(key), _NOTHING).get(key) == stamp:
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
        """Forget the tombstones of a slot at or under ``stamp``: all its replicas have them."""
        buried = self.by_slot.get(slot)
        if buried is None:
            return
        # Made anew, for a dictionary that shrinks keeps its table.
        kept = {key: each for key, each in buried.items() if each > stamp}
        self.count -= len(buried) - len(kept)
        self.used_bytes -= getsizeof(buried)
        if self.evicted:
            for key in buried.keys() - kept.keys():
                self._not_evicted(key)
        if kept:
            self.by_slot[slot] = kept
            self.used_bytes += getsizeof(kept)
        else:
            del self.by_slot[slot]

    def slot_in_sync(self, slot: int, stamp: int) -> None:
        """Hear that all replicas of a slot hold everything up to ``stamp``."""
        level = self._levels.get(slot)
        if level is None:
            self.used_bytes += _MARK_BYTES
        elif stamp <= level:
            return
        self._levels[slot] = stamp

    def drop_slot(self, slot: int) -> None:
        """Forget everything of a slot: it is no longer held."""
        buried = self.by_slot.pop(slot, None)
        if buried is not None:
            self.count -= len(buried)
            self.used_bytes -= getsizeof(buried)
            if self.evicted:
                for key in buried:
                    self._not_evicted(key)
        for marks in (self._levels, self.floors):
            if marks.pop(slot, None) is not None:
                self.used_bytes -= _MARK_BYTES

    def forget_marks_above(self, limit: int) -> None:
        """Forget what is known of the replicas of slots for which that goes beyond a stamp."""
        for marks in (self._levels, self.floors):
            for slot in [slot for slot, stamp in marks.items() if stamp > limit]:
                del marks[slot]
                self.used_bytes -= _MARK_BYTES

    def clear(self) -> None:
        """Forget everything: the store begins anew."""
        self.count = self.used_bytes = 0
        for held in (self._levels, self.floors, self.evicted, self.by_slot, self._aged, self._recent):
            held.clear()

    def drop_some(self, untold: Container[bytes] = (), *, evicted: bool = False) -> bool:
        """Drop a few of the oldest: in a full memory they are not worth their room.

        Evictions in ``untold`` stay, since no other node has heard of them yet. With ``evicted`` only what is remembered of evicted
        keys may go. Returns False if nothing may go.
        """
        for step in range(_STEP_COUNT):
            order = self._aged or self._recent
            if not order or (order[0][0] in untold if order[0][0] in self.evicted else evicted):
                return step > 0
            self._drop_oldest()
        return True

    def _drop_oldest(self, until: int = 0) -> None:
        """Drop the oldest; at or under the stamp ``until`` its time has come."""
        order = self._aged or self._recent
        if order:
            key, stamp = order.popleft()
            self.used_bytes -= bytes_cost(len(key)) + _ORDER_BYTES
            slot = slot_of(key)
            if self.by_slot.get(slot, _NOTHING).get(key) == stamp:
                if stamp > until and not self._sink(slot, stamp):
                    self.lost += 1
                self._forget(slot, key)

    def _sink(self, slot: int, stamp: int) -> bool:
        """Raise the floor of a slot to ``stamp``, where all its replicas are in sync up to that; else return False."""
        if stamp > self._levels.get(slot, 0):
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
        if self.by_slot.get(slot, _NOTHING).get(key) == stamp:
            if self.count <= self._near or not self._sink(slot, stamp):
                self._aged.append(entry)
                return
            self._forget(slot, key)
        self.used_bytes -= bytes_cost(len(key)) + _ORDER_BYTES

    def _forget(self, slot: int, key: bytes) -> None:
        buried = self.by_slot[slot]
        del buried[key]
        if self.evicted:
            self._not_evicted(key)
        if not buried:
            # An emptied dictionary keeps its table.
            self.used_bytes -= getsizeof(buried)
            del self.by_slot[slot]
        self.count -= 1

    def _not_evicted(self, key: bytes) -> None:
        if key in self.evicted:
            self.evicted.remove(key)
            self.used_bytes -= _EVICTED_BYTES
