"""Optimistic execution of scripts and plug-in commands on Raft stores, whose log has only deterministic, built-in commands.

The script runs on the node that received it, without changing the store. Its writes enter the log as one batch that is
conditional on every key it accessed. If one has changed by then, it runs again, and if that is costly or keeps happening,
with its keys reserved (`hypercache.raft_stores.reservations`). Its messages are published after the commit.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.resp._client_identity import identify
from hypercache.resp.commands.streams.entries import xadd_options
from hypercache.resp.commands.streams.reads import has_claim
from hypercache.resp.execution.batch import have_changed, marks, propose_if_unchanged, small_digest
from hypercache.resp.execution.call import call
from hypercache.resp.execution.effects import EffectRecorder
from hypercache.resp.execution.import_source import visibility_of
from hypercache.resp.execution.plugin_writes import needs_draft
from hypercache.resp.execution.run_at import with_fixed_time
from hypercache.resp.lua._limits import (
    RAFT_RESERVE_AFTER_CONFLICTS_COUNT,
    RAFT_RESERVE_AFTER_SECONDS,
    RAFT_SCRIPT_MESSAGES_MAX_BYTES,
    SCRIPT_ATTEMPTS_MAX_COUNT,
)
from hypercache.resp.metadata.traits import IGNORES_VALUE, USES_STRING_RANGE
from hypercache.resp.placement import key_positions
from hypercache.resp.pubsub.channels import CHANNEL, SHARD
from hypercache.resp.replies import error, integer, null_array
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.resp.sentinel_events import RESERVED_CHANNEL
from hypercache.resp.session import Session
from hypercache.values import type_of
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.members import bytes_cost
from hypercache.values.overlays import HashOverlay, ListOverlay, Overlay, SetOverlay, SortedSetOverlay, StringOverlay
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.stream_overlay import StreamOverlay
from hypercache.values.streams import Stream
from hypercache.values.tags import with_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.resp.contracts import Reservation, StoreLike
    from hypercache.resp.table import Command

    Done = Callable[[bytes], None]
    Work = Callable[[Session], bytes]

_TOO_MANY_CONFLICTS: Final = "TRYAGAIN the script's keys keep changing"
_ALL_KEYS: Final = "ERR '{}' does not see what the script has written on this store: call it before the first write"
_NOT_LOGGED: Final = "ERR '{}' is not allowed from script on this store"
_NO_DEFERRAL: Final = "ERR '{}' cannot defer its reply on a store of level raft"
_TOO_MANY_MESSAGES: Final = f"ERR a script on a store of level raft publishes at most {RAFT_SCRIPT_MESSAGES_MAX_BYTES} bytes"

OVERLAYS: Final[Mapping[type, Callable[[Any], Overlay]]] = {
    Hash: HashOverlay,
    ExpiringHash: HashOverlay,
    List: ListOverlay,
    Set: SetOverlay,
    SortedSet: SortedSetOverlay,
    Stream: StreamOverlay,
}
"""The overlay for each class of collections."""

_TYPE_GROUPS: Final = frozenset(("bitmap", "geo", "hash", "hyperloglog", "list", "set", "sorted-set", "stream", "string"))


class Draft:
    """Records the effects of commands without changing the store.

    Written keys live in a scratch store: a small value as a copy, a large one as an overlay (`hypercache.values.overlays`).
    """

    def __init__(self, base: StoreLike, watched: Iterable[bytes], now_ms: int) -> None:
        self._base = base
        self._changed = base.blank(now_ms)
        self._copied: set[bytes] = set()
        self._large: dict[bytes, bytes] = {}  # the marks of the accessed keys with large values
        # The store's state at the start, and when the large values were last checked.
        self._started = self._checked = self._base_state()
        self._message_bytes = self._copied_bytes = 0
        self.marks: dict[bytes, bytes | None] = {}  # each key's content mark at its first access; None if it is large
        self.writes: list[list[bytes]] = []  # the commands to commit
        self.messages: list[tuple[int, bytes, bytes]] = []  # kind, channel and content of what to publish after the commit
        self.abort_error: bytes | None = None  # error text if the draft was discarded
        self.is_stale = False  # whether a large value has changed, so that no more commands can run
        self._access(watched)

    @property
    def growth(self) -> int:
        """The memory that the writes will add to the store, in bytes."""
        return max(0, self._changed.used_bytes() - self._copied_bytes)

    def is_current(self) -> bool:
        """Whether all accessed keys are unchanged."""
        base = self._base
        if self._started == self._base_state():
            return True
        return not have_changed(base, self._large) and all(small_digest(base, key) == mark for key, mark in self.marks.items())

    def call(self, session: Session, entry: Command, request: list[bytes]) -> bytes | None:
        """Run a command, using the scratch store for the keys that are written."""
        if entry.runs_script:
            session.store = self._base
            return call(session, entry, request)
        if entry.channels == "publish" and entry.built_in:
            return self._publish_later(session, SHARD if entry.has_keys else CHANNEL, *request[1:])
        if self._large and self._checked != (state := self._base_state()):
            # Entries were applied while the script was suspended.
            self._checked = state
            self.is_stale = self.is_stale or have_changed(self._base, self._large)
        if self.is_stale:
            return error(_TOO_MANY_CONFLICTS)
        keys = [request[i] for i in key_positions(entry, request)]
        self._access(keys)
        writes, log = "write" in entry.flags, self._base.log
        refusal = log.refuses(entry, request) if writes and log is not None else None
        if refusal is not None:
            return error(refusal)
        if (writes or self.writes) and needs_draft(entry, request) and not (entry.everywhere or entry.touches_session):
            return self.call_plugin(session, entry, request)
        if entry.everywhere:
            if writes or self.writes:
                return error((_NOT_LOGGED if writes else _ALL_KEYS).format(entry.name))
            session.store = self._base
        elif writes or not self._copied.isdisjoint(keys):
            if (writes and not entry.logged) or _uses_undeclared_keys(entry, request):
                return error(_NOT_LOGGED.format(entry.name))
            for key in keys:
                self._prepare(key, entry)
            session.store = self._changed
        else:
            session.store = self._base
        self._changed.dirty = {}
        reply = call(session, entry, request)
        if self._changed.dirty and reply is not None:
            self.writes.append(_make_deterministic(session, entry, request, reply))
        return reply

    def call_plugin(self, session: Session, entry: Command, request: list[bytes]) -> bytes:
        """Run a plug-in's data command, and record its effects instead of the command."""

        def prepare(key: bytes) -> None:
            self._access((key,))
            self._prepare(key, entry)

        recorder: Any = EffectRecorder(self._base, self._changed, prepare, notifies=session.keyspace.events is not None)
        before = session.store, session.draft
        session.store, session.draft = recorder, self
        try:
            reply = call(session, entry, request, followed=True)
        finally:
            session.store, session.draft = before
        if session.tracking is not None and "readonly" in entry.flags:
            session.tracking.reads(self._base, [request[i] for i in key_positions(entry, request)])
        if reply is None:
            session.later = None
            reply = error(_NO_DEFERRAL.format(entry.name))
        self.writes += recorder.effects()
        return reply

    def close(self) -> None:
        """Drop the references to the store's values. A large string is patched in place only if it has no others."""
        self._changed.dirty = None
        for key in self._copied:
            self._changed.delete(key)

    def _base_state(self) -> tuple[int, int, int]:
        return self._base.stamp, len(self._base), self._base.exchanges

    def _access(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if key not in self.marks:
                self.marks[key] = small_digest(self._base, key)
                if self.marks[key] is None:
                    self._large[key] = self._base.mark(key)

    def _prepare(self, key: bytes, entry: Command) -> None:
        """Put a key into the scratch store, in a form that a command can use."""
        changed = self._changed
        used_before = changed.used_bytes()
        if key not in self._copied:
            self._copied.add(key)
            value = self._base.stored(key)
            if value is not None:
                overlay = OVERLAYS.get(type_of(value).values) if key in self._large else None
                copied = with_tags((overlay or type_of(value).copy)(value), self._base.tags(key))
                changed.load(key, copied, self._base.deadline(key) or 0)
        value = changed.stored(key)
        if type(value) is bytes:
            if USES_STRING_RANGE in entry.traits and changed.is_large(key):
                changed.load(key, StringOverlay(value), changed.deadline(key) or 0)
        elif isinstance(value, Overlay) and not _accepts(entry, value):
            changed.load(key, value.copied(), changed.deadline(key) or 0)
        self._copied_bytes += changed.used_bytes() - used_before

    def _publish_later(self, session: Session, kind: int, channel: bytes, message: bytes) -> bytes:
        if session.server.channels.is_reserved(kind, channel, message):
            return error(RESERVED_CHANNEL)
        self._message_bytes += bytes_cost(channel) + bytes_cost(message)
        if self._message_bytes > RAFT_SCRIPT_MESSAGES_MAX_BYTES:
            return error(_TOO_MANY_MESSAGES)
        self.messages.append((kind, channel, message))
        return integer(session.server.channels.receivers(kind, channel))


def _accepts(entry: Command, overlay: Overlay) -> bool:
    """Return True if a command can use an overlay. Any other gets a copy."""
    if IGNORES_VALUE in entry.traits or not entry.built_in:
        return entry.built_in
    return USES_STRING_RANGE in entry.traits if isinstance(overlay, StringOverlay) else entry.group in _TYPE_GROUPS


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
    if entry.name in ("xclaim", "xautoclaim") or (entry.name == "xreadgroup" and has_claim(request)):
        # More entries may be idle for long enough when the log applies it.
        return with_fixed_time(session, request)
    return request


class KeyLocks:
    """Per-key FIFO locks, which serialize scripts that use the same keys."""

    def __init__(self) -> None:
        self._queues: dict[Any, deque[_Ticket]] = {}
        self.tickets: set[object] = set()  # one for each script that holds its keys or waits for them

    def take(self, keys: Iterable[Any], begin: Callable[[Callable[[], None]], None]) -> None:
        """Call ``begin`` with a release function once all keys are acquired, possibly immediately."""
        ticket = _Ticket(begin)
        acquired = set(keys)
        for key in acquired:
            queue = self._queues.setdefault(key, deque())
            ticket.behind += bool(queue)
            queue.append(ticket)
        ticket.end = partial(self._end, ticket, acquired)
        self.tickets.add(ticket)
        ticket.start_if_first()

    def _end(self, ended: _Ticket, keys: set[Any]) -> None:
        self.tickets.remove(ended)
        del ended.end  # it refers to the ticket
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
        self._reservation: Reservation | None = None
        self._is_slow = False  # whether the work of the last attempt took long

    def start(self, keys: Iterable[bytes]) -> None:
        """Start once no other local script holds any of these keys."""
        done = self._done

        def begin(end: Callable[[], None]) -> None:
            def ended(reply: bytes) -> None:
                self._done = done  # this function refers to the run
                if self._reservation is not None:
                    self._reservation.release()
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
        refusal = log.refuses(marks, [])
        if refusal is None:
            log.read(self._read)
        else:
            self._done(error(refusal))  # the store was dropped meanwhile

    def _retry(self, draft: Draft) -> None:
        """Start another attempt after a conflict."""
        log, conflicts = self._store.log, SCRIPT_ATTEMPTS_MAX_COUNT - self._attempts_left
        if self._reservation is None and log is not None and (self._is_slow or conflicts >= RAFT_RESERVE_AFTER_CONFLICTS_COUNT):
            self._reservation = log.reserve()
        if self._reservation is None:
            self._attempt()
        else:
            self._reservation.extend(draft.marks, self._attempt)

    def _read(self, failure: str | None) -> None:
        """Run the work now that the local copy of the store is up to date."""
        if failure is not None:
            self._done(error(failure))
            return
        session = self._session
        if have_changed(self._store, self._watched):
            self._done(null_array(session.resp))
            return
        with visibility_of(session):
            draft = Draft(self._store, self._watched, session.keyspace.now_ms)
        internal = Session(0, session.keyspace, session.server, session.last_ms)
        internal.store, internal.resp, internal.draft, internal.last_ms = self._store, session.resp, draft, session.last_ms
        internal.account, internal.authenticated, internal.address = session.account, True, session.address
        internal.tracking, internal.subject = session.tracking, session.subject
        internal.find_client = partial(identify, session)
        on_result = partial(self._on_result, draft, session.server.scripting.seconds())

        def work() -> bytes:
            with visibility_of(session):
                return self._work(internal)

        session.server.scheduler.answer(internal, work, on_result)

    def _on_result(self, draft: Draft, began: float, reply: bytes) -> None:
        self._is_slow = self._session.server.scripting.seconds() - began >= RAFT_RESERVE_AFTER_SECONDS
        draft.close()
        if draft.abort_error is not None:
            self._done(error(draft.abort_error.decode()))
        elif draft.is_stale:
            self._retry(draft)
        elif draft.writes:
            on_outcome = partial(self._on_outcome, draft, reply)
            propose_if_unchanged(self._session, draft.marks, draft.is_current, (), draft.writes, on_outcome, self._reservation)
        elif draft.is_current():
            self._finish(draft, reply)
        else:
            self._retry(draft)

    def _on_outcome(self, draft: Draft, reply: bytes, outcome: bytes) -> None:
        if outcome == null_array(self._session.resp):
            self._retry(draft)
        elif outcome.startswith(b"-"):
            self._done(outcome)
        else:
            self._finish(draft, next((each for each in elements(outcome) if each.startswith(b"-")), reply))

    def _finish(self, draft: Draft, reply: bytes) -> None:
        for message in draft.messages:
            self._session.server.channels.publish(*message)
        self._done(reply)
