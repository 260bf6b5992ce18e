"""The sizes of the parts of a stream's listpack in Redis. They decide where a node ends, and so what ``MAXLEN ~`` keeps."""

from typing import Final

from hypercache.values.sets import _is_integer

_FRAME_BYTES: Final = 7  # the header and the end mark
_SMALL_BYTES: Final = 2  # an integer from 0 to 127
_INTEGER_BYTES: Final = ((13, 3), (16, 4), (24, 5), (32, 6))
"""The size of a signed integer of up to that many bits."""

_INT64_BYTES: Final = 10
_INT64_END: Final = 1 << 63


def integer_bytes(number: int) -> int:
    """Return the size of an integer element. One beyond 64 bits wraps around."""
    number = (number + _INT64_END) % (2 * _INT64_END) - _INT64_END
    if 0 <= number < 128:
        return _SMALL_BYTES
    bits = max(number, ~number).bit_length() + 1
    return next((size for most, size in _INTEGER_BYTES if bits <= most), _INT64_BYTES)


def _string_bytes(text: bytes) -> int:
    if _is_integer(text):
        return integer_bytes(int(text))
    size = len(text)
    if size < 64:
        return size + 2
    size += 2 if size < 4096 else 5
    # The element ends with its length, at 7 bits per byte.
    return size + (size.bit_length() + 6) // 7


def header_bytes(fields: tuple[bytes, ...]) -> int:
    """Return the size of a node without entries, and without its two counts of live and deleted entries."""
    return _FRAME_BYTES + integer_bytes(len(fields)) + sum(map(_string_bytes, fields)) + _SMALL_BYTES


def entry_bytes(entry: tuple[int, int], row: tuple[bytes, ...], base_id: tuple[int, int], fields: tuple[bytes, ...]) -> int:
    """Return the size of an entry in a node that began with ``base_id`` and ``fields``.

    An entry has flags, the differences of its id, its values and its number of elements. If its fields differ from the node's,
    it also has them and their number.
    """
    size = _SMALL_BYTES + integer_bytes(entry[0] - base_id[0]) + integer_bytes(entry[1] - base_id[1])
    if row[::2] == fields:
        return size + sum(map(_string_bytes, row[1::2])) + integer_bytes(len(fields) + 3)
    return size + integer_bytes(len(row) // 2) + sum(map(_string_bytes, row)) + integer_bytes(len(row) + 4)
