"""Independent model of a node's log, built only from what the node gives to its storage."""

from typing import TYPE_CHECKING, Final

from hypercache.raft import HardState, Ready, SnapshotMeta

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.wire.messages import LogEntry

COVERED: Final = -1
"""The term of an entry that a snapshot covers."""
MISSING: Final = -2
"""The term of an entry past the end of the log."""


class ShadowLog:
    """Hard state, and the terms of the entries after a snapshot."""

    __slots__ = ("base", "base_term", "state", "terms")

    def __init__(self, state: HardState | None, snapshot: SnapshotMeta, entries: Iterable[LogEntry]) -> None:
        self.state = state or HardState()  # term, vote and commit index
        # `base`, `base_term`: the snapshot's last entry.
        self.base = snapshot.index
        self.base_term = snapshot.term
        self.terms = [entry.term for entry in entries]  # of the entries after it

    def copy(self) -> ShadowLog:
        """Return an independent copy."""
        copied = ShadowLog(self.state, SnapshotMeta(self.base, self.base_term), ())
        copied.terms = self.terms.copy()
        return copied

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.base + len(self.terms)

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self.terms[-1] if self.terms else self.base_term

    def term_of(self, index: int) -> int:
        """Return an entry's term, `COVERED` or `MISSING`."""
        pos = index - self.base
        if pos > 0:
            return self.terms[pos - 1] if pos <= len(self.terms) else MISSING
        return COVERED if pos else self.base_term

    def holds(self, index: int, term: int) -> bool:
        """Return whether an entry is in the log or covered by the snapshot."""
        return self.term_of(index) in (term, COVERED)

    def take(self, ready: Ready) -> None:
        """Apply the writes of a Ready."""
        if ready.hard_state is not None:
            self.state = ready.hard_state
        if ready.snapshot is not None:
            self.base, self.base_term, self.terms = ready.snapshot.index, ready.snapshot.term, []
        if ready.entries:
            del self.terms[ready.first_index - self.base - 1 :]
            self.terms += [entry.term for entry in ready.entries]

    def first_conflict(self, other: ShadowLog) -> int:
        """Return the first index after both snapshots at which the logs differ or the shorter one has ended."""
        index = max(self.base, other.base) + 1
        last = min(self.last, other.last)
        while index <= last and self.terms[index - self.base - 1] == other.terms[index - other.base - 1]:
            index += 1
        return index
