"""A cuckoo filter (Fan et al., 2014) with 8-bit fingerprints in a blob.

An item has two buckets in each sub-filter. If all of them are full, fingerprints of the last sub-filter move to their other bucket.
If that frees no slot, a sub-filter with ``expansion`` times as many buckets is appended.

The blob has the format byte, the little-endian `HEADER`, and the buckets of each sub-filter; 0 is an empty slot. With
``h = murmur64(item, 0)``, the fingerprint is ``h % 255 + 1``, and the buckets are ``h`` and ``h ^ fingerprint * 0x5BD1E995`` modulo
the number of buckets, which is a power of 2.
"""

import re
import struct
from typing import Final

from hypercache.commands import Blob, CommandError, murmur64
from hypercache.filters.shared import COUNTER_MAX, DAMAGED, FORMAT, Extent, Reserve

TYPE_NAME: Final = "MBbloomCF"
BUCKET_SIZE_MAX: Final = 255
SUB_FILTERS_MAX: Final = 32

HEADER: Final = struct.Struct("<QQQQHHH")  # items, buckets, deletes, sub-filters, bucket size, iterations, expansion
_DATA_OFFSET: Final = len(FORMAT) + HEADER.size
_MIXER: Final = 0x5BD1E995
_OCCUPIED: Final = re.compile(rb"[^\0]")

_LOADED_SUB_FILTERS_MAX: Final = 1024
"""Redis exceeds `SUB_FILTERS_MAX` within one command, so its dumps may have more."""

_AUTO_COMPACT_MAX_BYTES: Final = 8192
"""The largest sub-filter that a deletion tries to empty. A larger one would block the node for too long."""


class CuckooFilter:
    """A view of a blob as a cuckoo filter. Raises CommandError if the blob is not a valid one."""

    __slots__ = ("_tables", "blob", "bucket_size", "buckets", "deletes", "expansion", "items", "max_iterations")

    def __init__(self, blob: Blob) -> None:
        head = blob.read(0, min(len(blob), _DATA_OFFSET))
        if len(head) < _DATA_OFFSET or not head.startswith(FORMAT):
            raise CommandError(DAMAGED)
        self.blob = blob
        fields = HEADER.unpack_from(head, len(FORMAT))
        # `buckets`: of the first sub-filter. `deletes`: since the last compaction.
        self.items, self.buckets, self.deletes, _, self.bucket_size, self.max_iterations, self.expansion = fields
        # The offset and the number of buckets of each sub-filter.
        self._tables, end = _layout(*fields)
        if end != len(blob):
            raise CommandError(DAMAGED)

    @classmethod
    def create(cls, capacity: int, bucket_size: int, max_iterations: int, expansion: int, reserve: Reserve) -> CuckooFilter:
        """Return an empty filter. Raises CommandError if it is too large."""
        header = HEADER.pack(0, _power_of_2(capacity // bucket_size), 0, 1, bucket_size, max_iterations, _power_of_2(expansion))
        return cls.from_dump_header(header, reserve)

    @classmethod
    def from_dump_header(cls, header: bytes, reserve: Reserve) -> CuckooFilter:
        """Return a filter with empty buckets for the result of `dump_header`. Raises CommandError if it is invalid or too large."""
        if len(header) != HEADER.size:
            raise CommandError("Invalid header")
        _, size = _layout(*HEADER.unpack(header))
        if not size:
            raise CommandError("Couldn't create filter!")
        reserve(size, 0)
        blob = Blob(TYPE_NAME, size)
        blob.write(0, FORMAT + header)
        return cls(blob)

    @property
    def extents(self) -> list[Extent]:
        """The location of each sub-filter's buckets."""
        return [(offset, buckets * self.bucket_size) for offset, buckets in self._tables]

    @property
    def sub_filters(self) -> int:
        """The number of sub-filters."""
        return len(self._tables)

    def dump_header(self) -> bytes:
        """Return everything but the buckets, as the first chunk of CF.SCANDUMP."""
        return HEADER.pack(
            self.items, self.buckets, self.deletes, len(self._tables), self.bucket_size, self.max_iterations, self.expansion
        )

    def __contains__(self, item: bytes) -> bool:
        fingerprint, index = _hash(item)
        return self._find(fingerprint, fingerprint, index, self._tables) >= 0

    def count(self, item: bytes) -> int:
        """Return an upper estimate of how often an item is present. As in Redis, a bucket counts twice if both are the same."""
        fingerprint, index = _hash(item)
        size = self.bucket_size
        return sum(
            self.blob.read(offset + each % buckets * size, size).count(fingerprint)
            for offset, buckets in self._tables
            for each in (index, index ^ fingerprint * _MIXER)
        )

    def add(self, item: bytes, reserve: Reserve) -> bool:
        """Add an item, even if it is present. Returns False, or raises NoMemoryError, without a change if it does not fit."""
        fingerprint, index = _hash(item)
        slot = self._find(0, fingerprint, index, self._tables[::-1])
        moves = {slot: fingerprint} if slot >= 0 else self._relocation(fingerprint, index)
        if not moves:
            if not self.expansion or len(self._tables) >= SUB_FILTERS_MAX:
                return False
            offset, buckets = len(self.blob), self._tables[-1][1] * self.expansion
            reserve(offset + buckets * self.bucket_size, offset)
            self.blob.resize(offset + buckets * self.bucket_size)
            self._tables.append((offset, buckets))
            moves = {offset + index % buckets * self.bucket_size: fingerprint}
        for slot, moved in moves.items():
            self.blob.write(slot, moved.to_bytes())
        self.items += 1
        return True

    def delete(self, item: bytes) -> bool:
        """Delete one occurrence of an item. Returns False if there is none."""
        fingerprint, index = _hash(item)
        slot = self._find(fingerprint, fingerprint, index, self._tables[::-1])
        if slot < 0:
            return False
        self.blob.write(slot, b"\0")
        self.items, self.deletes = max(0, self.items - 1), self.deletes + 1
        if len(self._tables) > 1 and 10 * self.deletes > self.items:
            while len(self._tables) > 1 and self.extents[-1][1] <= _AUTO_COMPACT_MAX_BYTES and self._drain(len(self._tables) - 1):
                self._drop_last()
            self.deletes = 0
        return True

    def compact(self) -> None:
        """Move fingerprints to earlier sub-filters, and drop those at the end that become empty."""
        for number in range(len(self._tables) - 1, 0, -1):
            if self._drain(number) and number == len(self._tables) - 1:
                self._drop_last()
        self.deletes = 0

    def save(self) -> Blob:
        """Write the header after a series of changes, and return the blob."""
        self.blob.write(len(FORMAT), self.dump_header())
        return self.blob

    def _find(self, wanted: int, fingerprint: int, index: int, tables: list[tuple[int, int]]) -> int:
        """Return the offset of the first slot with the byte ``wanted`` in a fingerprint's buckets, or -1."""
        size: int = self.bucket_size
        read, both = self.blob.read, (index, index ^ fingerprint * _MIXER)
        for offset, buckets in tables:
            for each in both:
                bucket = offset + each % buckets * size
                if (slot := read(bucket, size).find(wanted)) >= 0:
                    return bucket + slot
        return -1

    def _relocation(self, fingerprint: int, index: int) -> dict[int, int]:
        """Return the slots to write, with their fingerprints, to insert one into the last sub-filter; none if it does not fit."""
        blob, size = self.blob, self.bucket_size
        offset, buckets = self._tables[-1]
        moves: dict[int, int] = {}
        for iteration in range(self.max_iterations):
            victim = offset + index % buckets * size + iteration % size
            moves[victim], fingerprint = fingerprint, moves.get(victim) or blob[victim]
            index ^= fingerprint * _MIXER
            bucket = offset + index % buckets * size
            # Moves only replace occupied slots, so the blob still shows the empty ones.
            if (slot := blob.read(bucket, size).find(0)) >= 0:
                moves[bucket + slot] = fingerprint
                return moves
        return {}

    def _drain(self, number: int) -> bool:
        """Move a sub-filter's fingerprints to free slots of earlier ones. Return True if it is empty."""
        offset, length = self.extents[number]
        earlier, is_empty = self._tables[:number], True
        for match in _OCCUPIED.finditer(self.blob.read(offset, length)):
            # The bucket index has enough bits for the earlier sub-filters, which are no larger.
            slot = self._find(0, match[0][0], match.start() // self.bucket_size, earlier)
            if slot < 0:
                is_empty = False
            else:
                self.blob.write(slot, match[0])
                self.blob.write(offset + match.start(), b"\0")
        return is_empty

    def _drop_last(self) -> None:
        self.blob.resize(self._tables.pop()[0])


def _hash(item: bytes) -> tuple[int, int]:
    """Return an item's fingerprint, and the index of its first bucket before the modulo."""
    value = murmur64(item, 0)
    return value % 255 + 1, value


def _power_of_2(number: int) -> int:
    """Round up to a power of 2, except for 0."""
    return number and 1 << (number - 1).bit_length()


def _layout(
    items: int, buckets: int, deletes: int, count: int, bucket_size: int, iterations: int, expansion: int
) -> tuple[list[tuple[int, int]], int]:
    """Return each sub-filter's offset and number of buckets, and the size of the blob. The size is 0 for an invalid header."""
    has_sizes = buckets.bit_count() == 1 and expansion.bit_count() <= 1 and 0 < bucket_size <= BUCKET_SIZE_MAX
    has_counts = iterations and 0 < count <= (_LOADED_SUB_FILTERS_MAX if expansion else 1) and max(items, deletes) < COUNTER_MAX
    if not (has_sizes and has_counts):
        return [], 0
    tables, end = [], _DATA_OFFSET
    for _ in range(count):
        if buckets >= COUNTER_MAX:
            return [], 0
        tables.append((end, buckets))
        end, buckets = end + buckets * bucket_size, buckets * expansion
    return tables, end
