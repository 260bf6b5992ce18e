"""What the storage tier has not taken yet, on this node's disk: numbered changes, of each key the latest alone, or the steps to it.

A table in LMDB, which one thread reads and writes; a commit is synced, and holds all that came while the one before was under way.
A change stands under its number and its checksum. The first release had numbers alone; it does not start with others in its queue.
"""

from __future__ import annotations

import struct
from contextlib import contextmanager
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final

import lmdb
import msgspec

from hypercache.core.checksum import crc32
from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.limits import STORAGE_MAP_FIRST_BYTES, STORAGE_MAP_MAX_BYTES
from hypercache.storage_tier.backends.lmdb_file import open_environment
from hypercache.storage_tier.records import STAMP_BYTES, StoredRecord, head_of, stamp_bytes, unpack

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

_NUMBER: Final = struct.Struct(">Q")
_SUM: Final = struct.Struct(">I")
_LENGTHS: Final = struct.Struct(">BBI")
_GROWTH: Final = 2


class Kind(IntEnum):
    """What a change says; storage nodes are brought the first two alone."""

    WHOLE = 0
    """What a key is now."""
    FLOOR = 1
    """That a store was emptied up to a stamp."""
    HELD = 2
    """What a key is now; storage nodes get it later."""
    STEPS = 3
    """The commands that made of the value before what it is now."""


class Queued(msgspec.Struct, frozen=True, gc=False):
    """A change that waits."""

    number: int  # grows from one to the next; 0 of one that is not in the queue yet
    # What the key is now; of a floor, a record without key, whose stamp it is; of steps, commands in RESP for its value.
    record: StoredRecord
    kind: Kind = Kind.WHOLE
    follows: int = 0  # of steps, the stamp that the key had before

    @property
    def is_floor(self) -> bool:
        """Whether the store was emptied up to the record's stamp."""
        return self.kind is Kind.FLOOR

    @property
    def name(self) -> tuple[str, bytes, bool]:
        """What it replaces an earlier change of, or adds to."""
        return self.record.store, self.record.key, self.is_floor


class QueueFile:
    """The changes on disk."""

    def __init__(self, path: Path, map_bytes: int = STORAGE_MAP_FIRST_BYTES) -> None:
        self._path = path
        self._map_bytes = map_bytes

    def open(self) -> list[Queued]:
        """Open the file and return what waits in it, in order.

        Raises BackendRefusedError where it cannot be opened, or holds what was never put there.
        """
        way_out = f"remove the folder {self._path}: what only it had, of what the storage tier lacks, is lost then"
        self._env = open_environment(self._path, check_all, way_out=way_out, map_size=self._map_bytes, metasync=True, sync=True)
        try:
            return _read_all(self._env)
        except (lmdb.Error, BackendRefusedError) as error:
            self._env.close()
            raise BackendRefusedError(f"{self._path / 'data.mdb'} is damaged ({error}); {way_out}") from None

    def change(self, added: Sequence[Queued], dropped: Iterable[int]) -> None:
        """Add changes and drop others, at once and synced. Raises BackendUnavailableError where the disk is full, or failed."""
        while True:
            try:
                with _faults(), self._env.begin(write=True) as transaction:
                    cursor = transaction.cursor()
                    for number in dropped:
                        if _is_at(cursor, number):
                            cursor.delete()
                    for each in added:
                        data = _encoded(each)
                        transaction.put(_NUMBER.pack(each.number) + _SUM.pack(crc32(data)), data, append=True)
                return
            except lmdb.MapFullError:
                size = self._env.info()["map_size"]
                if size >= STORAGE_MAP_MAX_BYTES:
                    raise BackendUnavailableError(f"{self._path} has reached its bound of {size} bytes") from None
                self._env.set_mapsize(size * _GROWTH)

    def read(self, after: int, count: int, size: int) -> list[Queued]:
        """Return the next changes that storage nodes are to be brought.

        ``size``: of how many bytes together; the first comes however long it is.
        """
        found: list[Queued] = []
        # What is passed over may be long: it is not copied.
        with _faults(), self._env.begin(buffers=True) as transaction:
            cursor = transaction.cursor()
            present = cursor.set_range(_NUMBER.pack(after + 1))
            while present and len(found) < count:
                data = cursor.value()
                if data[0] <= Kind.FLOOR:
                    size -= len(data)
                    if found and size < 0:
                        break
                    found.append(_decoded(bytes(cursor.key()), bytes(data)))
                present = cursor.next()
        return found

    def find(self, numbers: Iterable[int]) -> list[Queued]:
        """Return those of these changes that are there."""
        with _faults(), self._env.begin() as transaction:
            cursor = transaction.cursor()
            return [_decoded(*cursor.item()) for number in numbers if _is_at(cursor, number)]

    def close(self) -> None:
        """Close the file."""
        self._env.close()


def _read_all(environment: Any) -> list[Queued]:
    with environment.begin() as transaction:
        return [_decoded(name, data) for name, data in transaction.cursor()]


def check_all(path: str) -> None:
    """Read all that is in a directory; raises a BackendRefusedError where something is not as it was written."""
    with lmdb.open(path) as environment:
        _read_all(environment)


def _is_at(cursor: Any, number: int) -> bool:
    """Put a cursor on a change; say whether it is there."""
    name = _NUMBER.pack(number)
    return bool(cursor.set_range(name) and cursor.key().startswith(name))


def _encoded(queued: Queued) -> bytes:
    record = queued.record
    store = record.store.encode()
    lengths = _LENGTHS.pack(queued.kind, len(store), len(record.key))
    follows = stamp_bytes(queued.follows) if queued.kind is Kind.STEPS else b""
    return b"".join((lengths, store, record.key, follows, head_of(record), record.value or b""))


def _decoded(name: bytes, data: bytes) -> Queued:
    """Return the change that stands under a name. Raises BackendRefusedError where it is not as it was written."""
    (number,) = _NUMBER.unpack_from(name)
    if len(name) > _NUMBER.size and name[_NUMBER.size :] != _SUM.pack(crc32(data)):
        raise BackendRefusedError(f"the change {number} does not match its checksum")
    kind, store_bytes, key_bytes = _LENGTHS.unpack_from(data)
    begin = _LENGTHS.size + store_bytes
    store = data[_LENGTHS.size : begin].decode()
    end = begin + key_bytes
    key, follows = data[begin:end], 0
    if kind == Kind.STEPS:
        end += STAMP_BYTES
        follows = int.from_bytes(data[end - STAMP_BYTES : end], "big")
    return Queued(number, unpack(store, key, memoryview(data)[end:]), Kind(kind), follows)


@contextmanager
def _faults() -> Iterator[None]:
    try:
        yield
    except lmdb.MapFullError:
        raise
    except lmdb.Error as error:
        raise BackendUnavailableError(f"the queue for the storage tier: {error}") from None
