"""The position that precedes the replies in a CommandReply, once the sender has set `CommandFlag.POSITIONS` on the link."""

import struct
from typing import Final

_PREFIX: Final = struct.Struct(">xQ")
"""No reply begins with a zero byte."""

POSITION_BYTES: Final = _PREFIX.size


def with_position(replies: bytes, position: int) -> bytes:
    """Return replies after the position in the responder's stream of units that covers their writes."""
    return _PREFIX.pack(position) + replies


def split_position(data: bytes) -> tuple[int, bytes]:
    """Return the position, 0 if there is none, and the replies."""
    if len(data) < POSITION_BYTES or data[0]:
        return 0, data
    return _PREFIX.unpack_from(data)[0], data[POSITION_BYTES:]
