"""Runs commands as long as they change nothing, so that they need not stop an import (docs/internals/import.md)."""

from typing import TYPE_CHECKING, Final

from hypercache.resp.execution.call import call
from hypercache.resp.execution.effects import UNAVAILABLE_REPLY_START
from hypercache.resp.lua.optimistic_run import Draft
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

MAY_CHANGE: Final = error("MAYCHANGE the commands may change data, and did not run")


def is_predictable(entry: Command) -> bool:
    """Return whether a dry run can determine if a command changes data."""
    return not (entry.answers_later or entry.between_nodes) and (entry.runs_script or entry.only_runs or not entry.may_write)


def _is_equal(draft: Draft, store: StoreLike, scratch: StoreLike) -> bool:
    """Return whether a built-in command has left small values as they were."""
    return scratch is not store and all(
        mark and (scratch.content_mark(key), scratch.tags(key)) == (mark, store.tags(key)) for key, mark in draft.marks.items()
    )


class DryRun:
    """The dry run of one command or transaction. Each write runs on a scratch copy of its keys.

    Attributes:
        may_change: whether a command would have changed data, or that is not known. No further command runs then.
    """

    def __init__(self, session: Session) -> None:
        self.may_change = False
        self._published = Draft(session.store, (), session.keyspace.now_ms)

    def call(self, session: Session, entry: Command, request: list[bytes]) -> bytes:
        """Return a command's reply, or `MAY_CHANGE`."""
        reply = None if self.may_change else self._try(session, entry, request)
        if reply is None:
            self.may_change, session.later = True, None
            return MAY_CHANGE
        return reply

    def finish(self, session: Session) -> None:
        """Publish the messages of commands that have changed nothing."""
        for message in self._published.messages:
            session.server.channels.publish(*message)

    def _try(self, session: Session, entry: Command, request: list[bytes]) -> bytes | None:
        if entry.channels == "publish" and entry.built_in:
            return self._published.call(session, entry, request)
        if entry.runs_script or not entry.may_write:
            return call(session, entry, request)
        store, keys = session.store, [request[i] for i in key_positions(entry, request)]
        if not is_predictable(entry) or any(store.leases.get(key) is not None for key in keys):
            return None
        if entry.databases is not None and entry.databases(request):
            # MOVE and COPY do nothing without their source.
            return None if not entry.built_in or store.contains(keys[0]) else call(session, entry, request)
        if entry.built_in and entry.reaches is not None and entry.reaches(request):
            # SORT writes only to a second key.
            return None if len(keys) > 1 else call(session, entry, request)
        draft = Draft(store, (), session.keyspace.now_ms)
        try:
            reply = draft.call(session, entry, request)
            has_lease = any(session.store.leases.get(key) is not None for key in keys)
            # LTRIM writes its key even if it removes nothing. But a value that a client stores is its own, even an equal one.
            has_written = bool(draft.writes) and (entry.denies_oom or not _is_equal(draft, store, session.store))
        finally:
            session.store = store
            draft.close()
        if reply is None or has_written or has_lease or reply.startswith(UNAVAILABLE_REPLY_START):
            return None
        return reply
