"""The conversion of filters from and to the RDB format of Redis' module ``bf``, which has the same fields as SCANDUMP."""

import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import batched
from typing import Any, Final

from twisted.plugin import IPlugin
from zope.interface import implementer

from hypercache.commands import Blob, CommandError
from hypercache.filters import bloom, cuckoo
from hypercache.interfaces import IRDBConverter

_ENCODING: Final = 4
"""Of both types, since RedisBloom 2.2."""

_BLOOM_HEAD_COUNT: Final = 4
_BLOOM_SUB_FILTER_COUNT: Final = 8
_CUCKOO_HEAD_COUNT: Final = 7
_HEADERS_MAX_BYTES: Final = 64 * 1024


@implementer(IPlugin, IRDBConverter)
class BloomConverter:
    """The items are the numbers of items and sub-filters, the options and the expansion, and then 8 for each sub-filter."""

    name = type_name = bloom.TYPE_NAME

    def from_rdb(self, encoding: int, items: Sequence[Any]) -> Blob:
        """Return the filter in a module value. Raises ValueError for another encoding or an invalid filter."""
        with _reading(encoding):
            header, contents = [bloom.DUMP_HEAD.pack(*items[:_BLOOM_HEAD_COUNT])], []
            for fields in batched(items[_BLOOM_HEAD_COUNT:], _BLOOM_SUB_FILTER_COUNT, strict=True):
                capacity, error_rate, hashes, bits_per_item, bits, bits_log2, data, count = fields
                header.append(bloom.SUB_FILTER.pack(len(data), bits, count, error_rate, bits_per_item, hashes, capacity, bits_log2))
                contents.append(data)
            return _filled(bloom.BloomFilter.from_dump_header, b"".join(header), contents)

    def to_rdb(self, value: Blob) -> tuple[int, list[Any]]:
        """Return the encoding and the items of a filter."""
        view = bloom.BloomFilter(value)
        items: list[Any] = [*bloom.DUMP_HEAD.unpack_from(view.dump_header())]
        for each, extent in zip(view.sub_filters, view.extents, strict=True):
            items += each.capacity, each.error_rate, each.hashes, each.bits_per_item, each.bits, each.bits_log2
            items += value.read(*extent), each.items
        return _ENCODING, items


@implementer(IPlugin, IRDBConverter)
class CuckooConverter:
    """The items are the 7 numbers of the header, and then the number of buckets and the buckets of each sub-filter."""

    name = type_name = cuckoo.TYPE_NAME

    def from_rdb(self, encoding: int, items: Sequence[Any]) -> Blob:
        """Return the filter in a module value. Raises ValueError for another encoding or an invalid filter."""
        with _reading(encoding):
            sub_filters, buckets, count, deletes, *options = items[:_CUCKOO_HEAD_COUNT]
            header = cuckoo.HEADER.pack(count, buckets, deletes, sub_filters, *options)
            return _filled(cuckoo.CuckooFilter.from_dump_header, header, items[_CUCKOO_HEAD_COUNT + 1 :: 2])

    def to_rdb(self, value: Blob) -> tuple[int, list[Any]]:
        """Return the encoding and the items of a filter."""
        view = cuckoo.CuckooFilter(value)
        items: list[Any] = [view.sub_filters, view.buckets, view.items, view.deletes]
        items += view.bucket_size, view.max_iterations, view.expansion
        for offset, size in view.extents:
            items += size // view.bucket_size, value.read(offset, size)
        return _ENCODING, items


@contextmanager
def _reading(encoding: int) -> Iterator[None]:
    if encoding != _ENCODING:
        raise ValueError(f"encoding {encoding} is not supported; copy the filter with SCANDUMP and LOADCHUNK")
    try:
        yield
    except CommandError, struct.error, TypeError, ValueError:
        raise ValueError("the filter is damaged, or has the 32-bit hash of early RedisBloom versions") from None


def _filled(create: Callable[..., bloom.BloomFilter | cuckoo.CuckooFilter], header: bytes, contents: Sequence[bytes]) -> Blob:
    """Return the filter with this header and the data of each sub-filter. Raises ValueError if they do not match."""

    def reserve(size: int, _: int) -> None:
        if size > sum(map(len, contents)) + _HEADERS_MAX_BYTES:
            raise ValueError("the header announces more data than there is")

    view = create(header, reserve)
    for (offset, size), data in zip(view.extents, contents, strict=True):
        if len(data) != size:
            raise ValueError("a sub-filter has the wrong size")
        view.blob.write(offset, data)
    return view.blob
