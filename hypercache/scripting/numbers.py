"""What Lua 5.1 cannot do with numbers by itself: convert floats to and from bytes."""

from __future__ import annotations

import math
import struct
from typing import Final


def float_text(layout: bytes, number: float) -> bytes:
    """Return a number as bytes: ``>f``, ``<d`` … as `struct` has them; what is too large for it is infinite."""
    try:
        return struct.pack(layout.decode(), number)
    except OverflowError:
        return struct.pack(layout.decode(), math.copysign(math.inf, number))


def float_of(layout: bytes, text: bytes) -> float:
    """Return the number that bytes stand for."""
    number: float = struct.unpack(layout.decode(), text)[0]
    return number


def packed_float(number: float) -> bytes:
    """Return a number in MessagePack: in 4 bytes where that loses nothing."""
    short = float_text(b">f", number)
    return b"\xca" + short if float_of(b">f", short) == number else b"\xcb" + float_text(b">d", number)


FUNCTIONS: Final = {
    "float_text": float_text,
    "float_of": float_of,
    "packed_float": packed_float,
}
"""By the names under which scripts' libraries know them."""
