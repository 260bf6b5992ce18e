"""Segments of the store log (docs/internals/durability.md).

Appended data becomes durable at the next `sync`; the caller decides how often that happens.
"""

import re
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from hypercache.errors import StorageError
from hypercache.persistence.segments import SegmentedLog, segment_name
from hypercache.persistence.stores._high_water_mark import NO_FILES
from hypercache.persistence.stores.records import END, FORMAT, SEGMENT, Buffers
from hypercache.wire.messages import LogBatch, StoreFile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.persistence.disk import AppendFile, Disk
    from hypercache.persistence.manifest import Manifest

NO: Final = 0
EVERYSEC: Final = 1
ALWAYS: Final = 2
"""The fsync policies, as stored in file headers."""

FSYNC: Final = {"no": NO, "everysec": EVERYSEC, "always": ALWAYS}
PART_NAME: Final = "snapshot.part"
_SNAPSHOT: Final = re.compile(r"snapshot-(\d{10,})\.hc")


def snapshot_name(number: int) -> str:
    """Return the name of the snapshot that precedes segment ``number``."""
    return f"snapshot-{number:010d}.hc"


def snapshot_numbers(names: Iterable[str]) -> list[int]:
    """Return the snapshot numbers found in a list of file names, ascending."""
    return sorted(int(found[1]) for name in names if (found := _SNAPSHOT.fullmatch(name)))


class Sync:
    """One sync of a segment up to the offset ``end``, as a `hypercache.persistence.io_worker.Storage` with nothing to write."""

    def __init__(self, file: AppendFile, end: int, translate: Callable[[BaseException], StorageError]) -> None:
        self.end = end
        self._file = file
        self._translate = translate

    def write(self, _: None, /) -> None:
        """Sync. Raises StorageError."""
        try:
            self._file.sync()
        except OSError as error:
            self.synced(error)

    def append(self, _: None, /) -> int | None:
        """Return the descriptor to sync, or None if `write` must be used."""
        return self._file.descriptor()

    def synced(self, error: BaseException | None) -> None:
        """Raise StorageError if the sync has failed."""
        if error is not None:
            raise self._translate(error) from error


class StoreSegments(SegmentedLog):
    """The segments of the store log, each with its size.

    `append_unsynced` and `append_part` do not wait for the disk, and may run while another thread is in `prepare`, `confirm`,
    `drop_before` or a `Sync`. All other calls must be serialized. After any StorageError other than DiskFullError the state of the
    disk is unknown.
    """

    def __init__(
        self,
        disk: Disk,
        node_id: int,
        boot: int,
        *,
        fsync: int,
        segment_bytes: int,
        found: Iterable[tuple[int, int]] = (),
        next_number: int = 1,
        manifest: Manifest | None = None,
    ) -> None:
        super().__init__(disk, segment_bytes, found)
        self._node_id = node_id
        self._boot = boot
        self._fsync = fsync
        self._next = next_number
        self._reserved_bytes = 0  # the size of the last segment's file when it was begun
        self._manifest = manifest
        # The durable offset of the last segment, which each batch end marker records.
        self._durable = 0
        self._batch_begin = 0  # the offset of a batch of which `append_part` has written the start; 0 for none
        self.size = sum(self._segments.values())  # total size of all segments in bytes
        # The end of the last whole batch. Unlike `number` and `end`, another thread may read it during a call.
        self.position = NO_FILES
        self.written = 0  # bytes appended since startup

    @property
    def path(self) -> str:
        """The directory."""
        return self._disk.path

    @property
    def is_synced(self) -> bool:
        """Whether all appended data is durable."""
        return self._durable == self.end

    @property
    def unsynced_bytes(self) -> int:
        """The size of the appended data that is not durable."""
        return self.end - self._durable

    def begin(self, hlc: int) -> int:
        """Sync the current segment, start a new one at clock reading ``hlc``, and return its number.

        Raises DiskFullError if it does not fit; the current segment then remains the last.
        """
        number = self.switch(self.prepare(), hlc)
        self.confirm()
        self._durable = self.end
        return number

    def prepare(self) -> AppendFile:
        """Do the first step of `begin`: create the next file, and sync the current one, so that `switch` has little to sync."""
        with self._translate_errors():
            if self._file is not None:
                self._file.sync()
            return self._create(self._next)

    def switch(self, file: AppendFile, hlc: int) -> int:
        """Do the second step. It syncs the current segment, because only the last one may have a torn end."""
        number = self._next
        head = self._mark(SEGMENT, number, hlc) + LogBatch(0).encode_frame()
        with self._translate_errors():
            self._switch(file, number, head, len(head), syncs=False)
            self._reserved_bytes = self._disk.size(self.name)
        self._next = number + 1
        self._durable = 0
        self.size += len(head)
        self.position = self._boot, number, self.end
        return number

    def confirm(self) -> None:
        """Do the last step: make the new segment durable, and list it in the manifest."""
        with self._translate_errors():
            self._opened.sync()
            self._update_manifest(self._reserved_bytes)

    def begin_sync(self) -> Sync:
        """Return the job that makes the batches so far durable. The caller passes it to `end_sync` when it has succeeded."""
        return Sync(self._opened, self.end, self._failed)

    def end_sync(self, sync: Sync) -> None:
        """Note what a job from `begin_sync` has made durable."""
        self._durable = max(self._durable, sync.end)

    def write(self, batch: bytes | Buffers) -> None:
        """Append a batch and sync it. Raises DiskFullError, with nothing written, if it does not fit."""
        self.append_unsynced(batch)
        self.sync()

    def append_part(self, frames: Buffers) -> bool:
        """Append the start of a batch, which the next batch that is appended must complete. Return False if the disk is full."""
        begin = self.end
        with self._translate_errors():
            if self._add(*frames.buffers) is not None:
                self._sync_withdrawal()
                return False
        self._batch_begin = self._batch_begin or begin
        self.size += self.end - begin
        self.written += self.end - begin
        return True

    def _sync_withdrawal(self) -> None:
        """Sync, so that truncated data cannot reappear after the next append. Only whole batches count as durable."""
        self._opened.sync()
        self._durable = self._batch_begin or self.end

    def append_unsynced(self, batch: bytes | Buffers) -> None:
        """Append a batch without syncing. Raises DiskFullError, with nothing written, if it does not fit."""
        mark, begin = LogBatch(self._durable).encode_frame(), self.end
        # Every batch passes here, and `_translate_errors` would cost as much as the write.
        try:
            full = self._add(*batch.buffers, mark) if isinstance(batch, Buffers) else self._add(batch + mark)
            if full is not None:
                self._sync_withdrawal()
                self._refuse(full, f"{self.name} cannot grow")
        except OSError as error:
            raise self._failed(error) from error
        self._batch_begin = 0
        self.size += self.end - begin
        self.written += self.end - begin
        self.position = self._boot, self._next - 1, self.end

    def sync(self) -> None:
        """Make all appended data durable."""
        with self._translate_errors():
            self._opened.sync()
        self._durable = self.end

    def drop_before(self, number: int) -> None:
        """Remove the segments before ``number``, which a snapshot covers. If access is denied, the next call retries."""
        before = sum(self._segments.values())
        with self._translate_errors():
            super().drop_before(number)
        dropped = before - sum(self._segments.values())
        self.size -= dropped

    def close(self, hlc: int, *, whole: bool = True) -> None:
        """Sync and close the log. No other call may follow.

        If ``whole``, the log has all changes and gets a clean-shutdown marker. Raises DiskFullError if the marker does not fit; the
        appended data is still durable.
        """
        file = self._file
        if file is None:
            return
        end = self._mark(END, self.number, hlc) + LogBatch(self.end).encode_frame()
        try:
            with self._translate_errors():
                # Sync the data before writing the marker. Trim only once the manifest has the shorter size.
                file.sync()
                if self._update_manifest(self._batch_begin or self.end):
                    file.truncate(self.end)
                file.sync()
                if whole:
                    full = self._add(end)
                    file.sync()
                    if full is not None:
                        self._refuse(full, f"{self.name} cannot be ended")
                    self._update_manifest(self.end)
        finally:
            self._file = None
            file.close()

    def _mark(self, kind: int, number: int, hlc: int) -> bytes:
        return StoreFile(kind, self._fsync, FORMAT, self._node_id, self._boot, number, hlc).encode_frame()

    def _finish(self) -> None:
        super()._finish()
        if self._file is not None:
            self._durable = self._segments[self.number] = self.end

    def _update_manifest(self, last_bytes: int) -> bool:
        """Record the segments and the last one's minimum size in the manifest. Return whether that succeeded."""
        if self._manifest is None:
            return True
        sizes = {**self._segments, self.number: last_bytes}
        return self._manifest.keep(log={segment_name(number): size for number, size in sizes.items()})

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Translate OSError to StorageError."""
        try:
            yield
        except OSError as error:
            raise self._failed(error) from error

    def _failed(self, error: BaseException) -> StorageError:
        return StorageError(f"{self._disk.path} failed ({error}): its content is unknown, and this process must exit")
