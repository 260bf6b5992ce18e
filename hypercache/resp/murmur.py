"""MurmurHash64A, the hash of Redis' HyperLogLogs, Bloom filters and cuckoo filters."""

from __future__ import annotations

from typing import Final

from hypercache.core import COMPILED

__all__ = ["murmur64"]

_MASK: Final = (1 << 64) - 1
_MULTIPLIER: Final = 0xC6A4A7935BD1E995


def python_murmur64(data: bytes, seed: int, /) -> int:
    """Return the hash of ``data`` for an unsigned 64-bit seed. It is the same on every platform and in every release."""
    if not 0 <= seed <= _MASK:
        raise OverflowError("the seed must be an unsigned 64-bit integer")
    aligned = len(data) & ~7
    state = seed ^ len(data) * _MULTIPLIER & _MASK
    for pos in range(0, aligned, 8):
        word = int.from_bytes(data[pos : pos + 8], "little") * _MULTIPLIER & _MASK
        word = (word ^ word >> 47) * _MULTIPLIER & _MASK
        state = (state ^ word) * _MULTIPLIER & _MASK
    if len(data) > aligned:
        state = (state ^ int.from_bytes(data[aligned:], "little")) * _MULTIPLIER & _MASK
    state = (state ^ state >> 47) * _MULTIPLIER & _MASK
    return state ^ state >> 47


if COMPILED:
    from hypercache.core._compiled import murmur64
else:
    murmur64 = python_murmur64
