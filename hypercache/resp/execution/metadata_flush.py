"""Deletes the plug-in metadata of flushed stores before the client gets its reply.

The keys go first, so that a flush frees memory even while the Raft log cannot commit. The Raft state machine itself deletes the
entries of `raft` stores, in the entry that flushes them.
"""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.errors import CommandError
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session


def flushable_names(session: Session, stores: Iterable[StoreLike]) -> list[str]:
    """Return the names of those stores whose flush must delete entries."""
    metadata = session.server.cluster.metadata
    if metadata is None or not (flushable := metadata.flushable_stores()):
        return []
    return [store.name for store in stores if store.name in flushable]


def flush_metadata(session: Session, names: list[str], done: Callable[[bytes], None]) -> None:
    """Delete the entries of stores (`flushable_names`). ``done`` gets the reply to the flush, at once if there are no stores."""
    if names:
        _flush(session, names).addCallback(done)
    else:
        done(OK)


def reply_after_flush(session: Session, request: list[bytes], stores: Iterable[StoreLike]) -> bytes | None:
    """Delete the entries of stores that a command has just flushed, and return what the command must return.

    A script is suspended meanwhile. A transaction cannot wait, so the reply to EXEC waits instead, and a failure is only logged.
    """
    names = flushable_names(session, stores)
    if not names:
        return OK
    if session.current_request is request:
        session.later = partial(flush_metadata, session, names)
        return None
    flushed, scheduler = _flush(session, names), session.server.scheduler
    if scheduler.in_greenlet:
        replies: list[bytes] = []
        flushed.addCallback(replies.append)
        scheduler.wait_until(lambda: replies)
        return replies[0]
    if session.hold_output is None:
        session.metadata_flush = flushed
    else:
        release = session.hold_output()
        flushed.addCallback(lambda _: release())
    return OK


def reply_after_nested_flush(session: Session, request: list[bytes], reply: bytes) -> bytes | None:
    """Return what a forwarded transaction must return, so that its reply waits for `Session.metadata_flush`."""
    flushed = session.metadata_flush
    if flushed is None or session.current_request is not request:
        return reply

    def start(done: Callable[[bytes], None]) -> None:
        flushed.addCallback(lambda _: done(reply))

    session.metadata_flush, session.later = None, start
    return None


def _flush(session: Session, names: list[str]) -> Deferred[bytes]:
    def failed(failure: Failure) -> bytes:
        assert isinstance(failure.value, CommandError), "a change of metadata has no other failures"
        cause = failure.value.line
        return error(f"ERR the keys are deleted, but plug-in metadata such as index definitions may remain: {cause}")

    metadata = session.server.cluster.metadata
    assert metadata is not None, "the stores have entries"
    return metadata.flush(names).addCallbacks(lambda _: OK, failed)
