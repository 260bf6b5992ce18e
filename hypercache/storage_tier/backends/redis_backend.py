"""The ``redis`` backend: records in a Redis or Valkey server or cluster.

Each record is a string key plus a member of a sorted set per store and slot, scored by the time at which it can be collected. Key
names contain the slot as a hash tag, so a whole slot is on one server and one script can access it. A large value is stored in
chunks, as the fields of a separate hash.
"""

from contextlib import contextmanager
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from zope.interface import implementer

from hypercache.errors import BackendRefusedError, BackendUnavailableError, ConfigurationError
from hypercache.interfaces import IStorageBackendFactory
from hypercache.memory_share import MemoryShare
from hypercache.slots import SLOTS, slot_of
from hypercache.storage_tier.backends import redis_scripts as lua
from hypercache.storage_tier.backends._limits import (
    STORAGE_PART_BYTES,
    STORAGE_SCRIPT_COUNT,
    STORAGE_SCRIPT_MAX_BYTES,
    STORAGE_STATEMENT_BYTES,
)
from hypercache.storage_tier.backends._read_budget import ReadBudget
from hypercache.storage_tier.backends.chunks import CHUNKED, chunked_length, join_chunks, needs_chunking, split_chunks
from hypercache.storage_tier.backends.threaded import ThreadedBackend
from hypercache.storage_tier.backends.urls import server_url
from hypercache.storage_tier.records import STAMP_BYTES, StoredRecord, pack, stamp_bytes, unpack
from hypercache.values import Encoded

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor

_FLOORS: Final = b"hc:floors"
_SWEPT: Final = b"hc:swept"
_STORES: Final = b"hc:stores"
_CLUSTER: Final = "+cluster://"
_SCHEMES: Final = ("redis://", "rediss://", "unix://", "redis+cluster://", "rediss+cluster://")
_LATEST_EXPIRY_MS: Final = 1 << 52
"""Scores are floating-point numbers, and Redis rejects expiry times near its integer limit."""

_SAFE_POLICY: Final = "noeviction"
"""The only maxmemory-policy under which the server never drops records."""

_SLOTS_PER_COLLECTION: Final = 256
_TRANSIENT_ERRORS: Final = ("OOM", "MISCONF", "READONLY", "NOREPLICAS", "BUSY", "LOADING", "CLUSTERDOWN", "MASTERDOWN", "TRYAGAIN")
"""Prefixes of transient server errors."""

_STAMP: Final = b"stamp"
_PARTS_AT_ONCE_COUNT: Final = STORAGE_STATEMENT_BYTES // STORAGE_PART_BYTES
_UPLOAD_MS: Final = 3_600_000
"""TTL of an incomplete upload, which removes the chunks of a writer that died."""


@implementer(IStorageBackendFactory)
class RedisBackendFactory:
    """Creates the backend for ``storage.url``."""

    name = "redis"

    def backend(self, settings: Settings, reactor: IReactor) -> ThreadedBackend:
        """Return the backend for a storage node. Raises ConfigurationError if the URL is invalid or redis-py is missing."""
        url = server_url(settings.storage.url, _SCHEMES, "redis://:PASSWORD@HOST:PORT/0")
        try:
            import redis  # noqa: F401 - optional dependency; takes 0.05 s to import
        except ImportError:
            raise ConfigurationError("storage.backend = 'redis' needs redis-py: pip install redis") from None
        engine = RedisEngine(
            url, timeout_seconds=settings.storage.timeout, retention_ms=int(settings.replication.tombstone_ttl * 1000)
        )
        return ThreadedBackend(engine, reactor)


class RedisEngine:
    """Storage engine on a Redis server or cluster."""

    name = "redis"

    def __init__(self, url: str, *, timeout_seconds: float, retention_ms: int) -> None:
        self._clustered = _CLUSTER in url
        self._url = url.replace(_CLUSTER, "://")  # for a cluster, any one of its servers
        self._timeout_seconds = timeout_seconds
        self._retention_ms = retention_ms
        self._known_stores: set[str] = set()
        # Remaining work of this collection cycle: the stores, each with its floor to sweep, and the next slot.
        self._round: list[tuple[str, bytes]] = []
        self._next_slot = 0
        self._memory = MemoryShare()

    def limit_memory(self, memory: MemoryShare) -> None:
        """Keep the reads within the free memory."""
        self._memory = memory

    def open(self) -> None:
        """Connect."""
        import redis
        import redis.cluster
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        cls: Any = redis.cluster.RedisCluster if self._clustered else redis.Redis
        options: dict[str, Any] = {"socket_timeout": self._timeout_seconds, "socket_connect_timeout": self._timeout_seconds}
        if self._url.startswith("rediss://"):
            # The default before redis-py 6 accepts a certificate for any host.
            options["ssl_check_hostname"] = True
        if not self._clustered:
            # Retry once on a connection closed by a restart, but not after a timeout.
            options["retry"] = Retry(NoBackoff(), 1, supported_errors=(redis.ConnectionError,))
        with self._translate_errors():
            self._client = cls.from_url(self._url, **options)
            self._client.ping()

    def close(self) -> None:
        """Disconnect."""
        self._client.close()

    # Writing

    def write(self, records: list[StoredRecord]) -> None:
        """Store records with one pipeline of scripts that compare stamps on the server."""
        for store in {record.store for record in records} - self._known_stores:
            with self._translate_errors():
                self._client.sadd(_STORES, store.encode())
            self._known_stores.add(store)
        short = [record for record in records if not needs_chunking(record)]
        if short:
            self._pipelined([("EVAL", lua.WRITE, len(keys), *keys, *arguments) for keys, arguments in self._scripts(short)])
        for record in records:
            if needs_chunking(record):
                self._write_chunked(record)

    def _write_chunked(self, record: StoredRecord) -> None:
        """Upload a value in chunks under a temporary name, and rename it when it is complete."""
        slot, stamp = slot_of(record.key), stamp_bytes(record.stamp)
        name, parts = _record_name(record.store, slot, record.key), _chunks_name(record.store, slot, record.key)
        upload = b"hcu%b%b" % (parts[3:], stamp)
        self._pipelined([("DEL", upload), ("HSET", upload, _STAMP, stamp), ("PEXPIRE", upload, _UPLOAD_MS)])
        for number, chunk in enumerate(split_chunks(record.value or b"")):
            self._pipelined([("HSET", upload, number, chunk)])
        data = pack(replace(record, value=CHUNKED))
        due = min(record.due_ms, _LATEST_EXPIRY_MS)
        keys = name, _index_name(record.store, slot), parts, upload
        self._pipelined([("EVAL", lua.WRITE_LONG, len(keys), *keys, data, record.key, due, self._expiry_of(record))])

    def set_floor(self, store: str, stamp: int) -> None:
        """Raise a store's floor."""
        with self._translate_errors():
            self._client.sadd(_STORES, store.encode())
            self._client.eval(lua.RAISE, 1, _FLOORS, store.encode(), stamp_bytes(stamp))

    def collect(self, before_ms: int, count: int) -> int:
        """Collect garbage in a range of one store's slots. Return the number of slots, or 0 at the end of a full cycle."""
        if not self._round:
            self._begin_round()
        if not self._round:
            return 0
        store, unswept = self._round[-1]
        slots = range(self._next_slot, min(self._next_slot + _SLOTS_PER_COLLECTION, SLOTS))
        self._drop_due(store, slots, before_ms, count)
        if unswept:
            self._sweep(store, slots, unswept, count)
        self._next_slot = slots.stop
        if slots.stop < SLOTS:
            return len(slots)
        if unswept:
            with self._translate_errors():
                self._client.eval(lua.RAISE, 1, _SWEPT, store.encode(), unswept)
        self._round.pop()
        self._next_slot = 0
        return len(slots) if self._round else 0

    def _scripts(self, records: list[StoredRecord]) -> Iterator[tuple[list[bytes], list[bytes | int]]]:
        """Yield the keys and arguments of write scripts. Each is limited in size and, in a cluster, to one slot."""
        if self._clustered:
            records = sorted(records, key=lambda record: slot_of(record.key))
        keys: list[bytes] = []
        arguments: list[bytes | int] = []
        size, slot = 0, -1
        for record in records:
            record_slot = slot_of(record.key)
            full = len(keys) >= 2 * STORAGE_SCRIPT_COUNT or size >= STORAGE_SCRIPT_MAX_BYTES
            if keys and (full or (self._clustered and record_slot != slot)):
                yield keys, arguments
                keys, arguments, size = [], [], 0
            slot = record_slot
            data = pack(record)
            size += len(data)
            keys += (_record_name(record.store, slot, record.key), _index_name(record.store, slot))
            arguments += (data, record.key, min(record.due_ms, _LATEST_EXPIRY_MS), self._expiry_of(record))
        if keys:
            yield keys, arguments

    def _expiry_of(self, record: StoredRecord) -> int:
        if record.value is None or not record.deadline:
            return 0
        return min(record.deadline + self._retention_ms, _LATEST_EXPIRY_MS)

    def _begin_round(self) -> None:
        with self._translate_errors():
            stores = self._client.smembers(_STORES)
            floors, swept = self._client.hgetall(_FLOORS), self._client.hgetall(_SWEPT)
        for store in sorted(stores):
            floor = floors.get(store, b"")
            self._round.append((store.decode(), floor if floor > swept.get(store, b"") else b""))

    def _drop_due(self, store: str, slots: range, before_ms: int, count: int) -> None:
        indexes = [_index_name(store, slot) for slot in slots]
        while True:
            found = self._pipelined([("ZRANGEBYSCORE", name, "(0", f"({before_ms}", "LIMIT", 0, count) for name in indexes])
            drops = [
                ("EVAL", lua.DROP_DUE, 2, _record_name(store, slot, member), _index_name(store, slot), member, before_ms)
                for slot, members in zip(slots, found, strict=True)
                for member in members
            ]
            if not drops:
                return
            self._pipelined(drops)

    def _sweep(self, store: str, slots: range, floor: bytes, count: int) -> None:
        cursors = dict.fromkeys(slots, 0)
        while cursors:
            found = self._pipelined(
                [("ZSCAN", _index_name(store, slot), position, "COUNT", count) for slot, position in cursors.items()]
            )
            drops = [
                ("EVAL", lua.DROP_UNDER, 2, _record_name(store, slot, member), _index_name(store, slot), member, floor)
                for slot, (_, members) in zip(cursors, found, strict=True)
                for member in _members(members)
            ]
            if drops:
                self._pipelined(drops)
            cursors = {slot: int(position) for slot, (position, _) in zip(cursors, found, strict=True) if int(position)}

    # Reading

    def read(self, store: str, keys: Sequence[bytes]) -> list[StoredRecord | None]:
        """Return the record or tombstone of each key, or None."""
        budget = ReadBudget(self._memory)
        records: list[StoredRecord | None] = []
        # Each value can be as large as a chunk.
        count = max(_PARTS_AT_ONCE_COUNT, budget.max_bytes // STORAGE_PART_BYTES)
        for first in range(0, len(keys), count):
            some = keys[first : first + count]
            gets = [("GET", _record_name(store, slot_of(key), key)) for key in some]
            floor, *found = self._pipelined([("HGET", _FLOORS, store.encode()), *gets])
            records += [
                self._with_full_value(_above(floor, store, key, data), budget) for key, data in zip(some, found, strict=True)
            ]
        return records

    def _with_full_value(self, record: StoredRecord | None, budget: ReadBudget) -> StoredRecord | None:
        """Return the record, with its value reassembled if it is chunked."""
        if record is None or record.value is None:
            return record
        if type(record.value) is not Encoded or record.value != CHUNKED:
            budget.add(len(record.value))
            return record
        name = _chunks_name(record.store, slot_of(record.key), record.key)
        parts: list[bytes] = []
        while (value := join_chunks(parts)) is None:
            numbers = range(len(parts), len(parts) + _PARTS_AT_ONCE_COUNT)
            ((stamp, *found),) = self._pipelined([("HMGET", name, _STAMP, *numbers)])
            if stamp != stamp_bytes(record.stamp) or found[0] is None:
                # A retry will find the new value.
                raise BackendUnavailableError(
                    f"redis: the value of {record.key[:64]!r} in {record.store} was replaced as it was read"
                )
            if not parts:
                budget.add(chunked_length(found[0]))
            parts += [chunk for chunk in found if chunk is not None]
        return replace(record, value=value)

    def scan(self, store: str, places: Sequence[tuple[int, bytes]], count: int) -> list[tuple[bytes, list[StoredRecord]]]:
        """Return a page of each slot, using two round trips in total."""
        listed = self._pipelined(
            [("ZSCAN", _index_name(store, slot), int(position or b"0"), "COUNT", count) for slot, position in places]
        )
        parts = [(b"%d" % int(position) if int(position) else b"", _members(members)) for position, members in listed]
        found = iter(self.read(store, [key for _, keys in parts for key in keys]))
        return [(cursor, [record for record in islice(found, len(keys)) if record is not None]) for cursor, keys in parts]

    def floors(self) -> dict[str, int]:
        """Return the floors of the stores that have one."""
        with self._translate_errors():
            floors = self._client.hgetall(_FLOORS)
        return {store.decode(): int.from_bytes(floor, "big") for store, floor in floors.items()}

    def health(self) -> dict[str, str | int]:
        """Check that the server responds, and warn if its eviction policy can drop records."""
        with self._translate_errors():
            if self._clustered:
                info = self._client.info("memory", target_nodes=self._client.PRIMARIES)
            else:
                info = self._client.info("memory")
        servers = [info] if "maxmemory_policy" in info else list(info.values())
        policies = {server["maxmemory_policy"] for server in servers if server.get("maxmemory")} - {_SAFE_POLICY}
        health: dict[str, str | int] = {"server": "cluster" if self._clustered else "single"}
        if policies:
            health["warning"] = (
                f"maxmemory-policy is {' and '.join(sorted(policies))}: redis drops records for good when its memory is full; "
                f"set it to {_SAFE_POLICY}, there (CONFIG SET maxmemory-policy {_SAFE_POLICY}) and in its configuration"
            )
        return health

    # Internals

    def _pipelined(self, commands: list[tuple[Any, ...]]) -> list[Any]:
        with self._translate_errors():
            pipeline = self._client.pipeline() if self._clustered else self._client.pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(*command)
            replies: list[Any] = pipeline.execute()
            return replies

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Translate redis-py errors to backend errors."""
        import redis.exceptions as errors

        try:
            yield
        except (errors.AuthenticationError, errors.AuthorizationError, errors.NoPermissionError) as error:
            raise BackendRefusedError(f"redis: {error}") from None
        except errors.ResponseError as error:
            # Search the whole message: a pipeline prefixes the server's error with the failed command.
            retryable = any(word in str(error) for word in _TRANSIENT_ERRORS)
            raise (BackendUnavailableError if retryable else BackendRefusedError)(f"redis: {error}") from None
        except (errors.RedisError, OSError) as error:
            raise BackendUnavailableError(f"redis: {error}") from None


def _record_name(store: str, slot: int, key: bytes) -> bytes:
    # The length prefix keeps the store name and the key unambiguous.
    return b"hc:{%d}:%d:%b:%b" % (slot, len(store), store.encode(), key)


def _chunks_name(store: str, slot: int, key: bytes) -> bytes:
    return b"hcp%b" % _record_name(store, slot, key)[2:]


def _index_name(store: str, slot: int) -> bytes:
    return b"hci:{%d}:%b" % (slot, store.encode())


def _members(reply: Any) -> list[bytes]:
    """Return the members in a ZSCAN reply, which has either (member, score) pairs or a flat list."""
    return [entry[0] for entry in reply] if reply and isinstance(reply[0], tuple | list) else list(reply[::2])


def _above(floor: bytes | None, store: str, key: bytes, data: bytes | None) -> StoredRecord | None:
    if data is None or (floor is not None and data[:STAMP_BYTES] <= floor):
        return None
    return unpack(store, key, data)
