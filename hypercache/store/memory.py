"""Formulas for the memory use of Python objects.

CPython allocates objects of up to 512 bytes from arenas in steps of 16 bytes. Larger ones come from malloc, whose chunks have 8
bytes of overhead and are also rounded to 16. Summing these sizes costs one addition per write. Querying the operating system would
cost a system call and cover the whole process.
"""

from sys import getsizeof
from typing import Final

BYTES_HEADER: Final = 33
"""``sys.getsizeof(b"")``: header, hash and the final NUL."""

STAMP_BYTES: Final = 48
"""An int of 128 bits (44 bytes), rounded."""

COLLECTED_BYTES: Final = getsizeof({}) - {}.__sizeof__()
"""The difference between ``sys.getsizeof`` and a dict's ``__sizeof__``.

The latter is ten times faster, which matters because it is called before and after each insertion.
"""

_SMALL_OBJECT_BYTES: Final = 512


def bytes_cost(length: int) -> int:
    """Return the memory used by a ``bytes`` object of ``length`` bytes."""
    size = length + BYTES_HEADER
    if size <= _SMALL_OBJECT_BYTES:
        return (size + 15) & ~15
    return (size + 8 + 15) & ~15
