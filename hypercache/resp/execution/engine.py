"""The Python request engine: turns the bytes of one socket read into reply bytes."""

from functools import partial
from itertools import accumulate, islice
from typing import TYPE_CHECKING, Final

from hypercache.limits import OUTPUT_PIECE_BYTES, PIPELINE_SPLIT_MIN_BYTES, REPLIES_SHARE_MIN_BYTES, UNLIMITED_BYTES
from hypercache.resp.acl._audited_commands import AuditedCommands
from hypercache.resp.client_writes import OTHERS
from hypercache.resp.execution._limits import FORWARD_REPLIES_SLICE_BYTES, REPLIES_PER_READ_MAX_BYTES
from hypercache.resp.execution.call import note_if_large, note_suspended
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.execution.deferred_reply import PendingBatch, together
from hypercache.resp.execution.dependencies import depend_on_command
from hypercache.resp.execution.executor import Executor
from hypercache.resp.execution.failover import (
    closes_connection,
    is_unknown_pop,
    may_block,
    must_not_repeat,
    must_reroute,
    note_write_replies,
)
from hypercache.resp.execution.import_source import logged_protocol
from hypercache.resp.execution.local_run import NOT_YET_REPLY, run_here
from hypercache.resp.execution.plugin_writes import needs_draft
from hypercache.resp.metadata.traits import RUNS_TRANSACTION, WAITS
from hypercache.resp.parser import RequestError, RequestParser
from hypercache.resp.replies import Pieces, error
from hypercache.resp.reply_limit import read_refusal
from hypercache.resp.session import REPLY_ON, REPLY_SKIP, REPLY_SKIP_NEXT, Session
from hypercache.resp.state._reply_limits import REPLY_DOES_NOT_FIT, ReplyEstimates
from hypercache.resp.stats.slowlog_monitor import request_size
from hypercache.resp.table import Command, CommandTable

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLog
    from hypercache.resp.stats.tracing import Sampler

_GETS: Final = (b"GET", b"get")
_SETS: Final = (b"SET", b"set")


class Engine(Executor):
    """Runs the commands of one connection.

    Each call processes at most one socket read, so that no connection occupies the event loop for longer.
    """

    __slots__ = (
        "_audit",
        "_awaited",
        "_estimates",
        "_get",
        "_has_large_reply",
        "_offsets",
        "_on_ready",
        "_parser",
        "_protocol_error",
        "_read_bytes",
        "_received_bytes",
        "_replies_max",
        "_requests",
        "_set",
        "_shown",
        "_unread",
        "has_yielded",
        "message_number",
        "returns_chunks",
        "shares_memory",
        "stalled_requests",
    )

    def __init__(
        self, session: Session, table: CommandTable, parser: RequestParser, on_ready: Callable[[], None] = lambda: None
    ) -> None:
        super().__init__(session, table)
        self._parser = parser
        self._get = table.commands["get"]
        self._set = table.commands["set"]
        self._on_ready = on_ready  # called when deferred replies arrive; `feed` with no data returns them
        # Requests that wait because of CLIENT PAUSE, a deferred reply, or enough output for one write. A protocol error that ended
        # the parsing is reported after them.
        self.stalled_requests: list[list[bytes]] = []
        self._unread: list[bytes] = []
        self._protocol_error: str | None = None
        # Size of the last read. It contains all current commands except the first, which may have started earlier.
        self._read_bytes = 0
        self._received_bytes = 0  # since the connection last had no running command and no incomplete request
        # The batch at the head of the stalled requests whose replies are pending.
        self._awaited: PendingBatch | None = None
        self._shown: list[bytes] | None = None  # a request that MONITOR has seen, and that runs from the start after a wait
        # None without an audit log. The node of the client audits a forwarded command.
        has_client = not session.forwarded and (session.client_id or session.find_client is not None)
        self._audit = AuditedCommands(session) if has_client and session.server.users.audit.on_event else None
        self.message_number = 0  # the request number of the message whose forwarded commands it runs
        # The requests that are being run, and once needed the `running_offset` of each by its id.
        self._requests: Sequence[list[bytes]] = ()
        self._offsets: dict[int, int] | None = None
        self._replies_max = FORWARD_REPLIES_SLICE_BYTES if session.forwarded else REPLIES_PER_READ_MAX_BYTES
        # Whether `feed` and `run` may return large replies as a list of chunks, which avoids a copy.
        self.returns_chunks = False
        self.has_yielded = False  # whether the stalled requests wait only because the earlier replies were large
        self.shares_memory = False  # whether `ReplyLimits.replies_share` applies, as it does to a client's connection
        self._estimates: ReplyEstimates | None = None  # None until a batch is sent under that limit
        # Whether the current replies include a large one.
        self._has_large_reply = False
        parser.authenticated = session.authenticated

    @property
    def stalled(self) -> bool:
        """Whether commands wait for a pause, for deferred replies or for output to drain. `feed` with no data retries."""
        return bool(self.stalled_requests)

    @property
    def waiting(self) -> bool:
        """Whether the stalled commands wait for deferred replies. ``on_ready`` is called when those arrive."""
        return self._awaited is not None and not self._awaited.answered

    @property
    def blocked(self) -> bool:
        """Whether the command that waits is a blocking command, which may wait without limit."""
        run = self._awaited
        return run is not None and not run.answered and (run.entries[0].blocks is not None or WAITS in run.entries[0].traits)

    @property
    def behind(self) -> bool:
        """Whether more data was received while commands were stalled."""
        return bool(self._unread)

    @property
    def buffered_bytes(self) -> int:
        """Size of the buffered incomplete request."""
        return self._parser.buffered_bytes

    @property
    def sampler(self) -> Sampler | None:
        """The sampler that chooses which of its commands are traced, or None."""
        return self._sampler

    def note(self) -> None:
        """Do nothing. Only the compiled engine has to copy its statistics to the session."""

    def running_offset(self) -> int:
        """Return the size of the running request and of those that were passed after it (`hypercache.routing._origins`)."""
        requests, current = self.stalled_requests or self._requests, self._session.current_request
        if not requests:
            return 0
        if self._offsets is None:
            self._offsets = dict(zip(map(id, reversed(requests)), accumulate(map(request_size, reversed(requests))), strict=True))
        if current is not None and id(current) not in self._offsets:
            # A part of a split command shares the object of its name.
            current = next((each for each in requests if each[0] is current[0]), None)
        # A command that waits before it runs has not become the current one.
        first = self._offsets.get(id(requests[0]), 0)
        return min(self._offsets.get(id(current), first), first)

    def close(self) -> None:
        """Release all state of the closed connection."""
        if self._audit is not None:
            self._audit.close(self.stalled_requests[: len(self._awaited.entries)] if self._awaited is not None else ())
        if self._session.blocked is not None:
            self._session.blocked.cancel()
        if self._session.server.local.steps is not None:
            self._session.server.local.steps.cancel(self._session)
        self._session.stop_listening()
        self._session.end_login()
        self.stalled_requests = []
        self._unread = []
        self.stop_waking()
        self._parser.clear()

    def stop_waking(self) -> None:
        """Forget ``on_ready``. It refers to the engine's owner, so it would keep both in a reference cycle."""
        self._on_ready = lambda: None

    def finish(self) -> None:
        """Discard all commands except those whose replies are already pending."""
        if self._awaited is not None:
            del self.stalled_requests[len(self._awaited.entries) :]
            self._unread = []
        if self._session.is_finishing:
            self._parser.clear()
            if self._awaited is None:
                self.stalled_requests, self._unread = [], []

    def feed(self, data: bytes, now_ms: int) -> bytes | list[bytes]:
        """Run received data and return the replies, joined unless `returns_chunks`. Then close if `Session.closing` is set."""
        tracking = self._session.tracking
        if tracking is None or self._session.forwarded:
            return self._feed(data, now_ms)
        tracking.begin()
        try:
            return self._feed(data, now_ms)
        finally:
            tracking.end()

    def _feed(self, data: bytes, now_ms: int) -> bytes | list[bytes]:
        session = self._session
        if session.keyspace.now_ms != now_ms:
            session.keyspace.advance(now_ms)
        previous_ms, session.last_ms = session.last_ms, now_ms
        replies: list[bytes] = []
        if not self.stalled_requests:
            # The client may have waited for the earlier replies.
            session.writes.is_pipelined = False
            if data and not self._parser.buffered_bytes:
                self._begin_input(len(data), previous_ms)
            self._received_bytes += len(data)
        else:
            if data:
                self._received_bytes += len(data)
                self._unread.append(data)
            if self._awaited is not None:
                if not self._settle(replies):
                    return b""
                if session.closing or not (
                    self.stalled_requests or self._unread or self._protocol_error or self._parser.buffered_bytes
                ):
                    return self._joined(replies)
            stalled, self.stalled_requests = self.stalled_requests, []
            self._run(stalled, replies)
            if self.stalled_requests or session.closing:
                return self._joined(replies)
            data, self._unread = b"".join(self._unread), []
        if self._protocol_error is None:
            self._read_bytes = len(data)
            self._parser.authenticated = session.authenticated
            if session.authenticated:
                requests = self._parser.take(data)
                if requests:
                    self._begin(requests, replies)
                self._protocol_error = self._parser.error
            else:
                self._protocol_error = self._feed_unauthenticated(data, replies)
        if self._protocol_error is not None and not session.closing and not self.stalled_requests:
            replies.append(self.refuse(self._protocol_error))
        return self._joined(replies)

    def _begin_input(self, size: int, previous_ms: int) -> None:
        """Decide whether the input of a connection that is idle since a time begins a new pipeline."""
        if self._received_bytes + size < PIPELINE_SPLIT_MIN_BYTES:
            self._session.writes.begin_pipeline()
        else:
            self._session.writes.continue_pipeline(previous_ms, self._session.last_ms)
        self._received_bytes = 0

    def _joined(self, replies: list[bytes]) -> bytes | list[bytes]:
        session = self._session
        if session.writes.is_running_here and not self.stalled_requests:
            session.writes.ended_here()
        if session.tracking is not None and replies and not (session.forwarded or session.scripted):
            replies += session.server.trackers.take(session.tracking)
        if len(replies) == 1:
            return replies[0]
        if self._has_large_reply:
            self._has_large_reply = False
            if self.returns_chunks:
                return replies
        return b"".join(replies)

    def _feed_unauthenticated(self, data: bytes, replies: list[bytes]) -> str | None:
        """Parse and run one request at a time, so that the parser's limits follow the authentication state."""
        self._parser.feed(data)
        try:
            for request in self._parser.requests():
                if self._sampler is not None:
                    self._due = self._sampler.due(1)
                self._run([request], replies)
                self._parser.authenticated = self._session.authenticated
                if self._session.closing or self.stalled_requests:
                    break
        except RequestError as protocol_error:
            return str(protocol_error)
        return None

    def run(self, requests: list[list[bytes]], now_ms: int, size: int) -> bytes | list[bytes]:
        """Run already parsed requests while none is stalled. Returns the replies, joined unless `returns_chunks`."""
        session = self._session
        if session.keyspace.now_ms != now_ms:
            session.keyspace.advance(now_ms)
        session.last_ms = now_ms
        self._read_bytes = size
        replies: list[bytes] = []
        self._begin(requests, replies)
        return self._joined(replies)

    def defer_reply(self, request: list[bytes], took_ns: int) -> bytes | list[bytes]:
        """Wait for the reply to a request that the compiled engine ran for ``took_ns``; return it if it is there already."""
        entry = self._table.resolve(request)
        assert entry is not None, "it has run"
        entry.calls += 1
        self._session.server.monitor.took_ns = took_ns
        note_suspended(self._session, entry, request)
        depend_on_command(self._session, self._session.store, entry, request)
        replies: list[bytes] = []
        self.stalled_requests = [request]
        if self._submit():
            self._settle(replies)
        return self._joined(replies)

    def start_deferred(self, done: Callable[[bytes], None]) -> None:
        """Start the work of a command that has deferred its reply, while the compiled engine keeps the connection."""
        start, self._session.later = self._session.later, None
        assert start is not None
        start(done)

    def read_refusal(self, entry: Command, size: int) -> bytes | None:
        """Apply the output limit to a transaction that the compiled engine runs (`hypercache.resp.reply_limit.read_refusal`)."""
        return read_refusal(self._session, entry, size)

    def reply_refusal(self, entry: Command) -> bytes:
        """Return the error in place of a reply of the compiled engine that exceeds `ReplyLimits.reply_max`."""
        reply = error(REPLY_DOES_NOT_FIT)
        self._session.server.stats.count_error(entry, reply)
        return reply

    @property
    def _replies_share(self) -> int:
        return self._session.server.admission.reply_limits.replies_share if self.shares_memory else UNLIMITED_BYTES

    def closes_connection(self, reply: bytes) -> bool:
        """Check an error among the compiled engine's deferred replies (`hypercache.resp.execution.failover.closes_connection`)."""
        return closes_connection(self._session, reply)

    def note_write_replies(self, replies: bytes) -> None:
        """Record the replies to the compiled engine's writes (`hypercache.resp.execution.failover.note_write_replies`)."""
        note_write_replies(self._session, replies)

    def hold_until_confirmed(self) -> None:
        """Hold the client's output until the other members have the subscription changes that the compiled engine has made."""
        confirmed(self._session, b"")

    def wake(self) -> None:
        """Report that deferred replies have arrived."""
        try:
            self._on_ready()
        except Exception as failure:  # noqa: BLE001 - one connection's error must not affect others whose replies arrived too
            self._session.server.process.report_failure(self._session.last_command, failure)

    def refuse(self, protocol_error: str) -> bytes:
        """Return the reply for a protocol error. The connection must close after it."""
        session = self._session
        session.server.stats.protocol_errors += 1
        session.closing = True
        return error(f"ERR {protocol_error}") if session.reply_mode == REPLY_ON else b""

    def _begin(self, requests: list[list[bytes]], replies: list[bytes]) -> None:
        if self._sampler is not None:
            self._due = self._sampler.due(len(requests))
        self._run(requests, replies)

    def _run(self, requests: list[list[bytes]], replies: list[bytes]) -> None:
        """Run requests until all are done, one stalls, or one closes the connection."""
        while requests:
            requests = self._run_some(requests, replies)

    def _run_some(self, requests: list[list[bytes]], replies: list[bytes]) -> list[list[bytes]]:
        """Run requests. If a deferred reply arrives synchronously, return the remaining requests."""
        session = self._session
        session.writes.may_have_written()
        self._rebind, self.has_yielded = True, False
        count = large = 0
        remaining: list[list[bytes]] = []
        pending = iter(requests)
        self._replies, self._requests, self._offsets = replies, requests, None
        for request in pending:
            if self._rebind:
                self._rebind = False
                execute = self._execute_watched if self._due or session.trace is not None else self._chosen()
                if self._audit is not None:
                    execute = partial(self._audit.execute, execute)
            if session.server.monitor.is_observed and request is not self._shown:
                session.server.monitor.observe(session, request)
            reply = execute(request)
            if reply is None:
                self.stalled_requests = [request, *pending]
                if self._submit():
                    self._settle(replies)
                    remaining, self.stalled_requests = self.stalled_requests, []
                break
            count += 1
            self._add(reply, replies)
            if session.closing:
                break
            large += len(reply)
            if large > REPLIES_SHARE_MIN_BYTES and large > min(self._replies_max, self._replies_share):
                self.stalled_requests = list(pending)
                self.has_yielded = bool(self.stalled_requests)
                break
        self._replies, self._requests = [], ()
        if large > OUTPUT_PIECE_BYTES:
            self._has_large_reply = True
        session.commands += count
        session.server.stats.processed += count
        return remaining

    def _add(self, reply: bytes | Pieces, replies: list[bytes]) -> None:
        """Append a reply unless CLIENT REPLY suppresses it."""
        session = self._session
        if session.reply_mode == REPLY_ON:
            if isinstance(reply, bytes):
                replies.append(reply)
            else:
                replies += reply
                self._has_large_reply = True
        elif session.reply_mode == REPLY_SKIP_NEXT:
            session.reply_mode = REPLY_SKIP
        elif session.reply_mode == REPLY_SKIP:
            session.reply_mode = REPLY_ON
            self._rebind = True

    # Deferred replies

    def _submit(self) -> bool:
        """Submit the first stalled command and the compatible ones after it. Return True if the replies are already available."""
        session = self._session
        if session.later is not None:
            ran_ns = session.server.monitor.took_ns if session.server.scheduler.has_suspended(session) else 0
            start, session.later = session.later, None
            entry = self._table.resolve(self.stalled_requests[0])
            assert entry is not None
            if WAITS not in entry.traits:
                # It may write through a session of its own.
                session.writes.may_have_written(OTHERS)
            run = self._new_batch([entry], None, writes=True)
            run.since_ns -= ran_ns
            session.trace = None
            start(lambda reply: self._on_replies(run, [reply]))
            # The reply may have arrived synchronously.
            self._awaited = run
            return run.answered
        if self._switch is not None:
            self._await_switch()
            return False
        head, self._head = self._head, None
        log = session.store.log
        if head is None:
            return False
        if log is None:
            return self._route(head)
        writes = "write" in head.flags
        is_drafted = needs_draft(head, self.stalled_requests[0])
        entries = [head]
        if len(self.stalled_requests) > 1 and not self._due and session.trace is None:
            # A pause that lets one read or write through lets all of that kind through.
            kind = "write" if writes else "readonly"
            # Without access rules, throttling or a memory limit, only the log can refuse a plain SET.
            plain = writes and not is_drafted and self._is_unchecked and not (session.store.maxmemory or session.keyspace.maxmemory)
            for request in islice(self.stalled_requests, 1, None):
                if plain and len(request) == 3 and request[0] in _SETS and log.refuses(self._set, request) is None:
                    entries.append(self._set)
                    continue
                entry = self._data_command(request)
                if entry is None or kind not in entry.flags or log.refuses(entry, request) is not None:
                    break
                if writes and needs_draft(entry, request) != is_drafted:
                    break
                if entry.denies_oom and not session.keyspace.make_room(session.store):
                    break
                entries.append(entry)
        run = self._awaited = self._new_batch(entries, log, writes=writes)
        if writes:
            session.trace = None
            self._observe_batched(len(entries))
            for entry in entries:
                entry.calls += 1
            requests, done = self.stalled_requests[: len(entries)], partial(self._on_replies, run)
            if is_drafted:
                session.server.local.plugin_writes.submit(session, entries, requests, done)
            else:
                log.write(logged_protocol(session), requests, done)
        else:
            self._shown = self.stalled_requests[0] if session.server.monitor.is_observed else None
            log.read(partial(self._on_replies, run))
        return False

    @property
    def _is_unchecked(self) -> bool:
        """Whether no access rule, throttle or watch must see a plain GET or SET."""
        admission = self._session.server.admission
        return self._may_do_all and admission.throttle is None and admission.start_delay is None and not admission.write_watch.is_on

    def _await_switch(self) -> None:
        """Let the first stalled command wait for what `_switch_for` has found. Without a reply, it then runs from the start."""
        start, self._switch = self._switch, None
        entry = self._table.resolve(self.stalled_requests[0])
        assert start is not None
        assert entry is not None
        run = self._awaited = self._new_batch([entry], None, writes=True)
        self._session.held_requests = self.stalled_requests
        self._shown = self.stalled_requests[0] if self._session.server.monitor.is_observed else None

        def resume(outcome: list[bytes] | str | None) -> None:
            self._session.held_requests = ()
            if outcome is not None and RUNS_TRANSACTION in entry.traits:
                self._session.transaction, self._session.watched = None, {}
            self._on_replies(run, outcome)

        start(resume)

    def _route(self, head: Command) -> bool:
        """Route as many stalled commands as fit in one batch. Return True if the replies are already available."""
        session = self._session
        entries = [head]
        marked = session.tracking is not None and session.tracking.caching
        # An asynchronous command may call commands on any key, so it keeps its place among those on other nodes too.
        is_alone = len(self.stalled_requests) == 1 or head.everywhere or head.is_async
        if not (is_alone or self._due or marked or session.server.halts) and session.trace is None:
            get, set_, plain = self._get, self._set, self._is_unchecked
            for request in islice(
                self.stalled_requests, 1, min(together(self.stalled_requests, self._read_bytes), self._batch_max(head))
            ):
                if plain and len(request) == 2 and request[0] in _GETS:
                    entries.append(get)
                elif plain and len(request) == 3 and request[0] in _SETS:
                    entries.append(set_)
                else:
                    entry = self._data_command(request)
                    if entry is None or entry.everywhere or entry.is_async:
                        break
                    entries.append(entry)
            self._observe_batched(len(entries))
        for entry in entries:
            entry.calls += 1
        return self._send(entries)

    def _batch_max(self, head: Command) -> int:
        """Return how many commands may be routed together, so that their replies probably fit into this client's share."""
        if (share := self._replies_share) == UNLIMITED_BYTES:
            return len(self.stalled_requests)
        self._estimates = self._estimates or ReplyEstimates()
        return self._estimates.count_for(share, writes=head.may_write)

    def _observe_batched(self, count: int) -> None:
        """Show the commands of a batch to MONITOR, the sampler and the audit log, which have seen only its first."""
        if self._audit is not None:
            for request in self.stalled_requests[1:count]:
                self._audit.receive(request)
        monitor = self._session.server.monitor
        if monitor.is_observed:
            for request in self.stalled_requests[1:count]:
                monitor.observe(self._session, request)

    def _send(self, entries: list[Command]) -> bool:
        """Send the leading stalled commands to their keys' nodes. Return True if the replies are already available."""
        session = self._session
        requests = self.stalled_requests[: len(entries)]
        run = self._awaited = self._new_batch(entries, None, writes=True)
        router = session.server.router
        done = partial(self._on_replies, run)
        if router is not None:
            replies = router.run(session, entries, requests, self.call_here, done)
            run.is_routed = replies is None
        else:
            replies = run_here(session.store, entries, requests, self.call_here, done)
        session.trace = None
        if replies is None:
            return False
        run.outcome, run.answered = replies, True
        return True

    def _new_batch(self, entries: list[Command], log: StoreLog | None, *, writes: bool) -> PendingBatch:
        """Create the record for a batch that is being submitted."""
        session = self._session
        session.dependencies.begin_deferred()
        if session.tracking is not None:
            # The invalidations of these commands follow their replies, as in Redis.
            session.tracking.waits = WAITS not in entries[0].traits
        server = session.server
        return PendingBatch(
            entries, log, writes, session.trace, session.last_ms, server.monitor.timer(), sent_count=server.channels.sent_count
        )

    def _on_replies(self, run: PendingBatch, outcome: Sequence[bytes] | bytes | str | None) -> None:
        run.outcome = outcome
        run.answered = True
        if self._session.tracking is not None:
            self._session.tracking.waits = True
        if self._awaited is run:
            self._on_ready()

    def _settle(self, replies: list[bytes]) -> bool:
        """Collect the replies of the pending batch. Return False if they have not arrived."""
        run = self._awaited
        assert run is not None
        if not run.answered:
            return False
        self._awaited = None
        session, server = self._session, self._session.server
        session.dependencies.end_deferred()
        outcome, count, took_ns = run.outcome, len(run.entries), server.monitor.timer() - run.since_ns
        if took_ns >= server.monitor.slow_ns and (run.is_routed or run.log is not None) and run.entries[-1].blocks is None:
            server.monitor.note_cluster_wait(run.since_ms + took_ns // 1_000_000, took_ns)
        if outcome is None:
            if session.tracking is not None:
                session.tracking.waits = False
            # If the store was dropped meanwhile, it has another log, and the read barrier must be repeated.
            if run.log is not None and session.store.log is run.log:
                self._cleared = count
                self._since_ms = run.since_ms
                session.waited_ns = took_ns
            return True
        if session.tracking is not None:
            session.tracking.settled()
        if server.channels.sent_count != run.sent_count and not all("readonly" in each.flags for each in run.entries):
            session.await_deliveries(run.sent_count)
        _record(run.entries, took_ns)
        if isinstance(outcome, str):
            outcome = [error(outcome)] * count
        # A blocking command is alone in its batch.
        if run.entries[0].blocks is None or not is_unknown_pop(run.entries[0], self.stalled_requests[0], outcome[0]):
            _note_writes(session, run.entries, outcome)
        if self._audit is not None:
            self._audit.settle(self.stalled_requests, outcome)
        if run.log is not None and not isinstance(outcome, bytes):
            # Every member runs these writes, so the client's node records them.
            for request, reply in zip(self.stalled_requests, outcome, strict=False):
                note_if_large(session, request, reply)
        if self._estimates is not None and not isinstance(outcome, bytes):
            self._estimates.record(sum(map(len, outcome)), count, writes=run.entries[0].may_write)
        if isinstance(outcome, bytes):
            replies.append(outcome)
            outcome = ()
        elif count > 1 and run.trace is None and session.reply_mode == REPLY_ON:
            joined = b"".join(outcome)
            if not joined.startswith(b"-") and b"\n-" not in joined:
                # There are no errors, so the replies need no individual processing.
                replies.append(joined)
                outcome = ()
        is_returned = False
        for entry, request, reply in zip(run.entries, self.stalled_requests, outcome, strict=False):
            if reply[:1] == b"-":
                server.stats.count_error(entry, reply)
                is_returned = is_returned or (session.forwarded and (must_reroute(reply) or reply == NOT_YET_REPLY))
                if closes_connection(session, reply, blocks=may_block(entry, request)):
                    self.stalled_requests, self._unread = [], []
                    return True
            if run.trace is not None and server.process.tracer is not None:
                server.process.tracer.execute(run.trace, entry, session, request, partial(_same, reply), run.since_ms)
            self._add(reply, replies)
        if replies and len(replies[-1]) > OUTPUT_PIECE_BYTES:
            self._has_large_reply = True
        del self.stalled_requests[:count]
        if is_returned:
            # The later commands of the message must not overtake it. The sender repeats those that have no reply.
            self.stalled_requests, self._unread, session.closing = [], [], True
        session.commands += count
        server.stats.processed += count
        session.last_command = run.entries[-1].name
        return True


def _note_writes(session: Session, entries: list[Command], outcome: Sequence[bytes] | bytes) -> None:
    """Record whether a write of a batch may have run. ``outcome`` has a reply for each command, or all in one piece."""
    for index, entry in enumerate(entries):
        if session.writes.input_wrote:
            return
        if must_not_repeat(entry):
            reply = outcome if isinstance(outcome, bytes) else outcome[index]
            note_write_replies(session, reply if isinstance(reply, bytes) else b"")


def _record(entries: list[Command], took_ns: int) -> None:
    """Record the latency of a batch. Adjacent entries are usually the same command, so they are grouped."""
    last, count = entries[0], len(entries)
    if entries != [last] * count:
        count = 0
        for entry in entries:
            if entry is not last:
                last.durations.record(took_ns, count)
                last, count = entry, 0
            count += 1
    # A blocking command's wait is not this node's latency.
    if last.blocks is None:
        last.durations.record(took_ns, count)


def _same(reply: bytes, request: list[bytes]) -> bytes:
    """Return ``reply``; lets the tracer record a command that has already run."""
    return reply
