"""Writes a Raft snapshot to a temporary file, to be renamed when complete (docs/internals/durability.md)."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from hypercache.limits import HEADER_BYTES, RAFT_CHUNK_BYTES
from hypercache.persistence._limits import RAFT_SNAPSHOT_SYNC_BYTES
from hypercache.persistence.disk import DeniedError, Disk
from hypercache.wire.messages import InstallSnapshot

FIXED_BYTES: Final = HEADER_BYTES + len(InstallSnapshot(0, 0, 0, 0, 0, False, b"").encode_payload())
"""Size of a frame without its data."""


class FrameIndex(msgspec.Struct):
    """Index of a snapshot file's frames, which are contiguous."""

    offsets: list[int] = msgspec.field(default_factory=list)  # stream offset of each frame's data, ascending
    size: int = 0  # stream length in bytes

    def add(self, size: int) -> None:
        """Add a frame with ``size`` bytes of data."""
        self.offsets.append(self.size)
        self.size += size

    def locate(self, number: int) -> tuple[int, int]:
        """Return a frame's file offset and length in bytes."""
        start = self.offsets[number]
        stop = self.offsets[number + 1] if number + 1 < len(self.offsets) else self.size
        return start + number * FIXED_BYTES, stop - start + FIXED_BYTES


class SnapshotWriter:
    """A snapshot file being written. Raises OSError if it cannot be created."""

    def __init__(self, disk: Disk, name: str, index: int, term: int) -> None:
        self._disk = disk
        self.name = name
        self.index = index
        self.term = term
        self.frame_index = FrameIndex()
        self.whole = False  # whether the last frame has been written
        self._file = disk.create(name)
        self._unsynced_bytes = 0

    def append(self, data: bytes, *, done: bool) -> None:
        """Append stream data in frames of `RAFT_CHUNK_BYTES`. Raises OSError on failure."""
        for start in range(0, len(data), RAFT_CHUNK_BYTES) if len(data) > RAFT_CHUNK_BYTES else (0,):
            chunk = data[start : start + RAFT_CHUNK_BYTES]
            last = done and start + RAFT_CHUNK_BYTES >= len(data)
            frame = InstallSnapshot(0, 0, self.index, self.term, self.frame_index.size, last, chunk).encode_frame()
            self._file.append(frame)
            self.frame_index.add(len(chunk))
            self._unsynced_bytes += len(frame)
        self.whole = done
        # Sync regularly: otherwise a concurrent sync of the log would wait for all this dirty data.
        if self._unsynced_bytes >= RAFT_SNAPSHOT_SYNC_BYTES:
            self._file.sync()
            self._unsynced_bytes = 0

    def truncate(self, frames: int) -> None:
        """Keep only the first ``frames`` frames, dropping any partial one. Raises OSError on failure."""
        frame_index = self.frame_index
        self.whole = self.whole and frames == len(frame_index.offsets)
        if frames < len(frame_index.offsets):
            frame_index.size = frame_index.offsets[frames]
            del frame_index.offsets[frames:]
        self._file.truncate(frame_index.size + frames * FIXED_BYTES)

    def sync(self) -> None:
        """Sync the content, but not the directory entry. Raises OSError on failure."""
        self._file.sync()

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def abandon(self) -> None:
        """Remove the file, or leave that to the next start if access is denied. Raises OSError on a disk error."""
        self._file.close()
        with suppress(DeniedError):
            self._disk.remove(self.name)


def chunked(chunks: Iterable[bytes]) -> Iterator[tuple[bytes, bool]]:
    """Split a stream into at least one chunk of up to `RAFT_CHUNK_BYTES`, and yield each with whether it is the last."""
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        while len(buffer) > RAFT_CHUNK_BYTES:
            yield bytes(memoryview(buffer)[:RAFT_CHUNK_BYTES]), False
            del buffer[:RAFT_CHUNK_BYTES]
    yield bytes(buffer), True
