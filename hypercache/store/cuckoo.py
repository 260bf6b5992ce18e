"""Cuckoo filter: approximate set membership in about two bytes per key, without false negatives.

Follows B. Fan et al., "Cuckoo Filter: Practically Better Than Bloom" (2014). A key is stored as a 16-bit *fingerprint* in one of
two *buckets* of four entries. Either bucket can be computed from the other and the fingerprint (partial-key hashing), so
fingerprints can be relocated without their keys. The hash is xxh64 of the key on every node. Its upper 16 bits are the fingerprint
(0 marks an empty entry and becomes 1), and its lower bits select the first bucket.

A lookup of an absent key checks eight entries, so the false positive rate is ``8 x load / 65535``: 0.012 % in a full filter of one
level.
"""

from array import array
from typing import TYPE_CHECKING, Final

from xxhash import xxh64_intdigest

from hypercache.store._limits import FILTER_KICKS_COUNT, FILTER_LEVELS_MAX_COUNT, FILTER_TABLE_MAX_LOG2

if TYPE_CHECKING:
    from collections.abc import Iterable

BUCKET_COUNT: Final = 4
"""Fingerprints per bucket."""

FINGERPRINT_SHIFT: Final = 48
STEP: Final = 0x9E3779B1
"""Multiplier that maps a fingerprint to the XOR distance of its two buckets: 2^32 divided by the golden ratio."""

SMALLEST_LOG2: Final = 6
_MAX_LOAD: Final = 0.94
"""Maximum load factor. Above it, most insertions would relocate many fingerprints."""

hash_of = xxh64_intdigest
"""The hash function for keys."""


class CuckooTable:
    """Fixed-size cuckoo filter: a multiset of fingerprints."""

    __slots__ = ("_next_victim", "count", "log2", "mask", "places", "touched")

    def __init__(self, log2: int) -> None:
        self.log2 = log2  # log2 of the number of buckets
        # The fingerprints, four entries per bucket. 0 marks an empty entry, which can be anywhere in its bucket.
        self.places = array("H", (0,)) * (BUCKET_COUNT << log2)
        self.mask = (1 << log2) - 1 << 2  # selects the offset of a bucket's first entry
        self.count = 0
        # Offsets of the buckets that changed since the set was last cleared; None if changes are not tracked.
        self.touched: set[int] | None = None
        self._next_victim = 0

    @property
    def is_full(self) -> bool:
        """Whether the maximum load factor is reached."""
        return self.count >= _MAX_LOAD * len(self.places)

    def contains(self, key_hash: int) -> bool:
        """Return True if the hash's fingerprint is in one of its two buckets."""
        fingerprint = key_hash >> FINGERPRINT_SHIFT or 1
        mask = self.mask
        # The two lowest bits of an offset are the index within the bucket.
        offset = key_hash << 2 & mask
        entries = self.places
        if fingerprint in entries[offset : offset + 4]:
            return True
        offset ^= fingerprint * STEP & mask
        return fingerprint in entries[offset : offset + 4]

    def add(self, key_hash: int) -> bool:
        """Add a hash's fingerprint, even if it is a duplicate. Returns False and changes nothing if the table is full."""
        fingerprint = key_hash >> FINGERPRINT_SHIFT or 1
        mask = self.mask
        offset = key_hash << 2 & mask
        if not self._put(offset, fingerprint):
            offset ^= fingerprint * STEP & mask
            if not self._put(offset, fingerprint) and not self._relocate(offset, fingerprint):
                return False
        self.count += 1
        return True

    def remove(self, key_hash: int) -> bool:
        """Remove one copy of the hash's fingerprint from its buckets. Returns False if there is none."""
        fingerprint = key_hash >> FINGERPRINT_SHIFT or 1
        mask = self.mask
        first = key_hash << 2 & mask
        entries = self.places
        for offset in (first, first ^ fingerprint * STEP & mask):
            bucket = entries[offset : offset + 4]
            if fingerprint in bucket:
                entries[offset + bucket.index(fingerprint)] = 0
                self.count -= 1
                if self.touched is not None:
                    self.touched.add(offset)
                return True
        return False

    def _put(self, offset: int, fingerprint: int) -> bool:
        bucket = self.places[offset : offset + 4]
        if 0 not in bucket:
            return False
        self.places[offset + bucket.index(0)] = fingerprint
        if self.touched is not None:
            self.touched.add(offset)
        return True

    def _relocate(self, offset: int, fingerprint: int) -> bool:
        """Insert a fingerprint by relocating others to their alternate buckets. Undoes all moves if the kick limit is reached."""
        entries, mask = self.places, self.mask
        path: list[int] = []
        for _ in range(FILTER_KICKS_COUNT):
            self._next_victim = victim = self._next_victim + 1 & 3
            index = offset + victim
            path.append(index)
            fingerprint, entries[index] = entries[index], fingerprint
            offset ^= fingerprint * STEP & mask
            if self._put(offset, fingerprint):
                if self.touched is not None:
                    self.touched.update(index & ~3 for index in path)
                return True
        for index in reversed(path):
            fingerprint, entries[index] = entries[index], fingerprint
        return False


class CuckooFilter:
    """Growable cuckoo filter. When a table is full, one of twice the size is appended as a new level.

    A table cannot be resized, because the keys are not stored. If a filter has many levels or many stale entries, its owner
    rebuilds it from the keys (`hypercache.proxy.filtering.filters`). A lookup checks every level, so their false positive rates add
    up.

    A caller that knows which keys are new calls `add` and `remove` once per key. Other callers use `note` and never remove, since
    one fingerprint may then represent several keys. ``capacity`` keys fit in the first level.
    """

    __slots__ = ("_watched", "levels")

    def __init__(self, capacity: int = 0) -> None:
        self.levels = [CuckooTable(log2_for(capacity))]  # each table is twice as large as the previous one
        self._watched = False

    @property
    def count(self) -> int:
        """Number of fingerprints."""
        return sum(level.count for level in self.levels)

    @property
    def used_bytes(self) -> int:
        """Memory used by the tables, in bytes."""
        return sum(2 * len(level.places) for level in self.levels)

    @property
    def false_positive_rate(self) -> float:
        """Probability that an absent key is reported as present, 0 to 1."""
        return sum(2 * BUCKET_COUNT * level.count / len(level.places) for level in self.levels) / 65535

    def watch(self) -> None:
        """Start tracking changed buckets (`CuckooTable.touched`)."""
        self._watched = True
        for level in self.levels:
            level.touched = set()

    def contains(self, key_hash: int) -> bool:
        """Return True if the hash may be present, False if it is certainly absent."""
        # The largest level is the most likely to match.
        return any(level.contains(key_hash) for level in reversed(self.levels))

    def add(self, key_hash: int) -> bool:
        """Add a new hash. Returns False if the filter is full and cannot grow; it must then no longer be queried."""
        last = self.levels[-1]
        if not last.is_full and last.add(key_hash):
            return True
        if last.log2 >= FILTER_TABLE_MAX_LOG2 or len(self.levels) >= FILTER_LEVELS_MAX_COUNT:
            return last.add(key_hash)
        grown = CuckooTable(last.log2 + 1)
        if self._watched:
            grown.touched = set()
        self.levels.append(grown)
        return grown.add(key_hash)

    def note(self, key_hash: int) -> bool:
        """Add a hash unless its fingerprint is already present. Returns the same as `add`."""
        return self.contains(key_hash) or self.add(key_hash)

    def remove(self, key_hash: int) -> bool:
        """Remove a hash that was added. Returns False if it is not found.

        The largest level is searched first. An equal fingerprint there shares both buckets with this hash, and therefore also does
        in every smaller table, whose offsets use fewer bits of the same numbers. Whichever of the two is removed, the other covers
        both keys. Starting from a smaller level would not guarantee this.
        """
        return any(level.remove(key_hash) for level in reversed(self.levels))

    def missing(self, hashes: Iterable[int]) -> list[int]:
        """Return the hashes that are certainly absent."""
        found = list(hashes)
        for level in reversed(self.levels):
            found = absent(level.places, level.mask, found)
        return found


def absent(entries: array[int], mask: int, hashes: list[int]) -> list[int]:
    """Return the hashes whose fingerprint is in neither bucket. A batch version of `CuckooTable.contains`."""
    rest = []
    for key_hash in hashes:
        fingerprint = key_hash >> FINGERPRINT_SHIFT or 1
        offset = key_hash << 2 & mask
        if fingerprint not in entries[offset : offset + 4]:
            offset ^= fingerprint * STEP & mask
            if fingerprint not in entries[offset : offset + 4]:
                rest.append(key_hash)
    return rest


def log2_for(capacity: int) -> int:
    """Return log2 of the number of buckets needed for ``capacity`` keys."""
    log2 = SMALLEST_LOG2
    while (BUCKET_COUNT << log2) * _MAX_LOAD < capacity and log2 < FILTER_TABLE_MAX_LOG2:
        log2 += 1
    return log2
