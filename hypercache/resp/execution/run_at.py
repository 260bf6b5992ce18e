"""A command as of a moment: how a change that depends on the time is made again elsewhere."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session

_AT: Final = "hypercache.at"


def read_time(session: Session) -> int:
    """Return the time for TTLs and idle times in replies. A raft store has that of its last entry, which may be long ago."""
    return max(session.store.now_ms, session.keyspace.now_ms)


def at_moment(session: Session, request: Sequence[bytes]) -> list[bytes]:
    """Return what does the same as a request that runs now, whenever that runs."""
    return [_AT.encode(), b"%d" % session.store.now_ms, *request]


@command(_AT, -3, "write", "Runs a command as of a moment, on a copy of one value.", group="server")
def at(session: Session, args: list[bytes]) -> bytes | None:
    """Run a command with another time: Unix milliseconds, then the command."""
    entry = session.server.table.resolve(args[2:])
    if entry is None or entry.touches_session:
        raise CommandError("ERR no such command on data")
    store = session.store
    now_ms, store.now_ms = store.now_ms, parse_int(args[1])
    try:
        return entry.function(session, args[2:])
    finally:
        store.now_ms = now_ms


# It is for logs and for copies of values alone: no table that clients reach has it.
at.logged = True
