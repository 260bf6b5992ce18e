"""Optimistic execution of scripts on Raft stores, whose log must contain only deterministic commands.

The script runs on the node that received it, on copies of the keys that it changes. Its writes enter the log as one batch that is
conditional on every key it accessed. If one of these has changed by then, the script runs again.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import SCRIPT_ATTEMPTS_MAX_COUNT
from hypercache.resp.commands.streams.entries import xadd_options
from hypercache.resp.execution.batch import batch_request, have_changed
from hypercache.resp.execution.call import call
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.execution.run_at import with_fixed_time
from hypercache.resp.placement import key_places
from hypercache.resp.replies import error, null_array
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.resp.session import Session
from hypercache.values import type_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.table import Command

    Done = Callable[[bytes], None]
    Work = Callable[[Session], bytes]

_TOO_MANY_CONFLICTS: Final = "TRYAGAIN the script's keys keep changing"
_ALL_KEYS: Final = "ERR '{}' does not see what the script has written on this store: call it before the first write"
_NOT_LOGGED: Final = "ERR '{}' is not allowed from script on this store"


class Draft:
    """Copy-on-write overlay that records commands' effects without changing the store."""

    def __init__(self, base: StoreLike, watched: Iterable[bytes], now_ms: int) -> None:
        self._base = base
        self._changed = base.blank(now_ms)
        self._copied: set[bytes] = set()
        self.marks = {key: base.content_mark(key) for key in watched}  # content mark of each key at its first access
        self.writes: list[list[bytes]] = []  # the commands to commit
        self.abort_error: bytes | None = None  # error text if the draft was discarded

    @property
    def is_current(self) -> bool:
        """Whether all accessed keys are unchanged."""
        return all(self._base.content_mark(key) == mark for key, mark in self.marks.items())

    def call(self, session: Session, entry: Command, request: list[bytes]) -> bytes | None:
        """Run a command, using copies of the keys that are written."""
        if entry.runs_script:
            session.store = self._base
            return call(session, entry, request)
        keys = [request[i] for i in key_places(entry, request)]
        for key in keys:
            if key not in self.marks:
                self.marks[key] = self._base.content_mark(key)
        writes, log = "write" in entry.flags, self._base.log
        refusal = log.refuses(entry, request) if writes and log is not None else None
        if refusal is not None:
            return error(refusal)
        if entry.everywhere:
            if writes or self.writes:
                return error((_NOT_LOGGED if writes else _ALL_KEYS).format(entry.name))
            session.store = self._base
        elif writes or not self._copied.isdisjoint(keys):
            if (writes and not entry.logged) or _uses_undeclared_keys(entry, request):
                return error(_NOT_LOGGED.format(entry.name))
            self._copy(keys)
            session.store = self._changed
        else:
            session.store = self._base
        self._changed.dirty = {}
        reply = call(session, entry, request)
        if self._changed.dirty and reply is not None:
            self.writes.append(_make_deterministic(session, entry, request, reply))
        return reply

    def _copy(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if key not in self._copied:
                self._copied.add(key)
                value = self._base.peek(key)
                if value is not None:
                    self._changed.put(key, type_of(value).copy(value), self._base.deadline(key) or 0)


def _uses_undeclared_keys(entry: Command, request: list[bytes]) -> bool:
    """Return True if a command uses keys that it does not name, or another store."""
    if entry.name == "copy":
        return b"DB" in map(bytes.upper, request[3:])
    return entry.name in ("move", "swapdb") or (entry.reaches is not None and bool(entry.reaches(request)))


def _make_deterministic(session: Session, entry: Command, request: list[bytes], reply: bytes) -> list[bytes]:
    """Rewrite a write so that it does not depend on random numbers or the clock."""
    if entry.name == "spop":
        members = [text_of(each) for each in elements(reply)] if len(request) > 2 else [text_of(reply)]
        return [b"SREM", request[1], *members]
    if entry.name == "xadd":
        _, _, i = xadd_options(request)
        return [*request[:i], text_of(reply), *request[i + 1 :]]
    if entry.name in ("xclaim", "xautoclaim"):
        # More entries may be idle for long enough when the log applies it.
        return with_fixed_time(session, request)
    return request


class KeyLocks:
    """Per-key FIFO locks, which serialize scripts that use the same keys."""

    def __init__(self) -> None:
        self._queues: dict[Any, deque[_Ticket]] = {}

    def take(self, keys: Iterable[Any], begin: Callable[[Callable[[], None]], None]) -> None:
        """Call ``begin`` with a release function once all keys are acquired, possibly immediately."""
        ticket = _Ticket(begin)
        acquired = set(keys)
        for key in acquired:
            queue = self._queues.setdefault(key, deque())
            ticket.behind += bool(queue)
            queue.append(ticket)
        ticket.end = partial(self._end, acquired)
        ticket.start_if_first()

    def _end(self, keys: set[Any]) -> None:
        due = []
        for key in keys:
            queue = self._queues[key]
            queue.popleft()
            if queue:
                queue[0].behind -= 1
                due.append(queue[0])
            else:
                del self._queues[key]
        for ticket in dict.fromkeys(due):
            ticket.start_if_first()


class _Ticket:
    __slots__ = ("_begin", "behind", "end")

    def __init__(self, begin: Callable[[Callable[[], None]], None]) -> None:
        self._begin = begin
        self.behind = 0
        self.end: Callable[[], None] = lambda: None

    def start_if_first(self) -> None:
        if not self.behind:
            self._begin(self.end)


class OptimisticRun:
    """Retries work on a Raft store until it commits without conflict. The reply is nil if a ``watched`` key has changed."""

    def __init__(self, session: Session, watched: Mapping[bytes, bytes], work: Work, done: Done) -> None:
        self._session = session
        self._store = session.store
        self._watched = watched
        self._work = work
        self._done = done
        self._attempts_left = SCRIPT_ATTEMPTS_MAX_COUNT

    def start(self, keys: Iterable[bytes]) -> None:
        """Start once no other local script holds any of these keys."""
        done = self._done

        def begin(end: Callable[[], None]) -> None:
            def ended(reply: bytes) -> None:
                end()
                done(reply)

            self._done = ended
            self._attempt()

        self._session.server.scripting.key_locks.take([(self._store, key) for key in keys], begin)

    def _attempt(self) -> None:
        log = self._store.log
        if not self._attempts_left or log is None:
            self._done(error(_TOO_MANY_CONFLICTS))
            return
        self._attempts_left -= 1
        log.read(self._read)

    def _read(self, failure: str | None) -> None:
        """Run the work now that the local copy of the store is up to date."""
        if failure is not None:
            self._done(error(failure))
            return
        session = self._session
        if have_changed(self._store, self._watched):
            self._done(null_array(session.resp))
            return
        draft = Draft(self._store, self._watched, session.keyspace.now_ms)
        internal = Session(0, session.keyspace, session.server, session.last_ms)
        internal.store, internal.resp, internal.draft, internal.last_ms = self._store, session.resp, draft, session.last_ms
        internal.account, internal.authenticated, internal.address = session.account, True, session.address
        internal.tracking = session.tracking
        session.server.scheduler.answer(internal, lambda: self._work(internal), partial(self._on_result, draft))

    def _on_result(self, draft: Draft, reply: bytes) -> None:
        if draft.abort_error is not None:
            self._done(error(draft.abort_error.decode()))
        elif draft.writes:
            submit(self._session, batch_request(draft.marks, (), draft.writes), partial(self._on_committed, reply))
        elif draft.is_current:
            self._done(reply)
        else:
            self._attempt()

    def _on_committed(self, reply: bytes, outcome: bytes) -> None:
        if outcome == null_array(self._session.resp):
            self._attempt()
        elif outcome.startswith(b"-"):
            self._done(outcome)
        else:
            self._done(next((each for each in elements(outcome) if each.startswith(b"-")), reply))
