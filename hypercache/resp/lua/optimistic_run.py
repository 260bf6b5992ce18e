"""Scripts on stores that a log changes: it must not hold what depends on the node that runs it.

So a script runs at the node that was asked, on copies of what it changes. What it has written goes into the log as one batch, which
depends on every key that it has looked at: if one has changed by then, the script runs again.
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
from hypercache.resp.execution.run_at import at_moment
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

_CHANGING: Final = "TRYAGAIN the keys of the script change all the time"
_ALL_KEYS: Final = "ERR '{}' does not see what the script has written on this store: call it before the first write"
_NOT_LOGGED: Final = "ERR '{}' is not allowed from script on this store"


class Draft:
    """What commands would make of a store. The store itself stays as it is."""

    def __init__(self, base: StoreLike, watched: Iterable[bytes], now_ms: int) -> None:
        self._base = base
        self._changed = base.blank(now_ms)
        self._copied: set[bytes] = set()
        self.marks = {key: base.content_mark(key) for key in watched}  # by key, what it was like when it was looked at first
        self.writes: list[list[bytes]] = []  # what is to be done to the store
        self.fault: bytes | None = None  # the error line with which the draft was discarded

    @property
    def is_current(self) -> bool:
        """Whether all that was looked at is still the same."""
        return all(self._base.content_mark(key) == mark for key, mark in self.marks.items())

    def call(self, session: Session, entry: Command, request: list[bytes]) -> bytes | None:
        """Run a command, on copies of the keys that are changed."""
        if entry.runs_script:
            session.store = self._base
            return call(session, entry, request)
        keys = [request[at] for at in key_places(entry, request)]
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
            if (writes and not entry.logged) or _reaches_further(entry, request):
                return error(_NOT_LOGGED.format(entry.name))
            self._copy(keys)
            session.store = self._changed
        else:
            session.store = self._base
        self._changed.dirty = {}
        reply = call(session, entry, request)
        if self._changed.dirty and reply is not None:
            self.writes.append(_settled(session, entry, request, reply))
        return reply

    def _copy(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if key not in self._copied:
                self._copied.add(key)
                value = self._base.peek(key)
                if value is not None:
                    self._changed.put(key, type_of(value).copy(value), self._base.deadline(key) or 0)


def _reaches_further(entry: Command, request: list[bytes]) -> bool:
    """Return True if a command uses keys that it does not name, or another store."""
    if entry.name == "copy":
        return b"DB" in map(bytes.upper, request[3:])
    return entry.name in ("move", "swapdb") or (entry.reaches is not None and bool(entry.reaches(request)))


def _settled(session: Session, entry: Command, request: list[bytes], reply: bytes) -> list[bytes]:
    """Return a write without what it leaves to luck, or to the time."""
    if entry.name == "spop":
        members = [text_of(each) for each in elements(reply)] if len(request) > 2 else [text_of(reply)]
        return [b"SREM", request[1], *members]
    if entry.name == "xadd":
        _, _, at = xadd_options(request)
        return [*request[:at], text_of(reply), *request[at + 1 :]]
    if entry.name in ("xclaim", "xautoclaim"):
        # More entries may be idle for long enough when the log applies it.
        return at_moment(session, request)
    return request


class Turns:
    """Who is about to change which keys: others that want one of them wait, in their order."""

    def __init__(self) -> None:
        self._queues: dict[Any, deque[_Turn]] = {}

    def take(self, keys: Iterable[Any], begin: Callable[[Callable[[], None]], None]) -> None:
        """Call ``begin`` when it is one's turn for all keys, perhaps at once, with what is to be called at the end."""
        turn = _Turn(begin)
        taken = set(keys)
        for key in taken:
            queue = self._queues.setdefault(key, deque())
            turn.behind += bool(queue)
            queue.append(turn)
        turn.end = partial(self._end, taken)
        turn.begin_if_due()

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
        for turn in dict.fromkeys(due):
            turn.begin_if_due()


class _Turn:
    __slots__ = ("_begin", "behind", "end")

    def __init__(self, begin: Callable[[Callable[[], None]], None]) -> None:
        self._begin = begin
        self.behind = 0
        self.end: Callable[[], None] = lambda: None

    def begin_if_due(self) -> None:
        if not self.behind:
            self._begin(self.end)


class Attempts:
    """Runs work on a logged store until nothing has come in between. The reply is nil if a ``watched`` key has changed."""

    def __init__(self, session: Session, watched: Mapping[bytes, bytes], work: Work, done: Done) -> None:
        self._session = session
        self._store = session.store
        self._watched = watched
        self._work = work
        self._done = done
        self._left = SCRIPT_ATTEMPTS_MAX_COUNT

    def start(self, keys: Iterable[bytes]) -> None:
        """Begin when nobody else here is about to change one of these keys."""
        done = self._done

        def begin(end: Callable[[], None]) -> None:
            def ended(reply: bytes) -> None:
                end()
                done(reply)

            self._done = ended
            self._again()

        self._session.server.scripting.turns.take([(self._store, key) for key in keys], begin)

    def _again(self) -> None:
        log = self._store.log
        if not self._left or log is None:
            self._done(error(_CHANGING))
            return
        self._left -= 1
        log.read(self._read)

    def _read(self, fault: str | None) -> None:
        """Run: what this node has of the store may be read."""
        if fault is not None:
            self._done(error(fault))
            return
        session = self._session
        if have_changed(self._store, self._watched):
            self._done(null_array(session.resp))
            return
        draft = Draft(self._store, self._watched, session.keyspace.now_ms)
        own = Session(0, session.keyspace, session.server, session.last_ms)
        own.store, own.resp, own.draft, own.last_ms = self._store, session.resp, draft, session.last_ms
        own.account, own.authenticated, own.address = session.account, True, session.address
        own.tracking = session.tracking
        session.server.aside.answer(own, lambda: self._work(own), partial(self._ran, draft))

    def _ran(self, draft: Draft, reply: bytes) -> None:
        if draft.fault is not None:
            self._done(error(draft.fault.decode()))
        elif draft.writes:
            submit(self._session, batch_request(draft.marks, (), draft.writes), partial(self._written, reply))
        elif draft.is_current:
            self._done(reply)
        else:
            self._again()

    def _written(self, reply: bytes, outcome: bytes) -> None:
        if outcome == null_array(self._session.resp):
            self._again()
        elif outcome.startswith(b"-"):
            self._done(outcome)
        else:
            self._done(next((each for each in elements(outcome) if each.startswith(b"-")), reply))
