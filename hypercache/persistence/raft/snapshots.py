"""Raft snapshot files: saving, receiving, installing and reading (docs/internals/durability.md)."""

import re
import threading
from bisect import bisect_right
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.core.checksum import crc32
from hypercache.errors import MalformedMessageError
from hypercache.limits import HEADER_BYTES
from hypercache.persistence.disk import DeniedError, Disk, translate_error
from hypercache.persistence.raft.records import damaged
from hypercache.persistence.raft.snapshot_writer import FIXED_BYTES, FrameIndex, SnapshotWriter, chunked
from hypercache.raft import Chunk, SnapshotMeta, snapshot_header, split_stream
from hypercache.wire.header import BASE_VERSION, HEADER, MAGIC_NUMBER
from hypercache.wire.messages import InstallSnapshot

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.persistence.manifest import Manifest

_NAME: Final = re.compile(r"snapshot-(\d+)-(\d+)\.hc")
_OWN_NAME: Final = "snapshot-own.part"
_INCOMING_NAME: Final = "snapshot-incoming.part"
PART_SUFFIX: Final = ".part"


class _Snapshot(msgspec.Struct, frozen=True):
    meta: SnapshotMeta
    name: str
    frame_index: FrameIndex


class Snapshots:
    """The snapshots in one directory. The log thread installs, another thread saves and loads, and the event loop reads.

    After an OSError the state of the disk is unknown. The constructor raises LogDamagedError if the newest snapshot is corrupt, and
    OSError if it cannot be read.
    """

    def __init__(self, disk: Disk, manifest: Manifest | None = None) -> None:
        self._disk = disk
        self._manifest = manifest
        self._lock = threading.Lock()
        self._loading: dict[str, int] = {}
        self._incoming: SnapshotWriter | None = None
        found = [(int(match[1]), int(match[2]), name) for name in disk.names() if (match := _NAME.fullmatch(name))]
        self._newest = self._open(*max(found)) if found else None

    @property
    def newest(self) -> SnapshotMeta | None:
        """Metadata of the newest snapshot, or None."""
        newest = self._newest
        return newest.meta if newest else None

    def clear_leftovers(self) -> bool:
        """Remove older snapshots and temporary files left by a crash. Return whether there were any."""
        temporary = [name for name in self._disk.names() if name.endswith(PART_SUFFIX)]
        for name in temporary:
            self._disk.remove(name)
        return bool(self._remove_older() or temporary)

    def save(self, meta: SnapshotMeta, stream: Iterable[bytes]) -> None:
        """Durably write a snapshot unless a newer one exists. On DiskFullError the previous one remains."""
        if not self._is_newer(meta):
            return
        writer: SnapshotWriter | None = None
        try:
            writer = SnapshotWriter(self._disk, _OWN_NAME, meta.index, meta.term)
            for chunk, last in chunked(chain((snapshot_header(meta.configuration),), stream)):
                writer.append(chunk, done=last)
        except OSError as error:
            refused = translate_error(error, f"{self._disk.path}: a snapshot cannot be written")
            if refused is None:
                raise
            if writer is not None:
                writer.abandon()
            raise refused from error
        except BaseException:
            if writer is not None:
                writer.abandon()
            raise
        writer.sync()
        writer.close()
        self._put(writer, meta)

    def take(self, chunks: Iterable[Chunk]) -> None:
        """Write chunks of an incoming snapshot. Each continues the previous one or starts a new snapshot.

        Raises DiskFullError if they do not fit; use `rewind` to undo them.
        """
        try:
            for chunk in chunks:
                self._take(chunk)
        except OSError as error:
            refused = translate_error(error, f"{self._disk.path}: a snapshot from the leader cannot be written")
            if refused is None:
                raise
            raise refused from error

    def mark(self) -> tuple[SnapshotWriter | None, int]:
        """Return the progress of the incoming snapshot, for `rewind`."""
        writer = self._incoming
        return writer, len(writer.frame_index.offsets) if writer else 0

    def rewind(self, mark: tuple[SnapshotWriter | None, int]) -> None:
        """Discard the chunks received since a mark."""
        writer, frames = mark
        if writer is not None and writer is self._incoming:
            writer.truncate(frames)
        else:
            self._abandon_incoming()

    def install(self, meta: SnapshotMeta) -> None:
        """Durably make the incoming snapshot the newest."""
        writer = self._incoming
        if writer is None:
            assert not self._is_newer(meta), "no chunk of the snapshot that is installed came in"
            return
        assert writer.whole, "a snapshot is installed once its last chunk is here"
        assert (writer.index, writer.term) == (meta.index, meta.term), "another snapshot came in than is installed"
        writer.sync()
        writer.close()
        self._incoming = None
        self._put(writer, meta)

    def read(self, index: int, offset: int, max_bytes: int) -> tuple[bytes, bool] | None:
        """Return a chunk of the newest snapshot and whether it is the last (`hypercache.raft.SnapshotReader`).

        Raises LogDamagedError if the frame is corrupt, and OSError if it cannot be read.
        """
        newest = self._newest
        if newest is None or newest.meta.index != index or offset >= newest.frame_index.size:
            return None
        number = bisect_right(newest.frame_index.offsets, offset) - 1
        try:
            frame = self._frame(newest, number)
        except FileNotFoundError, DeniedError:
            return None
        start = offset - newest.frame_index.offsets[number]
        data = frame.data[start : start + max_bytes]
        return data, offset + len(data) == newest.frame_index.size

    def load(self) -> Iterator[bytes]:
        """Yield the newest snapshot's data after its header, frame by frame. The file is not removed meanwhile.

        Raises LogDamagedError if it is corrupt, and OSError if it cannot be read.
        """
        with self._lock:
            snapshot = self._newest
            if snapshot is None:
                return
            self._loading[snapshot.name] = self._loading.get(snapshot.name, 0) + 1
        try:
            for number in range(len(snapshot.frame_index.offsets)):
                data = self._frame(snapshot, number).data
                if not number:
                    data = data[split_stream(data)[1] :]
                if data:
                    yield data
        finally:
            with self._lock:
                self._loading[snapshot.name] -= 1
                if not self._loading[snapshot.name]:
                    del self._loading[snapshot.name]
                    if snapshot is not self._newest:
                        self._remove_older()

    def close(self) -> None:
        """Close the incoming snapshot's file."""
        if self._incoming is not None:
            self._incoming.close()
            self._incoming = None

    def _take(self, chunk: Chunk) -> None:
        if self._newest is not None and self._newest.meta.index >= chunk.index:
            # Already installed: only starting the log after it had failed.
            return
        if not chunk.offset:
            self._abandon_incoming()
            self._incoming = SnapshotWriter(self._disk, _INCOMING_NAME, chunk.index, chunk.term)
        writer = self._incoming
        if writer is None or (writer.index, writer.term, writer.frame_index.size) != (chunk.index, chunk.term, chunk.offset):
            # A retry after a full disk, of a snapshot that has since been abandoned for another.
            self._abandon_incoming()
            return
        writer.append(chunk.data, done=chunk.done)

    def _abandon_incoming(self) -> None:
        if self._incoming is not None:
            self._incoming.abandon()
            self._incoming = None

    def _is_newer(self, meta: SnapshotMeta) -> bool:
        return self._newest is None or meta.index > self._newest.meta.index

    def _put(self, writer: SnapshotWriter, meta: SnapshotMeta) -> None:
        with self._lock:
            if not self._is_newer(meta):
                self._disk.remove(writer.name)
                return
            name = f"snapshot-{meta.index}-{meta.term}.hc"
            self._disk.replace(writer.name, name)
            self._disk.sync()
            self._newest = _Snapshot(meta, name, writer.frame_index)
            self.record_newest()
            self._remove_older()

    def record_newest(self) -> None:
        """Record the newest snapshot in the manifest."""
        if self._manifest is not None:
            newest = self._newest
            self._manifest.keep(snapshot={newest.name: self._disk.size(newest.name)} if newest is not None else {})

    def _remove_older(self) -> list[str]:
        newest = self._newest
        if newest is None:
            return []
        older: list[str] = []
        # A file that cannot be removed now is harmless.
        with suppress(DeniedError):
            names = self._disk.names()
            older += (name for name in names if _NAME.fullmatch(name) and name != newest.name and name not in self._loading)
            for name in older:
                self._disk.remove(name)
        return older

    def _open(self, index: int, term: int, name: str) -> _Snapshot:
        """Index a snapshot's frames by their headers, and read the configuration from the first."""
        frame_index = FrameIndex()
        pos, size = 0, self._disk.size(name)
        done = False
        while pos < size and not done:
            head = self._disk.read(name, pos, FIXED_BYTES)
            if len(head) < FIXED_BYTES:
                raise damaged(self._disk, name, pos, "the snapshot is cut short")
            magic, version, kind, length, _ = HEADER.unpack_from(head)
            if (magic, version, kind) != (MAGIC_NUMBER, BASE_VERSION, InstallSnapshot.TYPE) or length < FIXED_BYTES - HEADER_BYTES:
                raise damaged(self._disk, name, pos, "no valid snapshot record at this offset")
            data_bytes = length + HEADER_BYTES - FIXED_BYTES
            record = InstallSnapshot.decode_payload(head[HEADER_BYTES:-4] + bytes(4))
            if (record.last_included_index, record.last_included_term, record.offset) != (index, term, frame_index.size):
                raise damaged(
                    self._disk, name, pos, f"the record is not the one at {frame_index.size} of snapshot {index} of term {term}"
                )
            frame_index.add(data_bytes)
            pos += FIXED_BYTES + data_bytes
            done = record.done
        if not done or pos != size:
            raise damaged(self._disk, name, min(pos, size), "the snapshot does not end where its file does")
        snapshot = _Snapshot(SnapshotMeta(index, term), name, frame_index)
        try:
            configuration, _ = split_stream(self._frame(snapshot, 0).data)
        except MalformedMessageError as error:
            raise damaged(self._disk, name, 0, str(error)) from None
        return _Snapshot(SnapshotMeta(index, term, configuration), name, frame_index)

    def _frame(self, snapshot: _Snapshot, number: int) -> InstallSnapshot:
        pos, size = snapshot.frame_index.locate(number)
        data = self._disk.read(snapshot.name, pos, size)
        reason = "a record of the snapshot is cut short"
        if len(data) == size:
            magic, version, kind, length, checksum = HEADER.unpack_from(data)
            payload = data[HEADER_BYTES:]
            reason = "the checksum of a record of the snapshot is wrong"
            valid = (magic, version, kind, length) == (MAGIC_NUMBER, BASE_VERSION, InstallSnapshot.TYPE, len(payload))
            if valid and crc32(payload) == checksum:
                return InstallSnapshot.decode_payload(payload)
        raise damaged(self._disk, snapshot.name, pos, reason)
