"""Raft log recovery. Anything but a torn tail is reported as corruption (docs/internals/durability.md).

The latest snapshot must be complete, and the segments must reach back to it. Each segment must continue the previous one, unless
it was started when a snapshot replaced the log. A log that lacks the snapshot's last entry is dropped, and the term is raised to
the snapshot's.
"""

from typing import TYPE_CHECKING

import msgspec

from hypercache.errors import ConfigurationError
from hypercache.persistence.raft.records import BATCH_END_BYTES, BadRecord, Record, damaged, read_records
from hypercache.persistence.raft.terms import Terms
from hypercache.persistence.segments import segment_name, segment_numbers
from hypercache.persistence.torn_tail import is_torn
from hypercache.raft import HardState, SnapshotMeta
from hypercache.wire.messages import AppendEntries, LogBatch, LogEntry, LogSegment, LogState

if TYPE_CHECKING:
    from hypercache.persistence.disk import Disk


class LogContents(msgspec.Struct):
    """The result of reading a log."""

    segments: list[tuple[int, int]]  # number and previous index of each live segment, ascending
    leftovers: list[int]  # numbers of obsolete segments
    state: HardState  # term, vote and commit index
    terms: Terms
    entries: list[LogEntry]  # the entries after the snapshot
    end: int = 0  # offset at which the valid records of the last segment end
    size: int = 0  # size of the last segment in bytes
    begin: int = 0  # offset of the unterminated batch; equals ``end`` if there is none


def read_log(disk: Disk, cluster_id: int, node_id: int, snapshot: SnapshotMeta | None) -> LogContents:
    """Read a log without changing it.

    ``snapshot`` is the newest snapshot, if any. Raises LogDamagedError if the log is corrupt or incomplete, ConfigurationError if
    it belongs to another node, and OSError if it cannot be read.
    """
    return _Reader(disk, cluster_id, node_id, snapshot).read()


class _Reader:
    def __init__(self, disk: Disk, cluster_id: int, node_id: int, snapshot: SnapshotMeta | None) -> None:
        self._disk = disk
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._snapshot = snapshot
        self._covered = snapshot.index if snapshot else 0
        self._found = LogContents([], [], HardState(), Terms(0, 0), [])

    def read(self) -> LogContents:
        disk, found = self._disk, self._found
        numbers = segment_numbers(disk.names())
        if numbers and not self._has_header(numbers[-1]):
            found.leftovers.append(numbers.pop())
        if not numbers:
            if self._snapshot is not None or found.leftovers not in ([], [1]):
                reason = "the log is missing, and with it the node's vote and acknowledged entries"
                raise damaged(disk, segment_name(1), 0, reason)
            return found
        heads = [(number, self._head(number)) for number in _consecutive_tail(numbers)]
        start = max((index for index, (_, head) in enumerate(heads) if head.prev_index <= self._covered), default=-1)
        if start < 0:
            number, head = heads[0]
            reason = f"the segment before it is missing: it begins after entry {head.prev_index}"
            reason += f", and the snapshot ends with entry {self._covered}" if self._snapshot else ", and there is no snapshot"
            raise damaged(disk, segment_name(number), 0, reason)
        retained = heads[start:]
        found.leftovers = [*(number for number in numbers if number < retained[0][0]), *found.leftovers]
        found.segments = [(number, head.prev_index) for number, head in retained]
        found.terms = Terms(retained[0][1].prev_index, retained[0][1].prev_term)
        for number, head in retained:
            self._read_segment(number, head, last=number == numbers[-1])
        return found

    def _has_header(self, number: int) -> bool:
        """Return whether the last segment's header was written. If not, the previous segment is the real last one."""
        records = read_records(self._disk, segment_name(number))
        read = 0
        try:
            for _ in records:
                read += 1
                if read == 2:
                    return True
            error = BadRecord(0, "")
        except BadRecord as found:
            error = found.detached()
        self._require_torn(number, 0, error)
        return False

    def _require_torn(self, number: int, begin: int, error: BadRecord) -> None:
        name = segment_name(number)
        tail = self._disk.read(name, begin, self._disk.size(name))
        if error.checksum_ok or not is_torn(tail, begin, error.offset - begin):
            raise damaged(self._disk, name, error.offset, error.reason)

    def _head(self, number: int) -> LogSegment:
        """Return a segment's first record."""
        name = segment_name(number)
        try:
            _, record = next(read_records(self._disk, name), (0, None))
        except BadRecord as error:
            raise damaged(self._disk, name, error.offset, error.reason) from None
        if not isinstance(record, LogSegment) or record.number != number:
            raise damaged(self._disk, name, 0, f"it does not begin as segment {number}")
        if (record.cluster_id, record.node_id) != (self._cluster_id, self._node_id):
            raise ConfigurationError(
                f"{self._disk.path}/{name} is the log of node {record.node_id} in cluster {record.cluster_id}, and this is node "
                f"{self._node_id} in cluster {self._cluster_id}; give each node a --data-dir of its own"
            )
        return record

    def _read_segment(self, number: int, head: LogSegment, *, last: bool) -> None:
        name = segment_name(number)
        found, terms = self._found, self._found.terms
        if (head.prev_index, head.prev_term) != (terms.last, terms.last_term):
            # A snapshot replaced everything before this segment.
            if head.prev_index > self._covered:
                raise damaged(self._disk, name, 0, f"it follows entry {head.prev_index}, the segment before ends with {terms.last}")
            found.terms = Terms(head.prev_index, head.prev_term)
            found.entries.clear()
        offset = begin = 0
        bad: BadRecord | None = None
        try:
            for offset, record in read_records(self._disk, name):
                if isinstance(record, LogBatch):
                    _require_begin(offset, record, begin)
                    begin = offset + BATCH_END_BYTES
                elif offset:
                    self._take(offset, record)
        except BadRecord as error:
            bad = error.detached()
        size = self._disk.size(name)
        end = bad.offset if bad else size
        if bad is not None:
            if not last:
                raise damaged(self._disk, name, end, bad.reason)
            self._require_torn(number, begin, bad)
        elif begin != size and not last:
            raise damaged(self._disk, name, size, "the end of the segment is missing")
        found.end, found.size, found.begin = end, size, begin

    def _take(self, offset: int, record: Record) -> None:
        found = self._found
        if isinstance(record, LogState):
            if record.term < found.state.term:
                raise BadRecord(offset, f"the term falls from {found.state.term} to {record.term}", checksum_ok=True)
            found.state = HardState(record.term, record.vote, max(record.commit, found.state.commit))
        elif isinstance(record, AppendEntries):
            self._apply_entries(offset, record)
        else:
            raise BadRecord(offset, "a segment header inside a segment", checksum_ok=True)

    def _apply_entries(self, offset: int, record: AppendEntries) -> None:
        found, terms = self._found, self._found.terms
        prev, entries = record.prev_log_index, record.entries
        if prev < terms.first:
            # This overwrites entries of earlier segments, which the snapshot covers.
            terms = found.terms = Terms(prev, record.prev_log_term)
            found.entries.clear()
        if not entries or prev > terms.last or terms.at(prev) != record.prev_log_term:
            reason = f"entries after {prev} of term {record.prev_log_term}, where the log ends with {terms.last}"
            raise BadRecord(offset, reason, checksum_ok=True)
        terms.replace(prev + 1, entries)
        covered = self._covered
        if prev >= covered:
            retained = found.entries
            if prev - covered < len(retained):
                del retained[prev - covered :]
            retained += entries
        else:
            found.entries = list(entries[covered - prev :])
        if record.leader_commit > found.state.commit:
            found.state = HardState(found.state.term, found.state.vote, record.leader_commit)


def _require_begin(offset: int, record: LogBatch, begin: int) -> None:
    if record.begin != begin:
        raise BadRecord(offset, f"a batch that began at {begin} ends as one from {record.begin}", checksum_ok=True)


def _consecutive_tail(numbers: list[int]) -> list[int]:
    """Return the trailing consecutive numbers. Segments before a gap were being removed."""
    start = len(numbers) - 1
    while start and numbers[start - 1] == numbers[start] - 1:
        start -= 1
    return numbers[start:]
