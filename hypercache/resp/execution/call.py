"""Calls a command's function and converts exceptions to error replies."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.execution.dependencies import depend_on_command
from hypercache.resp.execution.failover import must_not_repeat
from hypercache.resp.execution.import_source import call_as_importer
from hypercache.resp.execution.read_only import refusal_for, writes_selected_store
from hypercache.resp.metadata.traits import SKIP_SLOWLOG
from hypercache.resp.replies import Pieces, error

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

OUT_OF_MEMORY: Final = "OOM command not allowed when used memory > 'maxmemory'."
INTERNAL_ERROR_LINE: Final = "ERR internal error, see the node's log"
INTERNAL_ERROR: Final = error(INTERNAL_ERROR_LINE)
_ERROR: Final = ord("-")
_FRAMING_MAX_BYTES: Final = 24
"""Upper limit on the RESP overhead of an argument, including its share of the array header."""


class DeferredReplyError(Exception):
    """Raised if a data command defers its reply. The caller continues its pipeline once the reply arrives."""

    def __init__(self, start: Callable[[Callable[[bytes], None]], None]) -> None:
        super().__init__("the reply comes later")
        self.start = start  # call once, with the callback for the reply


def explain(session: Session, entry: Command, failure: Exception) -> bytes:
    """Return the error reply for an exception raised by a command."""
    server = session.server
    if isinstance(failure, CommandError):
        server.stats.last_error = error(failure.line)
    else:
        server.process.report_failure(entry.name, failure)
        server.stats.last_error = INTERNAL_ERROR
    return server.stats.last_error


def call(session: Session, entry: Command, request: list[bytes], *, followed: bool = False) -> bytes | None:
    """Run a command and return its reply, or None if it is deferred. ``followed`` means that its reads are already tracked."""
    if session.store.write_refusal and writes_selected_store(entry):
        session.server.monitor.took_ns = 0
        return explain(session, entry, CommandError(refusal_for(session.store, entry, request)))
    if session.tracking is not None and not followed:
        return session.tracking.follow(session, entry, request, partial(call, followed=True))
    observed, store = session.server.monitor, session.store
    began = observed.timer()
    try:
        reply = call_as_importer(session, entry, request) if session.import_source else entry.function(session, request)
    except Exception as failure:  # noqa: BLE001 - a bug in one command must not crash the connection or the node
        reply = explain(session, entry, failure)
    took = observed.took_ns = observed.timer() - began
    # A draft's store has no table. The dry run as a whole records what its reply depends on.
    if store.log is None and session.draft is None and store.table.commits is not None:
        depend_on_command(session, store, entry, request)
    if reply is None and note_suspended(session, entry, request):
        return None
    if took >= observed.slow_ns and SKIP_SLOWLOG not in entry.traits and not _will_wait(entry, request, reply):
        observed.note_slow(session, request, took // 1000)
    if reply is not None:
        note_if_large(session, request, reply, took)
    return reply


def _will_wait(entry: Command, request: list[bytes], reply: bytes | None) -> bool:
    if entry.is_async:
        return reply is None
    return entry.blocks is not None and reply in entry.blocks.empty_replies and entry.blocks.seconds(request) is not None


def note_if_large(session: Session, request: list[bytes], reply: bytes | Pieces, took_ns: int = 0) -> None:
    """Report a command to the monitor if its request or reply may reach a size threshold."""
    monitor = session.server.monitor
    size = len(reply) if isinstance(reply, bytes) else sum(map(len, reply))
    if size >= monitor.reply_bytes or sum(map(len, request)) + _FRAMING_MAX_BYTES * len(request) >= monitor.request_bytes:
        monitor.note_sizes(session, request, size, took_ns)


def note_suspended(session: Session, entry: Command, request: list[bytes]) -> bool:
    """If the command that has just run was suspended, log its full duration when it ends, and return True."""
    scheduler, observed = session.server.scheduler, session.server.monitor
    if not scheduler.has_suspended(session):
        return False
    began = observed.timer() - observed.took_ns
    scheduler.entry = entry
    if session.find_client is not None:
        # The sender of a forwarded command may have given it up before it ends.
        session.find_client(lambda _: None)
    if SKIP_SLOWLOG not in entry.traits:
        scheduler.on_end = lambda: observed.note_slow(session, request, (observed.timer() - began) // 1000)
    return True


def note_write(session: Session, entry: Command) -> None:
    """Record a local command for a later WAIT, if it is a write or a script that may write."""
    if entry.may_write:
        session.writes.wrote(session.store.name)


def perform(session: Session, entry: Command, request: list[bytes]) -> bytes | None:
    """Run a command and update its statistics."""
    session.last_command = entry.name
    entry.calls += 1
    note_write(session, entry)
    is_refused = "write" in entry.flags and session.server.admission.refuses_writes
    reply = error(session.server.admission.write_refusal) if is_refused else call(session, entry, request)
    if not entry.calls:
        # The command was CONFIG RESETSTAT.
        entry.calls = 1
    if reply is not None:
        entry.durations.record(session.server.monitor.took_ns + session.waited_ns)
        if must_not_repeat(entry):
            session.writes.input_wrote = True
    if reply and reply[0] == _ERROR:
        session.server.stats.count_error(entry, reply)
    return reply
