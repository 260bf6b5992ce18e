"""Durable Raft storage: log, hard state and snapshots (`hypercache.raft_driver.contracts.Storage`).

docs/internals/durability.md describes the files, their records, and how a torn write is told from corruption.
"""

from typing import TYPE_CHECKING, NoReturn

import msgspec
from twisted.logger import Logger

from hypercache.errors import ConfigurationError, DiskFullError, NoFileError, StorageError
from hypercache.limits import RAFT_SEGMENT_BYTES
from hypercache.persistence._limits import RAFT_LOOP_WRITE_MAX_BYTES
from hypercache.persistence.raft.records import BATCH_END_BYTES, entry_frames
from hypercache.persistence.raft.recovery import LogContents, read_log
from hypercache.persistence.raft.segments import RaftSegments, state_record
from hypercache.persistence.raft.snapshots import Snapshots
from hypercache.persistence.raft.terms import Terms
from hypercache.persistence.segments import segment_name
from hypercache.raft import Configuration, HardState, Ready, SnapshotMeta
from hypercache.raft.ready import PROBE
from hypercache.wire.messages import LogBatch, LogEntry

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.persistence.disk import Disk
    from hypercache.persistence.manifest import Manifest


_log = Logger()


class Recovered(msgspec.Struct, frozen=True):
    """State recovered at startup. The fields are the `hypercache.raft.Raft` arguments of the same names."""

    hard_state: HardState  # term, vote and commit index
    snapshot: SnapshotMeta
    entries: list[LogEntry]  # the entries after the snapshot


class RaftStorage:
    """One node's Raft storage. Create it with `open_raft_storage`.

    Calls to `write`, `found`, `compact`, `close` and the pair `append` and `synced` must be serialized. `save_snapshot` and the
    iteration of `load_snapshot` may run concurrently with those, but not with each other. `read` may be called at any time. After a
    disk failure every call raises StorageError, and the process must exit.
    """

    def __init__(self, disk: Disk, segments: RaftSegments, snapshots: Snapshots, state: HardState, terms: Terms) -> None:
        self._disk = disk
        self._segments = segments
        self._snapshots = snapshots
        self._state = state
        self._terms = terms
        self._broken: BaseException | None = None
        self._closed = False
        self._saving = False
        self.denied = ""  # why the last attempt to create a segment failed; empty if it succeeded

    @property
    def is_empty(self) -> bool:
        """Whether no Raft state has ever been stored here."""
        return self._snapshots.newest is None and not self._terms.last and self._state == HardState()

    def found(self, configuration: Configuration) -> SnapshotMeta:
        """Bootstrap a new group: durably store its first configuration as a snapshot at index 0.

        Raises ConfigurationError if the storage is not empty.
        """
        if not self.is_empty:
            raise ConfigurationError(f"{self._disk.path} holds a group's log: a group is founded once, in an empty directory")
        meta = SnapshotMeta(0, 0, configuration)
        self.save_snapshot(meta, ())
        return meta

    def write(self, readies: Sequence[Ready]) -> None:
        """Write the readies in order and make them durable with one fsync. `PROBE` alone writes an empty batch.

        Raises DiskFullError if they do not fit. The write is then undone and may be retried; only a completely installed snapshot
        remains, and a log that conflicts with it is dropped at the next start. Raises StorageError if the disk failed: its content
        is then unknown, and the process must exit.
        """
        self._check_usable()
        incoming = self._snapshots.mark()
        try:
            try:
                self._write(readies)
            except DiskFullError:
                self._snapshots.rewind(incoming)
                raise
        except OSError as error:
            self._fail(error)

    def append(self, readies: Sequence[Ready]) -> int | None:
        """Like `write` for small batches, but only to the page cache. Called on the event loop.

        Returns the descriptor to sync, after which the caller calls `synced`; until then the write counts as in progress. Returns
        None if `write` must be used instead.
        """
        self._check_usable()
        # While a snapshot is being written, the kernel may block other writers.
        if self._saving or not _is_small(readies):
            return None
        state, terms = self._state, self._terms.copy()
        frames: list[bytes] = []
        for ready in readies:
            state = _add_frames(ready, state, terms, frames)
        segments = self._segments
        if not frames or not segments.has_room(sum(map(len, frames)) + BATCH_END_BYTES):
            return None
        frames.append(LogBatch(segments.end).encode_frame())
        try:
            descriptor = segments.append_unsynced(b"".join(frames))
        except OSError as error:
            self._fail(error)
        if descriptor is not None:
            self._state, self._terms = state, terms
        return descriptor

    def synced(self, error: BaseException | None) -> None:
        """Handle the result of syncing an appended batch.

        Raises StorageError if the sync failed.
        """
        if error is not None:
            self._fail(error)

    def save_snapshot(self, snapshot: SnapshotMeta, stream: Iterable[bytes]) -> None:
        """Durably write a snapshot of the local state machine, then remove older snapshots.

        Raises DiskFullError if it does not fit; the previous snapshot remains.
        """
        self._check_usable()
        self._saving = True
        try:
            self._snapshots.save(snapshot, stream)
        except OSError as error:
            self._fail(error)
        finally:
            self._saving = False

    def load_snapshot(self) -> Iterator[bytes]:
        """Yield the data of the newest snapshot in chunks, without its header. Yields nothing if there is no snapshot.

        Raises LogDamagedError if it is corrupt.
        """
        self._check_usable()
        try:
            yield from self._snapshots.load()
        except OSError as error:
            self._fail(error)

    def compact(self, index: int) -> None:
        """Remove the segments with no entries after ``index``, or after the newest snapshot if that is earlier."""
        self._check_usable()
        newest = self._snapshots.newest
        if newest is None:
            return
        try:
            self._terms.forget(self._segments.compact(min(index, newest.index)))
        except OSError as error:
            self._fail(error)

    def read(self, index: int, offset: int, max_bytes: int) -> tuple[bytes, bool] | None:
        """Return a snapshot chunk for a follower and whether it is the last, or None if that snapshot is gone.

        ``offset`` is the position in the stream. A chunk has at most ``max_bytes`` and never spans records. Raises LogDamagedError
        if the record is corrupt.
        """
        self._check_usable()
        try:
            return self._snapshots.read(index, offset, max_bytes)
        except OSError as error:
            self._fail(error)

    def close(self) -> None:
        """Close the files. No other call may be running or follow."""
        if self._closed or self._broken is not None:
            return
        self._closed = True
        try:
            self._snapshots.close()
            self._segments.close()
        except OSError as error:
            self._fail(error)

    def _write(self, readies: Sequence[Ready]) -> None:
        state, terms = self._state, self._terms.copy()
        frames: list[bytes] = []
        for ready in readies:
            if ready.chunks:
                self._snapshots.take(ready.chunks)
            if ready.snapshot is not None:
                state = ready.hard_state or state
                self._install(ready.snapshot, state)
                frames.clear()
                terms = self._terms.copy()
            state = _add_frames(ready, state, terms, frames)
        if frames or any(ready is PROBE for ready in readies):
            self._append(frames)
            self._terms = terms
        self._state = state

    def _append(self, frames: list[bytes]) -> None:
        segments = self._segments
        if not segments.has_room(sum(map(len, frames)) + BATCH_END_BYTES):
            try:
                segments.begin(self._terms.last, self._terms.last_term, self._state)
                self.denied = ""
            except NoFileError as error:
                # Let the current segment exceed its size until a new one can be created.
                if not self.denied:
                    _log.error("{reason}; the log continues in the current segment", reason=error)
                self.denied = str(error)
        frames.append(LogBatch(segments.end).encode_frame())
        segments.append(b"".join(frames))

    def _install(self, snapshot: SnapshotMeta, state: HardState) -> None:
        """Replace the log with a snapshot. After a crash in between, `open_raft_storage` drops the old log."""
        self._snapshots.install(snapshot)
        self._segments.begin(snapshot.index, snapshot.term, state)
        self._state, self._terms = state, Terms(snapshot.index, snapshot.term)
        self._segments.drop_before(self._segments.number)

    def _check_usable(self) -> None:
        if self._broken is not None:
            raise StorageError(f"{self._disk.path} failed earlier ({self._broken}): this process must end")
        if self._closed:
            raise StorageError(f"{self._disk.path} is closed")

    def _fail(self, error: BaseException) -> NoReturn:
        self._broken = self._broken or error
        raise StorageError(f"{self._disk.path} failed ({error}): its content is unknown, and this process must exit") from error


def _is_small(readies: Sequence[Ready]) -> bool:
    """Return whether the readies are small enough to write on the event loop."""
    size = 0
    for ready in readies:
        if ready.chunks or ready.snapshot is not None:
            return False
        for entry in ready.entries:
            size += len(entry.data)
    return size <= RAFT_LOOP_WRITE_MAX_BYTES


def _add_frames(ready: Ready, state: HardState, terms: Terms, frames: list[bytes]) -> HardState:
    """Encode a ready's hard state and entries into ``frames``, update ``terms``, and return the new hard state."""
    changed = ready.hard_state
    if changed is not None:
        voted = (changed.term, changed.vote) != (state.term, state.vote)
        state = changed
        # The segment that follows a snapshot already starts with the state.
        if voted or ready.saves_commit:
            frames.append(state_record(state))
    if ready.entries:
        first = ready.first_index
        prev_term = terms.at(first - 1)
        terms.replace(first, ready.entries)
        frames += entry_frames(state.term, first - 1, prev_term, state.commit, ready.entries)
    return state


def open_raft_storage(
    disk: Disk, cluster_id: int, node_id: int, *, segment_bytes: int = RAFT_SEGMENT_BYTES, manifest: Manifest | None = None
) -> tuple[RaftStorage, Recovered]:
    """Open a node's Raft storage and repair it after a crash.

    Raises LogDamagedError, with nothing changed, if the log is corrupt or incomplete; ConfigurationError if it belongs to another
    node; DiskFullError if there is no space for a record; and StorageError if the disk failed.
    """
    try:
        if manifest is not None:
            manifest.require(disk)
        snapshots = Snapshots(disk, manifest)
        found = read_log(disk, cluster_id, node_id, snapshots.newest)
        segments = RaftSegments(disk, cluster_id, node_id, segment_bytes, found.segments, manifest)
        return _repair(disk, segments, snapshots, found, manifest)
    except OSError as error:
        raise StorageError(f"{disk.path} failed ({error.strerror or error})") from error


def _repair(
    disk: Disk, segments: RaftSegments, snapshots: Snapshots, found: LogContents, manifest: Manifest | None
) -> tuple[RaftStorage, Recovered]:
    # A killed process may have left unsynced directory entries and data.
    disk.sync()
    if segments.count:
        last = disk.open(segments.name)
        last.sync()
        last.close()
    # Update the manifest first, to the state after the cleanup.
    if manifest is not None and not manifest.keep(log={segments.name: found.end} if segments.count else {}):
        raise DiskFullError(f"{manifest.path} cannot be written: the disk is full, or read-only")
    snapshots.record_newest()
    for number in found.leftovers:
        disk.remove(segment_name(number))
    if snapshots.clear_leftovers() or found.leftovers:
        disk.sync()
    snapshot = snapshots.newest or SnapshotMeta()
    state, terms, entries = found.state, found.terms, found.entries
    reached = max(snapshot.term, terms.last_term)
    if reached > state.term:
        # The crash came between writing a snapshot and its term. This node has not voted in that term.
        state = HardState(reached, 0, state.commit)
    if segments.count:
        segments.resume(found.end, found.size, found.begin)
    else:
        segments.begin(0, 0, state)
    if terms.at(snapshot.index) != snapshot.term:
        # The crash came between installing the leader's snapshot and starting the log after it.
        terms, entries = Terms(snapshot.index, snapshot.term), []
        segments.begin(snapshot.index, snapshot.term, state)
        segments.drop_before(segments.number)
    storage = RaftStorage(disk, segments, snapshots, state, terms)
    return storage, Recovered(state, snapshot, entries)
