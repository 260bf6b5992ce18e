"""Bit operations on large strings. The compiled versions release the GIL; the Python fallbacks work in chunks."""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from typing import Final

from hypercache.core import COMPILED

__all__ = ["OPERATIONS", "combined", "count_ones", "first_mismatch"]

_CHUNK_BYTES: Final = 1 << 16
"""Chunks of this size stay in the CPU cache and need little extra memory."""

_FILLED: Final = {0xFF: b"\xff" * _CHUNK_BYTES, 0: bytes(_CHUNK_BYTES)}

OPERATIONS: Final[dict[bytes, Callable[[int, int], int] | None]] = {
    b"AND": int.__and__,
    b"OR": int.__or__,
    b"XOR": int.__xor__,
    b"NOT": None,
}


def _count_ones(data: bytes, first: int, end: int) -> int:
    """Count the set bits in the byte range ``[first, end)``."""
    view = memoryview(data)[first:end]
    return sum([int.from_bytes(view[pos : pos + _CHUNK_BYTES], "big").bit_count() for pos in range(0, len(view), _CHUNK_BYTES)])


def _first_other(data: bytes, first: int, end: int, fill: int) -> int:
    """Return the index of the first byte in ``[first, end)`` that differs from the fill byte, or ``end``."""
    pos = first
    while pos + _CHUNK_BYTES <= end and data.startswith(_FILLED[fill], pos):
        pos += _CHUNK_BYTES
    last = min(pos + _CHUNK_BYTES, end)
    return last - len(data[pos:last].lstrip(_FILLED[fill][:1]))


def _combined(operation: bytes, values: list[bytes]) -> bytes:
    """Apply AND, OR, XOR or NOT to strings. Shorter ones are padded with zeros."""
    combine = OPERATIONS[operation]
    length = max(map(len, values))
    views = [memoryview(data) for data in values]
    chunks = []
    for pos in range(0, length, _CHUNK_BYTES):
        size = min(_CHUNK_BYTES, length - pos)
        numbers = [int.from_bytes(chunk, "big") << 8 * (size - len(chunk)) for chunk in [view[pos : pos + size] for view in views]]
        number = numbers[0] ^ (1 << size * 8) - 1 if combine is None else reduce(combine, numbers)
        chunks.append(number.to_bytes(size, "big"))
    return b"".join(chunks)


if COMPILED:
    from hypercache.core._compiled import combined, count_ones, first_mismatch
else:
    combined, count_ones, first_mismatch = _combined, _count_ones, _first_other
