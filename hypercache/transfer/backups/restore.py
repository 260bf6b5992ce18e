"""Checks a backup, and loads it into a cluster."""

from typing import TYPE_CHECKING, BinaryIO, Final

from hypercache.errors import TransferError
from hypercache.store.keyspace import store_name as numbered_store
from hypercache.transfer.backups.inventory import (
    METADATA_ENTRIES,
    NUMBERED_STORE,
    named_stores,
    store_definition,
    store_info,
)
from hypercache.transfer.backups.locations import reading, source_name
from hypercache.transfer.connection import CommandParser, ReplyError, pack
from hypercache.transfer.loader import Loader, databases_of, now_ms
from hypercache.transfer.rdb_file import (
    BACKUP_HEADER,
    DATABASE_FIELD,
    METADATA_FIELD,
    STORE_FIELD,
    USER_FIELD,
    Database,
    Field,
    Key,
    KeyCommands,
    Library,
    RdbReader,
    verify,
)
from hypercache.transfer.report import Report

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.transfer.backups.locations import Location
    from hypercache.transfer.connection import Connection
    from hypercache.transfer.rdb_file import Entry

_CLEAR_USER: Final = ("resetkeys", "resetchannels", "clearselectors", "-@all", "alldbs")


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
        loader, users, existing = Loader(target, report), [], named_stores(target)
        # A client may write after the check, and its value is then the newer one.
        loader.replaces = merge
        if not merge:
            # By name, because `resp.stores` may map a number to a store that does not exist yet.
            present = [*map(numbered_store, databases_of(target)), *existing]
            loader.require_empty([store for store in present if chosen is None or store in chosen])
        file.seek(0)
        reader = RdbReader(file.read, name)
        entries = reader.entries(now_ms=now_ms(), replaces=merge)
        has_ttl = False
        for entry in entries if chosen is None else _entries_of(chosen, entries):
            if not isinstance(entry, Field):
                loader.load(entry)
                for key in _keys_without_deadline(entry) if has_ttl else ():
                    # Writing the key has given it the store's default TTL.
                    loader.add(pack(b"PERSIST", key))
            elif entry.name == STORE_FIELD:
                _restore_store(entry.value.split(), loader, existing)
            elif entry.name == DATABASE_FIELD:
                _restore_database(entry.value.split(), loader, existing)
            elif entry.name == METADATA_FIELD:
                _restore_metadata(_metadata_in(entry), loader)
            elif entry.name == USER_FIELD:
                users.append(entry.value.split(b" ")[1:])
            if started := _started_store(entry):
                loader.flush()
                has_ttl = bool(store_info(target, started).get(b"ttl"))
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
            keys.setdefault(_store_of(_metadata_in(entry)[0]), 0)
            report.counts[METADATA_ENTRIES] += 1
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
            if (name := _store_of(words[0])) in stores:
                yield Field(METADATA_FIELD, pack(name.encode(), *words[1:]))
        elif isinstance(entry, Field):
            words = entry.value.split()
            if entry.name == DATABASE_FIELD and words[0] == b"SET" and (name := _store_of(words[1])) in stores:
                yield Field(DATABASE_FIELD, b" ".join([words[0], name.encode(), *words[2:]]))
            elif entry.name == DATABASE_FIELD and words[0] == b"USED" and words[1].decode() in stores:
                yield entry
        elif store in stores and not isinstance(entry, Library):
            yield entry


def _metadata_in(field: Field) -> list[bytes]:
    """Return the store, plug-in, name and value in a `METADATA_FIELD`."""
    return list(CommandParser().parse(field.value)[0])


def _store_of(word: bytes) -> str:
    return numbered_store(int(word)) if word.isdigit() else word.decode()


def _restore_metadata(metadata: list[bytes], loader: Loader) -> None:
    loader.flush()
    if isinstance(reply := loader.target.attempt("HYPERCACHE.METADATA", "SET", *metadata), ReplyError):
        loader.report.omit(f"plug-in metadata was refused: {reply}", b" ".join(metadata[:3]))
    else:
        loader.report.counts[METADATA_ENTRIES] += 1


def _restore_store(definition: list[bytes], loader: Loader, existing: list[str]) -> None:
    name, target = definition[0].decode(), loader.target
    loader.flush()
    if NUMBERED_STORE.fullmatch(name):
        loader.select(name)
        return
    definition = _upgraded(definition)
    if name not in existing:
        target.call("HYPERCACHE.STORE", "CREATE", *definition)
    elif store_definition(target, name) != definition:
        loader.report.notes.append(
            f"store {name} already exists and keeps its definition; the backup has {b' '.join(definition).decode()}"
        )
    loader.report.counts["named stores"] += 1
    loader.select(name)


def _upgraded(definition: list[bytes]) -> list[bytes]:
    """Return a definition of 0.7.0 or earlier as the upgrade would change it. Only those name these levels and that mode."""
    if definition[1:3] == [b"LEVEL", b"quorum"]:
        return [definition[0], *definition[3:], b"SHARDING", b"on"]
    if definition[1:3] == [b"LEVEL", b"async"]:
        definition = [definition[0], *definition[3:]]
    if definition[-2:] == [b"SHARDING", b"auto"]:
        return [*definition[:-1], b"off"]
    return definition


def _keys_without_deadline(entry: Entry) -> list[bytes]:
    if isinstance(entry, KeyCommands):
        commands = CommandParser().parse(entry.commands)
        return [command[1] for command in commands if b"PXAT" not in command[3:] and b"ABSTTL" not in command[3:]]
    return [entry.name] if isinstance(entry, Key) and not entry.deadline else []


def _restore_database(arguments: list[bytes], loader: Loader, existing: list[str]) -> None:
    loader.flush()
    if arguments[0] == b"USED":
        # Up to 0.7.0: a store in mode `auto` whose clients used cross-slot commands.
        arguments = [b"SET", arguments[1], b"SHARDING", b"off"]
    if arguments[2] == b"LEVEL" and (name := arguments[1].decode()) in existing:
        if store_info(loader.target, name).get(b"level") != arguments[3]:
            loader.report.notes.append(f"store {name} already exists and keeps its level; the backup has {arguments[3].decode()}")
        return
    # A raft store has no mode, and neither has a database that the target lacks.
    if arguments[2] == b"SHARDING" and store_info(loader.target, arguments[1].decode()).get(b"sharding", b"off") == arguments[3]:
        return
    if isinstance(reply := loader.target.attempt("HYPERCACHE.STORE", *arguments), ReplyError):
        loader.report.omit(f"a setting of a database was refused: {reply}", b" ".join(arguments))


def _restore_users(users: list[list[bytes]], target: Connection, report: Report) -> None:
    """Replace the users. The connection's own user comes last, because its permissions may shrink.

    The backup may have logins that the target's users file or default password has revoked since, so those take precedence.
    """
    if not users:
        return
    current = {line.split(b" ")[1]: line.split(b" ")[2:] for line in target.call("ACL", "LIST")}
    # With a token or a certificate, the URL does not name the user.
    reply = target.attempt("ACL", "WHOAMI")
    own = reply if isinstance(reply, bytes) else target.user.encode()
    has_file = _is_set(target, "aclfile")
    for name, *rules in sorted(users, key=lambda user: user[0] == own):
        is_protected = name in current and not (name == b"default" and _is_open(current[name]))
        if name == b"default" and _is_open(rules) and is_protected:
            report.notes.append("the default user was not restored, because that would remove its password")
            continue
        if rules != current.get(name):
            if has_file and is_protected:
                report.notes.append(f"user {name.decode()} was not restored, because it exists and the target has a users file")
                continue
            wanted = [b"resetpass", *rules]
            if name == b"default" and any(rule.startswith(b"#") for rule in current[name]):
                wanted = [rule for rule in rules if rule != b"nopass" and not rule.startswith(b"#")]
            target.call("ACL", "SETUSER", name, *_CLEAR_USER, *wanted)
        report.counts["users"] += 1


def _is_set(target: Connection, parameter: str) -> bool:
    reply = target.attempt("CONFIG", "GET", parameter)
    return isinstance(reply, list) and any(reply[1:])


def _is_open(rules: list[bytes]) -> bool:
    return b"on" in rules and b"nopass" in rules
