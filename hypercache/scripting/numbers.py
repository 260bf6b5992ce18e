"""Conversions between floats and bytes that Lua lacks, or that LuaJIT gets wrong."""

import math
import struct
from typing import Final

from hypercache.core._compiled import format_double


def float_text(layout: bytes, number: float) -> bytes:
    """Pack a float with a `struct` format such as ``>f`` or ``<d``. An overflow yields infinity."""
    try:
        return struct.pack(layout.decode(), number)
    except OverflowError:
        return struct.pack(layout.decode(), math.copysign(math.inf, number))


def float_of(layout: bytes, text: bytes) -> float:
    """Unpack a float."""
    number: float = struct.unpack(layout.decode(), text)[0]
    return number


def packed_float(number: float) -> bytes:
    """Encode a float as MessagePack, in 4 bytes if that is lossless."""
    short = float_text(b">f", number)
    return b"\xca" + short if float_of(b">f", short) == number else b"\xcb" + float_text(b">d", number)


def format_float(conversion: bytes, number: float) -> bytes:
    """Format a finite number as printf(3) does with a conversion such as ``%.2f``."""
    return conversion % number


FUNCTIONS: Final = {
    "format_double": format_double,
    "format_float": format_float,
    "float_text": float_text,
    "float_of": float_of,
    "packed_float": packed_float,
}
"""The functions by the names that the Lua libraries use."""
