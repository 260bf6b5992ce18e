"""HyperLogLogs, as Redis keeps them in strings: how many different texts there were, within about one in a hundred.

A text's hash chooses one of 16,384 registers, which holds the longest run of zeros that was seen. Registers have 6 bits each
(*dense*), or lie in runs of equal ones (*sparse*) for as long as that is shorter.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from math import inf, sqrt
from typing import Final

from hypercache.errors import CommandError

REGISTERS_COUNT: Final = 1 << 14
_RUN_BITS: Final = 50
_HEAD: Final = b"HYLL"
_HEAD_BYTES: Final = 16
_DENSE, _SPARSE = 0, 1
_DENSE_BYTES: Final = _HEAD_BYTES + REGISTERS_COUNT * 6 // 8
_SPARSE_HIGHEST: Final = 32
_STALE: Final = bytes(7) + b"\x80"
"""In the place of the number that was counted last: it holds no more."""

_ALPHA: Final = 0.721347520444481703680
_MASK: Final = (1 << 64) - 1
_MULTIPLIER: Final = 0xC6A4A7935BD1E995
_SEED: Final = 0xADC83B19
_INVALID: Final = "INVALIDOBJ Corrupted HLL object detected"
_NO_HLL: Final = "WRONGTYPE Key is not a valid HyperLogLog string value."
_DIGITS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_TO_NUMBERS: Final = bytes.maketrans(_DIGITS, bytes(range(64)))
_TO_DIGITS: Final = bytes.maketrans(bytes(range(64)), _DIGITS)
_RUNS: Final = re.compile(rb"(.)\1*", re.DOTALL)

EMPTY: Final = _HEAD + bytes((_SPARSE, 0, 0, 0)) + bytes(8) + b"\x7f\xff"


def _hash(text: bytes) -> int:
    """Return MurmurHash64A."""
    whole = len(text) & ~7
    found = _SEED ^ len(text) * _MULTIPLIER & _MASK
    for at in range(0, whole, 8):
        part = int.from_bytes(text[at : at + 8], "little") * _MULTIPLIER & _MASK
        part = (part ^ part >> 47) * _MULTIPLIER & _MASK
        found = (found ^ part) * _MULTIPLIER & _MASK
    if len(text) > whole:
        found = (found ^ int.from_bytes(text[whole:], "little")) * _MULTIPLIER & _MASK
    found = (found ^ found >> 47) * _MULTIPLIER & _MASK
    return found ^ found >> 47


def place_of(text: bytes) -> tuple[int, int]:
    """Return which register a text counts in, and what that must hold at least."""
    hashed = _hash(text)
    run = hashed >> 14 | 1 << _RUN_BITS
    return hashed & REGISTERS_COUNT - 1, (run & -run).bit_length()


def check(value: bytes) -> None:
    """Raise CommandError for a string that is no HyperLogLog."""
    if len(value) < _HEAD_BYTES or value[:4] != _HEAD or value[4] > _SPARSE or (value[4] == _DENSE and len(value) != _DENSE_BYTES):
        raise CommandError(_NO_HLL)


def is_dense(value: bytes) -> bool:
    """Say whether registers have 6 bits each."""
    return value[4] == _DENSE


def registers_of(value: bytes) -> bytes:
    """Return a byte for each register. Raises CommandError where the string is damaged."""
    if is_dense(value):
        # The first register has the lowest bits: backwards, these are the digits of base 64.
        return b64encode(value[: _HEAD_BYTES - 1 : -1]).translate(_TO_NUMBERS)[::-1]
    parts: list[bytes] = []
    at = _HEAD_BYTES
    while at < len(value):
        code = value[at]
        at += 1
        if code & 0x80:
            parts.append(bytes(((code >> 2 & 31) + 1,)) * ((code & 3) + 1))
        elif code & 0x40:
            if at == len(value):
                raise CommandError(_INVALID)
            parts.append(bytes(((code & 63) << 8 | value[at]) + 1))
            at += 1
        else:
            parts.append(bytes((code & 63) + 1))
    registers = b"".join(parts)
    if len(registers) != REGISTERS_COUNT:
        raise CommandError(_INVALID)
    return registers


def _sparse(registers: bytes | bytearray) -> bytes | None:
    """Return registers as runs, None where one holds more than a run can."""
    if max(registers) > _SPARSE_HIGHEST:
        return None
    parts = bytearray()
    for match in _RUNS.finditer(registers):
        count, number = match.end() - match.start(), match[1][0]
        if not number:
            parts += bytes((count - 1,)) if count <= 64 else (0x4000 | count - 1).to_bytes(2, "big")
            continue
        while count:
            some = min(count, 4)
            parts.append(0x80 | number - 1 << 2 | some - 1)
            count -= some
    return bytes(parts)


def built(registers: bytes | bytearray, sparse_max: int, *, dense: bool) -> bytes:
    """Return a HyperLogLog. A sparse one takes ``sparse_max`` bytes at most; a ``dense`` one never gets sparse again."""
    runs = None if dense else _sparse(registers)
    if runs is not None and len(runs) + _HEAD_BYTES <= sparse_max:
        return _HEAD + bytes((_SPARSE, 0, 0, 0)) + _STALE + runs
    return _HEAD + bytes(4) + _STALE + b64decode(registers[::-1].translate(_TO_DIGITS))[::-1]


def counted(registers: bytes | bytearray) -> int:
    """Return about how many different texts there were."""
    total = float(REGISTERS_COUNT)
    counts = [registers.count(number) for number in range(_RUN_BITS + 2)]
    z = total * _tau((total - counts[_RUN_BITS + 1]) / total)
    for number in range(_RUN_BITS, 0, -1):
        z = (z + counts[number]) * 0.5
    z += total * _sigma(counts[0] / total)
    return int(_ALPHA * total * total / z + 0.5)


def _sigma(x: float) -> float:
    if x == 1:
        return inf
    y, z, before = 1.0, x, -1.0
    while before != z:
        x *= x
        before = z
        z += x * y
        y += y
    return z


def _tau(x: float) -> float:
    if x in (0, 1):
        return 0.0
    y, z, before = 1.0, 1 - x, -1.0
    while before != z:
        x = sqrt(x)
        before = z
        y *= 0.5
        z -= (1 - x) ** 2 * y
    return z / 3
