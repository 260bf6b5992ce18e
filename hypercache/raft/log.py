"""The in-memory Raft log, with its committed, applied and durable indexes (Raft paper, figure 2)."""

from bisect import bisect_left, bisect_right
from enum import IntEnum
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from hypercache.errors import ConsistencyError, RaftError
from hypercache.raft.configuration import Configuration, decode_configuration
from hypercache.raft.snapshot import SnapshotMeta

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.wire.messages import LogEntry

ENTRY_OVERHEAD_BYTES: Final = 13
UNKNOWN_TERM: Final = -1

_term_of = attrgetter("term")


class EntryType(IntEnum):
    """The type of a log entry (wire-protocol.md, section 1)."""

    NO_OP = 0
    DATA = 1
    CONFIGURATION = 2


# A plain int: it is compared for each entry.
_CONFIGURATION: Final = int(EntryType.CONFIGURATION)


class RaftLog:
    """The entries since the last compaction. Those passed to the constructor are durable.

    Attributes:
        first_index, last_index: the range in memory. Without entries, the last index is the snapshot's.
        configuration, configuration_index: the latest configuration, committed or not (dissertation, 4.1), and its index.
    """

    __slots__ = (
        "_configurations",
        "_entries",
        "_offset",
        "_offset_term",
        "_pending",
        "_sizes",
        "applied",
        "committed",
        "configuration",
        "configuration_index",
        "durable",
        "first_index",
        "handed",
        "is_write_late",
        "last_index",
        "snapshot",
    )

    def __init__(self, snapshot: SnapshotMeta, entries: Iterable[LogEntry] = ()) -> None:
        self._reset(snapshot)
        self.durable = snapshot.index  # the highest index on this node's disk
        self.is_write_late = False  # set by the driver while the disk delays or refuses a write
        # The last index of each batch that was handed out and is not yet known to be durable; a truncation lowers them.
        self._pending: dict[int, int] = {}
        self.append(entries)
        # `handed`: the highest index handed out for writing.
        self.handed = self.durable = self.last_index

    def _reset(self, snapshot: SnapshotMeta) -> None:
        self.snapshot = snapshot
        self._offset = self.last_index = snapshot.index
        self.first_index = snapshot.index + 1
        self._offset_term = snapshot.term
        self._entries: list[LogEntry] = []
        # Cumulative entry sizes, so that the size of a range takes one subtraction.
        self._sizes: list[int] = [0]
        self._configurations: list[tuple[int, Configuration]] = [(snapshot.index, snapshot.configuration)]
        self._update_configuration()
        # `committed`: the highest index known to be committed.
        # `applied`: the highest index handed to the state machine.
        self.committed = self.applied = self.handed = snapshot.index

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._entries[-1].term if self._entries else self._offset_term

    def _update_configuration(self) -> None:
        self.configuration_index, self.configuration = self._configurations[-1]

    def configuration_at(self, index: int) -> Configuration:
        """Return the configuration in effect at an index that is not yet compacted."""
        return next(configuration for pos, configuration in reversed(self._configurations) if pos <= index)

    def may_campaign(self, node: int) -> bool:
        """Return whether a node is a voter in the last committed configuration or a later one.

        A node that the latest configuration removes may be the only one to have that entry, and is then needed until it is
        committed.
        """
        for pos, configuration in reversed(self._configurations):
            if configuration.votes(node):
                return True
            if pos <= self.committed:
                break
        return False

    def term_of(self, index: int) -> int:
        """Return the term of an entry, or `UNKNOWN_TERM` if it is compacted or past the end."""
        pos = index - self._offset
        if 0 < pos <= len(self._entries):
            return self._entries[pos - 1].term
        return self._offset_term if not pos else UNKNOWN_TERM

    def bytes_between(self, after: int, last: int) -> int:
        """Return the size in bytes of the entries in the range (``after``, ``last``]."""
        return self._sizes[last - self._offset] - self._sizes[max(after - self._offset, 0)]

    def entries(self, first: int, last: int) -> list[LogEntry]:
        """Return the entries from ``first`` to ``last``, both included."""
        return self._entries[first - self._offset - 1 : last - self._offset]

    def last_within(self, first: int, max_bytes: int) -> int:
        """Return the last index such that the entries from ``first`` on fit ``max_bytes``; ``first`` itself always does."""
        pos = first - self._offset
        sizes = self._sizes
        if sizes[-1] - sizes[pos - 1] <= max_bytes:
            return self.last_index
        return max(self._offset + bisect_right(sizes, sizes[pos - 1] + max_bytes, pos) - 1, first)

    def last_index_of_term(self, term: int, below: int) -> int:
        """Return the highest index below ``below`` with the given term, or 0."""
        beyond = min(max(below - self.first_index, 0), len(self._entries))
        index = self._offset + bisect_right(self._entries, term, hi=beyond, key=_term_of)
        return index if self.term_of(index) == term else 0

    def first_index_of_term(self, index: int) -> int:
        """Return the first uncommitted index in memory that has the same term as the entry at ``index``."""
        pos = bisect_left(self._entries, self.term_of(index), key=_term_of)
        return max(self.first_index + pos, self.committed + 1)

    def up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a candidate's log is at least as up-to-date as this (Raft paper, section 5.4.1)."""
        own = self.last_term
        return last_term > own or (last_term == own and last_index >= self.last_index)

    def add(self, entry: LogEntry) -> int:
        """Append one entry of type no-op or data; return its index."""
        self._entries.append(entry)
        self._sizes.append(self._sizes[-1] + len(entry.data) + ENTRY_OVERHEAD_BYTES)
        self.last_index += 1
        return self.last_index

    def append(self, entries: Iterable[LogEntry]) -> None:
        """Append entries of any type. Stops and raises MalformedMessageError at a corrupt configuration entry."""
        for entry in entries:
            configuration = decode_configuration(entry.data) if entry.type == _CONFIGURATION else None
            index = self.add(entry)
            if configuration is not None:
                self._configurations.append((index, configuration))
                self._update_configuration()

    def merge(self, prev_index: int, entries: Sequence[LogEntry]) -> None:
        """Merge entries that follow a matching entry: keep the equal ones, and replace all from the first conflict (figure 2).

        Raises:
            ConsistencyError: a committed entry would be replaced.
            MalformedMessageError: a configuration entry is corrupt.
        """
        if prev_index == self.last_index:
            self.append(entries)
            return
        index = prev_index + 1
        skipped = 0
        for entry in entries:
            # Compacted entries are committed, so they match.
            if index > self._offset and self.term_of(index) != entry.term:
                break
            index += 1
            skipped += 1
        if skipped < len(entries):
            if index <= self.last_index:
                self.truncate(index)
            self.append(entries[skipped:] if skipped else entries)

    def truncate(self, index: int) -> None:
        """Drop the entries from ``index`` on. Raises ConsistencyError if one of them is committed."""
        if index <= self.committed:
            raise ConsistencyError(f"entry {index} is committed (up to {self.committed}) and conflicts with the leader's")
        del self._entries[index - self._offset - 1 :]
        del self._sizes[index - self._offset :]
        while self._configurations[-1][0] >= index:
            self._configurations.pop()
        self._update_configuration()
        self.last_index = index - 1
        self.durable = min(self.durable, index - 1)
        self.handed = min(self.handed, index - 1)
        for number, last in self._pending.items():
            self._pending[number] = min(last, index - 1)

    def commit_to(self, index: int) -> None:
        """Raise the commit index."""
        if index > self.committed:
            assert index <= self.last_index, "what is not in the log cannot be committed"
            self.committed = index

    def hand_out(self, number: int) -> tuple[int, tuple[LogEntry, ...]]:
        """Return the first index and the entries to write next. Call `made_durable` with ``number`` once they are synced."""
        first = self.handed + 1
        entries = tuple(self._entries[first - self._offset - 1 :])
        self.handed = self._pending[number] = self.last_index
        return first, entries

    def made_durable(self, number: int) -> None:
        """Record that batch ``number`` is on disk."""
        self.durable = max(self.durable, self._pending.pop(number))

    @property
    def can_apply(self) -> bool:
        """Whether `take_committed` would return entries."""
        return self.applied < self.committed and (self.applied < self.durable or self._applies_unsynced)

    @property
    def _applies_unsynced(self) -> bool:
        """A committed entry is durable on a majority, so it need not wait for this disk. It must wait for a snapshot before it."""
        return self.is_write_late and self.durable >= self.snapshot.index

    def take_committed(self) -> tuple[int, tuple[LogEntry, ...]]:
        """Return the first index and the entries to apply next: committed and, unless the disk is late, locally durable."""
        first = self.applied + 1
        last = self.committed if self._applies_unsynced else min(self.committed, self.durable)
        if last < first:
            return first, ()
        self.applied = last
        return first, tuple(self._entries[first - self._offset - 1 : last - self._offset])

    def check_applied(self, index: int) -> None:
        """Raise RaftError unless the entry has been applied."""
        if index > self.applied:
            raise RaftError(f"entry {index} is not applied yet (up to {self.applied}), and cannot be compacted")

    def compact(self, index: int, keep: int = 0) -> None:
        """Record a snapshot at ``index``, and drop all but the last ``keep`` entries it covers. Raises RaftError if unapplied."""
        self.check_applied(index)
        if index <= self.snapshot.index:
            return
        configuration = self.configuration_at(index)
        self.snapshot = SnapshotMeta(index, self.term_of(index), configuration)
        self._configurations = [(index, configuration), *(item for item in self._configurations if item[0] > index)]
        self._update_configuration()
        cut = index - keep - self._offset
        if cut > 0:
            self._offset_term = self.term_of(index - keep)
            self._offset = index - keep
            self.first_index = self._offset + 1
            del self._entries[:cut]
            del self._sizes[:cut]

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Replace the whole log by a snapshot, which is not durable yet (figure 13)."""
        self._reset(snapshot)
        for number in self._pending:
            self._pending[number] = 0
        self.durable = 0
