"""The head of the commands of a Command with `CommandFlag.RESENT`.

    node id u64, number u32, version u64, then optionally: a zero byte, link id u64, count u32, and that many indexes u32

No command begins with a zero byte. Release 0.7.0 does not know the optional part.
"""

import struct
from typing import Final, NamedTuple

from hypercache.errors import MalformedMessageError

_HEAD: Final = struct.Struct(">QIQ")
_INDEXES_HEAD: Final = struct.Struct(">xQI")
_INDEX: Final = struct.Struct(">I")


class LostRequest(NamedTuple):
    """A Command that got no response, because its link was lost or its receiver was marked down."""

    node_id: int  # the receiver
    number: int  # the request number
    version: int  # the sender's ring version when it sent the request
    link_id: int = 0  # from the receiver's greeting
    indexes: tuple[int, ...] = ()  # where the leading resent commands were in it; empty if they cannot use its replies

    def encode(self) -> bytes:
        """Return the bytes that precede the commands."""
        head = _HEAD.pack(self.node_id, self.number, self.version)
        if not self.indexes:
            return head
        return b"".join([head, _INDEXES_HEAD.pack(self.link_id, len(self.indexes)), *map(_INDEX.pack, self.indexes)])


LOST_READS: Final = LostRequest(0, 0, 0)
"""Stands for a request whose reads simply run again, unless they need so much memory that they may have killed its receiver."""


def split_lost_request(data: bytes) -> tuple[LostRequest, bytes]:
    """Return the lost request and the commands. Raises MalformedMessageError if the data is too short."""
    try:
        lost, end = LostRequest(*_HEAD.unpack_from(data)), _HEAD.size
        if data.startswith(b"\0", end):
            link_id, count = _INDEXES_HEAD.unpack_from(data, end)
            end += _INDEXES_HEAD.size
            lost = lost._replace(link_id=link_id, indexes=struct.unpack_from(f">{count}I", data, end))
            end += count * _INDEX.size
    except struct.error:
        raise MalformedMessageError("resent commands do not name their lost request") from None
    return lost, data[end:]
