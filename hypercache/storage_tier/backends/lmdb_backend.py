"""``lmdb``: records in a file of this machine, the backend that needs no server.

Three tables: ``records`` by store number, slot and key; ``due`` by time, of what will have to be collected; ``places`` with the
stores' numbers and floors. Keys are bounded there, so that a long one stands under its digest, with itself before the value. All
that is read is held against its checksums (`hypercache.storage_tier.backends.checksums`).
"""

from __future__ import annotations

import struct
import threading
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import lmdb
import msgspec
from zope.interface import implementer

from hypercache.core.checksum import crc32
from hypercache.errors import BackendRefusedError, BackendUnavailableError
from hypercache.interfaces import IStorageBackendFactory
from hypercache.limits import STORAGE_MAP_FIRST_BYTES, STORAGE_MAP_MAX_BYTES
from hypercache.slots import slot_of
from hypercache.storage_tier.backends.checksums import due_ms_of, is_sound, seal, unseal
from hypercache.storage_tier.backends.lmdb_file import open_environment
from hypercache.storage_tier.backends.threaded import ThreadedBackend
from hypercache.storage_tier.records import HEAD_BYTES, STAMP_BYTES, StoredRecord, short_name, stamp_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.config import Settings

_PLACE: Final = struct.Struct(">IH")
_TIME: Final = struct.Struct(">Q")
_LENGTH: Final = struct.Struct(">I")
_STORE: Final = struct.Struct(">I16sB")
_SUM: Final = struct.Struct(">I")
_NAME_MAX_BYTES: Final = 490
"""LMDB's bound of a key is 511 bytes, and ``due`` has time and place before the name."""

_TABLES_COUNT: Final = 4
_OLD_STORES: Final = b"stores"
"""Where the first release had what is in ``places``. A record in its place has that release refuse the file: it knows no checksums,
and would take records that have some for deleted."""

_READERS_COUNT: Final = 16
_DAMAGED_MAX_COUNT: Final = 1000
_GROWTH: Final = 2
_BEYOND_REPAIR: Final = (lmdb.BadValsizeError, lmdb.CorruptedError, lmdb.PanicError, lmdb.VersionMismatchError, lmdb.InvalidError)


class _Place(msgspec.Struct, frozen=True, gc=False):
    """What ``stores`` has of a store: its number, its floor, and whether what is under that is still to be dropped."""

    number: int
    floor: bytes
    unswept: bool


@implementer(IStorageBackendFactory)
class LMDBBackendFactory:
    """Makes the backend: ``storage.path``, or ``storage`` in the data directory."""

    name = "lmdb"

    def backend(self, settings: Settings, reactor: Any) -> ThreadedBackend:
        """Return the backend of one storage node."""
        path = Path(settings.storage.path or Path(settings.node.data_dir) / "storage")
        return ThreadedBackend(LMDBEngine(path), reactor)


class LMDBEngine:
    """Records in one LMDB environment."""

    name = "lmdb"

    def __init__(self, path: Path, map_bytes: int = STORAGE_MAP_FIRST_BYTES, map_max_bytes: int = STORAGE_MAP_MAX_BYTES) -> None:
        self._path = path
        self._map_bytes = map_bytes
        self._map_max_bytes = map_max_bytes
        # A map must not be replaced under a transaction.
        self._mapped = threading.Lock()
        # How far the sweep under a store's floor has come.
        self._swept: dict[int, bytes] = {}
        # Records that were found not to be as they were written, by where they stand.
        self._damaged: set[bytes] = set()
        self._data = path / "data.mdb"
        self._way_out = (
            f"put a backup in its place, or remove the folder {path}, with this node stopped: others bring what they have"
        )

    def open(self) -> None:
        """Open or make the environment."""
        self._env = env = open_environment(
            self._path,
            check_all,
            way_out=self._way_out,
            map_size=self._map_bytes,
            max_dbs=_TABLES_COUNT,
            max_readers=_READERS_COUNT,
            metasync=True,
            sync=True,
            # Hot records are in the nodes' memory; what is read here is cold, and what lies next to it is not wanted.
            readahead=False,
        )
        try:
            self._open_tables(env)
            with env.begin(buffers=True) as transaction:
                self._places(transaction)
        except (lmdb.Error, BackendRefusedError) as error:
            env.close()
            raise BackendRefusedError(f"{self._data} is damaged ({error}); {self._way_out}") from None

    def _open_tables(self, env: Any) -> None:
        self._records = env.open_db(b"records")
        self._due = env.open_db(b"due")
        self._stores = env.open_db(b"places")
        with env.begin(write=True) as transaction:
            try:
                old = env.open_db(_OLD_STORES, txn=transaction, create=False)
            except lmdb.IncompatibleError:
                return
            except lmdb.NotFoundError:
                pass
            else:
                for name, data in transaction.cursor(db=old):
                    transaction.put(name, data + _SUM.pack(crc32(name + data)), db=self._stores)
                transaction.drop(old, delete=True)
            transaction.put(_OLD_STORES, b"of a later release")

    def close(self) -> None:
        """Close the environment."""
        self._env.close()

    # Writing

    def write(self, records: list[StoredRecord]) -> None:
        """Keep records in one transaction, synced."""
        self._change(lambda transaction: self._put_all(transaction, records))

    def set_floor(self, store: str, stamp: int) -> None:
        """Raise a store's floor."""
        floor = stamp_bytes(stamp)

        def change(transaction: Any) -> None:
            place = self._place(transaction, store, create=True)
            if floor > place.floor:
                self._keep_place(transaction, store, _Place(place.number, floor, unswept=True))
                self._swept.pop(place.number, None)

        self._change(change)

    def collect(self, before_ms: int, count: int) -> int:
        """Drop what is due, then a part of what is under floors."""
        done: int = self._change(lambda transaction: self._drop_due(transaction, before_ms, count))
        return done or self._change(lambda transaction: self._sweep(transaction, count))

    def _change(self, change: Any) -> Any:
        """Do a change in a transaction; again with a larger map where it did not fit."""
        while True:
            try:
                with _faults(), self._env.begin(write=True, buffers=True) as transaction:
                    return change(transaction)
            except lmdb.MapFullError:
                self._grow()
            except lmdb.MapResizedError:
                # Another process has.
                with self._mapped:
                    self._env.set_mapsize(0)

    def _grow(self) -> None:
        size = self._env.info()["map_size"]
        if size >= self._map_max_bytes:
            raise BackendUnavailableError(f"{self._path} has reached its bound of {size} bytes")
        with self._mapped:
            self._env.set_mapsize(min(size * _GROWTH, self._map_max_bytes))

    def _put_all(self, transaction: Any, records: list[StoredRecord]) -> None:
        places: dict[str, _Place] = {}
        for record in records:
            place = places.get(record.store)
            if place is None:
                place = places[record.store] = self._place(transaction, record.store, create=True)
            if stamp_bytes(record.stamp) > place.floor:
                self._put(transaction, place.number, record)

    def _put(self, transaction: Any, number: int, record: StoredRecord) -> None:
        name = short_name(record.key, _NAME_MAX_BYTES)
        place = _PLACE.pack(number, slot_of(record.key))
        where = place + name
        held = transaction.get(where, db=self._records)
        # What is damaged is healed by whoever brings it again.
        if held is not None and where not in self._damaged and is_sound(place, name, held):
            if bytes(held[:STAMP_BYTES]) >= stamp_bytes(record.stamp):
                return
            self._forget_due(transaction, where, bytes(held[:HEAD_BYTES]))
        self._damaged.discard(where)
        transaction.put(where, seal(place, name, record), db=self._records)
        if record.due_ms:
            transaction.put(_TIME.pack(record.due_ms) + where, b"", db=self._due)

    def _forget_due(self, transaction: Any, where: bytes, head: bytes) -> None:
        due_ms = due_ms_of(head)
        if due_ms:
            transaction.delete(_TIME.pack(due_ms) + where, db=self._due)

    def _drop_due(self, transaction: Any, before_ms: int, count: int) -> int:
        due = transaction.cursor(db=self._due)
        done = 0
        present = due.first()
        while present and done < count:
            key = bytes(due.key())
            if _TIME.unpack_from(key)[0] >= before_ms:
                break
            transaction.delete(key[_TIME.size :], db=self._records)
            # Behind the last one there is no key.
            present = due.delete() and bool(due.key())
            done += 1
        return done

    def _sweep(self, transaction: Any, count: int) -> int:
        """Drop of one store what is at or under its floor; return how many records were looked at."""
        for name, place in self._places(transaction):
            if place.unswept:
                done = self._sweep_store(transaction, place, count)
                if done < count:
                    self._keep_place(transaction, name, _Place(place.number, place.floor, unswept=False))
                    self._swept.pop(place.number, None)
                # One at least: other stores may be unswept as well.
                return done or 1
        return 0

    def _sweep_store(self, transaction: Any, place: _Place, count: int) -> int:
        prefix = _LENGTH.pack(place.number)
        cursor = transaction.cursor(db=self._records)
        done = 0
        present = cursor.set_range(self._swept.get(place.number, prefix))
        while present and done < count:
            where = bytes(cursor.key())
            if not where.startswith(prefix):
                break
            head = bytes(cursor.value()[:HEAD_BYTES])
            if head[:STAMP_BYTES] <= place.floor:
                self._forget_due(transaction, where, head)
                present = cursor.delete()
            else:
                present = cursor.next()
            self._swept[place.number] = where
            done += 1
        return done

    # Reading

    def read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        """Return what is known of keys."""
        with self._reading() as transaction:
            place = self._place(transaction, store)
            if not place.number:
                return [None] * len(keys)
            return [self._find(transaction, store, place, key) for key in keys]

    def _find(self, transaction: Any, store: str, place: _Place, key: bytes) -> StoredRecord | None:
        slot, name = _PLACE.pack(place.number, slot_of(key)), short_name(key, _NAME_MAX_BYTES)
        data = transaction.get(slot + name, db=self._records)
        if data is not None:
            try:
                record = unseal(store, slot, name, data)
            except BackendRefusedError as error:
                raise self._damage(slot + name, error) from None
            return record if stamp_bytes(record.stamp) > place.floor else None
        # A key in which a bit has flipped stands beside the place where it is looked for.
        records = transaction.cursor(db=self._records)
        present = records.set_range(slot + name)
        if (present and not self._is_sound(records)) or (
            (records.prev() if present else records.last()) and not self._is_sound(records)
        ):
            raise self._damage(bytes(records.key()), "a key beside the one that was asked for does not match its checksum")
        return None

    def _is_sound(self, records: Any) -> bool:
        where = bytes(records.key())
        return is_sound(where[: _PLACE.size], where[_PLACE.size :], records.value())

    def _damage(self, where: bytes, reason: object) -> BackendRefusedError:
        """Take note of a record that is not as it was written; return what who asks for it is told."""
        if len(self._damaged) < _DAMAGED_MAX_COUNT:
            self._damaged.add(where)
        return BackendRefusedError(f"{self._data} is damaged ({reason}); {self._way_out}")

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        """Return parts of slots; a cursor is the name at which to go on."""
        with self._reading() as transaction:
            place = self._place(transaction, store)
            if not place.number:
                return [(b"", []) for _ in places]
            records = transaction.cursor(db=self._records)
            return [self._part(records, store, place, slot, cursor, count) for slot, cursor in places]

    def _part(
        self, records: Any, store: str, place: _Place, slot: int, cursor: bytes, count: int
    ) -> tuple[bytes, list[StoredRecord]]:
        """Return a part of one slot, by way of LMDB's cursor ``records``; what is damaged is left out, and keeps back no other."""
        found: list[StoredRecord] = []
        prefix = _PLACE.pack(place.number, slot)
        present = records.set_range(prefix + cursor)
        while present and (where := bytes(records.key())).startswith(prefix):
            name = where[_PLACE.size :]
            if len(found) >= count:
                return name, found
            try:
                record = unseal(store, prefix, name, records.value())
            except BackendRefusedError as error:
                self._damage(where, error)
            else:
                if stamp_bytes(record.stamp) > place.floor:
                    found.append(record)
            present = records.next()
        return b"", found

    def floors(self) -> dict[str, int]:
        """Return the floors of the stores that have one."""
        with self._reading() as transaction:
            return {name: int.from_bytes(place.floor, "big") for name, place in self._places(transaction) if any(place.floor)}

    def health(self) -> dict[str, str | int]:
        """Return how much there is."""
        with self._reading() as transaction:
            records = transaction.stat(self._records)["entries"]
        health: dict[str, str | int] = {"path": str(self._path), "records": records, "map_bytes": self._env.info()["map_size"]}
        if self._damaged:
            health["warning"] = f"{len(self._damaged)} records or more in {self._data} are damaged; {self._way_out}"
        return health

    @contextmanager
    def _reading(self) -> Iterator[Any]:
        with self._mapped, _faults():
            try:
                transaction = self._env.begin(buffers=True)
            except lmdb.MapResizedError:
                self._env.set_mapsize(0)
                transaction = self._env.begin(buffers=True)
            with transaction:
                yield transaction

    # Stores

    def _place(self, transaction: Any, store: str, *, create: bool = False) -> _Place:
        """Return a store's place; the number is 0 where there is none and none is to be made."""
        data = transaction.get(store.encode(), db=self._stores)
        if data is not None:
            return _unpacked(store.encode(), bytes(data))
        # Whose name has changed is not found either.
        places = self._places(transaction)
        if not create:
            return _Place(0, bytes(STAMP_BYTES), unswept=False)
        number = 1 + max((place.number for _, place in places), default=0)
        place = _Place(number, bytes(STAMP_BYTES), unswept=False)
        self._keep_place(transaction, store, place)
        return place

    def _keep_place(self, transaction: Any, store: str, place: _Place) -> None:
        name, data = store.encode(), _STORE.pack(place.number, place.floor, place.unswept)
        transaction.put(name, data + _SUM.pack(crc32(name + data)), db=self._stores)

    def _places(self, transaction: Any) -> list[tuple[str, _Place]]:
        """Return all stores' places. Raises BackendRefusedError where one is not as it was written."""
        return [(bytes(name).decode(), _unpacked(bytes(name), bytes(data))) for name, data in transaction.cursor(db=self._stores)]


def _unpacked(name: bytes, data: bytes) -> _Place:
    if _SUM.pack(crc32(name + data[: _STORE.size])) != data[_STORE.size :]:
        raise BackendRefusedError(f"what is known of the store {name!r} does not match its checksum")
    number, floor, unswept = _STORE.unpack_from(data)
    return _Place(number, floor, bool(unswept))


@contextmanager
def _faults() -> Iterator[None]:
    """Raise what LMDB raises as errors of a backend, but for a map that is too small."""
    try:
        yield
    except (lmdb.MapFullError, lmdb.MapResizedError):
        raise
    except _BEYOND_REPAIR as error:
        raise BackendRefusedError(f"lmdb: {error}") from None
    except lmdb.Error as error:
        raise BackendUnavailableError(f"lmdb: {error}") from None


def check_all(path: str) -> None:
    """Read all that is in a directory. Raises BackendRefusedError where something is not as it was written."""
    with lmdb.open(path, max_dbs=_TABLES_COUNT) as environment, environment.begin(buffers=True) as transaction:
        for name in (b"due", b"places", b"stores", b"records"):
            try:
                table = environment.open_db(name, txn=transaction, create=False)
            except (lmdb.NotFoundError, lmdb.IncompatibleError):
                # A file of the first release has others.
                continue
            for where, data in transaction.cursor(db=table):
                if name == b"records":
                    unseal("?", bytes(where[: _PLACE.size]), bytes(where[_PLACE.size :]), data)
