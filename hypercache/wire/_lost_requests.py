"""The head of the commands of a Command with `CommandFlag.RESENT`."""

import struct
from typing import Final, NamedTuple

from hypercache.errors import MalformedMessageError

_HEAD: Final = struct.Struct(">QIQ")


class LostRequest(NamedTuple):
    """A Command that got no response, because its link was lost or its receiver was marked down."""

    node_id: int  # the receiver
    number: int  # the request number
    version: int  # the sender's ring version when it sent the request

    def encode(self) -> bytes:
        """Return the bytes that precede the commands."""
        return _HEAD.pack(*self)


def split_lost_request(data: bytes) -> tuple[LostRequest, bytes]:
    """Return the lost request and the commands. Raises MalformedMessageError if the data is too short."""
    if len(data) < _HEAD.size:
        raise MalformedMessageError("resent commands do not name their lost request")
    return LostRequest(*_HEAD.unpack_from(data)), data[_HEAD.size :]
