"""Wire format of a cuckoo filter: pages of its tables, and deltas of changed buckets.

Both carry the *current* content of buckets, so they are idempotent, and the filter may change while its pages are being sent.
Changes in pages already sent go out as deltas; other changes are included in later pages. The receiver may query the filter only
after a message with the `LAST` flag. Before that, a relocated fingerprint may be missing from both of its buckets.

A page is a bitmap of its occupied entries followed by their fingerprints; an empty page is only a header. Header fields are big
endian. Bitmaps, fingerprints and bucket numbers are little endian, the native order of nearly all machines.
"""

import struct
import sys
from array import array
from typing import Final

from hypercache.errors import MalformedMessageError
from hypercache.store._limits import (
    FILTER_DELTA_MAX_BUCKETS_COUNT,
    FILTER_LEVELS_MAX_COUNT,
    FILTER_PAGE_BUCKETS_COUNT,
    FILTER_TABLE_MAX_LOG2,
)
from hypercache.store.cuckoo import (
    BUCKET_COUNT,
    FINGERPRINT_SHIFT,
    SMALLEST_LOG2,
    STEP,
    CuckooFilter,
    CuckooTable,
    absent,
)

FIRST: Final = 1
"""Flag: discard everything received so far."""
LAST: Final = 2
"""Flag: no more updates are pending, and the filter is complete."""

WHOLE: Final = 0
DELTA: Final = 1
AGAIN: Final = 2
"""FilterUpdate kinds: a page, changed buckets, and the receiver's request to resend the full filter."""

_PAGE_HEAD: Final = struct.Struct(">QBBBI")
_DELTA_HEAD: Final = struct.Struct(">QB")
_LEVEL_HEAD: Final = struct.Struct(">BI")
_FLAGS: Final = FIRST | LAST
_FLAGS_OFFSET: Final = 8
_BITS_TO_TEXT: Final = bytes.maketrans(b"\0\1", b"01")
_TEXT_TO_BITS: Final = bytes.maketrans(b"01", b"\0\1")
_BIG_ENDIAN: Final = sys.byteorder == "big"


class Cursor:
    """Position of the next page to send."""

    __slots__ = ("level", "page")

    def __init__(self) -> None:
        self.level = self.page = 0

    def is_at_end(self, source: CuckooFilter) -> bool:
        """Return True if all pages have been sent."""
        return self.level >= len(source.levels)

    def take(self, source: CuckooFilter, version: int, *, first: bool = False) -> bytes:
        """Return the next page as the data of a FilterUpdate. The last page has the `LAST` flag.

        There must be a page left, and touched buckets must be sent before the last page. ``version`` is the sender's ring version.
        ``first`` makes the receiver discard its copy.
        """
        number, page = self.level, self.page
        table = source.levels[number]
        self.page += 1
        if self.page << _page_log2(table.log2) >= 1 << table.log2:
            self.level, self.page = number + 1, 0
        flags = (FIRST if first else 0) | (LAST if self.is_at_end(source) else 0)
        return _PAGE_HEAD.pack(version, flags, number, table.log2, page) + _packed(_page(table, page))


def take_touched(source: CuckooFilter) -> list[tuple[int, list[int]]]:
    """Remove and return the changed buckets of a watched filter, by level, up to the capacity of one message."""
    remaining = FILTER_DELTA_MAX_BUCKETS_COUNT
    taken = []
    for number, level in enumerate(source.levels):
        if level.touched and remaining:
            if len(level.touched) <= remaining:
                entries, level.touched = list(level.touched), set()
            else:
                entries = [level.touched.pop() for _ in range(remaining)]
            remaining -= len(entries)
            taken.append((number, entries))
    return taken


def encode_delta(source: CuckooFilter, touched: list[tuple[int, list[int]]], version: int, flags: int) -> bytes:
    """Return the current content of buckets as the data of a FilterUpdate.

    ``touched`` lists the bucket offsets by level (`take_touched`). ``version`` is the sender's ring version. ``flags`` is `LAST` or
    0.
    """
    parts = [_DELTA_HEAD.pack(version, flags)]
    for number, starts in touched:
        entries = source.levels[number].places
        fingerprints: array[int] = array("H")
        for offset in starts:
            fingerprints += entries[offset : offset + 4]
        parts += (
            _LEVEL_HEAD.pack(number, len(starts)),
            _to_bytes(array("I", [offset >> 2 for offset in starts])),
            _to_bytes(fingerprints),
        )
    return b"".join(parts)


def is_first(kind: int, data: bytes) -> bool:
    """Return True if a FilterUpdate starts a new filter, so that earlier updates are not needed."""
    return kind == WHOLE and len(data) >= _PAGE_HEAD.size and bool(data[_FLAGS_OFFSET] & FIRST)


class ReceivedFilter:
    """A filter received from another node.

    Its tables grow as pages arrive. A short empty page can allocate much memory, so the owner must limit the memory of its filters.
    """

    __slots__ = ("_levels", "complete", "version")

    def __init__(self) -> None:
        self.version = 0  # the sender's ring version in the last update
        self.complete = False  # whether it may be queried
        self._levels: list[tuple[int, array[int]]] = []

    @property
    def used_bytes(self) -> int:
        """Memory used, in bytes."""
        return sum(2 * len(entries) for _, entries in self._levels)

    def take(self, kind: int, data: bytes) -> None:
        """Apply a FilterUpdate. Raises MalformedMessageError if it is invalid or out of order; the filter is then unusable."""
        self.complete = False
        try:
            if kind == WHOLE:
                self._apply_page(data)
            elif kind == DELTA:
                self._apply_delta(data)
            else:
                raise MalformedMessageError(f"a filter update has the unknown kind {kind}")
        except (struct.error, ValueError) as error:
            raise MalformedMessageError(f"a filter's update is malformed: {error}") from None

    def contains(self, key_hash: int) -> bool:
        """Return True if the hash may be present. False is certain if the filter is complete."""
        fingerprint = key_hash >> FINGERPRINT_SHIFT or 1
        for mask, entries in self._levels:
            # `CuckooTable.contains`, inlined: the call would cost a third of a lookup.
            offset = key_hash << 2 & mask
            if fingerprint in entries[offset : offset + 4]:
                return True
            offset ^= fingerprint * STEP & mask
            if fingerprint in entries[offset : offset + 4]:
                return True
        return False

    def missing(self, hashes: list[int]) -> list[int]:
        """Return the hashes that are certainly absent."""
        for mask, entries in self._levels:
            hashes = absent(entries, mask, hashes)
        return hashes

    def _apply_page(self, data: bytes) -> None:
        version, flags, number, log2, page = _PAGE_HEAD.unpack_from(data)
        if flags & ~_FLAGS or not SMALLEST_LOG2 <= log2 <= FILTER_TABLE_MAX_LOG2 or number >= FILTER_LEVELS_MAX_COUNT:
            raise ValueError("its head")
        if flags & FIRST:
            self._levels = []
        mask = (1 << log2) - 1 << 2
        if number == len(self._levels) and not page and self._is_complete(number):
            self._levels.append((mask, array("H")))
        held = self._levels[number] if number == len(self._levels) - 1 else (0, None)
        size = BUCKET_COUNT << _page_log2(log2)
        entries = held[1]
        if entries is None or held[0] != mask or len(entries) != page * size or len(entries) >= BUCKET_COUNT << log2:
            raise ValueError("a page arrived out of order")
        entries += _unpacked(data[_PAGE_HEAD.size :], size)
        self._end(version, flags)

    def _apply_delta(self, data: bytes) -> None:
        version, flags = _DELTA_HEAD.unpack_from(data)
        if flags & ~LAST:
            raise ValueError("its head")
        offset = _DELTA_HEAD.size
        while offset < len(data):
            number, count = _LEVEL_HEAD.unpack_from(data, offset)
            offset += _LEVEL_HEAD.size
            middle, end = offset + 4 * count, offset + 4 * count + 2 * BUCKET_COUNT * count
            if end > len(data) or number >= FILTER_LEVELS_MAX_COUNT:
                raise ValueError("a level's head")
            if number < len(self._levels):
                mask, entries = self._levels[number]
                self._set(mask, entries, _from_bytes("I", data[offset:middle]), _from_bytes("H", data[middle:end]))
            offset = end
        self._end(version, flags)

    @staticmethod
    def _set(mask: int, entries: array[int], buckets: array[int], fingerprints: array[int]) -> None:
        if buckets and max(buckets) > mask >> 2:
            raise ValueError("a bucket beyond the table")
        received = len(entries)
        for number, bucket in enumerate(buckets):
            start = bucket << 2
            # Buckets not yet received arrive with their page, in their state at that time.
            if start < received:
                entries[start : start + 4] = fingerprints[number << 2 : (number << 2) + 4]

    def _end(self, version: int, flags: int) -> None:
        self.version = version
        if flags & LAST:
            if not self._levels or not self._is_complete(len(self._levels)):
                raise ValueError("it ends early")
            self.complete = True

    def _is_complete(self, count: int) -> bool:
        """Return True if all pages of the first ``count`` levels have arrived."""
        return all(len(entries) == mask + BUCKET_COUNT for mask, entries in self._levels[:count])


def _page_log2(log2: int) -> int:
    return min(log2, FILTER_PAGE_BUCKETS_COUNT.bit_length() - 1)


def _page(table: CuckooTable, page: int) -> array[int]:
    size = BUCKET_COUNT << _page_log2(table.log2)
    return table.places[page * size : (page + 1) * size]


def _packed(entries: array[int]) -> bytes:
    occupied = array("H", filter(None, entries))
    if not occupied:
        return b""
    bits = int(bytes(map(bool, entries)).translate(_BITS_TO_TEXT)[::-1], 2)
    return bits.to_bytes(len(entries) >> 3, "little") + _to_bytes(occupied)


def _unpacked(data: bytes, count: int) -> array[int]:
    """Decode a page of ``count`` entries. Raises ValueError if the data is invalid."""
    if not data:
        return array("H", (0,)) * count
    size = count >> 3
    bits = int.from_bytes(data[:size], "little")
    occupied = _from_bytes("H", data[size:])
    if len(data) < size or bits.bit_count() != len(occupied) or 0 in occupied:
        raise ValueError("its places")
    each = iter(occupied)
    flags = f"{bits:0{count}b}".encode().translate(_TEXT_TO_BITS)[::-1]
    return array("H", [next(each) if flag else 0 for flag in flags])


def _to_bytes(numbers: array[int]) -> bytes:
    if _BIG_ENDIAN:
        numbers.byteswap()
    return numbers.tobytes()


def _from_bytes(code: str, data: bytes) -> array[int]:
    numbers: array[int] = array(code, data)
    if _BIG_ENDIAN:
        numbers.byteswap()
    return numbers
