"""CRC-64/Jones (reflected, initial value 0), the checksum of Redis' RDB files and DUMP payloads."""

from __future__ import annotations

from typing import Final

_POLYNOMIAL: Final = 0x95AC9329AC4BC9B5


def _entry(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (_POLYNOMIAL if byte & 1 else 0)
    return byte


_TABLE: Final = tuple(map(_entry, range(256)))


def crc64(data: bytes, crc: int = 0) -> int:
    """Return the checksum. ``crc`` is the checksum of the preceding data."""
    table = _TABLE
    for byte in data:
        crc = table[(crc ^ byte) & 255] ^ crc >> 8
    return crc
