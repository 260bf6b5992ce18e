"""Raft log segments. Each batch is durable before the next is appended (docs/internals/durability.md).

To start a segment, the node creates the next file and syncs the directory, truncates and syncs the old file, and then writes and
syncs the new header. So recovery can ignore a last segment whose header is torn.
"""

from typing import TYPE_CHECKING

from hypercache.persistence.segments import SegmentedLog
from hypercache.persistence.torn_tail import AMBIGUOUS
from hypercache.wire.messages import LogBatch, LogSegment, LogState

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.persistence.disk import Disk
    from hypercache.persistence.manifest import Manifest
    from hypercache.raft import HardState


def state_record(state: HardState) -> bytes:
    """Encode term, vote and commit index as a record."""
    return LogState(state.term, state.vote, state.commit).encode_frame()


class RaftSegments(SegmentedLog):
    """The segments of the Raft log, each with the index of the entry that precedes it."""

    def __init__(
        self,
        disk: Disk,
        cluster_id: int,
        node_id: int,
        segment_bytes: int,
        found: Iterable[tuple[int, int]],
        manifest: Manifest | None = None,
    ) -> None:
        super().__init__(disk, segment_bytes, found)
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._manifest = manifest

    def resume(self, end: int, size: int, begin: int) -> None:
        """Reopen the last segment, and terminate its recovered records so that they are never again mistaken for a torn tail.

        ``end`` is the end of its valid data, ``begin`` the start of its last batch, and ``size`` its file size. Raises
        DiskFullError if nothing fits.
        """
        self._file = self._disk.open(self.name)
        self.end = self._head_end = end
        if size > end:
            self._file.truncate(end)
            # Sync before appending, so that the truncated data cannot reappear after the new data.
            self._file.sync()
        self._file.reserve(self._segment_bytes)
        self.append(LogBatch(begin).encode_frame())
        if begin < end:
            self._confirm()
        self._update_manifest(self._disk.size(self.name))

    def begin(self, prev_index: int, prev_term: int, state: HardState) -> None:
        """Finish the current segment and start one that follows the entry with this index and term.

        Raises DiskFullError, or NoFileError if access is denied; the current segment then remains the last.
        """
        number = self.number + 1
        head = LogSegment(self._cluster_id, self._node_id, number, prev_index, prev_term).encode_frame() + state_record(state)
        self._follow(number, head + LogBatch(0).encode_frame(), prev_index)
        self._update_manifest(self._disk.size(self.name))

    def append_unsynced(self, batch: bytes) -> int | None:
        """Append a terminated batch without syncing.

        Returns the descriptor that must be synced before any other call, or None, with nothing written, if `append` must be used
        instead.
        """
        descriptor = self._opened.descriptor()
        return None if descriptor is None or AMBIGUOUS in batch or self._add(batch) is not None else descriptor

    def append(self, batch: bytes) -> None:
        """Append a terminated batch and sync it. Raises DiskFullError, with nothing written, if it does not fit."""
        full = self._add(batch)
        self._opened.sync()
        if full is not None:
            self._refuse(full, f"{self.name} cannot grow")
        if AMBIGUOUS in batch:
            self._confirm()

    def _confirm(self) -> None:
        """Append an empty batch as proof that the previous one is durable.

        Without it, a flipped bit in a batch with long runs of zeros could be mistaken for an unwritten sector.
        """
        self._add(LogBatch(self.end).encode_frame())
        self._opened.sync()

    def compact(self, index: int) -> int:
        """Remove the segments with no entries after ``index``. Return the index that precedes the remaining log."""
        numbers = list(self._segments)
        keep = 0
        while keep + 1 < len(numbers) and self._segments[numbers[keep + 1]] <= index:
            keep += 1
        self.drop_before(numbers[keep])
        return next(iter(self._segments.values()))

    def close(self) -> None:
        """Trim the preallocated space and close the file."""
        if self._file is not None:
            # Trim only once the manifest has the shorter size.
            if self._update_manifest(self.end):
                self._finish()
            self._file.close()
            self._file = None

    def _update_manifest(self, size: int) -> bool:
        """Record the last segment and its minimum size in the manifest. Return whether that succeeded."""
        return self._manifest is None or self._manifest.keep(log={self.name: size})
