"""LOOKUP.CREATE and LOOKUP.DROP."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from hypercache.errors import CommandError
from hypercache.resp.replies import OK
from hypercache.resp.session import Session
from hypercache.resp.table import command
from hypercache.store_plugins import state_of


@command("lookup.create", 3, "write denyoom", "Indexes a field.", group="lookup", cluster_wide=True)
def lookup_create(session: Session, arguments: list[bytes]) -> Generator[Any, Any, bytes]:
    """LOOKUP.CREATE field prefix: index a field of the hashes whose keys have a prefix."""
    store = state_of(session, "lookup").store
    if store.has_storage_tier:
        raise CommandError("ERR a store with a storage tier cannot be indexed")
    if not (yield store.metadata.compare_and_set(arguments[1], None, arguments[2])):
        raise CommandError("ERR the field already has an index")
    return OK


@command("lookup.drop", 2, "write", "Drops an index.", group="lookup", cluster_wide=True)
def lookup_drop(session: Session, arguments: list[bytes]) -> Generator[Any, Any, bytes]:
    """LOOKUP.DROP field: drop an index and keep its keys."""
    metadata = state_of(session, "lookup").store.metadata
    prefix = metadata.entries.get(arguments[1])
    if prefix is None or not (yield metadata.compare_and_set(arguments[1], prefix, None)):
        raise CommandError("ERR no such index")
    return OK
