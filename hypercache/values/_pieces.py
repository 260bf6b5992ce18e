"""Serializes a large value in pieces. Joined, they are what `hypercache.values.encoded` returns."""

from itertools import islice
from typing import TYPE_CHECKING, Any

from msgspec.msgpack import encode

from hypercache.values._versions import BATCH_MAX_COUNT, PIECE_BYTES, batch_count
from hypercache.values.blobs import Blob
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.lists import List
from hypercache.values.registry import Opaque
from hypercache.values.sets import Set
from hypercache.values.streams import Stream, by_name
from hypercache.values.tags import TAGGED, Tagged

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.values._versions import LargeValue

Piece = bytes | memoryview


def is_plain_string(large: LargeValue) -> bool:
    """Return whether the pieces are a string as it is, and not an `Encoded`."""
    return type(large.value) is bytes and not large.tags


def encoded_pieces(large: LargeValue) -> Iterator[Piece]:
    """Yield the serialized value with its tags. Each piece takes little time, and may be empty."""
    if large.tags:
        # The header ends with the type code of a string. Any other value begins with its own code.
        head = bytes((TAGGED.code,)) + TAGGED.encode(Tagged(b"", large.tags))
        yield head if type(large.value) is bytes else head[:-1]
    yield from untagged_pieces(large)


def untagged_pieces(large: LargeValue) -> Iterator[Piece]:
    """Like `encoded_pieces`, without the tags."""
    value, kind, count = large.value, large.version.kind, large.version.count
    if kind.values in (bytes, Opaque):
        view = memoryview(value if kind.values is bytes else value.data)
        yield from (view[start : start + PIECE_BYTES] for start in range(0, len(view), PIECE_BYTES))
        return
    yield bytes((kind.code,))
    if kind.values is Blob:
        yield from value.encoded_pages()
    elif kind.values is Stream:
        yield from _stream_pieces(value)
        yield from large.version.release()
    elif kind.values is ExpiringHash:
        yield array_header(2) + array_header(2 * count)
        deadlines = []
        for rows in large.batches():
            deadlines.append(_items(rows[2::3]))
            del rows[2::3]
            yield _items(rows)
        yield array_header(count)
        yield from deadlines
    else:
        yield array_header(count if kind.values in (List, Set) else 2 * count)
        yield from map(_items, large.batches())


def array_header(count: int) -> bytes:
    """Return the start of a MessagePack array."""
    if count < 1 << 4:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def _items(items: list[Any]) -> bytes:
    """Return the items of a MessagePack array."""
    return encode(items)[len(array_header(len(items))) :]


def _array(items: Iterable[Any], count: int, step: int) -> Iterator[bytes]:
    yield array_header(count)
    iterator = iter(items)
    while batch := list(islice(iterator, step)):
        yield _items(batch)


def _stream_pieces(stream: Stream) -> Iterator[bytes]:
    times = stream.consumer_times()
    yield array_header(5 if times is None else 6) + _items([stream.last_id, stream.deleted_id, stream.added])
    yield from _array(stream.nodes, len(stream.nodes), batch_count(len(stream.nodes), stream.size))
    yield array_header(len(stream.groups))
    for name, group in by_name(stream.groups):
        consumers = [(consumer, each.seen_ms) for consumer, each in by_name(group.consumers)]
        yield array_header(5) + _items([name, group.last_id, group.entries_read, consumers])
        yield from _array(group.pending.in_order(), len(group.pending), BATCH_MAX_COUNT)
    if times is not None:
        yield encode(times)
