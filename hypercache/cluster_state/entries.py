"""The header of proposal data: timestamp, random seed and entry kind.

``time u64 ‖ seed u64 ‖ kind u8 ‖ payload``. The proposer leaves the time (Unix milliseconds) and the seed at 0. The leader sets
both before it appends the entry, so that every member applies it with the same time and the same random numbers.
If import mode is on at the leader, it also sets the highest bit of the kind, and the entry removes no expired keys.
"""

import struct
from enum import IntEnum
from typing import Final

from hypercache.errors import MalformedMessageError

_PREFIX: Final = struct.Struct(">QQB")
_DECIDED: Final = struct.Struct(">QQ")
PREFIX_BYTES: Final = _PREFIX.size
_IMPORT_MODE: Final = 0x80


class EntryKind(IntEnum):
    """The state machine that applies an entry."""

    CONTROL = 1
    """The control plane: a `hypercache.cluster_state` command."""
    STORES = 2
    """The stores of level raft: client commands."""


def with_blank_header(kind: EntryKind, payload: bytes) -> bytes:
    """Return proposal data whose time and seed are still 0."""
    return _PREFIX.pack(0, 0, kind) + payload


def with_time_and_seed(data: bytes, when_ms: int, seed: int) -> bytes:
    """Return proposal data with the leader's time (Unix milliseconds) and a 64-bit random seed filled in."""
    return _DECIDED.pack(when_ms, seed) + data[_DECIDED.size :]


def with_import_mode(data: bytes) -> bytes:
    """Return proposal data that is applied in import mode."""
    if len(data) < PREFIX_BYTES:
        return data
    when_ms, seed, kind, payload = split_entry(data)
    return _PREFIX.pack(when_ms, seed, kind | _IMPORT_MODE) + payload


def has_import_mode(data: bytes) -> bool:
    """Return whether an entry with a complete header is applied in import mode."""
    return bool(data[_DECIDED.size] & _IMPORT_MODE)


def split_entry(data: bytes) -> tuple[int, int, int, bytes]:
    """Return the time, seed, kind and payload. Raises MalformedMessageError if the data is too short."""
    if len(data) < PREFIX_BYTES:
        raise MalformedMessageError(f"an entry of {len(data)} bytes holds no command")
    when, seed, kind = _PREFIX.unpack_from(data)
    return when, seed, kind & ~_IMPORT_MODE, data[PREFIX_BYTES:]
