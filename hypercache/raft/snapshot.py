"""Snapshot metadata, stream format and chunk sequencing (Raft paper, figure 13).

InstallSnapshot has no field for the configuration, so the stream starts with it (u32 length, msgpack), followed by the state
machine's data.

Chunks are sent one at a time. ``next_offset`` in the response resumes a transfer, and 2**64 - 1 ends it.
"""

import struct
from typing import Final, Protocol

import msgspec

from hypercache.errors import MalformedMessageError
from hypercache.raft._limits import RAFT_SNAPSHOT_HEADER_MAX_BYTES
from hypercache.raft.configuration import Configuration, decode_configuration

HAVE_ALL: Final = (1 << 64) - 1
"""The next_offset of a follower that needs no more of a snapshot."""

_LENGTH: Final = struct.Struct(">I")


class SnapshotMeta(msgspec.Struct, frozen=True):
    """A snapshot's position in the log."""

    index: int = 0  # the last entry that it covers; 0 for the initial, empty snapshot
    term: int = 0
    configuration: Configuration = Configuration()  # the latest configuration as of that entry


class SnapshotReader(Protocol):
    """Source of the snapshot chunks that a leader sends. The driver provides it, because the core does no I/O."""

    def read(self, index: int, offset: int, max_bytes: int) -> tuple[bytes, bool] | None:
        """Return up to ``max_bytes`` of a snapshot from ``offset`` on, and whether they are the last; None if there are none."""


class NoSnapshots:
    """The reader of a node that never makes snapshots."""

    def read(self, index: int, offset: int, max_bytes: int) -> tuple[bytes, bool] | None:
        """Return None."""
        return None


def snapshot_header(configuration: Configuration) -> bytes:
    """Return the header of a snapshot stream, which the state machine's data follows."""
    encoded = configuration.encode()
    return _LENGTH.pack(len(encoded)) + encoded


def split_stream(data: bytes) -> tuple[Configuration, int]:
    """Return a stream's configuration and the offset of the data after it. Raises MalformedMessageError if truncated."""
    if len(data) < _LENGTH.size:
        raise MalformedMessageError("a snapshot's first chunk holds no header")
    (length,) = _LENGTH.unpack_from(data)
    end = _LENGTH.size + length
    if length > RAFT_SNAPSHOT_HEADER_MAX_BYTES or end > len(data):
        raise MalformedMessageError("the header of a snapshot exceeds its first chunk")
    return decode_configuration(data[_LENGTH.size : end]), end


class Chunk(msgspec.Struct, frozen=True):
    """A snapshot chunk that a follower must write. Offset 0 starts a new file."""

    index: int  # the snapshot's last entry
    term: int
    offset: int  # stream offset in bytes
    data: bytes
    done: bool  # whether it is the last chunk


class Assembly:
    """Tracks the position in an incoming snapshot, without holding its data."""

    __slots__ = ("_key", "configuration", "next_offset")

    def __init__(self) -> None:
        self._key: tuple[int, int, int, int] | None = None
        self.next_offset = 0  # where the next chunk must begin
        self.configuration = Configuration()  # from the header

    def take(self, key: tuple[int, int, int, int], offset: int, data: bytes) -> bool:
        """Accept a chunk and return True if it is the next one.

        ``key`` is the sender, its term, and the snapshot's index and term, so that chunks of two leaders never mix. Raises
        MalformedMessageError if the first chunk has a corrupt header.
        """
        if key != self._key:
            self._key, self.next_offset = key, 0
        if offset != self.next_offset:
            return False
        if not offset:
            self.configuration, _ = split_stream(data)
        self.next_offset += len(data)
        return True
