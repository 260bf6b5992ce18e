"""Runs internally generated data commands, with the same routing and reply guarantees as client requests."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.resp.execution.call import OUT_OF_MEMORY, DeferredReplyError, call, note_write
from hypercache.resp.execution.import_source import logged_protocol
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.execution.plugin_writes import needs_draft
from hypercache.resp.execution.read_only import refusal_for
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import Reservation, StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command


def call_here(session: Session, entry: Command, request: list[bytes], may_defer: bool = True) -> bytes:
    """Run a data command locally. The caller counts it. Raises DeferredReplyError if it has to wait."""
    if session.server.scheduler.suspended:
        # Resubmit, because its keys may move while the script is suspended.
        raise DeferredReplyError(lambda done: session.server.scheduler.after(partial(submit, session, request, done)))
    if entry.denies_oom and not session.keyspace.has_room(session.store):
        return error(refusal_for(session.store, entry, request) if session.store.write_refusal else OUT_OF_MEMORY)
    if session.server.admission.refuses_writes and "write" in entry.flags:
        return error(session.server.admission.write_refusal)
    note_write(session, entry)
    session.current_request = request if may_defer else None
    return finish_call(session, call(session, entry, request))


def finish_call(session: Session, reply: bytes | None) -> bytes:
    """Serve the clients that a command has unblocked, and return its reply. Raises DeferredReplyError if it has none yet."""
    if reply is None:
        start, session.later = session.later, None
        assert start is not None, "a command without a reply must defer it"
        raise DeferredReplyError(start)
    waiting = session.server.waiting
    if waiting is not None and waiting.pending:
        # Blocked clients come before the next command of a pipeline.
        waiting.serve()
    return reply


def needs_declared_keys(store: StoreLike) -> bool:
    """Return True if keys are fetched before a command runs."""
    return store.source is not None


def runs_locally(session: Session) -> bool:
    """Return True if all commands on the selected store run locally and immediately. Replies may still wait for the disk."""
    store, router = session.store, session.server.router
    if session.clustered or store.log is not None or needs_declared_keys(store):
        return False
    return router is None or (not router.relays and router.owned(store) is None)


def _call_and_reply(session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
    try:
        reply = call_here(session, entry, request)
    except DeferredReplyError as late:
        late.start(done)
    else:
        done(reply)


def submit(session: Session, request: list[bytes], done: Callable[[bytes], None], reservation: Reservation | None = None) -> None:
    """Run a command with the session's store, protocol and permissions. ``done`` gets the reply, possibly before this returns."""
    store = session.store
    entry = session.server.table.resolve(request)
    assert entry is not None, "internal requests use known commands"
    log = store.log
    if log is not None and entry.runs_script:
        # A script command accesses the log itself.
        _call_and_reply(session, entry, request, done)
        return
    if log is not None:
        refusal = log.refuses(entry, request)
        if refusal is None and entry.denies_oom and not session.keyspace.make_room(store):
            refusal = OUT_OF_MEMORY
        if refusal is not None:
            done(error(refusal))
        elif "write" in entry.flags and needs_draft(entry, request):
            session.server.local.plugin_writes.submit(session, [entry], [request], lambda replies: done(replies[0]))
        elif "write" in entry.flags:
            write = log.write if reservation is None else reservation.write
            write(
                logged_protocol(session),
                [request],
                lambda outcome: done(error(outcome) if isinstance(outcome, str) else outcome[0]),
            )
        else:
            log.read(lambda failure: _call_and_reply(session, entry, request, done) if failure is None else done(error(failure)))
        return

    def on_replies(replies: Sequence[bytes] | bytes) -> None:
        done(replies if isinstance(replies, bytes) else replies[0])

    router, run_one = session.server.router, partial(call_here, session)
    replies: Sequence[bytes] | bytes | None
    if router is None:
        replies = run_here(store, [entry], [request], run_one, on_replies)
    else:
        replies = router.run(session, [entry], [request], run_one, on_replies)
    if replies is not None:
        on_replies(replies)
