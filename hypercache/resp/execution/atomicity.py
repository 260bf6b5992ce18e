"""Which stores a command, or the transaction that it executes, accesses atomically."""

from typing import TYPE_CHECKING

from hypercache.resp.arguments import is_integer
from hypercache.resp.metadata.traits import RUNS_TRANSACTION

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Unit = Sequence[tuple[Command, list[bytes]]]


def unit_of(session: Session, entry: Command, request: list[bytes]) -> Unit:
    """Return the commands that run atomically for a request: for EXEC the queued ones, otherwise the request itself."""
    if RUNS_TRANSACTION not in entry.traits:
        return ((entry, request),)
    transaction = session.transaction
    return () if transaction is None or transaction.broken else transaction.queued


def selected_by(session: Session, name: bytes) -> StoreLike | None:
    """Return the store that SELECT chooses, or None if this node knows none of that name or number."""
    return session.keyspace.by_index(int(name)) if is_integer(name) else session.keyspace.named(name.decode(errors="replace"))


def named_databases(session: Session, entry: Command, request: list[bytes]) -> list[StoreLike]:
    """Return the numbered stores that a command names."""
    numbers = () if entry.databases is None else map(int, filter(is_integer, entry.databases(request)))
    stores = (session.keyspace.by_index(number) for number in numbers if number not in session.keyspace.mapped)
    return [store for store in stores if store is not None]
