"""The 14-byte frame header, common to all versions (wire-protocol.md, section 1)."""

import struct
from functools import lru_cache
from typing import Final

from hypercache.core.checksum import crc32
from hypercache.limits import HEADER_BYTES, MAX_FRAME_BYTES, SMALL_FRAME_BYTES

MAGIC: Final = b"\x48\x43\x52\x41"
MAGIC_NUMBER: Final = 0x48435241
BASE_VERSION: Final = 1
EXTENDED_VERSION: Final = 2
HIGHEST_VERSION: Final = EXTENDED_VERSION

HEADER: Final = struct.Struct(">IBBII")
assert HEADER.size == HEADER_BYTES

LONG_TYPES: Final = frozenset(
    (
        0x12,
        0x14,
        0x19,
        *range(0x20, 0x25),
        *range(0x28, 0x2C),
        0x2E,
        0x42,
        *range(0x44, 0x48),
        0x4B,
        0x4E,
        0x4F,
        *range(0x50, 0x55),
        0x57,
        *range(0x6B, 0x6E),
        0x73,
        *range(0x7F, 0xF1),
    )
)
"""Message types that may fill a frame, or exceed one as fragments."""

NAMED_TYPE: Final = 0xF0
"""The type of all custom messages that are sent by name."""

CUSTOM_TYPES: Final = range(0x80, NAMED_TYPE + 1)
"""Message types of plug-ins and applications."""


def frame(version: int, message_type: int, payload: bytes) -> bytes:
    """Return a complete frame."""
    return HEADER.pack(MAGIC_NUMBER, version, message_type, len(payload), crc32(payload)) + payload


@lru_cache(maxsize=16)
def length_limits(max_frame: int = MAX_FRAME_BYTES) -> tuple[int, ...]:
    """Return the payload limit in bytes of each message type, for an authenticated peer (wire-protocol.md, section 2)."""
    small = min(SMALL_FRAME_BYTES, max_frame)
    return tuple(max_frame if message_type in LONG_TYPES else small for message_type in range(256))
