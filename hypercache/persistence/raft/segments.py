"""The segments of the Raft log: each batch is durable before the next one is appended (docs/internals/durability.md)."""

from __future__ import annotations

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
    """Return the record of term, vote and commit index."""
    return LogState(state.term, state.vote, state.commit).encode_frame()


class RaftSegments(SegmentedLog):
    """The segments of the Raft log. Of each it knows the index of the entry that its first one follows."""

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
        """Append to the last one again; what was found in it is then followed by a batch, and never again taken for torn.

        It is sound up to ``end``, which ends the batch from ``begin`` on, and ``size`` long. Raises DiskFullError if nothing fits.
        """
        self._file = self._disk.open(self.name)
        self.end = self._head_end = end
        if size > end:
            self._file.truncate(end)
            # Before anything is appended: what was cut off must not come back behind it.
            self._file.sync()
        self._file.reserve(self._segment_bytes)
        self.append(LogBatch(begin).encode_frame())
        if begin < end:
            self._confirm()
        self._name_last(self._disk.size(self.name))

    def begin(self, prev_index: int, prev_term: int, state: HardState) -> None:
        """Begin another one, whose first entry follows the one of that index and term; the one before is whole then.

        Raises DiskFullError: it does not fit, or is denied (NoFileError); the one before remains the last.
        """
        number = self.number + 1
        head = LogSegment(self._cluster_id, self._node_id, number, prev_index, prev_term).encode_frame() + state_record(state)
        self._follow(number, head + LogBatch(0).encode_frame(), prev_index)
        self._name_last(self._disk.size(self.name))

    def append_unsynced(self, batch: bytes) -> int | None:
        """Append a batch, its end included, and make nothing durable.

        Returns the descriptor of the file that is to be synced before anything else is done; None where only `append` will do, and
        nothing was done.
        """
        descriptor = self._opened.descriptor()
        return None if descriptor is None or AMBIGUOUS in batch or self._add(batch) is not None else descriptor

    def append(self, batch: bytes) -> None:
        """Append a batch, its end included, and make it durable. Raises DiskFullError: it does not fit; nothing of it is there."""
        full = self._add(batch)
        self._opened.sync()
        if full is not None:
            self._refuse(full, f"{self.name} cannot grow")
        if AMBIGUOUS in batch:
            self._confirm()

    def _confirm(self) -> None:
        """Append an empty batch, which shows that the one before is durable.

        Without it that is durable all the same: only, a flipped bit in it could now be taken for a hole.
        """
        self._add(LogBatch(self.end).encode_frame())
        self._opened.sync()

    def compact(self, index: int) -> int:
        """Remove the segments that hold nothing behind an index; return the index that the first one left follows."""
        numbers = list(self._segments)
        keep = 0
        while keep + 1 < len(numbers) and self._segments[numbers[keep + 1]] <= index:
            keep += 1
        self.drop_before(numbers[keep])
        return next(iter(self._segments.values()))

    def close(self) -> None:
        """Cut off what was reserved, and let go."""
        if self._file is not None:
            # It is cut only where nobody would miss what is cut off.
            if self._name_last(self.end):
                self._finish()
            self._file.close()
            self._file = None

    def _name_last(self, size: int) -> bool:
        """Have it written down which one is the last, and how long it is at least; return whether it is."""
        return self._manifest is None or self._manifest.keep(log={self.name: size})
