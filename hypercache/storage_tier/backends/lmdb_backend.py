"""The ``lmdb`` backend: records in a local file, without a server.

There are three tables: ``records``, keyed by store number, slot and key; ``due``, a time index for garbage collection; and
``places``, with each store's number and floor (the timestamp of its last flush). LMDB limits the key size, so a long key is indexed
by its digest and stored in front of the value. Every read verifies checksums (`hypercache.storage_tier.backends.checksums`).
"""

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
from hypercache.memory_share import MemoryShare
from hypercache.slots import slot_of
from hypercache.storage_tier._limits import STORAGE_MAP_FIRST_BYTES, STORAGE_MAP_MAX_BYTES
from hypercache.storage_tier.backends._mapped_pages import MappedPages
from hypercache.storage_tier.backends._read_budget import ReadBudget
from hypercache.storage_tier.backends.checksums import decode_record, due_ms_of, encode_record, is_valid
from hypercache.storage_tier.backends.lmdb_file import open_environment
from hypercache.storage_tier.backends.threaded import ThreadedBackend
from hypercache.storage_tier.records import HEAD_BYTES, STAMP_BYTES, StoredRecord, short_name, stamp_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor

_PREFIX: Final = struct.Struct(">IH")
_TIME: Final = struct.Struct(">Q")
_LENGTH: Final = struct.Struct(">I")
_STORE: Final = struct.Struct(">I16sB")
_SUM: Final = struct.Struct(">I")
_NAME_MAX_BYTES: Final = 490
"""LMDB limits keys to 511 bytes, and ``due`` prefixes the name with time, store number and slot."""

_TABLES_COUNT: Final = 4
_OLD_STORES: Final = b"stores"
"""The first release's name for ``places``.

A plain record under this name makes that release refuse the file; otherwise it would read checksummed records as deleted.
"""

_READERS_COUNT: Final = 16
_DAMAGED_MAX_COUNT: Final = 1000
_GROWTH: Final = 2
_FATAL_ERRORS: Final = (lmdb.BadValsizeError, lmdb.CorruptedError, lmdb.PanicError, lmdb.VersionMismatchError, lmdb.InvalidError)


class _StoreInfo(msgspec.Struct, frozen=True, gc=False):
    """A store's entry in ``places``: its number, its floor, and whether records below the floor remain to be deleted."""

    number: int
    floor: bytes
    unswept: bool


@implementer(IStorageBackendFactory)
class LMDBBackendFactory:
    """Creates the backend in ``storage.path``, by default ``storage`` in the data directory."""

    name = "lmdb"

    def backend(self, settings: Settings, reactor: IReactor) -> ThreadedBackend:
        """Return the backend for a storage node."""
        path = Path(settings.storage.path or Path(settings.node.data_dir) / "storage")
        return ThreadedBackend(LMDBEngine(path), reactor)


class LMDBEngine:
    """Storage engine on one LMDB environment."""

    name = "lmdb"

    def __init__(self, path: Path, map_bytes: int = STORAGE_MAP_FIRST_BYTES, map_max_bytes: int = STORAGE_MAP_MAX_BYTES) -> None:
        self._path = path
        self._map_bytes = map_bytes
        self._map_max_bytes = map_max_bytes
        # The map must not be resized during a transaction.
        self._map_lock = threading.Lock()
        # By store number, the position of the sweep below its floor.
        self._swept: dict[int, bytes] = {}
        # Index keys of the records found to be corrupt.
        self._damaged: set[bytes] = set()
        self._data = path / "data.mdb"
        self._remedy = f"stop this node, then restore a backup or remove the folder {path} to have it backfilled from other nodes"
        self.limit_memory(MemoryShare())

    def limit_memory(self, memory: MemoryShare) -> None:
        """Keep the reads and the mapped pages within the free memory."""
        self._memory = memory
        self._pages = MappedPages(self._data, memory)

    def open(self) -> None:
        """Open or create the environment."""
        with self._pages.unmapping():
            self._open()

    def _open(self) -> None:
        self._env = env = open_environment(
            self._path,
            check_all,
            remedy=self._remedy,
            map_size=self._map_bytes,
            max_dbs=_TABLES_COUNT,
            max_readers=_READERS_COUNT,
            metasync=True,
            sync=True,
            # Hot records are in the cache nodes' memory. Reads here are cold and random, so readahead is wasted.
            readahead=False,
        )
        try:
            self._open_tables(env)
            with env.begin(buffers=True) as transaction:
                self._places(transaction)
        except (lmdb.Error, BackendRefusedError) as error:
            env.close()
            raise BackendRefusedError(f"{self._data} is damaged ({error}); {self._remedy}") from None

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
        with self._pages.unmapping():
            self._env.close()

    def _resize_map(self, size: int) -> None:
        with self._pages.unmapping():
            self._env.set_mapsize(size)

    # Writing

    def write(self, records: list[StoredRecord]) -> None:
        """Store records in one synced transaction."""
        self._transact(lambda transaction: self._put_all(transaction, records))

    def set_floor(self, store: str, stamp: int) -> None:
        """Raise a store's floor."""
        floor = stamp_bytes(stamp)

        def change(transaction: Any) -> None:
            info = self._place(transaction, store, create=True)
            if floor > info.floor:
                self._save_store_info(transaction, store, _StoreInfo(info.number, floor, unswept=True))
                self._swept.pop(info.number, None)

        self._transact(change)

    def collect(self, before_ms: int, count: int) -> int:
        """Delete a batch of expired records or, if there are none, of records below a floor."""
        done: int = self._transact(lambda transaction: self._drop_due(transaction, before_ms, count))
        return done or self._transact(lambda transaction: self._sweep(transaction, count))

    def _transact(self, change: Any) -> Any:
        """Run ``change`` in a write transaction, growing the map and retrying if it is full."""
        while True:
            try:
                with _translate_errors(), self._env.begin(write=True, buffers=True) as transaction:
                    return change(transaction)
            except lmdb.MapFullError:
                self._grow()
            except lmdb.MapResizedError:
                # Another process has grown the map.
                with self._map_lock:
                    self._resize_map(0)

    def _grow(self) -> None:
        size = self._env.info()["map_size"]
        if size >= self._map_max_bytes:
            raise BackendUnavailableError(f"{self._path} has reached its limit of {size} bytes")
        with self._map_lock:
            self._resize_map(min(size * _GROWTH, self._map_max_bytes))

    def _put_all(self, transaction: Any, records: list[StoredRecord]) -> None:
        infos: dict[str, _StoreInfo] = {}
        for record in records:
            info = infos.get(record.store)
            if info is None:
                info = infos[record.store] = self._place(transaction, record.store, create=True)
            if stamp_bytes(record.stamp) > info.floor:
                self._put(transaction, info.number, record)

    def _put(self, transaction: Any, number: int, record: StoredRecord) -> None:
        name = short_name(record.key, _NAME_MAX_BYTES)
        prefix = _PREFIX.pack(number, slot_of(record.key))
        index_key = prefix + name
        existing = transaction.get(index_key, db=self._records)
        self._pages.visited()
        # A corrupt record is overwritten by any new write of its key.
        if existing is not None and index_key not in self._damaged and is_valid(prefix, name, existing):
            if bytes(existing[:STAMP_BYTES]) >= stamp_bytes(record.stamp):
                return
            self._remove_due(transaction, index_key, bytes(existing[:HEAD_BYTES]))
        self._damaged.discard(index_key)
        transaction.put(index_key, encode_record(prefix, name, record), db=self._records)
        if record.due_ms:
            transaction.put(_TIME.pack(record.due_ms) + index_key, b"", db=self._due)

    def _remove_due(self, transaction: Any, index_key: bytes, head: bytes) -> None:
        due_ms = due_ms_of(head)
        if due_ms:
            transaction.delete(_TIME.pack(due_ms) + index_key, db=self._due)

    def _drop_due(self, transaction: Any, before_ms: int, count: int) -> int:
        due = transaction.cursor(db=self._due)
        done = 0
        present = due.first()
        while present and done < count:
            key = bytes(due.key())
            if _TIME.unpack_from(key)[0] >= before_ms:
                break
            transaction.delete(key[_TIME.size :], db=self._records)
            self._pages.visited()
            # After the last entry the cursor has an empty key.
            present = due.delete() and bool(due.key())
            done += 1
        return done

    def _sweep(self, transaction: Any, count: int) -> int:
        """Delete a batch of one store's records at or below its floor. Return the number of records examined."""
        for name, info in self._places(transaction):
            if info.unswept:
                done = self._sweep_store(transaction, info, count)
                if done < count:
                    self._save_store_info(transaction, name, _StoreInfo(info.number, info.floor, unswept=False))
                    self._swept.pop(info.number, None)
                # Report progress even for an empty batch: other stores may still need sweeping.
                return done or 1
        return 0

    def _sweep_store(self, transaction: Any, info: _StoreInfo, count: int) -> int:
        prefix = _LENGTH.pack(info.number)
        cursor = transaction.cursor(db=self._records)
        done = 0
        present = cursor.set_range(self._swept.get(info.number, prefix))
        while present and done < count:
            index_key = bytes(cursor.key())
            if not index_key.startswith(prefix):
                break
            head = bytes(cursor.value()[:HEAD_BYTES])
            if head[:STAMP_BYTES] <= info.floor:
                self._remove_due(transaction, index_key, head)
                present = cursor.delete()
            else:
                present = cursor.next()
            self._swept[info.number] = index_key
            self._pages.visited()
            done += 1
        return done

    # Reading

    def read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        """Return the record or tombstone of each key, or None."""
        with self._reading() as transaction:
            info = self._place(transaction, store)
            if not info.number:
                return [None] * len(keys)
            budget = ReadBudget(self._memory)
            return [self._find(transaction, store, info, key, budget) for key in keys]

    def _find(self, transaction: Any, store: str, info: _StoreInfo, key: bytes, budget: ReadBudget) -> StoredRecord | None:
        slot, name = _PREFIX.pack(info.number, slot_of(key)), short_name(key, _NAME_MAX_BYTES)
        data = transaction.get(slot + name, db=self._records)
        self._pages.visited(0 if data is None else len(data))
        if data is not None:
            budget.add(len(data))
            try:
                record = decode_record(store, slot, name, data)
            except BackendRefusedError as error:
                raise self._record_corruption(slot + name, error) from None
            return record if stamp_bytes(record.stamp) > info.floor else None
        # A key with a flipped bit still sits next to its original position, so check both neighbours.
        records = transaction.cursor(db=self._records)
        present = records.set_range(slot + name)
        if (present and not self._is_valid(records)) or (
            (records.prev() if present else records.last()) and not self._is_valid(records)
        ):
            raise self._record_corruption(bytes(records.key()), "a key next to the requested one does not match its checksum")
        return None

    def _is_valid(self, records: Any) -> bool:
        index_key = bytes(records.key())
        return is_valid(index_key[: _PREFIX.size], index_key[_PREFIX.size :], records.value())

    def _record_corruption(self, index_key: bytes, reason: object) -> BackendRefusedError:
        """Remember a corrupt record, and return the error for the reader."""
        if len(self._damaged) < _DAMAGED_MAX_COUNT:
            self._damaged.add(index_key)
        return BackendRefusedError(f"{self._data} is damaged ({reason}); {self._remedy}")

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        """Return a page of each slot. A cursor is the name at which to resume."""
        with self._reading() as transaction:
            info = self._place(transaction, store)
            if not info.number:
                return [(b"", []) for _ in places]
            records, budget = transaction.cursor(db=self._records), ReadBudget(self._memory)
            return [self._scan_slot(records, store, info, place, count, budget) for place in places]

    def _scan_slot(
        self, records: Any, store: str, info: _StoreInfo, place: tuple[int, bytes], count: int, budget: ReadBudget
    ) -> tuple[bytes, list[StoredRecord]]:
        """Return a page of one slot, using the LMDB cursor ``records``. Corrupt records are skipped."""
        found: list[StoredRecord] = []
        slot, cursor = place
        prefix = _PREFIX.pack(info.number, slot)
        present = records.set_range(prefix + cursor)
        while present and (index_key := bytes(records.key())).startswith(prefix):
            name = index_key[_PREFIX.size :]
            if len(found) >= count:
                return name, found
            data = records.value()
            self._pages.visited(len(data))
            if bytes(data[:STAMP_BYTES]) > info.floor:
                budget.add(len(data))
            try:
                record = decode_record(store, prefix, name, data)
            except BackendRefusedError as error:
                self._record_corruption(index_key, error)
            else:
                if stamp_bytes(record.stamp) > info.floor:
                    found.append(record)
            present = records.next()
        return b"", found

    def floors(self) -> dict[str, int]:
        """Return the floors of the stores that have one."""
        with self._reading() as transaction:
            return {name: int.from_bytes(info.floor, "big") for name, info in self._places(transaction) if any(info.floor)}

    def health(self) -> dict[str, str | int]:
        """Return the record count, the map size and any corruption warning."""
        with self._reading() as transaction:
            records = transaction.stat(self._records)["entries"]
        health: dict[str, str | int] = {"path": str(self._path), "records": records, "map_bytes": self._env.info()["map_size"]}
        if self._damaged:
            health["warning"] = f"{len(self._damaged)} records or more in {self._data} are damaged; {self._remedy}"
        return health

    @contextmanager
    def _reading(self) -> Iterator[Any]:
        with self._map_lock, _translate_errors():
            try:
                transaction = self._env.begin(buffers=True)
            except lmdb.MapResizedError:
                self._resize_map(0)
                transaction = self._env.begin(buffers=True)
            with transaction:
                yield transaction

    # Stores

    def _place(self, transaction: Any, store: str, *, create: bool = False) -> _StoreInfo:
        """Return a store's entry. Its number is 0 if the store is unknown and ``create`` is False."""
        data = transaction.get(store.encode(), db=self._stores)
        if data is not None:
            return _unpack_store_info(store.encode(), bytes(data))
        # Verify all entries: the lookup also fails if the store's name is corrupt.
        all_stores = self._places(transaction)
        if not create:
            return _StoreInfo(0, bytes(STAMP_BYTES), unswept=False)
        number = 1 + max((info.number for _, info in all_stores), default=0)
        info = _StoreInfo(number, bytes(STAMP_BYTES), unswept=False)
        self._save_store_info(transaction, store, info)
        return info

    def _save_store_info(self, transaction: Any, store: str, info: _StoreInfo) -> None:
        name, data = store.encode(), _STORE.pack(info.number, info.floor, info.unswept)
        transaction.put(name, data + _SUM.pack(crc32(name + data)), db=self._stores)

    def _places(self, transaction: Any) -> list[tuple[str, _StoreInfo]]:
        """Return the entries of all stores. Raises BackendRefusedError if one is corrupt."""
        return [
            (bytes(name).decode(), _unpack_store_info(bytes(name), bytes(data)))
            for name, data in transaction.cursor(db=self._stores)
        ]


def _unpack_store_info(name: bytes, data: bytes) -> _StoreInfo:
    if _SUM.pack(crc32(name + data[: _STORE.size])) != data[_STORE.size :]:
        raise BackendRefusedError(f"the metadata of the store {name!r} does not match its checksum")
    number, floor, unswept = _STORE.unpack_from(data)
    return _StoreInfo(number, floor, bool(unswept))


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Translate LMDB errors to backend errors, except those that require resizing the map."""
    try:
        yield
    except lmdb.MapFullError, lmdb.MapResizedError:
        raise
    except _FATAL_ERRORS as error:
        raise BackendRefusedError(f"lmdb: {error}") from None
    except lmdb.Error as error:
        raise BackendUnavailableError(f"lmdb: {error}") from None


def check_all(path: str) -> None:
    """Read the whole environment at ``path``. Raises BackendRefusedError if a record is corrupt."""
    with lmdb.open(path, max_dbs=_TABLES_COUNT) as environment, environment.begin(buffers=True) as transaction:
        for name in (b"due", b"places", b"stores", b"records"):
            try:
                table = environment.open_db(name, txn=transaction, create=False)
            except lmdb.NotFoundError, lmdb.IncompatibleError:
                # Files of the first release have different tables.
                continue
            for index_key, data in transaction.cursor(db=table):
                if name == b"records":
                    decode_record("?", bytes(index_key[: _PREFIX.size]), bytes(index_key[_PREFIX.size :]), data)
