"""Stores the version vectors of keys that more than one node has written.

A *vector* maps each node to the clock of its latest write that the record has seen. A record written by only one node needs none,
since its stamp names the node and the clock. Entries therefore exist only for keys that several nodes have written. Each entry
holds the stamp of its record or deletion, and is ignored once the key has a different stamp.
"""

import struct
from operator import itemgetter
from sys import getsizeof
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.limits import VECTOR_NODES_MAX_COUNT
from hypercache.slots import slot_of
from hypercache.store.memory import bytes_cost

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_CLOCK_BITS: Final = 64
_ORIGIN_MASK: Final = (1 << _CLOCK_BITS) - 1
_MS_SHIFT: Final = 80
_SWEPT_SLOTS_COUNT: Final = 8
_DROP_AFTER: Final = 2
"""History is no longer sent after `Histories.ttl_ms` and dropped after twice that, so no node relies on dropped history."""

_EMPTY: Final[dict[bytes, bytes]] = {}


class _History(NamedTuple):
    """The version vector of one record. It is stored packed, in a fifth of the memory."""

    stamp: int  # the record's stamp
    since_ms: int  # when it last gained a write of another node, Unix milliseconds
    vector: dict[int, int]  # node id to the clock of its last write seen, including the record's own

    def packed(self) -> bytes:
        """Pack the stamp, the time and the vector's pairs as big-endian u64 values."""
        numbers = [self.stamp >> _CLOCK_BITS, self.stamp & _ORIGIN_MASK, self.since_ms]
        for pair in self.vector.items():
            numbers += pair
        return struct.pack(f">{len(numbers)}Q", *numbers)

    def core(self) -> dict[int, int] | None:
        """Return the vector pruned to the record's own write, or None if the stamp implies that.

        This suffices once all replicas have the other writes. A merged version has no write of its own and is represented by its
        latest one.
        """
        if self.vector.get(self.stamp & _ORIGIN_MASK) == self.stamp >> _CLOCK_BITS:
            return None
        clock, node = max((clock, node) for node, clock in self.vector.items())
        return {node: clock}


def _unpacked(data: bytes) -> _History:
    clock, origin, since_ms, *pairs = struct.unpack(f">{len(data) // 8}Q", data)
    return _History(clock << _CLOCK_BITS | origin, since_ms, dict(zip(pairs[::2], pairs[1::2], strict=True)))


def _stamp_in(data: bytes) -> int:
    return int.from_bytes(data[:16], "big")


class FrozenVectors:
    """Snapshot of a store's version vectors."""

    __slots__ = ("_slots",)

    def __init__(self, slots: dict[int, dict[bytes, bytes]]) -> None:
        self._slots = slots

    def seen_by(self, key: bytes, stamp: int) -> dict[int, int] | None:
        """Return the record's version vector, or None if its stamp implies it."""
        data = self._slots.get(slot_of(key), _EMPTY).get(key)
        return _unpacked(data).vector if data is not None and _stamp_in(data) == stamp else None


class Histories:
    """The version vectors of a store, by slot and key."""

    __slots__ = ("_shared", "_slots", "_unswept", "loaded_ms", "ttl_ms", "used_bytes")

    def __init__(self, ttl_ms: int) -> None:
        # How long a vector lists other nodes' writes; equal to the tombstone TTL. A node that was offline for longer brings no data
        # back (consistency.md, rule 11). Former members thus disappear from the vectors even if a key is never written again.
        self.ttl_ms = ttl_ms
        self.loaded_ms = 0  # when the store was loaded from disk, in Unix milliseconds
        self.used_bytes = 0  # approximate memory use
        self._slots: dict[int, dict[bytes, bytes]] = {}
        # Slots shared with a snapshot. They are copied on write.
        self._shared: set[int] = set()
        self._unswept: list[int] = []

    def __len__(self) -> int:
        return sum(map(len, self._slots.values()))

    def get(self, slot: int, key: bytes, stamp: int, now_ms: int) -> dict[int, int] | None:
        """Return the record's version vector, or None if its stamp implies it."""
        data = self._slots.get(slot, _EMPTY).get(key)
        if data is None or _stamp_in(data) != stamp:
            return None
        history = _unpacked(data)
        return history.core() if self._is_before(history, now_ms - self.ttl_ms) else history.vector

    def succeed(self, slot: int, key: bytes, held: int, stamp: int, now_ms: int) -> None:
        """Record the vector of a write that replaces the record or deletion with stamp ``held`` (0 for none)."""
        before = held & _ORIGIN_MASK
        origin = stamp & _ORIGIN_MASK
        histories = self._slots.get(slot, _EMPTY)
        data = histories.get(key)
        if data is None:
            if not held or before == origin:
                return
        elif slot not in self._shared:
            mark = stamp.to_bytes(16, "big")
            is_own = data[-16:-8] == mark[8:] and data[:16] == held.to_bytes(16, "big")
            if is_own and int.from_bytes(data[16:24], "big") >= now_ms - _DROP_AFTER * self.ttl_ms:
                # Consecutive writes of one node: only that node's clock changes, and it is the last packed field.
                histories[key] = mark + data[16:-8] + mark[:8]
                return
        seen = self.get(slot, key, held, now_ms) if held else {}
        if seen is None:
            seen = {before: held >> _CLOCK_BITS}
        vector = {node: clock for node, clock in seen.items() if node != origin}
        vector[origin] = stamp >> _CLOCK_BITS
        self.note(slot, key, stamp, vector, now_ms)

    def note(self, slot: int, key: bytes, stamp: int, vector: Mapping[int, int], now_ms: int) -> None:
        """Store the version vector of a key's record or deletion."""
        origin = stamp & _ORIGIN_MASK
        data = self._slots.get(slot, _EMPTY).get(key)
        if len(vector) == 1 and vector.get(origin) == stamp >> _CLOCK_BITS:
            self._put(slot, key, data, None)
            return
        since_ms = max(now_ms, stamp >> _MS_SHIFT)
        if data is not None:
            before = _unpacked(data)
            if all(before.vector.get(node, 0) >= clock for node, clock in vector.items() if node != origin):
                since_ms = before.since_ms
        if len(vector) > VECTOR_NODES_MAX_COUNT:
            vector = dict(sorted(vector.items(), key=itemgetter(1))[-VECTOR_NODES_MAX_COUNT:])
        self._put(slot, key, data, self._pruned(_History(stamp, since_ms, dict(vector)), now_ms))

    def freeze(self) -> FrozenVectors:
        """Return a snapshot of the vectors."""
        self._shared = set(self._slots)
        return FrozenVectors(self._slots.copy())

    def drop_slot(self, slot: int) -> None:
        """Drop the vectors of a slot."""
        for key, data in list(self._slots.get(slot, _EMPTY).items()):
            self._put(slot, key, data, None)

    def clear(self) -> None:
        """Drop all vectors."""
        self._slots = {}
        self._shared = set()
        self.used_bytes = 0

    def sweep(self, stamp_of: Callable[[int, bytes], int], now_ms: int) -> None:
        """Drop obsolete vectors in the next few slots. ``stamp_of`` returns the stamp of a key or its deletion, or 0."""
        if not self._unswept:
            self._unswept = list(self._slots)
        for slot in self._unswept[-_SWEPT_SLOTS_COUNT:]:
            for key, data in list(self._slots.get(slot, _EMPTY).items()):
                pruned = self._pruned(_unpacked(data), now_ms) if stamp_of(slot, key) == _stamp_in(data) else None
                if pruned != data:
                    self._put(slot, key, data, pruned)
        del self._unswept[-_SWEPT_SLOTS_COUNT:]

    def _is_before(self, history: _History, limit_ms: int) -> bool:
        """Return True if a vector's age began before a time. That of a write begins again when the store is loaded.

        A merged version must age as on the other nodes, because its full vector is compared with those of their later writes.
        """
        return history.since_ms < limit_ms and (self.loaded_ms < limit_ms or history.core() is not None)

    def _pruned(self, history: _History, now_ms: int) -> bytes | None:
        """Return the packed history after pruning by age, or None if nothing needs to be stored."""
        if self._is_before(history, now_ms - _DROP_AFTER * self.ttl_ms):
            core = history.core()
            if core is None:
                return None
            history = history._replace(vector=core)
        return history.packed()

    def _put(self, slot: int, key: bytes, before: bytes | None, data: bytes | None) -> None:
        if before is None and data is None:
            return
        entries = self._slots.get(slot)
        if entries is None:
            entries = self._slots[slot] = {}
        else:
            self.used_bytes -= getsizeof(entries)
            if slot in self._shared:
                self._shared.remove(slot)
                entries = self._slots[slot] = entries.copy()
        if before is not None:
            self.used_bytes -= bytes_cost(len(key)) + bytes_cost(len(before))
        if data is not None:
            entries[key] = data
            self.used_bytes += bytes_cost(len(key)) + bytes_cost(len(data))
        else:
            del entries[key]
            if not entries:
                del self._slots[slot]
                return
        self.used_bytes += getsizeof(entries)
