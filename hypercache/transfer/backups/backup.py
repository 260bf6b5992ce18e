"""Writes a backup of a whole cluster."""

from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

from hypercache.errors import TransferError
from hypercache.store.keyspace import store_name as numbered_store
from hypercache.transfer.backups._older_file import require_replaceable
from hypercache.transfer.backups.inventory import (
    METADATA_ENTRIES,
    all_stores,
    mapped_databases,
    read_libraries,
    saved_stores,
    selected,
    store_definition,
    store_info,
    write_libraries,
)
from hypercache.transfer.backups.locations import writing
from hypercache.transfer.backups.snapshot import ClusterSnapshot, has_local_copies, with_restarts
from hypercache.transfer.connection import pack
from hypercache.transfer.rdb_file import (
    BACKUP_HEADER,
    DATABASE_FIELD,
    METADATA_FIELD,
    STORE_FIELD,
    USER_FIELD,
    RdbWriter,
)
from hypercache.transfer.report import Report

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.transfer.backups.locations import Location
    from hypercache.transfer.connection import Connection


def backup(
    source: Connection, path: Location, report: Report, *, reconnect: Callable[[], Connection] | None = None, replaces: bool = False
) -> None:
    """Write all stores, their definitions and plug-in metadata, the users and the functions to a file.

    If the cluster cannot serve every store, ``reconnect`` opens a connection through which the node's own copies are saved.
    Only with ``replaces`` is a file replaced that has many times more keys.
    """
    with_restarts(partial(_backup, source, path, report, reconnect, replaces=replaces), path, report)


def _backup(
    source: Connection, path: Location, report: Report, reconnect: Callable[[], Connection] | None, *, replaces: bool
) -> None:
    named = saved_stores(source)
    try:
        mapped = mapped_databases(source, named)
        total = sum(selected(source, store).call("DBSIZE") for store in all_stores(source, named, mapped))
    except TransferError as error:
        if reconnect is None:
            raise
        # A node closes the connections of clients whose store has no primary.
        with reconnect() as survivor:
            _backup_survivor(survivor, path, report, named, error)
        return
    _write_backup(source, path, report, named, mapped, total, local=False, replaces=replaces)


def _backup_survivor(node: Connection, path: Location, report: Report, named: list[str], cause: TransferError) -> None:
    """Save a node's own copies, and list what may be missing. Raises ``cause`` if the node cannot provide them."""
    if not has_local_copies(node):
        raise cause
    try:
        saved = _write_backup(node, path, report, named, mapped_databases(node, named), 0, local=True)
    except FileExistsError:
        raise TransferError(f"{cause}; to save this node's own copies, give a new name instead of replacing {path}") from None
    report.notes.append(f"saved only the copies on {node.name}, because the cluster cannot serve every store: {cause}")
    report.omit("users, functions and store definitions may lack their latest changes", b"all")
    report.omit("keys of which this node is not a replica are missing, if there are more nodes than replicas", b"any store")
    for name in saved:
        report.omit("a store may lack writes that this node had not received or applied, even acknowledged ones", name.encode())


def _write_backup(
    source: Connection,
    path: Location,
    report: Report,
    named: list[str],
    mapped: dict[int, str],
    total: int,
    *,
    local: bool,
    replaces: bool = False,
) -> list[str]:
    """Write a backup, and return the names of its stores."""
    stores, saved = all_stores(source, named, mapped), []
    # A backup that may be incomplete must not replace a complete one.
    with writing(path, replace=not local) as file:
        snapshot = ClusterSnapshot(source, stores, report, total, local=local)
        writer = RdbWriter(file, BACKUP_HEADER)
        write_libraries(read_libraries(source).values(), writer, report)
        for store in stores:
            name, pieces = numbered_store(store) if isinstance(store, int) else store, snapshot.read(store)
            info, definition = store_info(source, name), store_definition(source, name) if name in named else []
            # From here to the last piece, a request may be in flight.
            first = next(pieces, b"")
            if name in named:
                writer.field(STORE_FIELD, b" ".join(definition))
                report.counts["named stores"] += 1
            elif first and isinstance(store, int):
                writer.database(store)
            elif first:
                writer.field(STORE_FIELD, name.encode())
            if isinstance(store, int) and info.get(b"sharding") in (b"on", b"off"):
                writer.field(DATABASE_FIELD, b"SET %d SHARDING %b" % (store, info[b"sharding"]))
            if b"default_level" in info and (isinstance(store, int) or name in (*named, numbered_store(0))):
                writer.field(DATABASE_FIELD, b"SET %b LEVEL %b" % (str(store).encode(), info[b"level"]))
            for data in chain([first], pieces):
                writer.write(data)
            if name not in named and b"maxmemory" in info and (isinstance(store, int) or name == numbered_store(0)):
                # After the keys, which the limits must not change.
                limits = b"MAXMEMORY %d EVICTION %b TTL %d" % (info[b"maxmemory"], info[b"eviction"], info[b"ttl"])
                writer.field(DATABASE_FIELD, b"SET %d %b" % (store if isinstance(store, int) else 0, limits))
            if first or name in named:
                saved.append(name)
        snapshot.close()
        _write_metadata(source, stores, writer, report)
        for number, name in mapped.items():
            writer.field(DATABASE_FIELD, f"MAP {number} {name}".encode())
        for line in source.call("ACL", "LIST"):
            writer.field(USER_FIELD, line)
            report.counts["users"] += 1
        writer.finish()
        if not (local or replaces):
            require_replaceable(path, file, report.counts["keys"])
    return saved


def _write_metadata(source: Connection, stores: list[int | str], writer: RdbWriter, report: Report) -> None:
    """Write each entry with the name or number under which its store's keys were written, so that a restore keeps them together."""
    selectors = {(numbered_store(each) if isinstance(each, int) else each).encode(): str(each).encode() for each in stores}
    for store, *entry in source.call("HYPERCACHE.METADATA", "LIST"):
        # A store that was created during the backup is not in it.
        if store in selectors:
            writer.field(METADATA_FIELD, pack(selectors[store], *entry))
            report.counts[METADATA_ENTRIES] += 1
