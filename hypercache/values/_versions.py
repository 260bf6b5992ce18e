"""How a snapshot and the writers share a large value. Writers do not wait, and the value is not copied whole.

A snapshot reads a large value in batches, between which commands run. A writer calls `keep_versions`, or takes a `shallow_copy`:

    value                    the writer gets                  the snapshot keeps
    hash, set, sorted set    the value itself                 a `Version`: the old state of each element that changes
    stream                   the value itself                 a `Version`: the nodes, and the pending entries that change
    list, blob               a copy that shares the blocks    the value itself
    any small value          a copy                           the value itself

A hash, set, sorted set or stream has its versions in the attribute ``versions``, by a weak reference to their snapshot. Its methods
notify each of them before they change an element. The compiled commands do not, so they leave writes to Python while a table
has a snapshot. A Raft snapshot is read on another thread, so one lock guards all versions.
"""

import threading
import weakref
from collections import deque
from itertools import chain, islice, repeat
from typing import TYPE_CHECKING, Any, Final

from sortedcontainers import SortedList

from hypercache.limits import KIB
from hypercache.values._frozen_streams import frozen_stream
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.registry import measured, type_of
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Stream
from hypercache.values.tags import Tagged, without_tags

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

PIECE_BYTES: Final = 256 * KIB
"""A value that takes more memory is *large*. A batch has about this much of it."""

BATCH_MAX_COUNT: Final = 2048
_IN_PLACE_MIN_PIECES_COUNT: Final = 2
"""A read can double the size of a hash (`Hash.fields`). One that a snapshot has found to be small must still be copied."""

_lock: Final = threading.Lock()


def batch_count(count: int, size: int) -> int:
    """Return the number of elements per batch, for ``count`` elements that take ``size`` bytes."""
    return max(1, min(BATCH_MAX_COUNT, count * PIECE_BYTES // max(1, size)))


class Version:
    """The state of a value that does not change. Its elements can be read once."""

    def __init__(self, value: Any) -> None:
        self.kind: Final = type_of(value)
        self.size: Final = measured(value)
        self.count: Final = len(value) if hasattr(value, "__len__") else 0
        self.soonest: Final = value.soonest if self.kind.values is ExpiringHash else 0  # the earliest deadline of a field
        self._step = batch_count(self.count, self.size)
        self._position = 0  # the number of elements that were read

    @property
    def is_read(self) -> bool:
        """Whether all elements have been read."""
        return self._position == self.count

    def read(self, value: Any) -> list[Any]:
        """Return the next elements of a collection as one flat list, which may be empty."""
        begin, self._position = self._position, min(self.count, self._position + self._step)
        return self._rows(value, begin, self._position)

    def release(self) -> Iterator[bytes]:
        """Free in steps what only this version has, after it was read. Yield an empty piece after each step."""
        return iter(())

    def _rows(self, value: Any, begin: int, end: int) -> list[Any]:
        if self.kind.values is List:
            return list(value.cut(begin, end))
        if self.kind.values is Set:
            return list(value[begin:end])
        return [item for score, member in value.order[begin:end] for item in (member, score)]


class IndexVersion(Version):
    """A version of a compiled hash or set, whose elements are in an array. They have the form of those of a `FieldVersion`."""

    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self._saved: dict[int, dict[int, list[Any]]] = {}  # old elements, by their batch and then by their index

    def save(self, value: Any, index: int) -> None:
        """Keep the element at an index, which is about to be changed, moved or removed."""
        with _lock:
            if self._position <= index < self.count:
                saved = self._saved.setdefault(index // self._step, {})
                if index not in saved:
                    saved[index] = self._current_rows(value, index, index + 1)

    def _current_rows(self, value: Any, begin: int, end: int) -> list[Any]:
        rows: list[Any] = value.rows(begin, end, with_deadlines=True) if self.soonest else value.rows(begin, end)
        return rows

    def _rows(self, value: Any, begin: int, end: int) -> list[Any]:
        rows = self._current_rows(value, begin, end)
        # If the array has shrunk, the missing elements are appended in order.
        for index, row in sorted(self._saved.pop(begin // self._step, {}).items()):
            start = (index - begin) * len(row)
            rows[start : start + len(row)] = row
        return rows


class ScoreVersion(Version):
    """A version of a compiled sorted set. It is read in order, which makes decoding it 3 times faster."""

    def __init__(self, value: Any) -> None:
        super().__init__(value)
        self._last: tuple[float, bytes] | None = None  # the elements up to this one were read
        self._old: SortedList[tuple[float, bytes]] = SortedList()  # the unread elements that have changed or were removed
        self._changed: set[bytes] = set()  # the members whose current element is not part of the version

    def save_member(self, value: Any, member: bytes, removes: bool) -> None:
        """Keep a member that is about to be set or removed."""
        with _lock:
            if self.is_read:
                return
            score = None if member in self._changed else value.get(member)
            if score is not None and (self._last is None or (score, member) > self._last):
                self._old.add((score, member))
            if removes:
                self._changed.discard(member)
            else:
                self._changed.add(member)

    def read(self, value: Any) -> list[Any]:
        """See `Version.read`."""
        begin = 0 if self._last is None else value.rank_after(*self._last)
        rows: list[Any] = value.rows(begin, begin + self._step)
        members = rows[::2]
        if rows and self._changed.isdisjoint(members) and not (self._old and self._old[0] < (rows[-1], rows[-2])):
            self._last = rows[-1], rows[-2]
        else:
            # The third item says to skip the element, so an old one sorts before a current one that equals it.
            current = zip(rows[1::2], members, map(self._changed.__contains__, members), strict=True)
            merged = sorted([*current, *((*each, False) for each in self._old[: self._step])])[: self._step]
            self._last = merged[-1][:2]
            del self._old[: self._old.bisect_right(self._last)]
            rows = [item for score, member, is_skipped in merged if not is_skipped for item in (member, score)]
        self._position += len(rows) // 2
        return rows


class FieldVersion(Version):
    """A version of a `Hash`. An element is a field and its value, and for an `ExpiringHash` also its deadline or 0."""

    def __init__(self, value: Hash) -> None:
        super().__init__(value)
        self._deadlines = value.deadlines if isinstance(value, ExpiringHash) else {}
        self._fields: Iterator[bytes] | None = None  # the hash's own iterator, once the first batch is read
        # The unread fields, once one has been added or removed: that invalidates the iterators of a dict.
        self._batches: deque[tuple[bytes, ...]] | None = None
        self._old_texts: dict[bytes, bytes] = {}
        self._old_deadlines: dict[bytes, int] = {}
        self._added: set[bytes] = set()

    def save(self, value: Hash, field: bytes, *, removes: bool) -> None:
        """Keep a field that is about to be set or removed, or whose deadline is about to change."""
        with _lock:
            if self.is_read:
                return
            if self._batches is None and (removes or field not in value):
                self._batches = deque(iter(lambda: self._next_fields(value), ()))
                self._fields = None
            if field in self._old_texts:
                return
            if field not in value:
                self._added.add(field)
            elif field not in self._added:
                self._old_texts[field], self._old_deadlines[field] = value[field], self._deadlines.get(field, 0)
            elif removes:
                self._added.remove(field)

    def _next_fields(self, value: Hash) -> tuple[bytes, ...]:
        if self._fields is None:
            self._fields = iter(value)
        return tuple(islice(self._fields, self._step))

    def _rows(self, value: Any, begin: int, end: int) -> list[Any]:
        fields = self._next_fields(value) if self._batches is None else self._batches.popleft()
        columns: list[Iterable[Any]] = [fields, map(self._old_texts.pop, fields, map(value.get, fields), strict=False)]
        if self.soonest:
            columns.append(map(self._old_deadlines.pop, fields, map(self._deadlines.get, fields, repeat(0)), strict=False))
        if end == self.count:
            self._fields = None
        return list(chain.from_iterable(zip(*columns, strict=True)))


class StreamVersion(Version):
    """A version of a stream. It is read as the stream ``frozen``."""

    def __init__(self, value: Stream) -> None:
        super().__init__(value)
        self.frozen: Final = frozen_stream(value)
        self.node_ids = set(map(id, value.nodes))  # the nodes that a writer must copy

    def release(self) -> Iterator[bytes]:
        """See `Version.release`. The writers may have removed all nodes from the stream."""
        self.node_ids, self.frozen.groups, nodes = set(), {}, self.frozen.nodes
        step = batch_count(len(nodes), self.size)
        while nodes:
            del nodes[-step:]
            yield b""


class LargeValue:
    """A large value as it was when a snapshot was taken.

    Attributes:
        stored: the stored object, without tags. Without this reference, the table would begin to free its parts.
        value: the same, for reading. A hash, set or sorted set may have changed since: read those with `batches`.
            For a stream it is a read-only copy.
        tags: the tag list.
        version: its type, size and number of elements.
    """

    def __init__(self, stored: Any, version: Version) -> None:
        self.stored: Final = without_tags(stored)
        self.value: Final[Any] = version.frozen if isinstance(version, StreamVersion) else self.stored
        self.tags: Final[bytes] = stored.tags if type(stored) is Tagged else b""
        self.version: Final = version

    def batches(self) -> Iterator[list[Any]]:
        """Yield the elements of a list, set, sorted set or hash, as flat lists."""
        while not self.version.is_read:
            with _lock:
                rows = self.version.read(self.value)
            yield rows


def large_value(stored: Any, snapshot: object) -> LargeValue | None:
    """Return the value of a snapshot's row if it is large, or has been. Otherwise the caller must encode it at once."""
    value = without_tags(stored)
    if not hasattr(value, "versions"):
        return LargeValue(stored, Version(value)) if measured(value) > PIECE_BYTES else None
    with _lock:
        return LargeValue(stored, _version(value, snapshot)) if value.versions or value.size > PIECE_BYTES else None


def frozen_value(stored: Any) -> LargeValue:
    """Return a value as a snapshot of its own. The caller must tell the writers (`hypercache.store._open_snapshots`)."""
    value = without_tags(stored)
    large = LargeValue(stored, _new_version(value))
    if hasattr(value, "versions"):
        with _lock:
            _add_version(value, large, large.version)
    return large


def keep_versions(value: Any, snapshots: Iterable[object]) -> bool:
    """Let a value change in place while snapshots need its current state. Return False if the writer needs a `shallow_copy`."""
    if not hasattr(value, "versions") or value.size <= _IN_PLACE_MIN_PIECES_COUNT * PIECE_BYTES:
        return False
    with _lock:
        for snapshot in snapshots:
            _version(value, snapshot)
    return True


def shallow_copy(value: Any) -> Any:
    """Return a copy for a writer. The original must not change while both are in use."""
    return value.fork() if type(value) is Stream else type_of(value).copy(value)


def _version(value: Any, snapshot: object) -> Version:
    """Return a snapshot's version of a value. If there is none, the value has not changed since the snapshot was taken."""
    version: Version | None = (value.versions or {}).get(weakref.ref(snapshot))
    return version or _add_version(value, snapshot, _new_version(value))


def _add_version(value: Any, snapshot: object, version: Version) -> Version:
    if value.versions is None:
        value.versions = {}
    value.versions[weakref.ref(snapshot, value.versions.pop)] = version
    return version


def _new_version(value: Any) -> Version:
    if isinstance(value, Hash):
        return FieldVersion(value)
    if type(value) is Stream:
        return StreamVersion(value)
    if not hasattr(value, "versions"):
        return Version(value)
    return ScoreVersion(value) if type_of(value).values is SortedSet else IndexVersion(value)
