"""Point-in-time store snapshot, written incrementally and renamed into place (docs/internals/durability.md)."""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from hypercache.errors import StorageError
from hypercache.persistence.disk import AppendFile, DeniedError, Disk, translate_error
from hypercache.persistence.segments import segment_name, segment_numbers
from hypercache.persistence.stores._limits import PERSIST_BATCH_BYTES, PERSIST_SNAPSHOT_SYNC_BYTES
from hypercache.persistence.stores.records import BASE, END, FORMAT, SNAPSHOT, Batch
from hypercache.persistence.stores.segments import NO, PART_NAME, snapshot_name, snapshot_numbers
from hypercache.releases import GROWING_TOTAL_LEVEL
from hypercache.values import encoded
from hypercache.values._pieces import encoded_pieces, is_plain_string
from hypercache.values._versions import large_value
from hypercache.wire.messages import LogBatch, StoreFile

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.persistence.manifest import Manifest
    from hypercache.store import Store
    from hypercache.store.histories import FrozenVectors
    from hypercache.store.table import Frozen


_STEP_COUNT: Final = 256


class SnapshotFile:
    """A snapshot file being written. Calls may block on the disk and must be serialized.

    After an OSError, call `abandon`; nothing else on disk has changed. ``followed`` is whether log segments from ``number`` on
    follow the snapshot.
    """

    def __init__(
        self, disk: Disk, node_id: int, boot: int, number: int, *, followed: bool, manifest: Manifest | None = None
    ) -> None:
        self._disk = disk
        self._node_id = node_id
        self._boot = boot
        self._number = number
        self._kind = BASE if followed else SNAPSHOT
        self._manifest = manifest
        self._file: AppendFile | None = None
        self._unsynced_bytes = 0
        self.size = 0

    def begin(self, hlc: int) -> None:
        """Create the file and write its header."""
        self._file = self._disk.create(PART_NAME)
        self.add(self._mark(self._kind, hlc))

    def add(self, chunk: bytes) -> None:
        """Append data."""
        file = self._file
        assert file is not None, "it is begun first"
        file.append(chunk)
        self.size += len(chunk)
        self._unsynced_bytes += len(chunk)
        # Sync regularly: otherwise a concurrent sync of the log would wait for all this dirty data.
        if self._unsynced_bytes >= PERSIST_SNAPSHOT_SYNC_BYTES:
            file.sync()
            self._unsynced_bytes = 0

    def finish(self, hlc: int) -> None:
        """Durably rename the file into place, and remove the files that it replaces."""
        file = self._file
        assert file is not None, "it is begun first"
        self.add(self._mark(END, hlc) + LogBatch(0).encode_frame())
        file.sync()
        file.close()
        self._file = None
        disk = self._disk
        name = snapshot_name(self._number)
        disk.replace(PART_NAME, name)
        disk.sync()
        if self._manifest is not None:
            self._manifest.keep(snapshot={name: self.size}, log=None if self._kind == BASE else {})
        names = disk.names()
        for number in snapshot_numbers(names):
            if number < self._number:
                disk.remove(snapshot_name(number))
        if self._kind == SNAPSHOT:
            for number in segment_numbers(names):
                if number < self._number:
                    disk.remove(segment_name(number))
        disk.sync()

    def abandon(self) -> None:
        """Remove the file, or leave that to the next start if access is denied."""
        if self._file is not None:
            self._file.close()
            self._file = None
            with suppress(DeniedError):
                self._disk.remove(PART_NAME)

    def _mark(self, kind: int, hlc: int) -> bytes:
        return StoreFile(kind, NO, FORMAT, self._node_id, self._boot, self._number, hlc).encode_frame()


def snapshot_error(disk: Disk, error: OSError) -> StorageError:
    """Return the error for a failed snapshot. The previous snapshot remains."""
    what = f"{disk.path}: a snapshot could not be written"
    return translate_error(error, what) or StorageError(f"{what}: {error}")


def frozen_chunks(stores: Iterable[Store], standings: bytes, level: int) -> Iterator[bytes | None]:
    """Freeze the stores and return an iterator over their encoded snapshot. The stores may change during the iteration.

    The iterator yields data, or None at points where the caller may pause. ``standings`` is as in `Batch.standings`.
    ``level`` is the feature level whose releases must be able to read it.
    """
    frozen = [
        (store, store.freeze(reads_versions=True), store.vectors(), store.floor, store.stamp)
        for store in stores
        if store.log is None
    ]
    batch = Batch()
    for store, _, _, _, stamp in frozen:
        if store.created:
            batch.begun(store.name.encode(), store.created, stamp)
    if standings:
        batch.standings(standings)
    return _chunks(frozen, batch, states_total=level < GROWING_TOTAL_LEVEL)


def _chunks(
    frozen: list[tuple[Store, Frozen, FrozenVectors | None, int, int]], batch: Batch, *, states_total: bool
) -> Iterator[bytes | None]:
    # Tombstones are not frozen, so write them first, as close to the snapshot's time as possible. One that a record has since
    # replaced is missing, and newer ones are skipped; the log covers both cases.
    for store, _, _, floor, stamp in frozen:
        name = store.name.encode()
        if floor:
            batch.flush(name, floor)
        for count, (key, deleted_at) in enumerate(store.buried(with_flushed=True), 1):
            if not count % _STEP_COUNT:
                yield None
            if floor < deleted_at <= stamp:
                batch.delete(name, key, deleted_at, store.vector_of(key, deleted_at))
                if batch.size >= PERSIST_BATCH_BYTES:
                    yield _finish_batch(batch)
        yield None
    while frozen:
        store, copy, vectors, _, _ = frozen.pop()
        name = store.name.encode()
        while True:
            rows = batch.put_frozen(name, copy, _STEP_COUNT) if vectors is None else copy.take(_STEP_COUNT) or None
            if rows is None:
                break
            for key, value, deadline, stamp in rows:
                vector = vectors.seen_by(key, stamp) if vectors is not None else None
                large = large_value(value, copy)
                if large is None:
                    batch.put(name, key, encoded(value), deadline, stamp, vector)
                else:
                    pieces, is_string = encoded_pieces(large), is_plain_string(large)
                    for _ in batch.put_pieces(
                        name, key, pieces, deadline, stamp, vector, is_string=is_string, states_total=states_total
                    ):
                        yield batch.take_frames() if batch.size >= PERSIST_BATCH_BYTES else None
                if large is not None or batch.size >= PERSIST_BATCH_BYTES:
                    yield _finish_batch(batch)
            yield _finish_batch(batch) if batch.size >= PERSIST_BATCH_BYTES else None
    if batch.count:
        yield _finish_batch(batch)


def _finish_batch(batch: Batch) -> bytes:
    return batch.take() + LogBatch(0).encode_frame()
