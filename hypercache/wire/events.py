"""Events that the frame decoder emits: decoded frames, message fragments and protocol errors.

A valid frame of protocol version 0x01 has no event class: the decoder emits the `Message` itself.
"""

import msgspec

from hypercache.wire.extension import Extension
from hypercache.wire.message import Message, MessageId


class Extended(msgspec.Struct, frozen=True, gc=False):
    """A valid version 0x02 frame. ``size`` is its decompressed payload size in bytes."""

    message: Message
    extension: Extension
    size: int = 0


class PartArrived(msgspec.Struct, frozen=True):
    """A valid version 0x02 frame that carries a fragment of a message (MORE tag 6)."""

    type: int
    extension: Extension
    body: bytes
    size: int  # payload size in bytes


class UnknownType(msgspec.Struct, frozen=True):
    """A valid frame of an undeclared type."""

    type: int
    payload: bytes
    version: int
    extension: Extension | None = None
    size: int = 0


class Malformed(msgspec.Struct, frozen=True):
    """A frame with a valid checksum whose payload does not match its layout."""

    type: int
    reason: str
    closes: bool = True  # whether the link must close
    exchange: int | None = None  # the request's number, if it has one
    stream: int = 0  # the stream on which it arrived; 0 for none
    size: int = 0  # payload size in bytes


class Undecodable(msgspec.Struct, frozen=True):
    """A valid frame of a custom type that this side cannot use. It fails its request, and the link stays open."""

    type: int
    reason: str
    extension: Extension | None = None  # None in version 0x01
    size: int = 0  # payload size in bytes
    id: MessageId = ""  # empty if this side does not know the message


class BadVersion(msgspec.Struct, frozen=True):
    """A frame with a valid checksum but an unsupported version."""

    version: int
    type: int


class BadChecksum(msgspec.Struct, frozen=True):
    """A frame whose payload does not match the checksum in its header."""

    type: int
    computed: int


class TooLarge(msgspec.Struct, frozen=True):
    """A header whose length exceeds the limit for its type."""

    type: int
    length: int
    limit: int


class Garbage(msgspec.Struct, frozen=True):
    """A run of bytes outside any frame, reported when it ends."""

    count: int


class Broken(msgspec.Struct, frozen=True):
    """The link must close: no event follows."""

    reason: str


Frame = tuple[int, bytes]
"""Type and payload of a valid frame that must pass through the layers before it is decoded."""

_Fault = UnknownType | Malformed | Undecodable | BadVersion | BadChecksum | TooLarge | Garbage | Broken
Event = Frame | Message | Extended | PartArrived | _Fault
