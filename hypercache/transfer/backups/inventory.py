"""Reads what a cluster has besides keys: stores, database numbers and function libraries."""

import re
from typing import TYPE_CHECKING, Any, Final

from hypercache.store.keyspace import store_name as numbered_store
from hypercache.transfer._libraries import library_name
from hypercache.transfer.backups.snapshot import store_name
from hypercache.transfer.checkpoint import CHECKPOINT_STORE
from hypercache.transfer.connection import ReplyError
from hypercache.transfer.loader import databases_of
from hypercache.transfer.rdb_file import (
    RdbWriter,
)
from hypercache.transfer.report import Report
from hypercache.values import rdb

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.transfer.connection import Connection

_STORE_OPTIONS: Final = (b"level", b"replicas", b"maxmemory", b"eviction", b"ttl", b"conflict", b"resolver", b"sharding")
NUMBERED_STORE: Final = re.compile(r"default|db\d+")
METADATA_ENTRIES: Final = "metadata entries"


def named_stores(server: Connection) -> list[str]:
    """Return the names of the stores that have a definition."""
    names = [name.decode() for name in server.call("HYPERCACHE.STORE", "LIST")]
    return [name for name in names if not NUMBERED_STORE.fullmatch(name)]


def saved_stores(server: Connection) -> list[str]:
    """Return the `named_stores` that belong in a file. An import's checkpoint applies only to its cluster, which may drop it."""
    return [name for name in named_stores(server) if name != CHECKPOINT_STORE]


def mapped_databases(server: Connection, named: list[str]) -> dict[int, str]:
    """Return the named store of each database number that selects one."""
    return {number: name for number in databases_of(server) if (name := store_name(selected(server, number))) in named}


def all_stores(server: Connection, named: list[str], mapped: dict[int, str]) -> list[int | str]:
    """Return an argument of SELECT for each store. A numbered store may have keys although its number selects another store."""
    return [*(number for number in databases_of(server) if number not in mapped), *named, *map(numbered_store, mapped)]


def selected(server: Connection, store: int | str) -> Connection:
    """Select a store, and return the connection."""
    server.call("SELECT", store)
    return server


def store_info(server: Connection, name: str) -> dict[bytes, Any]:
    """Return the fields of HYPERCACHE.STORE INFO; none if the server refuses that."""
    reply = server.attempt("HYPERCACHE.STORE", "INFO", name)
    return {} if isinstance(reply, ReplyError) else dict(zip(reply[::2], reply[1::2], strict=True))


def store_definition(server: Connection, name: str) -> list[bytes]:
    """Return the arguments of HYPERCACHE.STORE CREATE for an existing store. They name no level but ``raft``, which is fixed."""
    reply = server.call("HYPERCACHE.STORE", "INFO", name)
    fields = {
        field: b"%d" % value if isinstance(value, int) else value for field, value in zip(reply[::2], reply[1::2], strict=True)
    }
    if fields[b"level"] == b"quorum":
        # Up to 0.7.0, such a store is sharded without a mode.
        fields.setdefault(b"sharding", b"on")
    if fields[b"level"] != b"raft":
        del fields[b"level"]
    given = [option for option in _STORE_OPTIONS if fields.get(option) not in (None, b"", b"0")]
    return [name.encode(), *(each for option in given for each in (option.upper(), fields[option]))]


def read_libraries(source: Connection) -> dict[str, bytes]:
    """Return the code of a cluster's function libraries, by name."""
    return {library_name(code): code for code in rdb.restore_libraries(source.call("FUNCTION", "DUMP"))}


def write_libraries(codes: Iterable[bytes], writer: RdbWriter, report: Report) -> None:
    """Append function libraries to a file."""
    for code in codes:
        writer.library(code)
        report.counts["function libraries"] += 1
