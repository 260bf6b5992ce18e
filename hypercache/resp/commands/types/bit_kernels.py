"""Work on strings that may be very long: what the compiled core does, other threads meanwhile, or else Python a piece at a time."""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from typing import Final

from hypercache.core import COMPILED

__all__ = ["OPERATIONS", "combined", "count_ones", "first_other"]

_CHUNK_BYTES: Final = 1 << 16
"""Long values are worked through in pieces that stay in the processor's cache, and that need little memory beside them."""

_DULL: Final = {0xFF: b"\xff" * _CHUNK_BYTES, 0: bytes(_CHUNK_BYTES)}

OPERATIONS: Final[dict[bytes, Callable[[int, int], int] | None]] = {
    b"AND": int.__and__,
    b"OR": int.__or__,
    b"XOR": int.__xor__,
    b"NOT": None,
}


def _count_ones(text: bytes, first: int, end: int) -> int:
    """Return how many bits are set from a byte to before another one."""
    view = memoryview(text)[first:end]
    return sum([int.from_bytes(view[at : at + _CHUNK_BYTES], "big").bit_count() for at in range(0, len(view), _CHUNK_BYTES)])


def _first_other(text: bytes, first: int, end: int, dull: int) -> int:
    """Return the place of the first byte that is another one, from a place on; ``end`` where there is none before that."""
    at = first
    while at + _CHUNK_BYTES <= end and text.startswith(_DULL[dull], at):
        at += _CHUNK_BYTES
    last = min(at + _CHUNK_BYTES, end)
    return last - len(text[at:last].lstrip(_DULL[dull][:1]))


def _combined(operation: bytes, texts: list[bytes]) -> bytes:
    """Return what AND, OR, XOR or NOT makes of strings; a shorter one is followed by zeros."""
    combine = OPERATIONS[operation]
    length = max(map(len, texts))
    views = [memoryview(text) for text in texts]
    pieces = []
    for at in range(0, length, _CHUNK_BYTES):
        size = min(_CHUNK_BYTES, length - at)
        numbers = [int.from_bytes(piece, "big") << 8 * (size - len(piece)) for piece in [view[at : at + size] for view in views]]
        number = numbers[0] ^ (1 << size * 8) - 1 if combine is None else reduce(combine, numbers)
        pieces.append(number.to_bytes(size, "big"))
    return b"".join(pieces)


if COMPILED:
    from hypercache.core._compiled import combined, count_ones, first_other
else:
    combined, count_ones, first_other = _combined, _count_ones, _first_other
