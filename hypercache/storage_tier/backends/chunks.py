"""Long values in parts: a server takes none of any length at once, and a part takes no longer for the length of the whole."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

from hypercache.limits import STORAGE_PART_BYTES
from hypercache.values import Encoded

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.storage_tier.records import StoredRecord

IN_PARTS: Final = Encoded()
"""Stands in a record whose value is in parts: it is of no type, so that a release that knows no parts takes it for no value."""

_HEAD: Final = struct.Struct(">?Q")
"""In front of the first part: whether it is `Encoded`, and how many bytes it has."""


def is_long(record: StoredRecord) -> bool:
    """Say whether a record's value belongs into parts."""
    return record.value is not None and len(record.value) > STORAGE_PART_BYTES


def cut(value: bytes) -> Iterator[bytes]:
    """Yield a value's parts."""
    whole = memoryview(value)
    yield _HEAD.pack(type(value) is Encoded, len(value)) + whole[:STORAGE_PART_BYTES]
    for at in range(STORAGE_PART_BYTES, len(value), STORAGE_PART_BYTES):
        yield bytes(whole[at : at + STORAGE_PART_BYTES])


def joined(parts: Sequence[bytes]) -> bytes | None:
    """Return the value whose parts these are; None where some are missing still."""
    if not parts:
        return None
    is_encoded, length = _HEAD.unpack_from(parts[0])
    if sum(map(len, parts)) != _HEAD.size + length:
        return None
    value = b"".join((memoryview(parts[0])[_HEAD.size :], *parts[1:]))
    return Encoded(value) if is_encoded else value
