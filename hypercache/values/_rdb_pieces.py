"""Encodes a large value in pieces, in the format of `hypercache.values.rdb.encode_value`."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.values import rdb
from hypercache.values._pieces import untagged_pieces
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Stream

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.values._pieces import Piece
    from hypercache.values._versions import LargeValue

TYPES: Final = {bytes: b"\x00", List: b"\x01", Set: b"\x02", Hash: b"\x04", SortedSet: b"\x05", ExpiringHash: b"\x18"}


def rdb_pieces(large: LargeValue, encode: Callable[[list[Any]], bytes]) -> Iterator[Piece]:
    """Yield the type, and then the value without its tags. ``encode`` encodes a list of strings, scores and unsigned numbers."""
    version = large.version
    kind = version.kind.values
    if kind is Stream:
        yield from rdb.stream_pieces(large.value)
        yield from version.release()
    elif kind not in TYPES:
        # The pieces of a blob or of a plug-in's value are not copies.
        yield from rdb.own_module_pieces(list(untagged_pieces(large)))
    elif kind is ExpiringHash:
        yield TYPES[kind]
        yield version.soonest.to_bytes(8, "little") + rdb.encode_length(version.count)
        before = version.soonest - 1
        for rows in large.batches():
            # Each deadline precedes its field, and is relative.
            rows[0::3], rows[1::3], rows[2::3] = [each and each - before for each in rows[2::3]], rows[0::3], rows[1::3]
            yield encode(rows)
    else:
        yield TYPES[kind]
        yield rdb.encode_length(version.count)
        yield from untagged_pieces(large) if kind is bytes else map(encode, large.batches())
