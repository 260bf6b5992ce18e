"""Decides which commands a read-only store refuses (docs/internals/consistency.md, "Read-only stores").

It refuses:

- a command with the flag ``write``, and also HYPERCACHE.FETCH and SORT;
- FLUSHALL, and a MOVE, COPY or SWAPDB that names the store, whichever store is selected;
- a write in a transaction when it is queued, and the whole EXEC if the store has become read-only since;
- each write of a script or function;
- a client that is blocked in a write. XREAD keeps waiting, and is served when entries are replicated;
- a plug-in's write to a key or to its metadata, HYPERCACHE.METADATA SET and DEL, and HYPERCACHE.STORE DROP.

A write that takes several steps, such as a tag invalidation, fails at its next step and keeps the earlier ones. The compiled core
runs only single reads on such a store.
"""

import re
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.execution.atomicity import named_databases, selected_by, unit_of
from hypercache.resp.execution.failover import RECONNECT
from hypercache.resp.metadata.traits import IS_BATCH, RUNS_TRANSACTION, SELECTS_STORE

if TYPE_CHECKING:
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.execution.atomicity import Unit
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_CELERY_KEY: Final = re.compile(rb"_kombu\.binding\.|\.pidbox|\x06\x16\d|celery-task(?:set)?-meta-|unacked(?:_index|_mutex)?\Z")
"""The keys that a Celery worker writes when it connects, takes a task and ends it. They may have a prefix.

The control characters precede the priority of a queue, which the second key of its BRPOP has.
"""
_CELERY_KEY_MAX_BYTES: Final = 256


def refusal_for(store: StoreLike, entry: Command, request: list[bytes]) -> str:
    """Return the error for a write to a read-only store. A Celery worker would end at it, and is known only by its keys."""
    is_celery = _CELERY_KEY.search(b" ".join(each[:_CELERY_KEY_MAX_BYTES] for each in request[1 : 3 if entry.blocks else 2]))
    return store.write_refusal + RECONNECT if is_celery else store.write_refusal


def require_writable(store: StoreLike) -> None:
    """Raise CommandError if a store is read-only."""
    if store.write_refusal:
        raise CommandError(store.write_refusal)


def require_writable_name(session: Session, name: str) -> None:
    """Raise CommandError if this node has a read-only store of that name."""
    if (store := session.keyspace.named(name)) is not None:
        require_writable(store)


def flush_refusal(session: Session, which: bytes) -> str:
    """Return the error if a flush of the selected ``store`` or of ``all`` stores would empty a read-only one, otherwise ""."""
    keyspace = session.keyspace
    return keyspace.flush_refusal() if which == b"all" and keyspace.has_read_only else session.store.write_refusal


def require_flushable(session: Session, which: bytes) -> None:
    """Raise CommandError if there is a `flush_refusal`, or if this node is cut off from the majority."""
    if refusal := flush_refusal(session, which):
        raise CommandError(refusal)
    router = session.server.router
    # The result of a log entry must not depend on the node.
    if session.store.log is None and router is not None and router.is_cut_off:
        raise CommandError("CLUSTERDOWN this node is cut off from the majority, and cannot flush")


def writes_selected_store(entry: Command) -> bool:
    """Return whether a command counts as a write to the selected store. In a script or batch, each of its commands decides."""
    names_its_stores = entry.databases is not None and not entry.has_keys
    return "write" in entry.flags and not (entry.runs_script or IS_BATCH in entry.traits or names_its_stores)


def request_refusal(session: Session, entry: Command, request: list[bytes]) -> str:
    """Return the error if a client's request would write to a read-only store, otherwise "". EXEC stands for its queue."""
    store, transaction = session.store, session.transaction
    if transaction is not None and transaction.selected and RUNS_TRANSACTION not in entry.traits:
        selected = session.keyspace.named(transaction.selected)
        store = store if selected is None else selected
    return unit_refusal(session, store, unit_of(session, entry, request))


def unit_refusal(session: Session, store: StoreLike, unit: Unit) -> str:
    """Return the error if one of the commands would write to a read-only store, otherwise "". They begin in ``store``."""
    for entry, request in unit:
        if SELECTS_STORE in entry.traits:
            selected = selected_by(session, request[1])
            store = store if selected is None else selected
        elif "write" in entry.flags and (refusal := _write_refusal(session, store, entry, request)):
            return refusal
    return ""


def _write_refusal(session: Session, store: StoreLike, entry: Command, request: list[bytes]) -> str:
    if store.write_refusal and writes_selected_store(entry):
        return refusal_for(store, entry, request)
    if entry.flushes == "all":
        return session.keyspace.flush_refusal()
    return next((each.write_refusal for each in named_databases(session, entry, request) if each.write_refusal), "")
