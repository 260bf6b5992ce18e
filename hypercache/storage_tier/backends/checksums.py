"""Checksummed record format for the LMDB backend, since LMDB does not detect disk corruption.

Layout: stamp (16 bytes), deadline (u64), kind (u8, high bit set), two CRC-32s, the length-prefixed key if the index name is a
digest, and the value. The first checksum covers everything but the value, including the record's index key, so that a record moved
by a flipped bit is detected too. Records of the first release have neither the high bit nor checksums.
"""

import struct
from typing import Final

from hypercache.core.checksum import crc32
from hypercache.errors import BackendRefusedError
from hypercache.storage_tier.records import HEAD_BYTES, StoredRecord, head_of, key_of, unpack, value_of

_CHECKSUMMED: Final = 0x80
_HEAD: Final = struct.Struct(">16sQBII")
_CHECKSUMS: Final = struct.Struct(">II")
_LENGTH: Final = struct.Struct(">I")
_KIND_OFFSET: Final = HEAD_BYTES - 1
_BODY_OFFSET: Final = HEAD_BYTES + _CHECKSUMS.size


def encode_record(prefix: bytes, name: bytes, record: StoredRecord) -> bytes:
    """Encode a record with its checksums."""
    head = head_of(record)
    head = head[:_KIND_OFFSET] + bytes((head[_KIND_OFFSET] | _CHECKSUMMED,))
    value = record.value or b""
    key = b"" if key_of(name) is not None else _LENGTH.pack(len(record.key)) + record.key
    return b"".join((head, _CHECKSUMS.pack(crc32(prefix + name + head + key), crc32(value)), key, value))


def is_valid(prefix: bytes, name: bytes, data: memoryview) -> bool:
    """Return whether the header and key match their checksum. A legacy record only needs to be long enough."""
    if len(data) < HEAD_BYTES or not data[_KIND_OFFSET] & _CHECKSUMMED:
        return len(data) >= HEAD_BYTES
    head = bytes(data[:HEAD_BYTES]) + bytes(data[_BODY_OFFSET : _value_offset(name, data)])
    return len(data) >= _BODY_OFFSET and bool(_CHECKSUMS.unpack_from(data, HEAD_BYTES)[0] == crc32(prefix + name + head))


def decode_record(store: str, prefix: bytes, name: bytes, data: memoryview) -> StoredRecord:
    """Decode a record. Raises BackendRefusedError on a checksum mismatch."""
    key = key_of(name)
    if key is not None and len(data) >= _BODY_OFFSET:
        # Fast path: a short key and valid checksums.
        stamp, deadline, kind, checksum, value_checksum = _HEAD.unpack_from(data)
        value = bytes(data[_BODY_OFFSET:])
        if kind & _CHECKSUMMED and checksum == crc32(prefix + name + bytes(data[:HEAD_BYTES])) and value_checksum == crc32(value):
            return StoredRecord(store, key, value_of(kind & ~_CHECKSUMMED, value), deadline, int.from_bytes(stamp, "big"))
    if not is_valid(prefix, name, data):
        raise BackendRefusedError(f"a record of the store {store!r} does not match its checksum")
    value_offset = _value_offset(name, data)
    value = bytes(data[value_offset:])
    if not data[_KIND_OFFSET] & _CHECKSUMMED:
        return unpack(
            store,
            key if key is not None else bytes(data[HEAD_BYTES + _LENGTH.size : value_offset]),
            bytes(data[:HEAD_BYTES]) + value,
        )
    if key is None:
        key = bytes(data[_BODY_OFFSET + _LENGTH.size : value_offset])
    stamp, deadline, kind, _, value_checksum = _HEAD.unpack_from(data)
    if value_checksum != crc32(value):
        raise BackendRefusedError(f"the value of {key[:64]!r} in the store {store!r} does not match its checksum")
    return StoredRecord(store, key, value_of(kind & ~_CHECKSUMMED, value), deadline, int.from_bytes(stamp, "big"))


def due_ms_of(head: bytes) -> int:
    """Return `StoredRecord.due_ms` from a record's header."""
    return unpack("", b"", head[:_KIND_OFFSET] + bytes((head[_KIND_OFFSET] & ~_CHECKSUMMED,))).due_ms


def _value_offset(name: bytes, data: memoryview) -> int:
    """Return the offset of the value."""
    offset = _BODY_OFFSET if data[_KIND_OFFSET] & _CHECKSUMMED else HEAD_BYTES
    if key_of(name) is not None:
        return offset
    return offset + _LENGTH.size + int.from_bytes(data[offset : offset + _LENGTH.size], "big")
