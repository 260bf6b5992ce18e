"""Canonical LEB128 varints of at most ten bytes (wire-protocol.md, section 1)."""

from hypercache.errors import MalformedMessageError
from hypercache.wire._limits import LEB128_MAX_BYTES

_UINT64_MAX = (1 << 64) - 1


def encode_leb128(number: int) -> bytes:
    """Return an unsigned 64-bit integer in as few bytes as possible. Raises ValueError if it is out of range."""
    if not 0 <= number <= _UINT64_MAX:
        raise ValueError(f"{number} does not fit an unsigned integer of 64 bits")
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def decode_leb128(data: bytes, at: int = 0) -> tuple[int, int]:
    """Return the integer at ``at`` and its end. Raises MalformedMessageError if it is cut off, too long or not in shortest form."""
    number = 0
    for index in range(LEB128_MAX_BYTES):
        if at + index >= len(data):
            raise MalformedMessageError("a varint is cut off")
        byte = data[at + index]
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            if (index and not byte) or number > _UINT64_MAX:
                raise MalformedMessageError("a varint is not canonical or exceeds 64 bits")
            return number, at + index + 1
    raise MalformedMessageError("a varint is longer than ten bytes")
