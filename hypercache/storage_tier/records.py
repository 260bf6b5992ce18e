"""What the storage tier holds: records with their stamps, and deletions."""

from __future__ import annotations

import struct
from collections.abc import Iterable
from hashlib import sha256
from typing import Final

import msgspec

from hypercache.errors import BackendRefusedError
from hypercache.values import Encoded

_HEAD: Final = struct.Struct(">16sQB")
HEAD_BYTES: Final = _HEAD.size
STAMP_BYTES: Final = 16
MS_SHIFT: Final = 80
"""From a stamp to its milliseconds."""

_STRING: Final = 0
_DELETION: Final = 1
_TYPED: Final = 2

_WHOLE: Final = b"\0"
_DIGEST: Final = b"\1"


class StoredRecord(msgspec.Struct, frozen=True, gc=False):
    """A record, or the deletion of one."""

    store: str
    key: bytes
    # The value; None of a deletion. One that is no string is `hypercache.values.Encoded`, and comes back as that.
    value: bytes | None
    deadline: int  # when it expires, Unix milliseconds; 0 for never
    stamp: int  # ``hlc << 64 | origin``; of two under one key the later stamp counts

    @property
    def due_ms(self) -> int:
        """When it becomes of no use, Unix milliseconds: a deletion once it was made, a record at its deadline; 0 for never."""
        return self.stamp >> MS_SHIFT if self.value is None else self.deadline


def stamp_bytes(stamp: int) -> bytes:
    """Return a stamp as 16 bytes, whose order is that of the stamps."""
    return stamp.to_bytes(STAMP_BYTES, "big")


def pack(record: StoredRecord) -> bytes:
    """Return a record as it is kept: its head, and the value."""
    return b"".join((head_of(record), record.value or b""))


def head_of(record: StoredRecord) -> bytes:
    """Return stamp (16 bytes, big endian), deadline (u64) and kind (u8: 0 a string, 1 a deletion, 2 another value).

    A release that knows no values but strings takes every other one for deleted.
    """
    value = record.value
    kind = _STRING if type(value) is bytes else _DELETION if value is None else _TYPED
    return _HEAD.pack(stamp_bytes(record.stamp), record.deadline, kind)


def unpack(store: str, key: bytes, data: bytes | memoryview) -> StoredRecord:
    """Return the record that `pack` made. Raises BackendRefusedError: it is too short; somebody else has written it."""
    if len(data) < HEAD_BYTES:
        raise BackendRefusedError(f"what is kept of {key!r} in the store {store!r} is no record: {len(data)} bytes")
    stamp, deadline, kind = _HEAD.unpack_from(data)
    return StoredRecord(store, key, value_of(kind, data[HEAD_BYTES:]), deadline, int.from_bytes(stamp, "big"))


def value_of(kind: int, data: bytes | memoryview) -> bytes | None:
    """Return the value of a kind (`head_of`) whose bytes these are."""
    return None if kind == _DELETION else (Encoded if kind == _TYPED else bytes)(data)


def latest(records: Iterable[StoredRecord]) -> list[StoredRecord]:
    """Return of each key the record with the latest stamp, ordered by store and key.

    Two who write the same keys at the same time, and lock them one by one, then never wait for each other crosswise.
    """
    kept: dict[tuple[str, bytes], StoredRecord] = {}
    for record in records:
        name = (record.store, record.key)
        other = kept.get(name)
        if other is None or record.stamp > other.stamp:
            kept[name] = record
    return [kept[name] for name in sorted(kept)]


def short_name(key: bytes, longest_bytes: int) -> bytes:
    """Return a name of a key for an index whose entries are bounded: the key itself where it fits, else its SHA-256."""
    return _WHOLE + key if len(key) < longest_bytes else _DIGEST + sha256(key).digest()


def key_of(name: bytes) -> bytes | None:
    """Return the key that a short name holds; None where it is a digest."""
    return name[1:] if name[:1] == _WHOLE else None
