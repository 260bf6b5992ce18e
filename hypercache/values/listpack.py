"""Decoders for Redis' compact encodings (listpack, ziplist, zipmap, intset), and a listpack encoder."""

import struct
from functools import lru_cache
from itertools import pairwise
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

_LISTPACK_HEAD: Final = struct.Struct("<IH")
_ZIPLIST_HEAD_BYTES: Final = 10
_COUNT_MAX: Final = 0xFFFF
_ZIPMAP_COUNT_MAX: Final = 254
_END: Final = 0xFF
_SMALL_NUMBERS: Final = [b"%d" % number for number in range(128)]
_CACHED_COUNT: Final = 1024
"""How many encoded integers and string sizes are cached. A stream repeats few of them, so that it is encoded 3 times as fast."""
_PADDED_SIZES: Final = frozenset((1 << bits) - 1 for bits in (14, 21, 28))
"""For entries of these sizes, servers before Redis 8.8 and Valkey 9.1 write a backlen with a leading zero. Later ones do not.

Each loads the other form without an error, and aborts when a command reads it.
"""

UNPORTABLE_LENGTHS: Final = frozenset(size - 5 for size in _PADDED_SIZES)
"""The lengths of the strings in such entries."""


class PackedError(ValueError):
    """The encoded data is malformed."""


def _number(data: bytes, pos: int, size: int) -> bytes:
    if pos + size > len(data):
        raise PackedError("a number is cut short")
    return b"%d" % int.from_bytes(data[pos : pos + size], "little", signed=True)


def _text(data: bytes, pos: int, size: int) -> bytes:
    if pos + size > len(data):
        raise PackedError("a text is cut short")
    return data[pos : pos + size]


def _counted(elements: list[bytes], count: int) -> list[bytes]:
    """Check the elements against the header's count, unless that count is saturated."""
    if count not in (len(elements), _COUNT_MAX):
        raise PackedError(f"{len(elements)} elements should be {count}")
    return elements


# Listpacks


def listpack(elements: Iterable[bytes | int], *, is_padded: bool = False) -> bytes:
    """Encode strings and integers as a listpack. ``is_padded`` selects the older form for the `UNPORTABLE_LENGTHS`."""
    text_format = _padded_text_format if is_padded else _text_format
    parts = [_number_entry(each) if isinstance(each, int) else text_format(len(each)) % each for each in elements]
    body = b"".join(parts)
    return _LISTPACK_HEAD.pack(len(body) + _LISTPACK_HEAD.size + 1, min(len(parts), _COUNT_MAX)) + body + bytes((_END,))


@lru_cache(maxsize=_CACHED_COUNT)
def _number_entry(number: int) -> bytes:
    packed = _packed_number(number)
    return packed + _backlen(len(packed))


@lru_cache(maxsize=_CACHED_COUNT)
def _text_format(size: int) -> bytes:
    """Return the entry of a string of a size, as a format for the ``%`` operator."""
    head = _text_head(size)
    return b"%b".join([part.replace(b"%", b"%%") for part in (head, _backlen(len(head) + size))])


def _padded_text_format(size: int) -> bytes:
    return _text_format(size).replace(b"%b\x7f", b"%b\0\xff") if size in UNPORTABLE_LENGTHS else _text_format(size)


def _packed_number(number: int) -> bytes:
    if 0 <= number < 128:
        return bytes((number,))
    if -4096 <= number < 4096:
        number &= 0x1FFF
        return bytes((0xC0 | number >> 8, number & 255))
    for code, size in ((0xF1, 2), (0xF2, 3), (0xF3, 4), (0xF4, 8)):
        if -(1 << 8 * size - 1) <= number < 1 << 8 * size - 1:
            return bytes((code,)) + number.to_bytes(size, "little", signed=True)
    digits = b"%d" % number
    return _text_head(len(digits)) + digits


def _text_head(size: int) -> bytes:
    if size < 64:
        return bytes((0x80 | size,))
    if size < 4096:
        return bytes((0xE0 | size >> 8, size & 255))
    return b"\xf0" + size.to_bytes(4, "little")


def _backlen(size: int) -> bytes:
    """Encode an entry's backlen: its length, 7 bits per byte, readable from the end."""
    parts = [size & 127]
    while size > 127:
        size >>= 7
        parts.append(size & 127 | 128)
    # Big endian, with the high bit set in all bytes but the first.
    return bytes((parts[-1] & 127, *(part | 128 for part in parts[-2::-1]))) if len(parts) > 1 else bytes(parts)


def read_listpack(data: bytes) -> list[bytes]:
    """Decode a listpack to a list of strings."""
    found: list[bytes] = []
    pos = _LISTPACK_HEAD.size
    if len(data) < pos + 1 or _LISTPACK_HEAD.unpack_from(data)[0] != len(data):
        raise PackedError("a listpack has another length")
    while data[pos] != _END:
        begin, code = pos, data[pos]
        pos += 1
        if code < 0x80:
            found.append(_SMALL_NUMBERS[code])
        elif code < 0xC0:
            found.append(data[pos : pos + (code & 63)])  # if it is cut short, the end is missing too
            pos += code & 63
        elif code < 0xE0:
            number = (code & 31) << 8 | _text(data, pos, 1)[0]
            found.append(b"%d" % (number - 8192 if number >= 4096 else number))
            pos += 1
        elif code < 0xF0:
            size = (code & 15) << 8 | _text(data, pos, 1)[0]
            found.append(_text(data, pos + 1, size))
            pos += 1 + size
        elif code == 0xF0:
            size = int.from_bytes(_text(data, pos, 4), "little")
            found.append(_text(data, pos + 4, size))
            pos += 4 + size
        elif code <= 0xF4:
            size = (2, 3, 4, 8)[code - 0xF1]
            found.append(_number(data, pos, size))
            pos += size
        else:
            raise PackedError(f"{code:#x} begins no element of a listpack")
        size = pos - begin
        pos += 1 if size < 128 else len(_backlen(size)) + (size in _PADDED_SIZES and data[pos : pos + 1] == b"\0")
        if pos >= len(data):
            raise PackedError("a listpack has no end")
    return _counted(found, _LISTPACK_HEAD.unpack_from(data)[1])


# Ziplists


def read_ziplist(data: bytes) -> list[bytes]:
    """Decode a ziplist to a list of strings."""
    found: list[bytes] = []
    pos = _ZIPLIST_HEAD_BYTES
    if len(data) <= pos or int.from_bytes(data[:4], "little") != len(data):
        raise PackedError("a ziplist has another length")
    while data[pos] != _END:
        pos += 1 if data[pos] < 254 else 5
        element, pos = _ziplist_element(data, pos)
        found.append(element)
        if pos >= len(data):
            raise PackedError("a ziplist has no end")
    return _counted(found, int.from_bytes(data[8:10], "little"))


def _ziplist_element(data: bytes, pos: int) -> tuple[bytes, int]:
    """Return an element and the position after it."""
    code = _text(data, pos, 1)[0]
    pos += 1
    if code < 0xC0:
        if code < 0x40:
            size = code
        elif code < 0x80:
            size = (code & 63) << 8 | _text(data, pos, 1)[0]
            pos += 1
        else:
            size = int.from_bytes(_text(data, pos, 4), "big")
            pos += 4
        return _text(data, pos, size), pos + size
    if 0xF1 <= code <= 0xFD:
        return b"%d" % (code - 0xF1), pos
    size = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}.get(code, 0)
    if not size:
        raise PackedError(f"{code:#x} begins no element of a ziplist")
    return _number(data, pos, size), pos + size


# Others


def read_intset(data: bytes) -> list[bytes]:
    """Decode an intset to a list of strings."""
    if len(data) < 8:
        raise PackedError("a set of integers is cut short")
    size, count = struct.unpack_from("<II", data)
    if size not in (2, 4, 8) or len(data) != 8 + size * count:
        raise PackedError("a set of integers has another length")
    numbers = [int.from_bytes(data[pos : pos + size], "little", signed=True) for pos in range(8, len(data), size)]
    if any(number <= before for before, number in pairwise(numbers)):
        raise PackedError("a set of integers is out of order")
    return [b"%d" % number for number in numbers]


def read_zipmap(data: bytes) -> list[bytes]:
    """Decode a zipmap, the oldest hash encoding, to alternating fields and values."""
    found = []
    pos = 1
    is_field = True
    while _text(data, pos, 1)[0] != _END:
        size = data[pos]
        pos += 1
        if size == 254:
            size = int.from_bytes(_text(data, pos, 4), "little")
            pos += 4
        free = 0
        if not is_field:
            free = _text(data, pos, 1)[0]
            pos += 1
        found.append(_text(data, pos, size))
        pos += size + free
        is_field = not is_field
    return found if data[0] >= _ZIPMAP_COUNT_MAX else _counted(found, 2 * data[0])
