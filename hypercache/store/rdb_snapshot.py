"""A store's keys at one instant, as a stream of RDB file entries for a backup."""

import weakref
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from hypercache.core._compiled import Snapshot, rdb_snapshot_entries
from hypercache.core.dumps import encode_large, encode_value
from hypercache.slots import slot_of
from hypercache.values._versions import LargeValue, large_value
from hypercache.values.rdb import file_entry
from hypercache.values.tags import Tagged, without_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.store.store import Store
    from hypercache.store.table import Row
    from hypercache.values._pieces import Piece

    EncodeRow = Callable[[Row], bytes | Iterator[Piece]]

_STEP_RECORDS_COUNT: Final = 256
_ROW_BYTES: Final = 256  # a row's objects, without a large value
_PREPARE_STEPS_COUNT: Final = 8
_READ_STEPS_MAX_COUNT: Final = 1024
_READ_SLICE_SECONDS: Final = 0.005
"""Each read costs its client a round trip, so this is longer than the slices of a snapshot to disk."""


def large_entry(key: bytes, deadline: int, pieces: Iterator[Piece], tag_list: bytes = b"") -> Iterator[Piece]:
    """Like `file_entry`, for the result of `encode_large`."""
    yield file_entry(key, deadline, [bytes(next(pieces))], tag_list)
    yield from pieces


def backup_entry(row: Row) -> bytes | Iterator[Piece]:
    """Encode a record with its tags, and a value of any type."""
    key, value, deadline, _ = row
    if type(value) is LargeValue:
        return large_entry(key, deadline, encode_large(value), value.tags)
    return file_entry(key, deadline, encode_value(without_tags(value)), value.tags if type(value) is Tagged else b"")


class RdbSnapshot:
    """Encodes the keys of a table snapshot that are live at ``now_ms``, in the slots that ``owned`` marks with 1.

    ``encode`` returns the entry of a row, or its pieces if the row has a `LargeValue`. The compiled core encodes small strings and
    collections without tags itself.
    """

    def __init__(self, frozen: Any, owned: bytes, now_ms: int, encode: EncodeRow = backup_entry) -> None:
        self._encode = encode
        self._frozen = frozen  # None after the last entry. Until then it protects the values in `_rows` from writers
        self._owned = owned
        self._now_ms = now_ms
        self._rows: deque[Row] = deque()  # scanned, but not encoded
        self._encoded: deque[bytes] = deque()
        self._encoded_bytes = 0
        self._pieces: Iterator[Piece] | None = None  # the rest of a large entry, which precedes `_encoded`
        self._rest = memoryview(b"")  # the bytes that did not fit into the last read
        self._count = 0  # keys encoded since the last read

    @property
    def is_finished(self) -> bool:
        """Whether all entries have been read."""
        return self._frozen is None

    @property
    def held_bytes(self) -> int:
        """The memory that only this snapshot needs: old versions of changed keys, and entries that were scanned ahead."""
        saved: int = 0 if self._frozen is None else self._frozen.saved_bytes
        return saved + self._encoded_bytes + _ROW_BYTES * len(self._rows)

    def read(self, size: int, timer: Callable[[], float] = float) -> tuple[int, bytes]:
        """Return a number of keys, and up to ``size`` further bytes. They may end within an entry, and may be none.

        It encodes nothing more after `_READ_SLICE_SECONDS` by ``timer``.
        """
        end = timer() + _READ_SLICE_SECONDS
        pieces = []
        for step in range(_READ_STEPS_MAX_COUNT):
            if not size or self.is_finished:
                break
            if self._rest:
                pieces.append(self._rest[:size])
                self._rest = self._rest[size:]
                size -= len(pieces[-1])
            elif step and timer() >= end:
                break
            else:
                self._rest = memoryview(self._next_piece())
        count, self._count = self._count, 0
        return count, b"".join(pieces)

    def _next_piece(self) -> Piece:
        """Do one step, and return the bytes that are next, if any."""
        if self._pieces is not None:
            if (piece := next(self._pieces, None)) is not None:
                return piece
            self._pieces = None
        elif self._encoded:
            self._encoded_bytes -= len(self._encoded[0])
            return self._encoded.popleft()
        elif self._rows:
            key, value, deadline, stamp = self._rows[0]
            entry = self._encode((key, large_value(value, self._frozen) or value, deadline, stamp))
            self._count += 1
            self._rows.popleft()
            if isinstance(entry, bytes):
                return entry
            self._pieces = entry
        elif not self._scan():
            self._frozen = None
        return b""

    def detach(self) -> None:
        """Scan the remaining records into memory, so that the table can have another copy-on-write snapshot."""
        while self.detach_step():
            pass

    def detach_step(self) -> bool:
        """Do a short part of `detach`. Return False if nothing was left."""
        return not self.is_finished and self._scan()

    def _scan(self) -> bool:
        """Queue the next records. Return False at the end."""
        if type(self._frozen) is Snapshot:
            data, count, rows, has_records = rdb_snapshot_entries(self._frozen, self._owned, self._now_ms, _STEP_RECORDS_COUNT)
            self._encoded.append(data)
            self._encoded_bytes += len(data)
            self._count += count
        else:
            rows = self._frozen.take(_STEP_RECORDS_COUNT)
            has_records = bool(rows)
        self._rows += (row for row in rows if self._owned[slot_of(row[0])] and not 0 < row[2] <= self._now_ms)
        return has_records


def open_snapshot(store: Store, owned: bytes, now_ms: int, encode: EncodeRow = backup_entry) -> RdbSnapshot:
    """Take a snapshot for a backup. It is released with its last reference, or when it has been read."""
    frozen: Any = store.freeze(reads_versions=True)
    if type(frozen) is Snapshot:
        frozen.needs_stamps = encode is not backup_entry
    snapshot = RdbSnapshot(frozen, owned, now_ms, encode)
    store._rdb_snapshots = tuple(map(weakref.ref, (*open_snapshots(store), snapshot)))
    return snapshot


def open_snapshots(store: Store) -> list[RdbSnapshot]:
    """Return the snapshots that backups are reading."""
    return [each for reference in store._rdb_snapshots if (each := reference()) is not None and not each.is_finished]


def follow_exchange(store: Store, other: Store) -> None:
    """After two stores have swapped their records, list each snapshot at the store whose table it now reads."""
    both = (store, other)
    found = [(getattr(each._frozen, "table", owner.table), each) for owner in both for each in open_snapshots(owner)]
    for owner in both:
        owner._rdb_snapshots = tuple(weakref.ref(each) for table, each in found if table is owner.table)


def prepare_freeze(store: Store) -> bool:
    """Scan some records of the backups into memory, which `Store.freeze` would do for all at once. Return True if none is left."""
    return not all(any(each.detach_step() for each in open_snapshots(store)) for _ in range(_PREPARE_STEPS_COUNT))


def is_being_saved(store: Store) -> bool:
    """Return whether the store has a snapshot that is not for a backup. Another one would copy all records at once."""
    return store.table.copies - len(store._snapshots) > len(open_snapshots(store))
