"""Runs the writes of other clients during an import. Only one that may change data stops the import."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.resp.commands.server.transactions import try_transaction
from hypercache.resp.execution._dry_runs import try_command
from hypercache.resp.execution.failover import may_block
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.lua._dry_run import MAY_CHANGE
from hypercache.resp.metadata.traits import RUNS_TRANSACTION
from hypercache.resp.replies import null_array

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    _Resume = Callable[[list[bytes] | None], None]


def watch_delay(session: Session, entry: Command, request: list[bytes]) -> Callable[[_Resume], None] | None:
    """Return the function that starts a command's wait; None if it may run. The wait ends with its reply, or None to run it."""
    watch = session.server.admission.write_watch
    # The attempts of a blocking command go through `submit_watched`.
    if not watch.delays(session, entry) or (may_block(entry, request) and session.server.waiting is not None):
        return None

    def start(resume: _Resume) -> None:
        def on_reply(reply: bytes) -> None:
            entry.calls += 1
            watch.call_soon(partial(resume, [reply]))

        _try_first(session, entry, request, on_reply, lambda: watch.call_soon(partial(resume, None)))

    return start


def submit_watched(session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
    """Like `submit`, for an attempt of a blocking command."""
    watch = session.server.admission.write_watch
    if not (watch.is_on and watch.delays(session, entry)):
        submit(session, request, done)
        return

    def run() -> None:
        if session.closing or session.is_disconnected():
            # Popped data would be lost.
            done(null_array(session.resp))
        else:
            submit(session, request, done)

    _try_first(session, entry, request, done, run)


def _try_first(
    session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None], run: Callable[[], None]
) -> None:
    """Call ``done`` with the reply of a command that changes nothing. Otherwise call ``run`` once the import has stopped."""

    def on_reply(reply: bytes) -> None:
        if reply == MAY_CHANGE:
            session.server.admission.write_watch.stop_import(f"client {session.address} ({entry.name})", run)
        else:
            done(reply)

    if RUNS_TRANSACTION in entry.traits:
        try_transaction(session, on_reply)
    else:
        try_command(session, entry, request, on_reply)
