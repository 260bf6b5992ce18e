"""Everything of one read in, everything to write out."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from hypercache.limits import FORWARD_REPLIES_SLICE_BYTES, OUTPUT_PIECE_BYTES, REPLIES_PER_READ_MAX_BYTES
from hypercache.resp.execution.call import note_suspended
from hypercache.resp.execution.deferred_reply import Run, together
from hypercache.resp.execution.executor import Executor
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.parser import RequestError, RequestParser
from hypercache.resp.replies import Pieces, error
from hypercache.resp.reply_limit import read_refusal
from hypercache.resp.session import REPLY_ON, REPLY_SKIP, REPLY_SKIP_NEXT, Session
from hypercache.resp.table import EVERYWHERE, Command, CommandTable

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLog

_GETS: Final = (b"GET", b"get")
_SETS: Final = (b"SET", b"set")


class Engine(Executor):
    """Runs the commands of one connection.

    One call takes one read: at most as many commands as fit in it, so that no connection holds the loop for longer than that.
    """

    __slots__ = (
        "_awaited",
        "_fault",
        "_get",
        "_is_long",
        "_on_ready",
        "_parser",
        "_read_bytes",
        "_relays",
        "_replies_max",
        "_set",
        "_unread",
        "in_pieces",
        "stalled_requests",
    )

    def __init__(
        self, session: Session, table: CommandTable, parser: RequestParser, on_ready: Callable[[], None] = lambda: None
    ) -> None:
        super().__init__(session, table)
        self._parser = parser
        self._get = table.commands["get"]
        self._set = table.commands["set"]
        self._on_ready = on_ready  # called when the replies came that commands were waiting for; `feed` with nothing returns them
        # While CLIENT PAUSE holds a command back, or one's reply comes later, or the replies so far are large enough for one
        # write, the rest waits here; the fault that ended the parsing is answered behind it.
        self.stalled_requests: list[list[bytes]] = []
        self._unread: list[bytes] = []
        self._fault: str | None = None
        # How long the last read was: but for the first command, which may have begun before it, they all are in it.
        self._read_bytes = 0
        # The run at the head of what waits whose replies are to come.
        self._awaited: Run | None = None
        self._replies_max = FORWARD_REPLIES_SLICE_BYTES if session.forwarded else REPLIES_PER_READ_MAX_BYTES
        router = session.server.router
        self._relays = router is not None and router.relays
        # Whether `feed` and `run` may return long replies as a list of their pieces, which nobody has to copy then.
        self.in_pieces = False
        # Whether there is a long one among the replies.
        self._is_long = False
        parser.authenticated = session.authenticated

    @property
    def stalled(self) -> bool:
        """Whether commands wait: for a pause to end, for replies, or for large ones to go out; `feed` with nothing tries again."""
        return bool(self.stalled_requests)

    @property
    def waiting(self) -> bool:
        """Whether the commands that wait do so for replies that come later: ``on_ready`` is called then."""
        return self._awaited is not None and not self._awaited.answered

    @property
    def blocked(self) -> bool:
        """Whether the command that waits is a blocking command, which may wait without limit."""
        run = self._awaited
        return run is not None and not run.answered and (run.entries[0].blocks is not None or run.entries[0].name == "wait")

    @property
    def behind(self) -> bool:
        """Whether something was read while commands waited."""
        return bool(self._unread)

    @property
    def buffered_bytes(self) -> int:
        """How many bytes of an unfinished request are held."""
        return self._parser.buffered_bytes

    @property
    def is_sampled(self) -> bool:
        """Whether some of its commands are traced by chance."""
        return self._sampler is not None

    def note(self) -> None:
        """Tell the session what was run: it knows."""

    def close(self) -> None:
        """Let go of all that is held for the connection: it is gone."""
        if self._session.blocked is not None:
            self._session.blocked.cancel()
        if self._session.channels:
            self._session.server.channels.leave_all(self._session)
        self._session.server.observed.leave(self._session)
        self._session.server.trackers.stop(self._session)
        self.stalled_requests = []
        self._unread = []
        self._on_ready = lambda: None
        self._parser.clear()

    def finish(self) -> None:
        """Run nothing more but what waits for its replies already."""
        if self._awaited is not None:
            del self.stalled_requests[len(self._awaited.entries) :]
            self._unread = []

    def feed(self, data: bytes, now_ms: int) -> bytes | list[bytes]:
        """Run what was read. Returns all replies, joined unless `in_pieces`. `Session.closing` says whether to close after them."""
        session = self._session
        if session.tracking is not None and not session.forwarded:
            # What has changed is told before replies that may show later changes.
            session.server.trackers.settle()
        if session.keyspace.now_ms != now_ms:
            session.keyspace.advance(now_ms)
        session.last_ms = now_ms
        replies: list[bytes] = []
        if self.stalled_requests:
            if data:
                self._unread.append(data)
            if self._awaited is not None:
                if not self._settle(replies):
                    return b""
                if not (self.stalled_requests or self._unread or self._fault or self._parser.buffered_bytes):
                    return self._joined(replies)
            stalled, self.stalled_requests = self.stalled_requests, []
            self._run(stalled, replies)
            if self.stalled_requests or session.closing:
                return self._joined(replies)
            data, self._unread = b"".join(self._unread), []
        if self._fault is None:
            self._read_bytes = len(data)
            self._parser.authenticated = session.authenticated
            if session.authenticated:
                requests = self._parser.take(data)
                if requests:
                    self._begin(requests, replies)
                self._fault = self._parser.fault
            else:
                self._fault = self._feed_guarded(data, replies)
        if self._fault is not None and not session.closing and not self.stalled_requests:
            replies.append(self.refuse(self._fault))
        return self._joined(replies)

    def _joined(self, replies: list[bytes]) -> bytes | list[bytes]:
        if len(replies) == 1:
            return replies[0]
        if self._is_long:
            self._is_long = False
            if self.in_pieces:
                return replies
        return b"".join(replies)

    def _feed_guarded(self, data: bytes, replies: list[bytes]) -> str | None:
        """Run one request at a time, so that each is held to the limits of the state that the one before left."""
        self._parser.feed(data)
        try:
            for request in self._parser.requests():
                if self._sampler is not None:
                    self._due = self._sampler.due(1)
                self._run([request], replies)
                self._parser.authenticated = self._session.authenticated
                if self._session.closing or self.stalled_requests:
                    break
        except RequestError as fault:
            return str(fault)
        return None

    def run(self, requests: list[list[bytes]], now_ms: int, size: int) -> bytes | list[bytes]:
        """Run requests that were read elsewhere, where none waits. Returns all replies, joined (but see `in_pieces`)."""
        session = self._session
        if session.keyspace.now_ms != now_ms:
            session.keyspace.advance(now_ms)
        session.last_ms = now_ms
        self._read_bytes = size
        replies: list[bytes] = []
        self._begin(requests, replies)
        return self._joined(replies)

    def answer_later(self, request: list[bytes], took_ns: int) -> bytes | list[bytes]:
        """Wait for the reply to a request that the compiled engine ran for ``took_ns``; return it if it is there already."""
        entry = self._table.resolve(request)
        assert entry is not None, "it has run"
        entry.calls += 1
        self._session.server.observed.took_ns = took_ns
        note_suspended(self._session, entry, request)
        replies: list[bytes] = []
        self.stalled_requests = [request]
        if self._hand_over():
            self._settle(replies)
        return self._joined(replies)

    def read_refusal(self, entry: Command, size: int) -> bytes | None:
        """Apply the output limit to a transaction that the compiled engine runs (`hypercache.resp.reply_limit.read_refusal`)."""
        return read_refusal(self._session, entry, size)

    def wake(self) -> None:
        """Say that replies are there that were waited for elsewhere."""
        try:
            self._on_ready()
        except Exception as failure:  # noqa: BLE001 - one connection's fault must not end the others, whose replies came with these
            self._session.server.report_failure(self._session.last_command, failure)

    def refuse(self, fault: str) -> bytes:
        """Return the answer to bytes that are no request; the connection must close after it."""
        session = self._session
        session.server.protocol_errors += 1
        session.closing = True
        return error(f"ERR {fault}") if session.reply_mode == REPLY_ON else b""

    def _begin(self, requests: list[list[bytes]], replies: list[bytes]) -> None:
        if self._sampler is not None:
            self._due = self._sampler.due(len(requests))
        session = self._session
        alike = session.transaction is None and (session.store.log is not None or self._relays) and self._may_do_all
        if not (alike and self._hand_over_alike(requests, replies)):
            self._run(requests, replies)

    def _run(self, requests: list[list[bytes]], replies: list[bytes]) -> None:
        """Run requests until all are done, one is held back, or one closes the connection."""
        while requests:
            requests = self._run_some(requests, replies)

    def _run_some(self, requests: list[list[bytes]], replies: list[bytes]) -> list[list[bytes]]:
        """Run requests; return those to go on with, where the replies to one that others answer are there at once."""
        session = self._session
        self._rebind = True
        count = large = 0
        left: list[list[bytes]] = []
        pending = iter(requests)
        self._replies = replies
        for request in pending:
            if self._rebind:
                self._rebind = False
                execute = self._execute_watched if self._due or session.trace is not None else self._chosen()
            if session.server.observed.monitors:
                session.server.observed.show(session, request)
            reply = execute(request)
            if reply is None:
                self.stalled_requests = [request, *pending]
                if self._hand_over():
                    self._settle(replies)
                    left, self.stalled_requests = self.stalled_requests, []
                break
            count += 1
            self._add(reply, replies)
            if session.closing:
                break
            large += len(reply)
            if large > self._replies_max:
                self.stalled_requests = list(pending)
                break
        self._replies = []
        if large > OUTPUT_PIECE_BYTES:
            self._is_long = True
        session.commands += count
        session.server.processed += count
        return left

    def _add(self, reply: bytes | Pieces, replies: list[bytes]) -> None:
        """Add a reply where CLIENT REPLY lets it through."""
        session = self._session
        if session.reply_mode == REPLY_ON:
            if isinstance(reply, bytes):
                replies.append(reply)
            else:
                replies += reply
                self._is_long = True
        elif session.reply_mode == REPLY_SKIP_NEXT:
            session.reply_mode = REPLY_SKIP
        elif session.reply_mode == REPLY_SKIP:
            session.reply_mode = REPLY_ON
            self._rebind = True

    # Replies that come later

    def _hand_over(self) -> bool:
        """Have the first waiting command answered, with those like it behind it. Returns whether the replies are there already."""
        session = self._session
        if session.later is not None:
            ran_ns = session.server.observed.took_ns if session.server.aside.has_suspended(session) else 0
            start, session.later = session.later, None
            entry = self._table.resolve(self.stalled_requests[0])
            assert entry is not None
            run = self._run_of([entry], None, writes=True)
            run.since_ns -= ran_ns
            session.trace = None
            start(lambda reply: self._answered(run, [reply]))
            # It may have been answered already.
            self._awaited = run
            return run.answered
        head, self._head = self._head, None
        log = session.store.log
        if head is None:
            return False
        if log is None:
            return self._route(head)
        writes = "write" in head.flags
        entries = [head]
        if not self._due and session.trace is None:
            # What pauses none of a kind pauses no other of it.
            kind = "write" if writes else "readonly"
            for request in islice(self.stalled_requests, 1, None):
                entry = self._data_command(request)
                if entry is None or kind not in entry.flags or log.refuses(entry, request) is not None:
                    break
                if entry.denies_oom and not session.keyspace.make_room(session.store):
                    break
                entries.append(entry)
        run = self._awaited = self._run_of(entries, log, writes=writes)
        if writes:
            session.trace = None
            for entry in entries:
                entry.calls += 1
            log.write(session.resp, self.stalled_requests[: len(entries)], partial(self._answered, run))
        else:
            log.read(partial(self._answered, run))
        return False

    def _route(self, head: Command) -> bool:
        """Run waiting commands where their keys are, as many as may run together. Returns whether the replies are there already."""
        session = self._session
        entries = [head]
        marked = session.tracking is not None and session.tracking.caching
        if not (self._due or marked or session.server.halts) and session.trace is None and head.name not in EVERYWHERE:
            get, set_, plain = self._get, self._set, self._may_do_all
            for request in islice(self.stalled_requests, 1, together(self.stalled_requests, self._read_bytes)):
                if plain and len(request) == 2 and request[0] in _GETS:
                    entries.append(get)
                elif plain and len(request) == 3 and request[0] in _SETS:
                    entries.append(set_)
                else:
                    entry = self._data_command(request)
                    if entry is None or entry.name in EVERYWHERE:
                        break
                    entries.append(entry)
        for entry in entries:
            entry.calls += 1
        return self._send(entries)

    def _send(self, entries: list[Command]) -> bool:
        """Have the commands at the head of what waits run where their keys are; return whether the replies are there already."""
        session = self._session
        requests = self.stalled_requests[: len(entries)]
        run = self._awaited = self._run_of(entries, None, writes=True)
        router = session.server.router
        done = partial(self._answered, run)
        if router is not None:
            replies = router.run(session, entries, requests, self.call_here, done)
        else:
            replies = run_here(session.store, entries, requests, self.call_here, done)
        session.trace = None
        if replies is None:
            return False
        run.outcome, run.answered = replies, True
        return True

    def _hand_over_alike(self, requests: list[list[bytes]], replies: list[bytes]) -> bool:
        """Answer a read of nothing but plain SETs or GETs that run elsewhere, else return False. This halves their cost."""
        session = self._session
        store = session.store
        log = store.log
        if self._due or session.trace is not None or session.server.halts or session.tracking is not None:
            return False
        name, size = requests[0][0], len(requests[0])
        if size == 3 and name in _SETS:
            entry = self._set
        elif size == 2 and name in _GETS and log is None:
            entry = self._get
        else:
            return False
        for request in requests:
            if request[0] != name or len(request) != size:
                return False
        count = len(requests)
        if log is None:
            if together(requests, self._read_bytes) < count:
                return False
            self.stalled_requests = requests
            if self._send([entry] * count):
                self._settle(replies)
        else:
            if store.maxmemory or session.keyspace.maxmemory:
                return False
            if any(log.refuses(entry, request) is not None for request in requests):
                return False
            self.stalled_requests = requests
            run = self._awaited = self._run_of([entry] * count, log, writes=True)
            log.write(session.resp, requests, partial(self._answered, run))
        entry.calls += count
        return True

    def _run_of(self, entries: list[Command], log: StoreLog | None, *, writes: bool) -> Run:
        """Return commands that are handed over now."""
        session = self._session
        if session.tracking is not None:
            session.tracking.waits = True
        return Run(entries, log, writes, trace=session.trace, since_ms=session.last_ms, since_ns=session.server.observed.timer())

    def _answered(self, run: Run, outcome: Sequence[bytes] | bytes | str | None) -> None:
        run.outcome = outcome
        run.answered = True
        if self._awaited is run:
            self._on_ready()

    def _settle(self, replies: list[bytes]) -> bool:
        """Take the replies to the run at the head of what waits; False where they are yet to come."""
        run = self._awaited
        assert run is not None
        if not run.answered:
            return False
        self._awaited = None
        session, server = self._session, self._session.server
        outcome, count = run.outcome, len(run.entries)
        if outcome is None:
            if session.tracking is not None:
                session.tracking.waits = False
            # A store that was dropped meanwhile has another log, which is to be asked again.
            if session.store.log is run.log:
                self._cleared = count
                self._since_ms = run.since_ms
                session.waited_ns = server.observed.timer() - run.since_ns
            return True
        if session.tracking is not None:
            session.tracking.settled()
        _record(run.entries, server.observed.timer() - run.since_ns)
        if isinstance(outcome, str):
            outcome = [error(outcome)] * count
        if isinstance(outcome, bytes):
            replies.append(outcome)
            outcome = ()
        elif count > 1 and run.trace is None and session.reply_mode == REPLY_ON:
            joined = b"".join(outcome)
            if not joined.startswith(b"-") and b"\n-" not in joined:
                # No error is among them, and none is to be looked at.
                replies.append(joined)
                outcome = ()
        for entry, request, reply in zip(run.entries, self.stalled_requests, outcome, strict=False):
            if reply[:1] == b"-":
                server.count_error(entry, reply)
            if run.trace is not None and server.tracer is not None:
                server.tracer.execute(run.trace, entry, session, request, partial(_same, reply), run.since_ms)
            self._add(reply, replies)
        if replies and len(replies[-1]) > OUTPUT_PIECE_BYTES:
            self._is_long = True
        del self.stalled_requests[:count]
        session.commands += count
        server.processed += count
        session.last_command = run.entries[-1].name
        return True


def _record(entries: list[Command], took_ns: int) -> None:
    """Record how long it took until commands were answered; those that lie side by side are mostly one and the same."""
    last, count = entries[0], 0
    for entry in entries:
        if entry is not last:
            last.durations.record(took_ns, count)
            last, count = entry, 0
        count += 1
    # One that blocks waits for others, not for this node.
    if last.blocks is None:
        last.durations.record(took_ns, count)


def _same(reply: bytes, request: list[bytes]) -> bytes:
    """Return the reply that a request got."""
    return reply
