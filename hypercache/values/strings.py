"""The string type: plain ``bytes``."""

from sys import getsizeof
from typing import TYPE_CHECKING, Final

from hypercache.values.registry import ValueType, register

if TYPE_CHECKING:
    from hypercache.values.encoding_limits import Packing

_INT64_MAX_BYTES: Final = 20
_EMBEDDED_MAX_BYTES: Final = 44


def _string_encoding(value: bytes, packing: Packing) -> str:
    """Return the encoding that Redis reports for a newly set value.

    In Redis, a value made by APPEND, SETRANGE or SETBIT is ``raw`` at any length. Here only the content is known.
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
