"""Runs a command at a fixed time, so that a time-dependent change can be replayed on another node."""

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session

_AT: Final = "hypercache.at"


def read_time(session: Session) -> int:
    """Return the time for TTLs and idle times in replies. A Raft store's own clock is that of its last entry, which may be old."""
    return max(session.store.now_ms, session.keyspace.now_ms)


def with_fixed_time(session: Session, request: Sequence[bytes]) -> list[bytes]:
    """Wrap a request so that it always runs with the store's current time."""
    return [_AT.encode(), b"%d" % session.store.now_ms, *request]


@command(_AT, -3, "write", "Runs a command at a given time, on a copy of one value.", group="server")
def at(session: Session, args: list[bytes]) -> bytes | None:
    """Run a command at a given time: ``unix-milliseconds command argument …``."""
    entry = session.server.table.resolve(args[2:])
    if entry is None or entry.touches_session:
        raise CommandError("ERR no such data command")
    store = session.store
    now_ms, store.now_ms = store.now_ms, parse_int(args[1])
    try:
        return entry.function(session, args[2:])
    finally:
        store.now_ms = now_ms


# Only for Raft logs and replicated deltas. The tables that clients use do not contain it.
at.logged = True
