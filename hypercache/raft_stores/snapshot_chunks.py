"""Snapshot framing: a u32 length, then the payload. Frames may span the chunks of the stream."""

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from hypercache.errors import MalformedMessageError

_LENGTH: Final = struct.Struct(">I")
END: Final = _LENGTH.pack(0)
"""The empty frame that ends a section of the stream."""


def frame(payload: bytes) -> bytes:
    """Return a frame; an empty one is `END`."""
    return _LENGTH.pack(len(payload)) + payload


def frame_in_pieces(pieces: list[bytes | memoryview]) -> Iterator[bytes]:
    """Yield a frame without joining the pieces of its payload. The list is emptied, so that they are freed one by one."""
    yield _LENGTH.pack(sum(map(len, pieces)))
    pieces.reverse()
    while pieces:
        yield bytes(pieces.pop())


def frames(stream: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the payloads of frames, including `END`. Raises MalformedMessageError if one is truncated.

    A frame may have any length, because it holds a whole collection.
    """
    buffer = bytearray()
    needed = _LENGTH.size
    for chunk in stream:
        buffer += chunk
        if len(buffer) < needed:
            continue
        offset = 0
        while True:
            needed = _LENGTH.size
            if len(buffer) - offset >= needed:
                (length,) = _LENGTH.unpack_from(buffer, offset)
                needed += length
            if len(buffer) - offset < needed:
                break
            yield bytes(memoryview(buffer)[offset + _LENGTH.size : offset + needed])
            offset += needed
        del buffer[:offset]
    if buffer:
        raise MalformedMessageError("a snapshot ends within a frame")
