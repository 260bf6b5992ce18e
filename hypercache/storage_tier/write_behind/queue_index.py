"""In-memory index of the write-behind queue, by key and by sequence number."""

from bisect import bisect_left, bisect_right
from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Final

from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange
from hypercache.storage_tier.write_behind.rejected import NO_STAMP, RejectedChanges

if TYPE_CHECKING:
    from collections.abc import Iterable

    Name = tuple[str, bytes, bool]

_COMMITS_COUNT: Final = 64


class QueueIndex:
    """Assigns sequence numbers to changes, and tracks which entries are obsolete."""

    def __init__(self, aside: RejectedChanges) -> None:
        self.number = 0  # the last number assigned
        self.pending: dict[Name, int] = {}  # by store and key, the number of the unacknowledged change
        # The pending changes that are being sent, in order. Excludes rejected changes, held-back records and deltas.
        self.names: OrderedDict[int, Name] = OrderedDict()
        self.dropped: list[int] = []  # numbers to delete from disk in the next commit
        # The stamps, by number, of the pending changes that the senders pass over until this node is in sync.
        self.parked: dict[int, int] = {}
        self.discarded: set[int] = set()  # numbers that must not be sent, and are still on disk
        self._rejected = aside
        # By key, the numbers of the earlier entries that its latest delta builds on.
        self._bases: dict[Name, list[int]] = {}
        # Last number and earliest stamp of each unacknowledged commit, oldest first. At the size limit, entries are merged.
        self._commits: deque[tuple[int, int]] = deque()
        # The numbers up to which the queue has only whole transactions, ascending.
        self._unit_ends: list[int] = []

    def add(self, changes: Iterable[QueuedChange]) -> list[QueuedChange]:
        """Number the changes of one commit and return them."""
        added: list[QueuedChange] = []
        earliest = NO_STAMP
        for each in changes:
            added.append(QueuedChange(self.number + 1, each.record, each.kind, each.follows))
            self.register(added[-1])
            if each.kind is not Kind.DELTA:
                earliest = min(earliest, each.record.stamp)
        if added:
            self._record_commit(earliest)
        return added

    def register(self, queued: QueuedChange) -> None:
        """Index a change that is on disk or about to be. It replaces or extends the key's previous change."""
        name, self.number = queued.name, queued.number
        earlier = self.pending.pop(name, None)
        if earlier is not None:
            self._keep(earlier)
            if queued.kind is Kind.DELTA:
                self._bases.setdefault(name, []).append(earlier)
            else:
                replaced = (*self._bases.pop(name, ()), earlier)
                self.dropped += replaced
                # The transactions that wrote the replaced entries are now complete only with this one.
                del self._unit_ends[bisect_left(self._unit_ends, replaced[0]) :]
        self.pending[name] = queued.number
        if queued.kind <= Kind.FLOOR:
            self.names[queued.number] = name

    def restore(self, changes: Iterable[QueuedChange]) -> None:
        """Index the changes found on disk at startup."""
        for each in changes:
            self.register(each)
            self._record_commit(each.record.stamp)

    def end_unit(self) -> None:
        """Record that the changes so far have only whole transactions."""
        if self.number and self._unit_ends[-1:] != [self.number]:
            self._unit_ends.append(self.number)

    def unit_ends(self, after: int, count: int, written: int) -> list[int]:
        """Return the numbers up to ``written`` at which the next unit may end: within ``count`` changes, or else the nearest."""
        ends = self._unit_ends
        first = bisect_right(ends, after)
        return ends[first : min(max(first + 1, bisect_right(ends, after + count)), bisect_right(ends, written))]

    def keep(self, name: Name) -> None:
        """Keep a key's entry even after it is acknowledged, because deltas are about to build on it."""
        self._keep(self.pending.get(name, 0))

    def numbers_of(self, name: Name) -> list[int]:
        """Return the numbers of all entries of a key."""
        return [*self._bases.get(name, ()), self.pending[name]]

    def refused(self, queued: QueuedChange) -> None:
        """Move a change to the rejected set, unless a later change has replaced it."""
        if self.names.pop(queued.number, None) is not None:
            # A value may be rejected forever. Unless it can expire, no tombstone has to wait for it.
            record = queued.record
            self._rejected.add(queued.number, record.stamp if record.value is None or record.deadline else NO_STAMP)

    def park(self, queued: QueuedChange) -> None:
        """Move a change to `parked`, unless a later change has replaced it."""
        if self.names.pop(queued.number, None) is not None:
            self.parked[queued.number] = queued.record.stamp

    def discard(self, name: Name) -> None:
        """Remove all entries of a key."""
        numbers = [*self._bases.pop(name, ()), self.pending.pop(name)]
        self._keep(numbers[-1])
        self.dropped += numbers
        self.discarded.update(numbers)

    def acknowledged(self, acked: int) -> list[Name]:
        """Release the changes up to number ``acked``, which all storage nodes have, and return their names."""
        numbers = []
        for number in self.names:
            if number > acked:
                break
            numbers.append(number)
        self.dropped += numbers
        del self._unit_ends[: bisect_right(self._unit_ends, acked)]
        names = [self.names.pop(number) for number in numbers]
        for name in names:
            del self.pending[name]
        while self._commits and self._commits[0][0] <= acked:
            self._commits.popleft()
        return names

    def oldest_stamp(self) -> int:
        """Return a lower limit for the stamps of queued changes, except held-back ones and rejected values without a deadline."""
        return min([self._rejected.oldest_stamp(), *self.parked.values(), *(stamp for _, stamp in self._commits)])

    def _keep(self, number: int) -> None:
        self.names.pop(number, None)
        self._rejected.drop(number)
        self.parked.pop(number, None)

    def _record_commit(self, earliest: int) -> None:
        """Record the earliest stamp of the commit that ends at the current number."""
        if len(self._commits) >= _COMMITS_COUNT:
            earliest = min(earliest, self._commits.pop()[1])
        self._commits.append((self.number, earliest))
