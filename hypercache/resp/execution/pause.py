"""Decides which commands CLIENT PAUSE delays."""

from contextlib import suppress
from typing import TYPE_CHECKING

from hypercache.errors import CommandError
from hypercache.resp.lua.shebang import ScriptFlag, read_script_flags
from hypercache.resp.metadata.traits import ALLOW_PAUSED, COUNTS_AS_WRITE, RUNS_TRANSACTION

if TYPE_CHECKING:
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command


def is_paused(session: Session, entry: Command, request: list[bytes]) -> bool:
    """Return True if a command must wait for the pause to end. Clears an expired pause."""
    server = session.server
    if session.keyspace.now_ms >= server.admission.pause_until_ms:
        server.admission.pause_until_ms = 0
        return False
    if not server.admission.pause_writes_only and ALLOW_PAUSED not in entry.traits:
        return True
    return bool(writes_of(session, entry, request))


def writes_of(session: Session, entry: Command, request: list[bytes]) -> list[tuple[Command, list[bytes]]]:
    """Return the commands that may write when a request runs: itself, or those that it runs as a transaction."""
    transaction = session.transaction
    commands = transaction.queued if transaction is not None and RUNS_TRANSACTION in entry.traits else [(entry, request)]
    return [each for each in commands if _writes(session, *each)]


def _writes(session: Session, entry: Command, request: list[bytes]) -> bool:
    if entry.runs_script and "write" in entry.flags:
        return not _script_flags(session, entry, request) & ScriptFlag.NO_WRITES
    return "write" in entry.flags or COUNTS_AS_WRITE in entry.traits


def _script_flags(session: Session, entry: Command, request: list[bytes]) -> ScriptFlag:
    """Return a script's flags, or no flags if it is unknown or invalid."""
    scripting, libraries = session.server.scripting, session.server.cluster.libraries
    script = None
    with suppress(CommandError):
        if entry.name == "eval":
            return read_script_flags(request[1])[0]
        if entry.name == "evalsha":
            script = scripting.scripts.get(request[1])
        elif libraries is not None:
            script = scripting.functions.get(request[1], libraries.all())
    return ScriptFlag(0) if script is None else script.flags
