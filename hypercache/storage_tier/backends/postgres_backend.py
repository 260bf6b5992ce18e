"""The ``postgres`` backend: records in PostgreSQL or a compatible server."""

from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from zope.interface import implementer

from hypercache.errors import BackendError, BackendRefusedError, BackendUnavailableError, ConfigurationError
from hypercache.interfaces import IStorageBackendFactory
from hypercache.memory_share import MemoryShare
from hypercache.slots import slot_of
from hypercache.storage_tier.backends import postgres_statements as sql
from hypercache.storage_tier.backends._limits import STORAGE_PART_BYTES, STORAGE_STATEMENT_BYTES, STORAGE_STATEMENT_COUNT
from hypercache.storage_tier.backends._read_budget import ReadBudget
from hypercache.storage_tier.backends.chunks import CHUNKED, chunked_length, join_chunks, needs_chunking, split_chunks
from hypercache.storage_tier.backends.postgres_session import Session
from hypercache.storage_tier.backends.threaded import ThreadedBackend
from hypercache.storage_tier.backends.urls import server_url
from hypercache.storage_tier.records import StoredRecord, key_of, short_name, stamp_bytes
from hypercache.values import Encoded

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor

_NAME_MAX_BYTES: Final = 1024
"""A PostgreSQL index entry must fit in a third of an 8 KiB page."""

_LATEST_MS: Final = (1 << 63) - 1
_SCHEMA_LOCK: Final = 0x68_79_70_65_72
"""Advisory lock that serializes table creation by storage nodes that start at the same time."""

_PARTS: Final = "hypercache_parts"
_BEFORE_ALL: Final = (-1, b"")
_READ_AT_ONCE_COUNT: Final = STORAGE_STATEMENT_BYTES // STORAGE_PART_BYTES
_LISTED_VALUE_BYTES: Final = 4096
"""The statements READ and SCAN return values up to this size."""

_primary_key: Final = itemgetter(0, 1, 2)

_Row = tuple[Any, ...]


@implementer(IStorageBackendFactory)
class PostgresBackendFactory:
    """Creates the backend for ``storage.url``."""

    name = "postgres"

    def backend(self, settings: Settings, reactor: IReactor) -> ThreadedBackend:
        """Return the backend for a storage node. Raises ConfigurationError if the URL is invalid or psycopg is missing."""
        url = server_url(settings.storage.url, ("postgresql://", "postgres://"), "postgresql://USER@HOST/DATABASE")
        try:
            import psycopg  # noqa: F401 - optional dependency; takes 0.1 s to import
        except ImportError:
            raise ConfigurationError("storage.backend = 'postgres' needs psycopg: pip install 'psycopg[binary]'") from None
        return ThreadedBackend(PostgresEngine(url, timeout_seconds=settings.storage.timeout), reactor)


class PostgresEngine:
    """Storage engine on a PostgreSQL database."""

    name = "postgres"

    def __init__(self, url: str, *, timeout_seconds: float) -> None:
        # One session per thread.
        self._writing = Session(url, timeout_seconds)
        self._reading = Session(url, timeout_seconds)
        # Position of the current sweep: store, floor, and the last (slot, name).
        self._swept: tuple[str, bytes, tuple[int, bytes]] | None = None
        self._has_chunk_table = True
        self._memory = MemoryShare()

    def limit_memory(self, memory: MemoryShare) -> None:
        """Keep the reads within the free memory."""
        self._memory = memory

    def open(self) -> None:
        """Connect, and create missing tables."""
        try:
            self._writing.run(self._create_tables)
        except BackendError:
            self._writing.close()
            raise

    def close(self) -> None:
        """Disconnect."""
        self._writing.stop()
        self._reading.stop()

    def _create_tables(self) -> None:
        missing = self._missing_tables()
        if not missing:
            # A user without the CREATE privilege can still use existing tables.
            return
        import psycopg

        try:
            with self._writing.transaction():
                self._writing.execute("SELECT pg_advisory_xact_lock(%b)", _SCHEMA_LOCK)
                for table in missing:
                    for statement in sql.LAYOUT[table]:
                        self._writing.execute(statement)
        except psycopg.errors.InsufficientPrivilege as error:
            if missing == [_PARTS]:
                # Tables from an earlier release: keep storing large values unchunked.
                self._has_chunk_table = False
                return
            user, schema = self._writing.execute("SELECT current_user, coalesce(current_schema(), 'public')").fetchone()
            raise BackendRefusedError(
                f"postgres: cannot create {', '.join(missing)}: {error.diag.message_primary}; "
                f'an administrator must run GRANT CREATE ON SCHEMA "{schema}" TO "{user}", or the SQL in docs/guide/storage.md'
            ) from None

    def _missing_tables(self) -> list[str]:
        missing = {name for (name,) in self._writing.execute(sql.MISSING, list(sql.LAYOUT))}
        return [name for name in sql.LAYOUT if name in missing]

    # Writing

    def write(self, records: list[StoredRecord]) -> None:
        """Store records in statements of limited size, so that each fits the timeout however many are waiting."""
        rows: list[_Row] = []
        size = 0
        for record in records:
            if self._has_chunk_table and needs_chunking(record):
                self._writing.run(partial(self._write_chunked, record))
                continue
            rows.append(_row(record))
            size += len(record.key) + len(record.value or b"")
            if len(rows) >= STORAGE_STATEMENT_COUNT or size >= STORAGE_STATEMENT_BYTES:
                self._writing.run(partial(self._write_rows, rows))
                rows, size = [], 0
        if rows:
            self._writing.run(partial(self._write_rows, rows))

    def _write_rows(self, rows: list[_Row]) -> int:
        # Lock rows in index order, so that concurrent writers of the same keys cannot deadlock.
        rows.sort(key=_primary_key)
        written: int = self._writing.execute(sql.WRITE, *(list(column) for column in zip(*rows, strict=True))).rowcount
        return written

    def _write_chunked(self, record: StoredRecord) -> None:
        row = _row(replace(record, value=CHUNKED))
        store, slot, name = _primary_key(row)
        with self._writing.transaction():
            if self._write_rows([row]):
                for number, chunk in enumerate(split_chunks(record.value or b"")):
                    self._writing.execute(sql.WRITE_PART, store, slot, name, stamp_bytes(record.stamp), number, chunk)

    def set_floor(self, store: str, stamp: int) -> None:
        """Raise a store's floor."""
        self._writing.run(lambda: self._writing.execute(sql.RAISE, store, stamp_bytes(stamp)))

    def collect(self, before_ms: int, count: int) -> int:
        """Delete a batch of expired records; failing that, of records below a floor; failing that, of orphaned chunks."""
        return self._writing.run(partial(self._collect_batch, before_ms, count))

    def _collect_batch(self, before_ms: int, count: int) -> int:
        execute = self._writing.execute
        done: int = execute(sql.DROP_DUE, before_ms, count).rowcount
        if done:
            return done
        unswept = execute(sql.UNSWEPT).fetchone()
        if unswept is not None:
            store, floor = unswept
            return self._sweep(store, floor, count)
        return execute(sql.DROP_PARTS, count).rowcount if self._has_chunk_table else 0

    def _sweep(self, store: str, floor: bytes, count: int) -> int:
        begin = self._swept[2] if self._swept is not None and self._swept[:2] == (store, floor) else _BEFORE_ALL
        rows = self._writing.execute(sql.NEXT_PIECE, store, *begin, count).fetchall()
        old = [(slot, name) for row_store, slot, name, stamp in rows if row_store == store and stamp <= floor]
        if old:
            self._writing.execute(sql.DROP_UNDER, *(list(column) for column in zip(*old, strict=True)), store, floor)
        if len(rows) < count or rows[-1][0] != store:
            self._writing.execute(sql.MARK_SWEPT, store, floor)
            self._swept = None
        else:
            self._swept = (store, floor, rows[-1][1:3])
        # Always report progress: other stores may still need sweeping.
        return count

    # Reading

    def read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        """Return the record or tombstone of each key, or None."""
        return self._reading.run(partial(self._read, store, keys), reads=True)

    def _read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        names = [short_name(key, _NAME_MAX_BYTES) for key in keys]
        rows = self._reading.execute(sql.READ, [slot_of(key) for key in keys], names, store, store).fetchall()
        key_by_name = dict(zip(names, keys, strict=True))
        found = self._complete_records(store, [(key_by_name[name], *rest) for name, *rest in rows])
        return [found.get(key) for key in keys]

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        """Return a page of each slot. A cursor is the last name of the previous page."""
        return self._reading.run(partial(self._scan, store, places, count), reads=True)

    def _scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        slots, cursors = (list(column) for column in zip(*places, strict=True))
        count = max(1, min(count, ReadBudget(self._memory).max_bytes // (_LISTED_VALUE_BYTES * len(places))))
        listed: list[list[tuple[bytes, _Row]]] = [[] for _ in places]
        for place, name, key, *rest in self._reading.execute(sql.SCAN, slots, cursors, store, store, count).fetchall():
            listed[place - 1].append((name, (key if key is not None else name[1:], *rest)))
        found = self._complete_records(store, [row for part in listed for _, row in part])
        return [
            (part[-1][0] if len(part) == count else b"", [found[key] for _, (key, *_) in part if key in found]) for part in listed
        ]

    def _complete_records(self, store: str, rows: list[_Row]) -> dict[bytes, StoredRecord]:
        """Build records by key from rows (key, value if small, length, deadline, stamp), fetching the large values."""
        found: dict[bytes, StoredRecord] = {}
        longer: list[bytes] = []
        size, budget = 0, ReadBudget(self._memory)
        for key, value, length, deadline, stamp in rows:
            if length:
                budget.add(length)
            if length is None or value is not None:
                found[key] = _record(store, key, value, deadline, stamp)
                continue
            if longer and size + length > STORAGE_STATEMENT_BYTES:
                found |= self._read_longer(store, longer)
                longer, size = [], 0
            longer.append(key)
            size += length
        if longer:
            found |= self._read_longer(store, longer)
        for key, record in found.items():
            if type(record.value) is Encoded and record.value == CHUNKED:
                found[key] = self._read_chunked(record, budget)
        return found

    def _read_longer(self, store: str, keys: list[bytes]) -> dict[bytes, StoredRecord]:
        key_by_name = {short_name(key, _NAME_MAX_BYTES): key for key in keys}
        rows = self._reading.execute(sql.READ_LONGER, list(map(slot_of, keys)), list(key_by_name), store).fetchall()
        return {(key := key_by_name[name]): _record(store, key, *rest) for name, *rest in rows}

    def _read_chunked(self, record: StoredRecord, budget: ReadBudget) -> StoredRecord:
        """Return the record with its chunked value reassembled."""
        name = short_name(record.key, _NAME_MAX_BYTES)
        place = record.store, slot_of(record.key), name, stamp_bytes(record.stamp)
        chunks: list[bytes] = []
        while found := self._reading.execute(sql.READ_PARTS, *place, len(chunks), _READ_AT_ONCE_COUNT).fetchall():
            if not chunks:
                budget.add(chunked_length(found[0][0]))
            chunks += [chunk for (chunk,) in found]
        value = join_chunks(chunks)
        if value is None:
            # A retry will find the new value.
            raise BackendUnavailableError(
                f"postgres: the value of {record.key[:64]!r} in {record.store} was replaced as it was read"
            )
        return replace(record, value=value)

    def floors(self) -> dict[str, int]:
        """Return the floors of the stores that have one."""
        rows = self._reading.run(lambda: self._reading.execute(sql.FLOORS).fetchall(), reads=True)
        return {store: int.from_bytes(stamp, "big") for store, stamp in rows}

    def health(self) -> dict[str, str | int]:
        """Return the server version and the server's estimate of the record count."""
        (count,) = self._reading.run(lambda: self._reading.execute(sql.ABOUT_COUNT).fetchone(), reads=True)
        return {"server_version": self._reading.server_version, "records": count}


def _row(record: StoredRecord) -> _Row:
    key = record.key
    name = short_name(key, _NAME_MAX_BYTES)
    return (
        record.store,
        slot_of(key),
        name,
        None if key_of(name) is not None else key,
        record.value,
        # A negative deadline marks a non-string value, so that string-only releases do not read it as a string.
        min(record.deadline, _LATEST_MS) if type(record.value) is not Encoded else ~min(record.deadline, _LATEST_MS),
        stamp_bytes(record.stamp),
        min(record.due_ms, _LATEST_MS) or None,
    )


def _record(store: str, key: bytes, value: bytes | None, deadline: int, stamp: bytes) -> StoredRecord:
    if value is not None and deadline < 0:
        value, deadline = Encoded(value), ~deadline
    return StoredRecord(store, key, value, deadline, int.from_bytes(stamp, "big"))
