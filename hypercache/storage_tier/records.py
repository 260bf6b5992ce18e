"""Record format of the storage tier: stamped values and tombstones."""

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
"""Right shift that turns a stamp into Unix milliseconds."""

_STRING: Final = 0
_DELETION: Final = 1
_TYPED: Final = 2

_LITERAL: Final = b"\0"
_DIGEST: Final = b"\1"


class StoredRecord(msgspec.Struct, frozen=True, gc=False):
    """A record or a tombstone.

    Attributes:
        store: the store's name.
        key: the key.
        value: None for a tombstone. A value that is not a string is an `Encoded`, and is read back as one.
    """

    store: str
    key: bytes
    value: bytes | None
    deadline: int  # expiry time in Unix milliseconds; 0 for never
    stamp: int  # ``hlc << 64 | origin``; the later stamp wins

    @property
    def due_ms(self) -> int:
        """When it becomes garbage, in Unix milliseconds: a tombstone's creation time, or a record's deadline; 0 for never."""
        return self.stamp >> MS_SHIFT if self.value is None else self.deadline


def stamp_bytes(stamp: int) -> bytes:
    """Encode a stamp as 16 bytes that sort in stamp order."""
    return stamp.to_bytes(STAMP_BYTES, "big")


def pack(record: StoredRecord) -> bytes:
    """Encode a record as header plus value."""
    return b"".join((head_of(record), record.value or b""))


def head_of(record: StoredRecord) -> bytes:
    """Encode the header: stamp (16 bytes, big endian), deadline (u64), kind (u8: 0 string, 1 tombstone, 2 other type).

    String-only releases read every other kind as a tombstone.
    """
    value = record.value
    # A backend plug-in may return a string as any buffer.
    kind = _STRING if type(value) in (bytes, bytearray, memoryview) else _DELETION if value is None else _TYPED
    return _HEAD.pack(stamp_bytes(record.stamp), record.deadline, kind)


def unpack(store: str, key: bytes, data: bytes | memoryview) -> StoredRecord:
    """Decode the output of `pack`. Raises BackendRefusedError if the data is too short to be a record."""
    if len(data) < HEAD_BYTES:
        raise BackendRefusedError(f"the data of {key!r} in the store {store!r} is not a valid record: {len(data)} bytes")
    stamp, deadline, kind = _HEAD.unpack_from(data)
    return StoredRecord(store, key, value_of(kind, data[HEAD_BYTES:]), deadline, int.from_bytes(stamp, "big"))


def value_of(kind: int, data: bytes | memoryview) -> bytes | None:
    """Decode a value of the given kind (see `head_of`)."""
    return None if kind == _DELETION else (Encoded if kind == _TYPED else bytes)(data)


def latest(records: Iterable[StoredRecord]) -> list[StoredRecord]:
    """Return the latest record of each key, sorted by store and key.

    The order prevents deadlocks between concurrent writers that lock the same keys one by one.
    """
    newest: dict[tuple[str, bytes], StoredRecord] = {}
    for record in records:
        name = (record.store, record.key)
        other = newest.get(name)
        if other is None or record.stamp > other.stamp:
            newest[name] = record
    return [newest[name] for name in sorted(newest)]


def short_name(key: bytes, longest_bytes: int) -> bytes:
    """Return a key's name for an index with a size limit: the key itself if it fits, otherwise its SHA-256."""
    return _LITERAL + key if len(key) < longest_bytes else _DIGEST + sha256(key).digest()


def key_of(name: bytes) -> bytes | None:
    """Return the key in a short name, or None if the name is a digest."""
    return name[1:] if name[:1] == _LITERAL else None
