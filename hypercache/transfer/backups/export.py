"""Writes the keys and functions of a cluster to an RDB file for Redis or Valkey."""

import re
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import MalformedMessageError
from hypercache.limits import DATABASES_COUNT
from hypercache.store.keyspace import store_name as numbered_store
from hypercache.transfer._libraries import EVERY_SERVER, Dialect, redis_dialect, valkey_dialect
from hypercache.transfer.backups._older_file import require_replaceable
from hypercache.transfer.backups.inventory import (
    mapped_databases,
    plugin_metadata,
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
from hypercache.values import rdb
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.listpack import UNPORTABLE_LENGTHS
from hypercache.values.rdb_modules import NO_CONVERTERS, Converters, foreign_type

if TYPE_CHECKING:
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

_ONLY_READERS: Final = {_FIELD_TTLS_VERSION: "redis-7.4", rdb.VALKEY_VERSION: "valkey-9.1"}
"""For an RDB version that only one kind of server reads, a release whose libraries load in all that do."""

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


def _dialect_of(server: str, version: int) -> Dialect:
    if not (server := server or _ONLY_READERS.get(version, "")):
        return EVERY_SERVER
    name, release = _parsed(server)
    return valkey_dialect(release) if name == "valkey" else redis_dialect(release)


def export(
    source: Connection,
    path: Location,
    report: Report,
    *,
    converters: Converters = NO_CONVERTERS,
    version: int = rdb.VERSION,
    server: str = "",
    replaces: bool = False,
) -> None:
    """Write an RDB file. Each named store gets the lowest unused database number.

    ``version`` is the result of `version_for` for ``server``. Without a server, the file suits all that read this version.
    Only with ``replaces`` is a file replaced that has many times more keys.
    """
    with_restarts(partial(_export, source, path, report, converters, version, server, replaces=replaces), path, report)


def _export(
    source: Connection, path: Location, report: Report, converters: Converters, version: int, server: str, *, replaces: bool
) -> None:
    named = saved_stores(source)
    mapped = mapped_databases(source, named)
    others = [*(name for name in named if name not in mapped.values()), *map(numbered_store, mapped)]
    stores: list[int | str] = [*databases_of(source), *others]
    total, used = sum(selected(source, store).call("DBSIZE") for store in stores), set[int]()
    with writing(path) as file:
        snapshot = ClusterSnapshot(source, stores, report, total)
        writer = RdbWriter(file, (b"VALKEY%03d" if version == rdb.VALKEY_VERSION else b"REDIS%04d") % version)
        write_libraries(source, writer, report, _dialect_of(server, version))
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
                writer.write(_for_redis(entry, report, converters, version, server))
        snapshot.close()
        for owner, plugin, name, _ in plugin_metadata(source, report):
            report.omit(
                f"the metadata of plug-in {plugin.decode()}, such as index definitions, is not exported", owner + b" " + name
            )
        writer.finish()
        if not replaces:
            require_replaceable(path, file, report.counts["keys"])


def _stream_for(server: str, key: Key) -> list[bytes]:
    """Return the encoding of a stream; none if that depends on the server, which is unknown."""
    value = rdb.restore(key.dump()) if _UNPORTABLE_HEAD.search(key.value) else None
    if value is None or rdb.portable_nodes(value) == len(value.nodes):
        return [key.value[:1], key.value[1:]]
    if not server:
        return []
    name, release = _parsed(server)
    return rdb.encode_stream(value, is_padded=release < _FIRST_WITHOUT_PADDING[name])


def _for_redis(key: Key, report: Report, converters: Converters, version: int = rdb.VERSION, server: str = "") -> bytes:
    """Encode a key without its tags, and for Redis 7.0 without field TTLs. The value of a plug-in needs a converter."""
    pieces = [key.value[:1], key.value[1:]]
    if key.value[0] == _MODULE_TYPE and not foreign_type(key.value):
        try:
            pieces = converters.encode(rdb.restore(key.dump())) or []
        except MalformedMessageError:
            # Its type is not installed here.
            pieces = []
        if not pieces:
            report.counts["keys"] -= 1
            report.omit("the type belongs to a plug-in", key.name)
            return b""
    if key.value[0] == _EXPIRING_HASH_TYPE:
        value: ExpiringHash = rdb.restore(key.dump())
        now = now_ms()
        live = [(field, text) for field, text in value.items() if not 0 < value.deadlines.get(field, 0) <= now]
        if not live:
            report.counts["keys"] -= 1
            return b""
        deadlines = {field: value.deadlines[field] for field, _ in live if field in value.deadlines}
        if deadlines and version == rdb.VERSION:
            report.omit("the hash was exported without the TTLs of its fields; to keep them, see --for", key.name)
        if not deadlines or version == rdb.VERSION:
            pieces = rdb.encode_value(Hash(live))
        elif version == rdb.VALKEY_VERSION:
            pieces = rdb.encode_valkey_hash(ExpiringHash(live, deadlines))
        else:
            deadlines = {field: min(deadline, rdb.FIELD_DEADLINE_MAX_MS) for field, deadline in deadlines.items()}
            pieces = rdb.encode_value(ExpiringHash(live, deadlines))
    if key.value[0] == _STREAM_TYPE and not (pieces := _stream_for(server, key)):
        report.counts["keys"] -= 1
        report.omit("servers differ in the encoding of this stream; to export it, name the server with --for", key.name)
        return b""
    if key.tags:
        report.omit("the key was exported without its tags", key.name)
    return rdb.file_entry(key.name, key.deadline, pieces)
