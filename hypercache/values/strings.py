"""Strings: plain bytes."""

from __future__ import annotations

from sys import getsizeof
from typing import TYPE_CHECKING, Final

from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from hypercache.values.encoding_limits import Packing

_INT64_MAX_BYTES: Final = 20
_EMBEDDED_MAX_BYTES: Final = 44


def _string_encoding(value: bytes, packing: Packing) -> str:
    """Return what Redis would call the encoding of a newly set value of that content.

    In Redis a value that APPEND, SETRANGE or SETBIT made is ``raw`` whatever its length; here nothing but the content is known.
    """
    if len(value) <= _INT64_MAX_BYTES:
        try:
            number = int(value)
        except ValueError:
            return "embstr"
        if b"%d" % number == value and -(1 << 63) <= number < 1 << 63:
            return "int"
    return "embstr" if len(value) <= _EMBEDDED_MAX_BYTES else "raw"


STRING: Final = register(ValueType("string", 0, bytes, bytes, bytes, bytes, getsizeof, _string_encoding))
