"""A scalable Bloom filter (Almeida et al., 2007) in a blob.

When the last sub-filter has reached its capacity, a larger one with half its error rate is appended.

The blob has the format byte, the u32 options and the u32 expansion. Each sub-filter follows, as a `SUB_FILTER` header and its
bits. Integers are little-endian, and bit ``n`` is ``1 << n % 8`` in byte ``n // 8``. An item sets the bits
``(a + i * b) % 2**64 % bits`` for ``i`` below the number of hashes, where ``a = murmur64(item, _SEED)`` and
``b = murmur64(item, a)``.
"""

import math
import struct
from typing import Final, NamedTuple

from hypercache.commands import Blob, CommandError, murmur64
from hypercache.filters.shared import COUNTER_MAX, DAMAGED, EXPANSION_MAX, FORMAT, Extent, Reserve

TYPE_NAME: Final = "MBbloom--"
BAD_DATA: Final = "ERR received bad data"

_HEAD: Final = struct.Struct("<cII")
DUMP_HEAD: Final = struct.Struct("<QIII")  # items, sub-filters, options, expansion
SUB_FILTER: Final = struct.Struct("<QQQddIQB")
_ITEMS_OFFSET: Final = 16  # of `SubFilter.items` in its header
_SEED: Final = 0xC6A4A7935BD1E995
_MASK: Final = (1 << 64) - 1

# Redis' option flags.
_EXACT_SIZE: Final = 1
_HASH_64: Final = 4
_NON_SCALING: Final = 8
_ALL_OPTIONS: Final = 15

# Redis' approximations of ln 2 and its square. More exact ones would change some sizes.
_LN2: Final = 0.693147180559945
_LN2_SQUARED: Final = 0.480453013918201

_HALVINGS_MAX: Final = 1075
"""How often a double below 1 can be halved before it is 0. This limits both the sub-filters and the hashes."""


class SubFilter(NamedTuple):
    """The header of one sub-filter."""

    size: int  # in bytes
    bits: int
    items: int
    error_rate: float
    bits_per_item: float
    hashes: int
    capacity: int
    bits_log2: int  # if not 0, only the first 2**bits_log2 bits are used, as in filters from early RedisBloom versions

    @classmethod
    def sized_for(cls, capacity: int, error_rate: float) -> SubFilter:
        """Return the header of an empty sub-filter."""
        bits_per_item = -math.log(error_rate) / _LN2_SQUARED
        size = (max(1, int(capacity * bits_per_item)) + 63) // 64 * 8
        return cls(size, 8 * size, 0, error_rate, bits_per_item, math.ceil(_LN2 * bits_per_item), capacity, 0)

    @property
    def is_valid(self) -> bool:
        """Whether all operations on it stay within its bits, and take a limited time."""
        has_bits = self.bits == 8 * self.size >= 1 << self.bits_log2
        has_counters = self.items < COUNTER_MAX and 0 < self.capacity < COUNTER_MAX
        return has_bits and has_counters and 0 < self.error_rate < 1 and 0 < self.hashes <= _HALVINGS_MAX


class BloomFilter:
    """A view of a blob as a Bloom filter. Raises CommandError if the blob is not a valid one."""

    __slots__ = ("_offsets", "_options", "blob", "expansion", "sub_filters")

    def __init__(self, blob: Blob) -> None:
        self.blob = blob
        self.sub_filters: list[SubFilter] = []
        self._offsets: list[int] = []  # of each sub-filter's bits
        try:
            version, self._options, self.expansion = _HEAD.unpack(blob.read(0, _HEAD.size))
            end = _HEAD.size
            while end < len(blob) and len(self._offsets) <= _HALVINGS_MAX:
                self.sub_filters.append(SubFilter._make(SUB_FILTER.unpack(blob.read(end, SUB_FILTER.size))))
                self._offsets.append(end + SUB_FILTER.size)
                end = self._offsets[-1] + self.sub_filters[-1].size
        except IndexError:
            raise CommandError(DAMAGED) from None
        if version != FORMAT or end != len(blob) or not _is_valid(self._options, self.expansion, self.sub_filters):
            raise CommandError(DAMAGED)

    @classmethod
    def create(cls, capacity: int, error_rate: float, expansion: int, reserve: Reserve, *, scales: bool) -> BloomFilter:
        """Return an empty filter. Raises CommandError if it is too large."""
        # The error rates of all sub-filters add up to less than the requested one.
        first_rate = error_rate / 2 if scales else error_rate
        if not first_rate:
            raise CommandError("ERR could not create filter")
        options = _EXACT_SIZE | _HASH_64 | (0 if scales else _NON_SCALING)
        return cls._allocate(options, expansion, [SubFilter.sized_for(capacity, first_rate)], reserve)

    @classmethod
    def from_dump_header(cls, header: bytes, reserve: Reserve) -> BloomFilter:
        """Return a filter without bits set for the result of `dump_header`. Raises CommandError if it is invalid or too large."""
        items, count, options, expansion = DUMP_HEAD.unpack_from(header.ljust(DUMP_HEAD.size, b"\0"))
        if count > _HALVINGS_MAX or len(header) != DUMP_HEAD.size + count * SUB_FILTER.size:
            raise CommandError(BAD_DATA)
        sub_filters = list(map(SubFilter._make, SUB_FILTER.iter_unpack(header[DUMP_HEAD.size :])))
        if not _is_valid(options, expansion, sub_filters) or items != sum(each.items for each in sub_filters):
            raise CommandError(BAD_DATA)
        return cls._allocate(options, expansion, sub_filters, reserve)

    @classmethod
    def _allocate(cls, options: int, expansion: int, sub_filters: list[SubFilter], reserve: Reserve) -> BloomFilter:
        reserve(_HEAD.size + sum(SUB_FILTER.size + each.size for each in sub_filters), 0)
        blob = Blob(TYPE_NAME, _HEAD.size)
        blob.write(0, _HEAD.pack(FORMAT, options, expansion))
        for each in sub_filters:
            _append(blob, each)
        return cls(blob)

    @property
    def scales(self) -> bool:
        """Whether it expands when it is full."""
        return not self._options & _NON_SCALING

    @property
    def items(self) -> int:
        """The number of items that were added and not taken for duplicates."""
        return sum(each.items for each in self.sub_filters)

    @property
    def extents(self) -> list[Extent]:
        """The location of each sub-filter's bits."""
        return [(offset, each.size) for offset, each in zip(self._offsets, self.sub_filters, strict=True)]

    def dump_header(self) -> bytes:
        """Return everything but the bits, as the first chunk of BF.SCANDUMP."""
        head = DUMP_HEAD.pack(self.items, len(self.sub_filters), self._options, self.expansion)
        return head + b"".join(SUB_FILTER.pack(*each) for each in self.sub_filters)

    def __contains__(self, item: bytes) -> bool:
        start = murmur64(item, _SEED)
        return self._has(start, murmur64(item, start))

    def add(self, item: bytes, reserve: Reserve) -> bool:
        """Add an item. Returns False if it seems to be present. Raises CommandError, without a change, if it does not fit."""
        value = murmur64(item, _SEED)
        step = murmur64(item, value)
        if self._has(value, step):
            return False
        if self.sub_filters[-1].items >= self.sub_filters[-1].capacity:
            self._expand(reserve)
        blob, last, offset = self.blob, self.sub_filters[-1], self._offsets[-1]
        bits = 1 << last.bits_log2 if last.bits_log2 else last.bits
        for _ in range(last.hashes):
            index, bit = divmod(value % bits, 8)
            byte = blob[offset + index]
            if not byte >> bit & 1:
                blob.write(offset + index, (byte | 1 << bit).to_bytes())
            value = (value + step) & _MASK
        self.sub_filters[-1] = SubFilter(last.size, last.bits, last.items + 1, *last[3:])
        blob.write(offset - SUB_FILTER.size + _ITEMS_OFFSET, (last.items + 1).to_bytes(8, "little"))
        return True

    def _has(self, start: int, step: int) -> bool:
        blob = self.blob
        for each, offset in zip(reversed(self.sub_filters), reversed(self._offsets), strict=True):
            value, bits = start, 1 << each.bits_log2 if each.bits_log2 else each.bits
            for _ in range(each.hashes):
                bit = value % bits
                if not blob[offset + (bit >> 3)] >> (bit & 7) & 1:
                    break
                value = (value + step) & _MASK
            else:
                return True
        return False

    def _expand(self, reserve: Reserve) -> None:
        last = self.sub_filters[-1]
        if not self.scales:
            raise CommandError("ERR non scaling filter is full")
        new = SubFilter.sized_for(last.capacity * self.expansion, last.error_rate / 2) if last.error_rate / 2 else None
        if new is None or not new.is_valid or len(self.sub_filters) >= _HALVINGS_MAX:
            raise CommandError("ERR problem inserting into filter: it cannot expand any further")
        reserve(len(self.blob) + SUB_FILTER.size + new.size, len(self.blob))
        self._offsets.append(len(self.blob) + SUB_FILTER.size)
        self.sub_filters.append(new)
        _append(self.blob, new)


def _append(blob: Blob, sub_filter: SubFilter) -> None:
    offset = len(blob)
    blob.resize(offset + SUB_FILTER.size + sub_filter.size)
    blob.write(offset, SUB_FILTER.pack(*sub_filter))


def _is_valid(options: int, expansion: int, sub_filters: list[SubFilter]) -> bool:
    if options & ~_ALL_OPTIONS or not options & _HASH_64 or not (options & _NON_SCALING or 0 < expansion <= EXPANSION_MAX):
        return False
    return bool(sub_filters) and all(each.is_valid for each in sub_filters)
