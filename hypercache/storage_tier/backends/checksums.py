"""Records as a file of one's own holds them: with checksums, for nobody else looks whether a disk returns what it was given.

Layout: stamp (16 bytes), deadline (u64), kind (u8, its highest bit set), two CRC-32, then for a name that is a digest the key with
its length, and the value. The first checksum is that of all but the value, and of where the record stands: one that a flipped bit
has moved is noticed, too. Records of the first release have neither bit nor checksums.
"""

from __future__ import annotations

import struct
from typing import Final

from hypercache.core.checksum import crc32
from hypercache.errors import BackendRefusedError
from hypercache.storage_tier.records import HEAD_BYTES, StoredRecord, head_of, key_of, unpack, value_of

_SEALED: Final = 0x80
_HEAD: Final = struct.Struct(">16sQBII")
_SUMS: Final = struct.Struct(">II")
_LENGTH: Final = struct.Struct(">I")
_KIND_AT: Final = HEAD_BYTES - 1
_BODY_AT: Final = HEAD_BYTES + _SUMS.size


def seal(place: bytes, name: bytes, record: StoredRecord) -> bytes:
    """Return a record as it is written down."""
    head = head_of(record)
    head = head[:_KIND_AT] + bytes((head[_KIND_AT] | _SEALED,))
    value = record.value or b""
    key = b"" if key_of(name) is not None else _LENGTH.pack(len(record.key)) + record.key
    return b"".join((head, _SUMS.pack(crc32(place + name + head + key), crc32(value)), key, value))


def is_sound(place: bytes, name: bytes, data: memoryview) -> bool:
    """Say whether all but the value is as it was written, as far as that can be known."""
    if len(data) < HEAD_BYTES or not data[_KIND_AT] & _SEALED:
        return len(data) >= HEAD_BYTES
    head = bytes(data[:HEAD_BYTES]) + bytes(data[_BODY_AT : _value_at(name, data)])
    return len(data) >= _BODY_AT and bool(_SUMS.unpack_from(data, HEAD_BYTES)[0] == crc32(place + name + head))


def unseal(store: str, place: bytes, name: bytes, data: memoryview) -> StoredRecord:
    """Return the record that was written down. Raises BackendRefusedError where it is not as it was written."""
    key = key_of(name)
    if key is not None and len(data) >= _BODY_AT:
        # Nearly all are like that.
        stamp, deadline, kind, checksum, of_value = _HEAD.unpack_from(data)
        value = bytes(data[_BODY_AT:])
        if kind & _SEALED and checksum == crc32(place + name + bytes(data[:HEAD_BYTES])) and of_value == crc32(value):
            return StoredRecord(store, key, value_of(kind & ~_SEALED, value), deadline, int.from_bytes(stamp, "big"))
    if not is_sound(place, name, data):
        raise BackendRefusedError(f"a record of the store {store!r} does not match its checksum")
    value_at = _value_at(name, data)
    value = bytes(data[value_at:])
    if not data[_KIND_AT] & _SEALED:
        return unpack(
            store, key if key is not None else bytes(data[HEAD_BYTES + _LENGTH.size : value_at]), bytes(data[:HEAD_BYTES]) + value
        )
    if key is None:
        key = bytes(data[_BODY_AT + _LENGTH.size : value_at])
    stamp, deadline, kind, _, of_value = _HEAD.unpack_from(data)
    if of_value != crc32(value):
        raise BackendRefusedError(f"the value of {key[:64]!r} in the store {store!r} does not match its checksum")
    return StoredRecord(store, key, value_of(kind & ~_SEALED, value), deadline, int.from_bytes(stamp, "big"))


def due_ms_of(head: bytes) -> int:
    """Return when a record becomes of no use (`StoredRecord.due_ms`), by its head."""
    return unpack("", b"", head[:_KIND_AT] + bytes((head[_KIND_AT] & ~_SEALED,))).due_ms


def _value_at(name: bytes, data: memoryview) -> int:
    """Return where the value begins."""
    at = _BODY_AT if data[_KIND_AT] & _SEALED else HEAD_BYTES
    if key_of(name) is not None:
        return at
    return at + _LENGTH.size + int.from_bytes(data[at : at + _LENGTH.size], "big")
