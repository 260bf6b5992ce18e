"""Looks up, checks and runs a single command of a connection."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from hypercache.resp.acl._audit import DENIED
from hypercache.resp.commands.server.transactions import name_after_select, selected_store
from hypercache.resp.execution._reserved import TOO_MANY_CLIENTS
from hypercache.resp.execution._watched_writes import watch_delay
from hypercache.resp.execution.call import INTERNAL_ERROR, OUT_OF_MEMORY, perform
from hypercache.resp.execution.failover import DISCONNECTED, closes_connection, may_block
from hypercache.resp.execution.internal_request import call_here
from hypercache.resp.execution.pause import is_paused
from hypercache.resp.execution.read_only import request_refusal
from hypercache.resp.metadata.traits import (
    ALLOW_SUBSCRIBED,
    IS_BATCH,
    NO_MULTI,
    PROBE,
    RUNS_IN_MULTI,
    RUNS_TRANSACTION,
    SELECTS_STORE,
)
from hypercache.resp.placement import key_positions, only_slot
from hypercache.resp.pubsub.commands import counts_subscribers
from hypercache.resp.replies import error
from hypercache.resp.session import REPLY_ON, Session
from hypercache.resp.stats.tracing import UNTRACED
from hypercache.resp.table import Command, CommandTable

_ECHOED_ARGUMENTS_BYTES: Final = 128
_INTERNAL_ERROR_START: Final = INTERNAL_ERROR[:-2]
_HTTP: Final = (b"POST", b"HOST:")
"""Lines of an HTTP request, in which a web page could smuggle commands. As in Redis, they close the connection."""

_Wait = Callable[[Callable[[list[bytes] | str | None], None]], None]
"""Starts a command's wait, which ends with its reply in a list, with an error text, or with None to run the command."""


class Executor:
    """Runs single commands; the base of `hypercache.resp.execution.engine.Engine`."""

    __slots__ = (
        "_cleared",
        "_due",
        "_head",
        "_owned",
        "_rebind",
        "_replies",
        "_sampler",
        "_session",
        "_since_ms",
        "_switch",
        "_table",
        "_trace",
    )

    def __init__(self, session: Session, table: CommandTable) -> None:
        self._session = session
        self._table = table
        # Whether the execute function must be selected again, because a command may have changed the session.
        self._rebind = False
        tracer = session.server.process.tracer
        # Forwarded commands were already sampled by the originating node.
        self._sampler = tracer.sampler if tracer is not None and not session.forwarded else None
        self._trace = table.find(b"hypercache.trace")
        # Whether one of the current commands is sampled for tracing.
        self._due = False
        # The number of reads that have passed the Raft read barrier, and when the barrier was requested.
        self._cleared = 0
        self._since_ms = 0
        # The replies of the current socket read so far.
        self._replies: list[bytes] = []
        # The next command, if it must go to a Raft log or the router.
        self._head: Command | None = None
        # Starts the wait of the next command, if it is throttled, may stop an import, or needs subscriber counts.
        self._switch: _Wait | None = None
        # Mask of the selected store's slots that run locally; None if all do.
        self._owned: Sequence[int] | None = None

    def _refuse(self, entry: Command | None, line: str) -> bytes:
        if entry is not None:
            entry.rejections += 1
            if RUNS_TRANSACTION in entry.traits:
                self._session.transaction = None
                self._session.watched = {}
                self._rebind = True
                line = f"EXECABORT Transaction discarded because of: {line.removeprefix('ERR ')}"
        reply = error(line)
        self._session.server.stats.note_error(reply)
        return reply

    def _admit(self, request: list[bytes]) -> Command | bytes:
        """Return a request's command, or the error reply if it may not run."""
        session = self._session
        entry = self._table.by_spelling.get(request[0]) or self._table.find(request[0])
        if entry is None:
            if request[0].upper() in _HTTP and not session.forwarded:
                session.closing = session.foreign = True
                return b""
            return self._refuse(None, _unknown(request))
        if entry.subcommands and len(request) > 1:
            sub = entry.subcommands.get(request[1].lower())
            if sub is None:
                shown = request[1][:_ECHOED_ARGUMENTS_BYTES].decode("utf-8", "surrogateescape")
                return self._refuse(entry, f"ERR unknown subcommand '{shown}'. Try {entry.name.upper()} HELP.")
            entry = sub
        if not entry.min_arguments <= len(request) <= entry.max_arguments:
            return self._refuse(entry, f"ERR wrong number of arguments for '{entry.name}' command")
        if session.has_given_up:
            return self._refuse(entry, DISCONNECTED)
        permissions = session.account.permissions
        if not session.authenticated and not entry.before_auth:
            start_delay = session.server.admission.start_delay
            if start_delay is not None and session.transaction is None and start_delay(session, entry) is not None:
                # `_switch_for` holds it, and it is then admitted again.
                return entry
            is_probe = PROBE in entry.traits and session.server.users.allows_probes(session)
            if not is_probe and not session.server.sentinel.is_public(entry, request):
                session.server.users.audit.record(session, DENIED, reason="not logged in", object=entry.name)
                return self._refuse(entry, session.server.users.refusal_of(session))
            permissions = None
        if session.reservation is not None and not session.reservation.admits(entry):
            session.reservation.refuse()
            session.closing = True
            return error(TOO_MANY_CLIENTS)
        denial = None if permissions is None else permissions.denial(entry, request, selected_store(session))
        if denial is not None:
            session.last_command = entry.name
            session.server.users.denials.add(session, denial.reason, denial.name)
            return self._refuse(entry, denial.line())
        if session.server.halts and "allow_busy" not in entry.flags:
            if session.server.scripting.is_busy:
                return self._refuse(entry, session.server.scripting.busy_error)
            if not session.forwarded and (busy := session.server.admission.busy_primaries.errors.get(session.store.name)):
                return self._refuse(entry, busy)
        if session.keyspace.has_read_only and (refusal := request_refusal(session, entry, request)):
            reply = self._refuse(entry, refusal)
            return b"" if closes_connection(session, reply, blocks=may_block(entry, request)) else reply
        if entry.denies_oom and not session.server.scheduler.suspended and not session.keyspace.make_room(session.store):
            return self._refuse(entry, OUT_OF_MEMORY)
        if session.channels and session.in_subscriber_mode and ALLOW_SUBSCRIBED not in entry.traits:
            allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            return self._refuse(entry, f"ERR Can't execute '{entry.name}': {allowed}")
        return entry

    def _execute(self, request: list[bytes]) -> bytes | None:
        """Run one command. Returns None if it is paused or its reply is deferred."""
        entry = self._admit(request)
        if type(entry) is bytes:
            return entry
        assert isinstance(entry, Command)
        server = self._session.server
        if server.halts and self._must_wait(entry, request):
            return None
        admission = server.admission
        is_delayed = admission.throttle is not None or admission.start_delay is not None
        if server.channels.has_stale_counts or is_delayed or admission.write_watch.is_on:
            self._switch = self._switch_for(entry, request)
            if self._switch is not None:
                return None
        if entry.touches_session:
            self._rebind = True
        session, waiting = self._session, server.waiting
        if (entry.may_be_slow or entry.sees_queues) and session.transaction is None:
            run = self._run_later(entry, request)
            if run is not None:
                session.last_command = entry.name
                entry.calls += 1
                session.later = partial(run, session, entry, request)
                return None
        session.current_request = request
        reply = perform(session, entry, request)
        if waiting is not None and waiting.pending:
            waiting.serve()
        return reply

    def _switch_for(self, entry: Command, request: list[bytes]) -> _Wait | None:
        """Return the function that starts a command's wait (see `_switch`); None if it may run."""
        start_delay = self._session.server.admission.start_delay
        if start_delay is not None and (start := start_delay(self._session, entry)) is not None:
            return start
        throttle, watch = self._session.server.admission.throttle, self._session.server.admission.write_watch
        if throttle is not None and (start := throttle.delay(self._session, entry, request)) is not None:
            return start
        channels = self._session.server.channels
        if channels.has_stale_counts and counts_subscribers(entry):
            return lambda resume: channels.remote.refresh_counts(partial(resume, None))
        return watch_delay(self._session, entry, request) if watch.is_on else None

    def _run_later(
        self, entry: Command, request: list[bytes]
    ) -> Callable[[Session, Command, list[bytes], Callable[[bytes], None]], None] | None:
        """Return the runner for a command that may block or take long, or None for an ordinary command."""
        server = self._session.server
        if entry.steps is not None and server.local.steps is not None:
            return server.local.steps.run
        if server.waiting is not None and server.waiting.competes(self._session, entry, request):
            return server.waiting.run_after_waiters
        if entry.blocks is None or server.waiting is None or self._session.forwarded:
            return None
        return server.waiting.run if may_block(entry, request) else None

    def _queue(self, request: list[bytes]) -> bytes | None:
        """Queue a command for EXEC. Commands that control the transaction run immediately."""
        transaction = self._session.transaction
        assert transaction is not None
        entry = self._admit(request)
        if type(entry) is bytes:
            transaction.broken = True
            return entry
        assert isinstance(entry, Command)
        if RUNS_IN_MULTI in entry.traits:
            return self._execute(request)
        if "no_multi" in entry.flags or entry.answers_later or NO_MULTI in entry.traits:
            transaction.broken = True
            return self._refuse(entry, "ERR Command not allowed inside a transaction")
        if unsupported := entry.unsupported_error(request, self._session.server.unsupported):
            transaction.broken = True
            return self._refuse(entry, unsupported)
        router = self._session.server.router
        elsewhere = router.elsewhere(self._session, entry, request) if router is not None and self._session.clustered else ""
        if elsewhere:
            transaction.broken = True
            return self._refuse(entry, elsewhere)
        if SELECTS_STORE in entry.traits:
            transaction.selected = name_after_select(self._session, request[1])
        return transaction.queue(entry, request)

    @property
    def _may_do_all(self) -> bool:
        session = self._session
        return session.authenticated and session.account.permissions is None and session.reservation is None

    def call_here(self, entry: Command, request: list[bytes]) -> bytes:
        """Run a data command that the router assigned to this node. `Engine` counts it with its batch."""
        return call_here(self._session, entry, request)

    def call_at_once(self, entry: Command, request: list[bytes]) -> bytes:
        """Like `call_here`, for a batch of the compiled core, which cannot wait: an incremental command runs in one step."""
        return call_here(self._session, entry, request, may_defer=False)

    def _execute_watched(self, request: list[bytes]) -> bytes | None:
        """Run one command, and record it if it is traced."""
        session = self._session
        tracer = session.server.process.tracer
        assert tracer is not None
        execute = self._chosen()
        picked = self._due and not self._cleared and self._sampler is not None and self._sampler.pick()
        entry = self._table.resolve(request)
        if entry is not None and entry is self._trace:
            return execute(request)
        trace = session.trace
        if trace is None and picked:
            trace = tracer.root()
        session.trace = None
        self._rebind = True
        if trace is None or trace is UNTRACED:
            return execute(request)
        reply = tracer.execute(trace, entry, session, request, execute, self._since_ms if self._cleared else 0)
        if reply is None:
            session.trace = trace
        elif reply[: len(_INTERNAL_ERROR_START)] == _INTERNAL_ERROR_START:
            return error(f"{reply[1:-2].decode()} {tracer.label(trace)}")
        return reply

    def _execute_after_caching(self, request: list[bytes]) -> bytes | None:
        """Run the command that follows CLIENT CACHING."""
        reply = self._for_session()(request)
        tracking = self._session.tracking
        if reply is not None and tracking is not None and request[0].upper() != b"CLIENT":
            tracking.ran()
            self._rebind = True
        return reply

    def _chosen(self) -> Callable[[list[bytes]], bytes | None]:
        """Return the execute function for the next command."""
        tracking = self._session.tracking
        return self._execute_after_caching if tracking is not None and tracking.caching else self._for_session()

    def _for_session(self) -> Callable[[list[bytes]], bytes | None]:
        """Return the execute function for the session's current mode."""
        return self._execute_unconfirmed if self._session.holds else self._for_output()

    def _execute_unconfirmed(self, request: list[bytes]) -> bytes | None:
        """Run a subscription command. Others wait until the cluster has confirmed the connection's earlier commands."""
        entry = self._table.resolve(request)
        return self._for_output()(request) if entry is not None and ALLOW_SUBSCRIBED in entry.traits else None

    def _for_output(self) -> Callable[[list[bytes]], bytes | None]:
        """Return the execute function for the session's subscriptions and reply mode."""
        session = self._session
        return self._execute_with_push if session.channels or session.reply_mode != REPLY_ON else self._for_store()

    def _execute_with_push(self, request: list[bytes]) -> bytes | None:
        """Run a command that may push messages to its own client. As in Redis, they follow its reply."""
        session, messages = self._session, list[bytes]()
        push, session.push = session.push, messages.append
        capture = session.push
        try:
            session.server.channels.flush(session)
            self._replies += messages
            messages.clear()
            reply = self._for_store()(request)
            session.server.channels.flush(session)
        finally:
            # The connection may have closed meanwhile.
            if session.push is capture:
                session.push = push
        if messages and reply is not None and session.reply_mode == REPLY_ON:
            return b"".join((reply, *messages))
        self._replies += messages
        return reply

    def _for_store(self) -> Callable[[list[bytes]], bytes | None]:
        """Return the execute function for the selected store."""
        session = self._session
        store = session.store
        if session.transaction is not None:
            return self._queue
        if store.log is not None:
            return self._execute_logged
        self._owned = session.server.router.owned(store) if session.server.router is not None else None
        if self._owned is None and store.guard is None and store.source is None and not session.clustered:
            return self._execute
        return self._execute_routed

    def _execute_routed(self, request: list[bytes]) -> bytes | None:
        """Run one command on a sharded or guarded store. Returns None if it must be submitted in a batch."""
        entry = self._data_command(request)
        if entry is None or self._session.server.scheduler.suspended:
            return self._execute(request)
        session = self._session
        store = session.store
        if store.guard is None and store.source is None:
            slot = only_slot(entry, request)
            if slot >= 0 and (self._owned is None or self._owned[slot]):
                return self._execute(request)
        if not (session.server.halts and self._must_wait(entry, request)):
            self._head = entry
        return None

    def _execute_logged(self, request: list[bytes]) -> bytes | None:
        """Run one command on a Raft store. Returns None if it must go through the log."""
        entry = self._data_command(request)
        if entry is None or self._session.server.scheduler.suspended:
            return self._execute(request)
        if self._cleared:
            reply = self._execute(request)
            if reply is not None or self._session.later is not None:
                self._cleared -= 1
                if not self._cleared:
                    self._session.waited_ns = 0
            return reply
        session = self._session
        log = session.store.log
        assert log is not None
        refusal = log.refuses(entry, request)
        if refusal is not None:
            return self._refuse(entry, refusal)
        if entry.denies_oom and not session.keyspace.make_room(session.store):
            return self._refuse(entry, OUT_OF_MEMORY)
        if not (session.server.halts and self._must_wait(entry, request)):
            self._head = entry
        return None

    def _data_command(self, request: list[bytes]) -> Command | None:
        """Return a request's command if it is a data command that may run, otherwise None."""
        entry = self._table.by_spelling.get(request[0]) or self._table.find(request[0])
        if entry is not None and entry.subcommands:
            entry = entry.subcommands.get(request[1].lower()) if len(request) > 1 else None
        if (
            entry is None
            or entry.touches_session
            or self._session.has_given_up
            or not entry.min_arguments <= len(request) <= entry.max_arguments
            or self._may_wait(entry, request)
        ):
            return None
        session = self._session
        rights = session.account.permissions
        if not session.authenticated or (rights is not None and rights.denial(entry, request, session.store.name) is not None):
            return None
        return entry if session.reservation is None or session.reservation.admits(entry) else None

    def _may_wait(self, entry: Command, request: list[bytes]) -> bool:
        """Return True if a command's reply may be deferred, whichever node owns its keys."""
        if self._session.store.log is not None and (entry.runs_script or IS_BATCH in entry.traits):
            return True
        if self._switch_for(entry, request) is not None:
            return True
        if entry.is_async:
            # Only keys are routed. On a Raft store it waits for the read barrier itself, and its writes are commands of their own.
            return self._session.store.log is not None or not key_positions(entry, request)
        if entry.answers_later and not entry.built_in and "write" in entry.flags:
            return self._session.store.log is None  # a log refuses it
        return entry.answers_later or ((entry.may_be_slow or entry.sees_queues) and self._run_later(entry, request) is not None)

    def _must_wait(self, entry: Command, request: list[bytes]) -> bool:
        """Return True if a command must wait for a pause or a suspended script to end."""
        server = self._session.server
        if server.scheduler.suspended and "allow_busy" not in entry.flags:
            return True
        return bool(server.admission.pause_until_ms) and is_paused(self._session, entry, request)


def _unknown(request: list[bytes]) -> str:
    shown = ""
    for argument in _texts(request[1:]):
        if len(shown) >= _ECHOED_ARGUMENTS_BYTES:
            break
        shown += f"'{argument[: _ECHOED_ARGUMENTS_BYTES - len(shown)]}' "
    name = request[0][:_ECHOED_ARGUMENTS_BYTES].decode("utf-8", "surrogateescape")
    return f"ERR unknown command '{name}', with args beginning with: {shown}"


def _texts(arguments: Iterable[bytes]) -> Iterable[str]:
    return (argument[:_ECHOED_ARGUMENTS_BYTES].decode("utf-8", "surrogateescape") for argument in arguments)
