"""Writes the keys and functions of a cluster to an RDB file for Redis or Valkey."""

import re
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.config import data_kinds
from hypercache.errors import MalformedMessageError, TransferError
from hypercache.limits import DATABASES_COUNT
from hypercache.store.keyspace import store_name as numbered_store
from hypercache.transfer._libraries import EVERY_SERVER, Dialect, LibraryCheck, redis_dialect, valkey_dialect
from hypercache.transfer.backups._older_file import require_replaceable
from hypercache.transfer.backups.inventory import (
    mapped_databases,
    read_libraries,
    saved_stores,
    selected,
    write_libraries,
)
from hypercache.transfer.backups.locations import writing
from hypercache.transfer.backups.snapshot import ClusterSnapshot, with_restarts
from hypercache.transfer.loader import databases_of, now_ms
from hypercache.transfer.rdb_file import (
    Key,
    RdbWriter,
    parse_entries,
)
from hypercache.transfer.report import Report
from hypercache.values import rdb, type_name_of
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.listpack import UNPORTABLE_LENGTHS
from hypercache.values.rdb_modules import NO_CONVERTERS, Converters, foreign_type

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.transfer.backups.locations import Location
    from hypercache.transfer.connection import Connection

_MODULE_TYPE, _STREAM_TYPE, _EXPIRING_HASH_TYPE = 7, 19, 24
_FIELD_TTLS_VERSION: Final = 12
_SERVER: Final = re.compile(r"(redis|valkey)[-_ :=]*v?(\d{1,3})(?:\.(\d{1,3}))?(?:\.\d+)?")
_VERSIONS: Final = {
    "redis": (((7, 4), _FIELD_TTLS_VERSION), ((7, 0), rdb.VERSION)),
    "valkey": (((9, 0), rdb.VALKEY_VERSION), ((7, 0), rdb.VERSION)),
}
"""For each server, its first release with field TTLs and its oldest supported release, each with the RDB version to write."""

_FIRST_WITHOUT_PADDING: Final = {"redis": (8, 8), "valkey": (9, 1)}
_UNPORTABLE_HEAD: Final = re.compile(b"|".join(re.escape(b"\xf0" + each.to_bytes(4, "little")) for each in UNPORTABLE_LENGTHS))
"""Matches each stream with such a string, and few others, without decoding it."""


def _parsed(server: str) -> tuple[str, tuple[int, int]]:
    found = _SERVER.fullmatch(server.strip().lower())
    if found is None:
        raise ValueError("give the server and its version, such as redis-7.4 or valkey-9.0")
    return found[1], (int(found[2]), int(found[3] or 0))


def version_for(server: str) -> int:
    """Return the RDB version to write for a server such as ``valkey-9.1``. Raises ValueError."""
    name, release = _parsed(server)
    for first, version in _VERSIONS[name]:
        if release >= first:
            return version
    raise ValueError("an export requires Redis 7.0 or later, or Valkey")


def _dialect_of(server: str) -> Dialect:
    if not server:
        return EVERY_SERVER
    name, release = _parsed(server)
    return valkey_dialect(release) if name == "valkey" else redis_dialect(release)


def export(
    source: Connection,
    path: Location,
    report: Report,
    *,
    converters: Converters = NO_CONVERTERS,
    server: str = "",
    excluded: Collection[str] = (),
    replaces: bool = False,
) -> None:
    """Write an RDB file. Each named store gets the lowest unused database number.

    Without a ``server``, the file suits Redis 7.0 and later, and Valkey. Raises TransferError if it would lack data whose kind is
    not ``excluded``. Only with ``replaces`` is a file replaced that has many times more keys.
    """
    encoder = _Encoder(report, converters, server, excluded)
    with_restarts(partial(_export, source, path, report, encoder, replaces=replaces), path, report)


def _export(source: Connection, path: Location, report: Report, encoder: _Encoder, *, replaces: bool) -> None:
    named = saved_stores(source)
    mapped = mapped_databases(source, named)
    others = [*(name for name in named if name not in mapped.values()), *map(numbered_store, mapped)]
    skipped = others if data_kinds.STORES in encoder.excluded else []
    stores: list[int | str] = [*databases_of(source), *(name for name in others if name not in skipped)]
    encoder.check_metadata(source, skipped)
    libraries, version = encoder.libraries(source), encoder.version
    total, used = sum(selected(source, store).call("DBSIZE") for store in stores), set[int]()
    with writing(path) as file:
        snapshot = ClusterSnapshot(source, stores, report, total)
        writer = RdbWriter(file, (b"VALKEY%03d" if version == rdb.VALKEY_VERSION else b"REDIS%04d") % version)
        write_libraries(libraries, writer, report)
        for store in stores:
            if isinstance(store, int) and store in mapped and mapped[store] in map(mapped.get, used):
                # Several numbers select this store, and its snapshot has been read.
                snapshot.open(store)
            pieces = snapshot.read(store)
            if not (first := next(pieces, b"")):
                continue
            number = store if isinstance(store, int) else min(set(range(len(used) + 1)) - used)
            if number != store:
                advice = f"; set databases to at least {number + 1}" if number >= DATABASES_COUNT else ""
                report.notes.append(f"store {store} is database {number}{advice}")
            used.add(number)
            writer.database(number)
            for entry in parse_entries(first, pieces):
                assert isinstance(entry, Key), "pages have only keys"
                writer.write(encoder.entry(entry))
        snapshot.close()
        writer.finish()
        if not replaces:
            require_replaceable(path, file, report.counts["keys"])


class _Encoder:
    """Encodes data for one server. Its methods raise TransferError for what they can neither encode nor exclude."""

    def __init__(self, report: Report, converters: Converters, server: str, excluded: Collection[str]) -> None:
        self.version = version_for(server) if server else rdb.VERSION
        self.excluded = excluded
        self._report = report
        self._converters = converters
        self._server = server

    def check_metadata(self, source: Connection, skipped_stores: Collection[str]) -> None:
        """Look for plug-in metadata. A file has no documented form for it, not even for index definitions."""
        if data_kinds.INDEXES in self.excluded and data_kinds.PLUGINS in self.excluded:
            return
        for store, plugin, name, _ in source.call("HYPERCACHE.METADATA", "LIST"):
            if store.decode() not in skipped_stores:
                kind = data_kinds.kind_of_metadata(plugin.decode())
                detail = "run FT.CREATE at the server" if kind == data_kinds.INDEXES else f"metadata of {plugin.decode()}"
                self._exclude(kind, name, detail)

    def libraries(self, source: Connection) -> list[bytes]:
        """Return the code of the function libraries. The server would exit if it could not load one."""
        libraries = read_libraries(source)
        errors = LibraryCheck(_dialect_of(self._server)).errors(libraries)
        for name, error in errors.items():
            self._exclude(data_kinds.FUNCTIONS, name.encode(), error if self._server else f"{error}; see --for")
        return [code for name, code in libraries.items() if name not in errors]

    def entry(self, key: Key) -> bytes:
        """Encode a key; empty if it is excluded or has expired."""
        if key.value[0] == _MODULE_TYPE:
            pieces = self._module_value(key)
        elif key.value[0] == _EXPIRING_HASH_TYPE:
            pieces = self._expiring_hash(key)
        elif key.value[0] == _STREAM_TYPE:
            pieces = self._stream(key)
        else:
            pieces = [key.value[:1], key.value[1:]]
        if not pieces:
            self._report.counts["keys"] -= 1
            return b""
        if key.tags:
            self._exclude(data_kinds.TAGS, key.name)
        return rdb.file_entry(key.name, key.deadline, pieces)

    def _exclude(self, kind: str, name: bytes, detail: str = "") -> None:
        if kind not in self.excluded:
            lacked = data_kinds.described(kind, name, detail)
            raise TransferError(f"the server would lack {lacked}; to export without them, add --exclude {kind}")
        self._report.counts[f"excluded {kind}"] += 1

    def _module_value(self, key: Key) -> list[bytes]:
        pieces: list[bytes] | None = [key.value[:1], key.value[1:]]
        if not (type_name := foreign_type(key.value)):
            try:
                value = rdb.restore(key.dump())
                type_name, pieces = type_name_of(value), self._converters.encode(value)
            except MalformedMessageError:
                # Its type is not installed here.
                pieces = None
        kind = data_kinds.kind_of_type(type_name)
        if not pieces or kind in self.excluded:
            self._exclude(kind, key.name, "no installed plug-in converts it")
            return []
        if kind == data_kinds.FILTERS and self._server and _parsed(self._server)[0] == "valkey":
            self._exclude(kind, key.name, "Valkey has another format")
        self._report.note(f"the server needs the module for {data_kinds.DESCRIPTIONS[kind]}, or does not start; see --exclude")
        return pieces

    def _expiring_hash(self, key: Key) -> list[bytes]:
        value: ExpiringHash = rdb.restore(key.dump())
        now = now_ms()
        live = [(field, text) for field, text in value.items() if not 0 < value.deadlines.get(field, 0) <= now]
        deadlines = {field: value.deadlines[field] for field, _ in live if field in value.deadlines}
        if deadlines and (self.version == rdb.VERSION or data_kinds.FIELD_TTLS in self.excluded):
            self._exclude(data_kinds.FIELD_TTLS, key.name, "they need --for with redis-7.4, valkey-9.0 or later")
            deadlines = {}
        if not deadlines:
            return rdb.encode_value(Hash(live)) if live else []
        if self.version == rdb.VALKEY_VERSION:
            return rdb.encode_valkey_hash(ExpiringHash(live, deadlines))
        deadlines = {field: min(deadline, rdb.FIELD_DEADLINE_MAX_MS) for field, deadline in deadlines.items()}
        return rdb.encode_value(ExpiringHash(live, deadlines))

    def _stream(self, key: Key) -> list[bytes]:
        value = rdb.restore(key.dump()) if _UNPORTABLE_HEAD.search(key.value) else None
        if value is None or rdb.portable_nodes(value) == len(value.nodes):
            return [key.value[:1], key.value[1:]]
        if not self._server:
            raise TransferError(
                f"servers differ in the encoding of the stream {data_kinds.shown(key.name)}; name the server with --for"
            )
        name, release = _parsed(self._server)
        return rdb.encode_stream(value, is_padded=release < _FIRST_WITHOUT_PADDING[name])
