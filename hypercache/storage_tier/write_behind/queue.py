"""On-disk write-behind queue: numbered changes, with only the latest record of each key, or a record plus deltas.

The queue is an LMDB table used by one thread. Each commit is synced and includes all changes that arrived during the previous one.
A change's key is its number plus its checksum. The first release used the number alone, and does not start on a queue with the new
keys.
"""

import struct
from contextlib import contextmanager
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final

import lmdb
import msgspec

from hypercache.core.checksum import crc32
from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.storage_tier._limits import STORAGE_MAP_FIRST_BYTES, STORAGE_MAP_MAX_BYTES
from hypercache.storage_tier.backends.lmdb_file import open_environment
from hypercache.storage_tier.records import STAMP_BYTES, StoredRecord, head_of, stamp_bytes, unpack
from hypercache.store._frozen_record import FrozenRecord

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

_NUMBER: Final = struct.Struct(">Q")
_SUM: Final = struct.Struct(">I")
_LENGTHS: Final = struct.Struct(">BBI")
_GROWTH: Final = 2
_HAS_VALUE_STAMP: Final = 0x80  # a flag in the byte of the kind. Only 0.7.0 writes that stamp, and it is skipped


class Kind(IntEnum):
    """The type of a queued change. Only the first two are sent to storage nodes."""

    FULL = 0
    """The full record of a key."""
    FLOOR = 1
    """A flush of the store up to a stamp."""
    HELD = 2
    """A full record that is held back; storage nodes get the value later."""
    DELTA = 3
    """A delta: the commands that produced this version from the previous one."""


class QueuedChange(msgspec.Struct, frozen=True, gc=False):
    """A queued change."""

    number: int  # increasing sequence number; 0 until the change is queued
    # The key's record. For a floor, a keyless record with the floor as its stamp. For a delta, the value is RESP commands.
    # Until the change is on disk, a `FrozenRecord` may take the place of the value.
    record: StoredRecord
    kind: Kind = Kind.FULL
    follows: int = 0  # for a delta, the stamp of the previous version

    @property
    def is_floor(self) -> bool:
        """Whether this is a flush of the store up to the record's stamp."""
        return self.kind is Kind.FLOOR

    @property
    def name(self) -> tuple[str, bytes, bool]:
        """The identity under which this change replaces or extends an earlier one."""
        return self.record.store, self.record.key, self.is_floor


class QueueFile:
    """The queue's LMDB file."""

    def __init__(self, path: Path, map_bytes: int = STORAGE_MAP_FIRST_BYTES) -> None:
        self._path = path
        self._map_bytes = map_bytes

    def open(self) -> list[QueuedChange]:
        """Open the file and return the queued changes in order.

        Raises BackendRefusedError if the file cannot be opened or is corrupt.
        """
        remedy = f"remove the folder {self._path}: queued changes that have no other copy will be lost"
        self._env = open_environment(self._path, check_all, remedy=remedy, map_size=self._map_bytes, metasync=True, sync=True)
        try:
            return _read_all(self._env)
        except (lmdb.Error, BackendRefusedError) as error:
            self._env.close()
            raise BackendRefusedError(f"{self._path / 'data.mdb'} is damaged ({error}); {remedy}") from None

    def change(self, added: Sequence[QueuedChange], dropped: Iterable[int]) -> None:
        """Add and delete changes in one synced commit. Raises BackendUnavailableError if the disk is full or failing."""
        while True:
            try:
                with _translate_errors(), self._env.begin(write=True) as transaction:
                    cursor = transaction.cursor()
                    for number in dropped:
                        if _seek(cursor, number):
                            cursor.delete()
                    for each in added:
                        data = _encode(each)
                        transaction.put(_NUMBER.pack(each.number) + _SUM.pack(crc32(data)), data, append=True)
                return
            except lmdb.MapFullError:
                size = self._env.info()["map_size"]
                if size >= STORAGE_MAP_MAX_BYTES:
                    raise BackendUnavailableError(f"{self._path} has reached its limit of {size} bytes") from None
                self._env.set_mapsize(size * _GROWTH)

    def probe(self) -> None:
        """Make a synced commit that changes nothing. Raises BackendUnavailableError if the disk is full or failing."""
        with _translate_errors(), self._env.begin(write=True) as transaction:
            transaction.put(b"probe", b"")
            transaction.delete(b"probe")

    def read(self, after: int, count: int, size: int) -> list[QueuedChange]:
        """Return up to ``count`` changes, without regard to units.

        ``size`` limits their total bytes, but the first change is always returned.
        """
        found: list[QueuedChange] = []
        # Use buffers to avoid copying large entries that are skipped.
        with _translate_errors(), self._env.begin(buffers=True) as transaction:
            cursor = transaction.cursor()
            present = cursor.set_range(_NUMBER.pack(after + 1))
            while present and len(found) < count:
                data = cursor.value()
                if _kind_of(data[0]) <= Kind.FLOOR:
                    size -= len(data)
                    if found and size < 0:
                        break
                    found.append(_decode(bytes(cursor.key()), bytes(data)))
                present = cursor.next()
        return found

    def read_units(self, after: int, ends: Sequence[int], size: int) -> tuple[list[QueuedChange], int]:
        """Return the next changes to send to a storage node, and the number up to which they are complete.

        That number is the first of ``ends`` (ascending) at which they have ``size`` bytes, or else the last.
        """
        found: list[QueuedChange] = []
        # Use buffers to avoid copying large entries that are skipped.
        with _translate_errors(), self._env.begin(buffers=True) as transaction:
            cursor = transaction.cursor()
            present = cursor.set_range(_NUMBER.pack(after + 1))
            for end in ends:
                while present and _NUMBER.unpack_from(cursor.key())[0] <= end:
                    data = cursor.value()
                    if _kind_of(data[0]) <= Kind.FLOOR:
                        size -= len(data)
                        found.append(_decode(bytes(cursor.key()), bytes(data)))
                    present = cursor.next()
                if size <= 0:
                    return found, end
        return found, ends[-1]

    def find(self, numbers: Iterable[int]) -> list[QueuedChange]:
        """Return the changes with these numbers that still exist."""
        with _translate_errors(), self._env.begin() as transaction:
            cursor = transaction.cursor()
            return [_decode(*cursor.item()) for number in numbers if _seek(cursor, number)]

    def close(self) -> None:
        """Close the file."""
        self._env.close()


def _read_all(environment: Any) -> list[QueuedChange]:
    with environment.begin() as transaction:
        return [_decode(name, data) for name, data in transaction.cursor()]


def check_all(path: str) -> None:
    """Read the whole queue at ``path``. Raises BackendRefusedError if an entry is corrupt."""
    with lmdb.open(path) as environment:
        _read_all(environment)


def _seek(cursor: Any, number: int) -> bool:
    """Move the cursor to a change, and return whether it exists."""
    name = _NUMBER.pack(number)
    return bool(cursor.set_range(name) and cursor.key().startswith(name))


def _kind_of(first_byte: int) -> int:
    return first_byte & ~_HAS_VALUE_STAMP


def _encode(queued: QueuedChange) -> bytes:
    record = queued.record
    store = record.store.encode()
    stamps = stamp_bytes(queued.follows) if queued.kind is Kind.DELTA else b""
    lengths = _LENGTHS.pack(queued.kind, len(store), len(record.key))
    value: Any = record.value or b""
    return b"".join((lengths, store, record.key, stamps, head_of(record), value.data if type(value) is FrozenRecord else value))


def _decode(name: bytes, data: bytes) -> QueuedChange:
    """Decode an entry. Raises BackendRefusedError on a checksum mismatch."""
    (number,) = _NUMBER.unpack_from(name)
    if len(name) > _NUMBER.size and name[_NUMBER.size :] != _SUM.pack(crc32(data)):
        raise BackendRefusedError(f"the change {number} does not match its checksum")
    first_byte, store_bytes, key_bytes = _LENGTHS.unpack_from(data)
    begin = _LENGTHS.size + store_bytes
    store = data[_LENGTHS.size : begin].decode()
    end = begin + key_bytes
    key, kind = data[begin:end], Kind(_kind_of(first_byte))
    follows = 0
    if kind is Kind.DELTA:
        end += STAMP_BYTES
        follows = int.from_bytes(data[end - STAMP_BYTES : end], "big")
    if first_byte & _HAS_VALUE_STAMP:
        end += STAMP_BYTES
    return QueuedChange(number, unpack(store, key, memoryview(data)[end:]), kind, follows)


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except lmdb.MapFullError:
        raise
    except lmdb.Error as error:
        raise BackendUnavailableError(f"the queue for the storage tier: {error}") from None
