"""Backup, restore and export of a whole cluster."""

from __future__ import annotations

import re
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from hypercache.errors import MalformedMessageError, TransferError
from hypercache.limits import BACKUP_ATTEMPTS_COUNT, DATABASES_COUNT
from hypercache.resp.acl.rules import limits_databases
from hypercache.store.keyspace import store_name as numbered_store
from hypercache.transfer.connection import CommandParser, ReplyError, pack
from hypercache.transfer.loader import Loader, databases_of, now_ms
from hypercache.transfer.locations import STANDARD_STREAM, reading, source_name, writing
from hypercache.transfer.rdb_file import (
    BACKUP_HEADER,
    DATABASE_FIELD,
    METADATA_FIELD,
    RDB_HEADER,
    STORE_FIELD,
    USER_FIELD,
    Database,
    Field,
    Key,
    KeyCommands,
    Library,
    RdbReader,
    RdbWriter,
    parse_entries,
    verify,
)
from hypercache.transfer.report import Report
from hypercache.transfer.snapshot import ClusterSnapshot, SnapshotLostError, has_local_copies, store_name
from hypercache.values import rdb
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.rdb_modules import NO_CONVERTERS, Converters, foreign_type

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.locations import Location
    from hypercache.transfer.rdb_file import Entry

_STORE_OPTIONS: Final = (b"level", b"replicas", b"maxmemory", b"eviction", b"ttl", b"conflict", b"resolver", b"sharding")
_CLEAR_USER: Final = ("resetpass", "resetkeys", "resetchannels", "clearselectors", "-@all")
_NUMBERED: Final = re.compile(r"default|db\d+")
_METADATA_ENTRIES: Final = "metadata entries"
_MODULE_TYPE, _EXPIRING_HASH_TYPE = 7, 24


def backup(source: Connection, path: Location, report: Report, *, reconnect: Callable[[], Connection] | None = None) -> None:
    """Write all stores, their definitions and plug-in metadata, the users and the functions to a file.

    If the cluster cannot serve every store, ``reconnect`` opens a connection through which the node's own copies are saved.
    """
    _with_restarts(partial(_backup, source, path, report, reconnect), path, report)


def _with_restarts(write: Callable[[], None], path: Location, report: Report) -> None:
    """Start again if a node fails while it is read. What went to standard output cannot be taken back."""
    for _ in range(0 if path == STANDARD_STREAM else BACKUP_ATTEMPTS_COUNT - 1):
        try:
            return write()
        except SnapshotLostError as error:
            report.notes.clear()
            report.start_over(str(error))
    return write()


def _backup(source: Connection, path: Location, report: Report, reconnect: Callable[[], Connection] | None) -> None:
    named = _named_stores(source)
    try:
        mapped = _mapped_databases(source, named)
        total = sum(_selected(source, store).call("DBSIZE") for store in _all_stores(source, named, mapped))
    except TransferError as error:
        if reconnect is None:
            raise
        # A node closes the connections of clients whose store has no primary.
        with reconnect() as survivor:
            _backup_survivor(survivor, path, report, named, error)
        return
    _write_backup(source, path, report, named, mapped, total, local=False)


def _backup_survivor(node: Connection, path: Location, report: Report, named: list[str], cause: TransferError) -> None:
    """Save a node's own copies, and list what may be missing. Raises ``cause`` if the node cannot provide them."""
    if not has_local_copies(node):
        raise cause
    try:
        saved = _write_backup(node, path, report, named, _mapped_databases(node, named), 0, local=True)
    except FileExistsError:
        raise TransferError(f"{cause}; to save this node's own copies, give a new name instead of replacing {path}") from None
    report.notes.append(f"saved only the copies on {node.name}, because the cluster cannot serve every store: {cause}")
    report.omit("users, functions and store definitions may lack their latest changes", b"all")
    report.omit("keys of which this node is not a replica are missing, if there are more nodes than replicas", b"any store")
    for name in saved:
        report.omit("a store may lack writes that this node had not received or applied, even acknowledged ones", name.encode())


def _write_backup(
    source: Connection, path: Location, report: Report, named: list[str], mapped: dict[int, str], total: int, *, local: bool
) -> list[str]:
    """Write a backup, and return the names of its stores."""
    stores, saved = _all_stores(source, named, mapped), []
    # A backup that may be incomplete must not replace a complete one.
    with writing(path, replace=not local) as file:
        snapshot = ClusterSnapshot(source, stores, report, total, local=local)
        writer = RdbWriter(file, BACKUP_HEADER)
        _write_libraries(source, writer, report)
        for store in stores:
            name, pieces = numbered_store(store) if isinstance(store, int) else store, snapshot.read(store)
            info, definition = _store_info(source, name), _definition(source, name) if name in named else []
            # From here to the last piece, a request may be in flight.
            first = next(pieces, b"")
            if name in named:
                writer.field(STORE_FIELD, b" ".join(definition))
                report.counts["named stores"] += 1
            elif first and isinstance(store, int):
                writer.database(store)
            elif first:
                writer.field(STORE_FIELD, name.encode())
            if isinstance(store, int) and info.get(b"sharding", b"auto") != b"auto":
                writer.field(DATABASE_FIELD, b"SET %d SHARDING %b" % (store, info[b"sharding"]))
            if info.get(b"sharding") == b"auto" and info.get(b"cross_slot"):
                writer.field(DATABASE_FIELD, b"USED %b CROSS-SLOT" % name.encode())
            for data in chain([first], pieces):
                writer.write(data)
            if first or name in named:
                saved.append(name)
        snapshot.close()
        _write_metadata(source, stores, writer, report)
        for number, name in mapped.items():
            writer.field(DATABASE_FIELD, f"MAP {number} {name}".encode())
        users = source.attempt("ACL", "LIST")
        if isinstance(users, ReplyError) and "unknown" not in str(users):
            raise TransferError(f"{source.name} refused ACL LIST: {users}")
        for line in [] if isinstance(users, ReplyError) else users:
            writer.field(USER_FIELD, line)
            report.counts["users"] += 1
        writer.finish()
    return saved


def export(source: Connection, path: Location, report: Report, *, converters: Converters = NO_CONVERTERS) -> None:
    """Write an RDB file that Redis 7.0 loads. Each named store gets the lowest unused database number."""
    _with_restarts(partial(_export, source, path, report, converters), path, report)


def _export(source: Connection, path: Location, report: Report, converters: Converters) -> None:
    named = _named_stores(source)
    mapped = _mapped_databases(source, named)
    others = [*(name for name in named if name not in mapped.values()), *map(numbered_store, mapped)]
    stores: list[int | str] = [*databases_of(source), *others]
    total, used = sum(_selected(source, store).call("DBSIZE") for store in stores), set[int]()
    with writing(path) as file:
        snapshot = ClusterSnapshot(source, stores, report, total)
        writer = RdbWriter(file, RDB_HEADER)
        _write_libraries(source, writer, report)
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
                writer.write(_for_redis(entry, report, converters))
        snapshot.close()
        for owner, plugin, name, _ in _metadata(source, report):
            report.omit(
                f"the metadata of plug-in {plugin.decode()}, such as index definitions, is not exported", owner + b" " + name
            )
        writer.finish()


def verify_backup(path: Location, report: Report) -> None:
    """Check a backup's checksum and structure, and count its contents. Raises TransferError."""
    with reading(path) as file:
        _require_intact(file, source_name(path), report)
        keys, _ = _catalog(file, source_name(path), report)
    report.notes += [f"store {store}; keys: {count:,}" for store, count in keys.items()]


def restore(path: Location, target: Connection, report: Report, *, merge: bool, stores: Sequence[str] = ()) -> None:
    """Load a backup. Nothing is written unless the file is intact and, without ``merge``, the cluster has no keys.

    With ``stores`` (names or database numbers), only those are loaded and must be empty. Users and functions are then left out.
    """
    with reading(path) as file:
        name = source_name(path)
        size = _require_intact(file, name, report)
        chosen = _chosen_stores(file, name, stores, report) if stores else None
        loader, users, existing = Loader(target, report), [], _named_stores(target)
        if not merge:
            # By name, because `resp.stores` may map a number to a store that does not exist yet.
            present = [*map(numbered_store, databases_of(target)), *existing]
            loader.require_empty([store for store in present if chosen is None or store in chosen])
        file.seek(0)
        reader = RdbReader(file.read, name)
        entries = reader.entries(now_ms=now_ms())
        stores_with_ttl = set()
        for entry in entries if chosen is None else _entries_of(chosen, entries):
            if not isinstance(entry, Field):
                loader.load(entry)
                for key in _keys_without_deadline(entry) if loader.selected in stores_with_ttl else ():
                    # Writing the key has given it the store's default TTL.
                    loader.add(pack(b"PERSIST", key))
            elif entry.name == STORE_FIELD:
                definition = entry.value.split()
                _restore_store(definition, loader, existing)
                if b"TTL" in definition[1::2]:
                    stores_with_ttl.add(loader.selected)
            elif entry.name == DATABASE_FIELD:
                _restore_database(entry.value.split(), loader)
            elif entry.name == METADATA_FIELD:
                _restore_metadata(_metadata_in(entry), loader)
            elif entry.name == USER_FIELD:
                users.append(entry.value.split(b" ")[1:])
            report.progress("restoring", reader.position, size)
        loader.flush()
    _restore_users(users, target, report)


def _require_intact(file: BinaryIO, name: str, report: Report) -> int:
    """Raise TransferError unless a file is a backup with the right checksum. Return its size."""
    if file.read(len(BACKUP_HEADER) - 3) != BACKUP_HEADER[:-3]:
        raise TransferError(f"{name} is not a HyperCache backup; for RDB and AOF files use hypercache import")
    report.progress("verifying", 0, 0)
    if not verify(file, name):
        raise TransferError(f"{name} is damaged: its checksum is wrong")
    return file.seek(0, 2)


def _started_store(entry: Entry) -> str:
    """Return the name of the store whose keys follow an entry; empty if the entry starts no store."""
    if isinstance(entry, Database):
        return numbered_store(entry.number)
    return entry.value.split()[0].decode() if isinstance(entry, Field) and entry.name == STORE_FIELD else ""


def _catalog(file: BinaryIO, name: str, report: Report) -> tuple[dict[str, int], dict[int, str]]:
    """Parse a backup. Return the number of keys of each store, and the store of each mapped database number."""
    keys: dict[str, int] = {}
    mapped, store = {}, ""
    file.seek(0)
    for entry in RdbReader(file.read, name).entries(now_ms=0):
        if started := _started_store(entry):
            store = started
            keys.setdefault(store, 0)
        elif isinstance(entry, Library):
            report.counts["function libraries"] += 1
        elif not isinstance(entry, Field):
            keys[store] = keys.get(store, 0) + (entry.count if isinstance(entry, KeyCommands) else 1)
        elif entry.name == USER_FIELD:
            report.counts["users"] += 1
        elif entry.name == METADATA_FIELD:
            keys.setdefault(_store_of(_metadata_in(entry)), 0)
            report.counts[_METADATA_ENTRIES] += 1
        elif entry.name == DATABASE_FIELD and entry.value.startswith(b"MAP "):
            _, number, target = entry.value.decode().split()
            mapped[int(number)] = target
    report.counts["keys"] = sum(keys.values())
    return keys, mapped


def _chosen_stores(file: BinaryIO, name: str, stores: Sequence[str], report: Report) -> set[str]:
    """Return the names of the given stores. A number stands for the store that it selected when the backup was made."""
    keys, mapped = _catalog(file, name, Report())
    chosen = {(mapped.get(int(each)) or numbered_store(int(each))) if each.isdecimal() else each for each in stores}
    if missing := sorted(chosen - set(keys)):
        raise TransferError(f"{name} has no store {', '.join(missing)}; it has {', '.join(keys) or 'none'}")
    # A mapping would hide the keys of a database that was not chosen.
    report.notes += [
        f"database {number} selected {store}; to map it again, run HYPERCACHE.STORE MAP {number} {store}"
        for number, store in mapped.items()
        if store in chosen
    ]
    return chosen


def _entries_of(stores: set[str], entries: Iterator[Entry]) -> Iterator[Entry]:
    """Yield the definitions, the sharding modes, the plug-in metadata and the keys of some stores."""
    store = ""
    for entry in entries:
        if started := _started_store(entry):
            store = started
            if store in stores:
                # By name, because the target may map the number to a store that was not chosen.
                yield Field(STORE_FIELD, store.encode()) if isinstance(entry, Database) else entry
        elif isinstance(entry, Field) and entry.name == METADATA_FIELD:
            words = _metadata_in(entry)
            if (name := _store_of(words)) in stores:
                yield Field(METADATA_FIELD, pack(name.encode(), *words[1:]))
        elif isinstance(entry, Field):
            words = entry.value.split()
            if entry.name == DATABASE_FIELD and words[0] == b"SET" and (name := numbered_store(int(words[1]))) in stores:
                yield Field(DATABASE_FIELD, b" ".join([words[0], name.encode(), *words[2:]]))
            elif entry.name == DATABASE_FIELD and words[0] == b"USED" and words[1].decode() in stores:
                yield entry
        elif store in stores and not isinstance(entry, Library):
            yield entry


def _named_stores(server: Connection) -> list[str]:
    names = [name.decode() for name in server.call("HYPERCACHE.STORE", "LIST")]
    return [name for name in names if not _NUMBERED.fullmatch(name)]


def _mapped_databases(server: Connection, named: list[str]) -> dict[int, str]:
    """Return the named store of each database number that selects one."""
    return {number: name for number in databases_of(server) if (name := store_name(_selected(server, number))) in named}


def _all_stores(server: Connection, named: list[str], mapped: dict[int, str]) -> list[int | str]:
    """Return an argument of SELECT for each store. A numbered store may have keys although its number selects another store."""
    return [*(number for number in databases_of(server) if number not in mapped), *named, *map(numbered_store, mapped)]


def _selected(server: Connection, store: int | str) -> Connection:
    server.call("SELECT", store)
    return server


def _store_info(server: Connection, name: str) -> dict[bytes, Any]:
    """Return the fields of HYPERCACHE.STORE INFO. Earlier releases have none for a numbered store."""
    reply = server.attempt("HYPERCACHE.STORE", "INFO", name)
    return {} if isinstance(reply, ReplyError) else dict(zip(reply[::2], reply[1::2], strict=True))


def _definition(server: Connection, name: str) -> list[bytes]:
    """Return the arguments of HYPERCACHE.STORE CREATE for an existing store."""
    reply = server.call("HYPERCACHE.STORE", "INFO", name)
    fields = {
        field: b"%d" % value if isinstance(value, int) else value for field, value in zip(reply[::2], reply[1::2], strict=True)
    }
    if fields[b"level"] != b"async":
        fields.pop(b"sharding", None)
    given = [option for option in _STORE_OPTIONS if fields.get(option) not in (None, b"", b"0")]
    return [name.encode(), *(each for option in given for each in (option.upper(), fields[option]))]


def _write_libraries(source: Connection, writer: RdbWriter, report: Report) -> None:
    reply = source.attempt("FUNCTION", "DUMP")
    if isinstance(reply, ReplyError) and "unknown" not in str(reply):
        raise TransferError(f"{source.name} refused FUNCTION DUMP: {reply}")
    for code in [] if isinstance(reply, ReplyError) else rdb.restore_libraries(reply):
        writer.library(code)
        report.counts["function libraries"] += 1


def _metadata(source: Connection, report: Report) -> list[list[bytes]]:
    """Return the store, plug-in, name and value of each metadata entry. Earlier releases have none."""
    reply = source.attempt("HYPERCACHE.METADATA", "LIST")
    if isinstance(reply, ReplyError) and str(reply).startswith("NOPERM"):
        # A user with a list of commands from before release 0.4.0 must still get the keys.
        report.notes.append("index definitions and other plug-in metadata are left out: the user needs +hypercache.metadata|list")
    elif isinstance(reply, ReplyError) and "unknown" not in str(reply):
        raise TransferError(f"{source.name} refused HYPERCACHE.METADATA LIST: {reply}")
    return [] if isinstance(reply, ReplyError) else reply


def _write_metadata(source: Connection, stores: list[int | str], writer: RdbWriter, report: Report) -> None:
    """Write each entry with the name or number under which its store's keys were written, so that a restore keeps them together."""
    selectors = {(numbered_store(each) if isinstance(each, int) else each).encode(): str(each).encode() for each in stores}
    for store, *entry in _metadata(source, report):
        # A store that was created during the backup is not in it.
        if store in selectors:
            writer.field(METADATA_FIELD, pack(selectors[store], *entry))
            report.counts[_METADATA_ENTRIES] += 1


def _metadata_in(field: Field) -> list[bytes]:
    """Return the store, plug-in, name and value in a `METADATA_FIELD`."""
    return list(CommandParser().parse(field.value)[0])


def _store_of(metadata: list[bytes]) -> str:
    return numbered_store(int(metadata[0])) if metadata[0].isdigit() else metadata[0].decode()


def _restore_metadata(metadata: list[bytes], loader: Loader) -> None:
    loader.flush()
    if isinstance(reply := loader.target.attempt("HYPERCACHE.METADATA", "SET", *metadata), ReplyError):
        loader.report.omit(f"plug-in metadata was refused: {reply}", b" ".join(metadata[:3]))
    else:
        loader.report.counts[_METADATA_ENTRIES] += 1


def _for_redis(key: Key, report: Report, converters: Converters) -> bytes:
    """Encode a key for Redis 7.0, which has no tags or field TTLs. The value of a plug-in needs a converter."""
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
        report.omit("the hash was exported without the TTLs of its fields", key.name)
        pieces = rdb.encode_value(Hash(live))
    if key.tags:
        report.omit("the key was exported without its tags", key.name)
    return rdb.file_entry(key.name, key.deadline, pieces)


def _restore_store(definition: list[bytes], loader: Loader, existing: list[str]) -> None:
    name, target = definition[0].decode(), loader.target
    loader.flush()
    if _NUMBERED.fullmatch(name):
        loader.select(name)
        return
    if name not in existing:
        target.call("HYPERCACHE.STORE", "CREATE", *definition)
    elif _definition(target, name) != definition:
        loader.report.notes.append(
            f"store {name} already exists and keeps its definition; the backup has {b' '.join(definition).decode()}"
        )
    loader.report.counts["named stores"] += 1
    loader.select(name)


def _keys_without_deadline(entry: Entry) -> list[bytes]:
    if isinstance(entry, KeyCommands):
        commands = CommandParser().parse(entry.commands)
        return [command[1] for command in commands if b"PXAT" not in command[3:] and b"ABSTTL" not in command[3:]]
    return [entry.name] if isinstance(entry, Key) and not entry.deadline else []


def _restore_database(arguments: list[bytes], loader: Loader) -> None:
    loader.flush()
    if arguments[0] == b"USED":
        _restore_cross_slot_use(arguments[1].decode(), loader.target, loader.report)
    elif isinstance(reply := loader.target.attempt("HYPERCACHE.STORE", *arguments), ReplyError):
        loader.report.omit(f"a setting of a database was refused: {reply}", b" ".join(arguments))


def _restore_cross_slot_use(name: str, target: Connection, report: Report) -> None:
    """Unshard a store whose clients need that. With more nodes than replicas, their commands would not."""
    info, run = _store_info(target, name), partial(target.attempt, "HYPERCACHE.STORE")
    if info.get(b"sharding") == b"off" or info.get(b"cross_slot") or info.get(b"level") == b"raft":
        return
    if info.get(b"sharding") != b"auto" or isinstance(run("SET", name, "SHARDING", "off"), ReplyError):
        report.notes.append(f"store {name} stays sharded, although its clients used cross-slot commands")
    elif not isinstance(run("USED", name, "CROSS-SLOT"), ReplyError):
        run("SET", name, "SHARDING", "auto")


def _restore_users(users: list[list[bytes]], target: Connection, report: Report) -> None:
    """Replace the users. The connection's own user comes last, because its permissions may shrink."""
    if not users:
        return
    current = {line.split(b" ")[1]: line.split(b" ")[2:] for line in target.call("ACL", "LIST")}
    for name, *rules in sorted(users, key=lambda user: user[0] == target.user.encode()):
        if name == b"default" and _is_open(rules) and not _is_open(current[name]):
            report.notes.append("the default user was not restored, because that would remove its password")
            continue
        if rules != current.get(name):
            # Older nodes refuse `alldbs`, but have no database rules to clear.
            databases = ["alldbs"] if limits_databases(b" ".join(current.get(name, ()))) else []
            target.call("ACL", "SETUSER", name, *_CLEAR_USER, *databases, *rules)
        report.counts["users"] += 1


def _is_open(rules: list[bytes]) -> bool:
    return b"on" in rules and b"nopass" in rules
