"""A store's keys at one instant, as a stream of RDB file entries for a backup."""

from __future__ import annotations

import weakref
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from hypercache.core import COMPILED
from hypercache.core.dumps import encode_value
from hypercache.slots import slot_of
from hypercache.values.rdb import file_entry
from hypercache.values.registry import type_of
from hypercache.values.tags import Tagged, without_tags

if COMPILED:
    from hypercache.core._compiled import Snapshot, rdb_snapshot_entries

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store.store import Store
    from hypercache.store.table import Row

_STEP_RECORDS_COUNT: Final = 256
_READ_STEPS_MAX_COUNT: Final = 1024
_READ_SLICE_SECONDS: Final = 0.005
"""Each read costs its client a round trip, so this is longer than the slices of a snapshot to disk."""


def backup_entry(row: Row) -> bytes:
    """Encode a record with its tags, and a value of any type."""
    key, value, deadline, _ = row
    return file_entry(key, deadline, encode_value(without_tags(value)), value.tags if type(value) is Tagged else b"")


class RdbSnapshot:
    """Encodes the keys of a table snapshot that are live at ``now_ms``, in the slots that ``owned`` marks with 1.

    ``encode`` returns the entry of a row. The compiled core encodes small strings and collections without tags itself.
    """

    def __init__(self, frozen: Any, owned: bytes, now_ms: int, encode: Callable[[Row], bytes] = backup_entry) -> None:
        self._encode = encode
        self._frozen = frozen  # None after the last entry. Until then it makes writers copy the values in `_rows`
        self._owned = owned
        self._now_ms = now_ms
        self._rows: deque[Row] = deque()  # scanned, but not encoded
        self._encoded: deque[memoryview] = deque()
        self._count = 0  # keys encoded since the last read

    @property
    def is_finished(self) -> bool:
        """Whether all entries have been read."""
        return self._frozen is None

    def read(self, size: int, timer: Callable[[], float] = float) -> tuple[int, bytes]:
        """Return a number of keys, and up to ``size`` further bytes. They may end within an entry, and may be none.

        It encodes nothing more after `_READ_SLICE_SECONDS` by ``timer``.
        """
        end = timer() + _READ_SLICE_SECONDS
        pieces = []
        for _ in range(_READ_STEPS_MAX_COUNT):
            if not size or self.is_finished:
                break
            if self._encoded:
                data = self._encoded.popleft()
                if len(data) > size:
                    self._encoded.appendleft(data[size:])
                pieces.append(data[:size])
                size -= len(pieces[-1])
            elif pieces and timer() >= end:
                break
            elif self._rows:
                self._encoded.append(memoryview(self._encode(self._rows[0])))
                self._count += 1
                self._rows.popleft()
            elif not self._scan():
                self._frozen = None
        count, self._count = self._count, 0
        return count, b"".join(pieces)

    def detach(self) -> None:
        """Scan the remaining records into memory, so that the table can have another copy-on-write snapshot."""
        while self.detach_step():
            pass

    def detach_step(self) -> bool:
        """Do a short part of `detach`. Return False if nothing was left."""
        return not self.is_finished and self._scan()

    def copy_values(self) -> None:
        """Stop sharing values with the table, before they move to one that would modify them in place."""
        self.detach()
        self._rows = deque((key, type_of(value).copy(value), deadline, stamp) for key, value, deadline, stamp in self._rows)

    def _scan(self) -> bool:
        """Queue the next records. Return False at the end."""
        if COMPILED and type(self._frozen) is Snapshot:
            data, count, rows, has_records = rdb_snapshot_entries(self._frozen, self._owned, self._now_ms, _STEP_RECORDS_COUNT)
            self._encoded.append(memoryview(data))
            self._count += count
        else:
            rows = self._frozen.take(_STEP_RECORDS_COUNT)
            has_records = bool(rows)
        self._rows += (row for row in rows if self._owned[slot_of(row[0])] and not 0 < row[2] <= self._now_ms)
        return has_records


def open_snapshot(store: Store, owned: bytes, now_ms: int, encode: Callable[[Row], bytes] = backup_entry) -> RdbSnapshot:
    """Take a snapshot for a backup. It is released with its last reference, or when it has been read."""
    snapshot = RdbSnapshot(store.freeze(), owned, now_ms, encode)
    store._rdb_snapshots = tuple(map(weakref.ref, (*open_snapshots(store), snapshot)))
    return snapshot


def open_snapshots(store: Store) -> list[RdbSnapshot]:
    """Return the snapshots that backups are reading."""
    return [each for reference in store._rdb_snapshots if (each := reference()) is not None and not each.is_finished]


def is_being_saved(store: Store) -> bool:
    """Return whether the store has a snapshot that is not for a backup. Another one would copy all records at once."""
    return store.table.copies > len(open_snapshots(store))
