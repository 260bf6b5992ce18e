"""What CLIENT PAUSE holds back: all commands, or those that write."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.lua.shebang import ScriptFlag, read_script_flags

if TYPE_CHECKING:
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

HEARD_ELSEWHERE: Final = frozenset(("pfcount", "publish", "spublish"))
"""They are no writes, but change what others have: a HyperLogLog's count, who has heard what. Redis takes them for such."""
_PAUSES: Final = ("client|unpause", "client|pause")


def is_paused(session: Session, entry: Command, request: list[bytes]) -> bool:
    """Say whether a command must wait for the end of a pause; end that where it is over."""
    server = session.server
    if session.keyspace.now_ms >= server.pause_until_ms:
        server.pause_until_ms = 0
        return False
    if not server.pause_writes_only and entry.name not in _PAUSES:
        return True
    transaction = session.transaction
    whole = transaction.queued if transaction is not None and entry.name == "exec" else [(entry, request)]
    return any(_writes(session, *each) for each in whole)


def _writes(session: Session, entry: Command, request: list[bytes]) -> bool:
    if entry.runs_script and "write" in entry.flags:
        return not _script_flags(session, entry, request) & ScriptFlag.NO_WRITES
    return "write" in entry.flags or entry.name in HEARD_ELSEWHERE


def _script_flags(session: Session, entry: Command, request: list[bytes]) -> ScriptFlag:
    """Return what a script says of itself; nothing where it is not known, or faulty."""
    scripting, libraries = session.server.scripting, session.server.libraries
    script = None
    with suppress(CommandError):
        if entry.name == "eval":
            return read_script_flags(request[1])[0]
        if entry.name == "evalsha":
            script = scripting.scripts.get(request[1])
        elif libraries is not None:
            script = scripting.functions.get(request[1], libraries.all())
    return ScriptFlag(0) if script is None else script.flags
