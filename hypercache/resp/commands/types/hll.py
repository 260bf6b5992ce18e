"""HyperLogLog in Redis' string format. Estimates the number of distinct elements with an error of about 1%.

An element's hash selects one of 16,384 registers, which stores the longest run of zeros seen. Registers use 6 bits each (*dense*),
or run-length encoding (*sparse*) while that is shorter.
"""

import re
from base64 import b64decode, b64encode
from math import inf, sqrt
from typing import Final

from hypercache.errors import CommandError
from hypercache.resp.murmur import murmur64

REGISTERS_COUNT: Final = 1 << 14
_RUN_BITS: Final = 50
_HEAD: Final = b"HYLL"
_HEAD_BYTES: Final = 16
_DENSE, _SPARSE = 0, 1
_DENSE_BYTES: Final = _HEAD_BYTES + REGISTERS_COUNT * 6 // 8
_SPARSE_HIGHEST: Final = 32
_STALE: Final = bytes(7) + b"\x80"
"""The cached cardinality field, marked as invalid."""

_ALPHA: Final = 0.721347520444481703680
_SEED: Final = 0xADC83B19
_INVALID: Final = "INVALIDOBJ Corrupted HLL object detected"
_NO_HLL: Final = "WRONGTYPE Key is not a valid HyperLogLog string value."
_DIGITS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_TO_NUMBERS: Final = bytes.maketrans(_DIGITS, bytes(range(64)))
_TO_DIGITS: Final = bytes.maketrans(bytes(range(64)), _DIGITS)
_RUNS: Final = re.compile(rb"(.)\1*", re.DOTALL)

EMPTY: Final = _HEAD + bytes((_SPARSE, 0, 0, 0)) + bytes(8) + b"\x7f\xff"


def register_of(element: bytes) -> tuple[int, int]:
    """Return an element's register index and its minimum register value."""
    hashed = murmur64(element, _SEED)
    run = hashed >> 14 | 1 << _RUN_BITS
    return hashed & REGISTERS_COUNT - 1, (run & -run).bit_length()


def check(value: bytes) -> None:
    """Raise CommandError if a string is not a HyperLogLog."""
    if len(value) < _HEAD_BYTES or value[:4] != _HEAD or value[4] > _SPARSE or (value[4] == _DENSE and len(value) != _DENSE_BYTES):
        raise CommandError(_NO_HLL)


def is_dense(value: bytes) -> bool:
    """Return True for the dense encoding."""
    return value[4] == _DENSE


def registers_of(value: bytes) -> bytes:
    """Unpack the registers to one byte each. Raises CommandError if the string is corrupt."""
    if is_dense(value):
        # The first register is in the lowest bits, so the reversed bytes decode as base64 digits.
        return b64encode(value[: _HEAD_BYTES - 1 : -1]).translate(_TO_NUMBERS)[::-1]
    parts: list[bytes] = []
    pos = _HEAD_BYTES
    while pos < len(value):
        code = value[pos]
        pos += 1
        if code & 0x80:
            parts.append(bytes(((code >> 2 & 31) + 1,)) * ((code & 3) + 1))
        elif code & 0x40:
            if pos == len(value):
                raise CommandError(_INVALID)
            parts.append(bytes(((code & 63) << 8 | value[pos]) + 1))
            pos += 1
        else:
            parts.append(bytes((code & 63) + 1))
    registers = b"".join(parts)
    if len(registers) != REGISTERS_COUNT:
        raise CommandError(_INVALID)
    return registers


def _sparse(registers: bytes | bytearray) -> bytes | None:
    """Run-length encode the registers. Returns None if a register is too large for the sparse encoding."""
    if max(registers) > _SPARSE_HIGHEST:
        return None
    parts = bytearray()
    for match in _RUNS.finditer(registers):
        count, number = match.end() - match.start(), match[1][0]
        if not number:
            parts += bytes((count - 1,)) if count <= 64 else (0x4000 | count - 1).to_bytes(2, "big")
            continue
        while count:
            run_length = min(count, 4)
            parts.append(0x80 | number - 1 << 2 | run_length - 1)
            count -= run_length
    return bytes(parts)


def encode(registers: bytes | bytearray, sparse_max: int, *, dense: bool) -> bytes:
    """Encode registers. The result is sparse if it fits ``sparse_max`` bytes, unless ``dense`` is set."""
    runs = None if dense else _sparse(registers)
    if runs is not None and len(runs) + _HEAD_BYTES <= sparse_max:
        return _HEAD + bytes((_SPARSE, 0, 0, 0)) + _STALE + runs
    return _HEAD + bytes(4) + _STALE + b64decode(registers[::-1].translate(_TO_DIGITS))[::-1]


def estimate(registers: bytes | bytearray) -> int:
    """Estimate the cardinality."""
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
