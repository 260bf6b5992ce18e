"""The codecs of `hypercache.values.rdb`, using the compiled core for the values that it handles."""

from typing import TYPE_CHECKING, Any

from hypercache.core._compiled import crc64, rdb_decode, rdb_encode, rdb_extent, rdb_items, rdb_stream_node
from hypercache.values import _rdb_pieces, rdb

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.values._pieces import Piece
    from hypercache.values._versions import LargeValue
    from hypercache.values.streams import Id

__all__ = ["crc64", "dump", "encode_large", "encode_value", "rdb_extent", "restore"]


class _Reader(rdb.Reader):
    def stream_node(self) -> tuple[list[Id], list[tuple[bytes, ...]]]:
        found = rdb_stream_node(self._data, self.at)
        if found is None:
            return super().stream_node()
        ids, rows, self.at = found
        return ids, rows


def encode_value(value: Any) -> list[bytes]:
    """Encode a value as a list of pieces, starting with its type."""
    pieces = rdb_encode(value)
    return rdb.encode_value(value) if pieces is None else pieces


def encode_large(large: LargeValue) -> Iterator[Piece]:
    """Like `encode_value`, but the pieces are encoded lazily."""
    return _rdb_pieces.rdb_pieces(large, rdb_items)


def dump(value: Any) -> bytes:
    """Return the DUMP payload of a value."""
    return rdb.with_footer(encode_value(value), crc64)


def restore(data: bytes, *, wraps_ids: bool = True) -> Any:
    """Decode a dump whose checksum has been verified. Raises MalformedMessageError for an unknown or corrupt value.

    A large collection may have the class that the compiled table stores it in. See `hypercache.values.rdb.restore` for the option.
    """
    value = rdb_decode(data)
    return rdb.restore(data, wraps_ids=wraps_ids, new_reader=_Reader) if value is None else value
