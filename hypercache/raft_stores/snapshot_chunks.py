"""Frames of a snapshot: u32 length, payload; whoever reads them does not know where the pieces of the stream were cut."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from hypercache.errors import MalformedMessageError
from hypercache.limits import MAX_FRAME_BYTES

_LENGTH: Final = struct.Struct(">I")
END: Final = _LENGTH.pack(0)
"""What ends a part of a stream: a frame that holds nothing."""


def frame(payload: bytes) -> bytes:
    """Return a frame; an empty one is `END`."""
    return _LENGTH.pack(len(payload)) + payload


def frames(stream: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the payloads of frames, including `END`. Raises MalformedMessageError if one is cut off or too long."""
    held = bytearray()
    wanted = _LENGTH.size
    for piece in stream:
        held += piece
        if len(held) < wanted:
            continue
        at = 0
        while True:
            wanted = _LENGTH.size
            if len(held) - at >= wanted:
                (length,) = _LENGTH.unpack_from(held, at)
                if length > MAX_FRAME_BYTES:
                    raise MalformedMessageError(f"a snapshot has a frame of {length} bytes")
                wanted += length
            if len(held) - at < wanted:
                break
            yield bytes(held[at + _LENGTH.size : at + wanted])
            at += wanted
        del held[:at]
    if held:
        raise MalformedMessageError("a snapshot ends within a frame")
