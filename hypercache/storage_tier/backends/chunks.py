"""Chunking of large values, so that the size and duration of each request to a server stay limited."""

import struct
from typing import TYPE_CHECKING, Final

from hypercache.storage_tier.backends._limits import STORAGE_PART_BYTES
from hypercache.values import Encoded

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.storage_tier.records import StoredRecord

CHUNKED: Final = Encoded()
"""Placeholder for a chunked value. It has no type, so releases without chunking do not mistake it for a value."""

_HEAD: Final = struct.Struct(">?Q")
"""Header of the first chunk: whether the value is `Encoded`, and its length in bytes."""


def needs_chunking(record: StoredRecord) -> bool:
    """Return whether a record's value must be chunked."""
    return record.value is not None and len(record.value) > STORAGE_PART_BYTES


def split_chunks(value: bytes) -> Iterator[bytes]:
    """Yield the chunks of a value."""
    view = memoryview(value)
    yield _HEAD.pack(type(value) is Encoded, len(value)) + view[:STORAGE_PART_BYTES]
    for offset in range(STORAGE_PART_BYTES, len(value), STORAGE_PART_BYTES):
        yield bytes(view[offset : offset + STORAGE_PART_BYTES])


def chunked_length(first: bytes) -> int:
    """Return the length of a value, given its first chunk."""
    length: int = _HEAD.unpack_from(first)[1]
    return length


def join_chunks(chunks: Sequence[bytes]) -> bytes | None:
    """Reassemble a value, or return None if chunks are missing."""
    if not chunks:
        return None
    is_encoded, length = _HEAD.unpack_from(chunks[0])
    if sum(map(len, chunks)) != _HEAD.size + length:
        return None
    value = b"".join((memoryview(chunks[0])[_HEAD.size :], *chunks[1:]))
    return Encoded(value) if is_encoded else value
