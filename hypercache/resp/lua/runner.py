"""Runs scripts on this node and checks the commands that they call.

A script's commands act directly on the store, and no other command runs between them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.core._compiled import format_double
from hypercache.errors import CommandError
from hypercache.limits import BUSY_SECONDS, MIB
from hypercache.listeners import Listeners
from hypercache.resp.acl._audit import is_audited, outcome_of
from hypercache.resp.commands.cluster.shard_queries import share_request
from hypercache.resp.contracts import StoreLike
from hypercache.resp.execution.call import OUT_OF_MEMORY, call
from hypercache.resp.execution.dependencies import depend_on_stores
from hypercache.resp.execution.engine_factory import engine_for
from hypercache.resp.execution.internal_request import needs_declared_keys
from hypercache.resp.execution.read_only import writes_selected_store
from hypercache.resp.lua._dry_run import MAY_CHANGE
from hypercache.resp.lua._limits import LIBRARY_LOAD_SECONDS, SCRIPT_MEMORY_BYTES
from hypercache.resp.lua.cache import FunctionCache, Script, ScriptCache
from hypercache.resp.lua.environment import ScriptEnvironment
from hypercache.resp.lua.optimistic_run import Draft, KeyLocks, OptimisticRun
from hypercache.resp.lua.shebang import ScriptFlag
from hypercache.resp.metadata.traits import COUNTS_AS_WRITE, SELECTS_STORE
from hypercache.resp.parser import RequestParser
from hypercache.resp.placement import key_positions, pattern_slot, spread_error
from hypercache.resp.replies import Pieces, error
from hypercache.resp.session import Session
from hypercache.resp.table import Command, Shares
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from hypercache.resp.context import ServerContext
    from hypercache.resp.lua._dry_run import DryRun
    from hypercache.scripting.runtime import Runtime

Answer = int | bytes | bool | None | tuple[bytes, bytes]
"""The result type of `hypercache.scripting.runtime.Host.invoke`."""


_NOT_ALLOWED: Final = "This Redis command is not allowed from script"
_BAD_ARGUMENT_TYPE: Final = b"Lua redis lib command arguments must be strings or integers"
_NO_ARGUMENTS: Final = b"Please specify at least one argument for this redis lib call"
_OTHER_STORE: Final = b"SELECT is not allowed from script in a cluster or on this store"
_BUSY: Final = "BUSY Redis is busy running a script. You can only call {} KILL or SHUTDOWN NOSAVE."
_KILLED: Final = b"ERR Script killed by user with SCRIPT KILL..."
_STOPPED: Final = b"ERR this node is stopping; the script was aborted and its writes were discarded"
_ABORTED: Final = b"ERR Script aborted by HYPERCACHE.SCRIPT ABORT; its writes so far are kept"
_NO_MEMORY: Final = b"ERR the script takes too much memory (memory.limit)"
_DISCARDED: Final = b"ERR Script aborted by HYPERCACHE.SCRIPT ABORT; its writes were discarded"
_STALE: Final = b"ERR the script's keys have changed; it runs again"
_TOO_LONG: Final = b"the reply is too long for the memory that the script has left"
_SLOW_LOAD: Final = b"ERR FUNCTION LOAD timeout"
_DOLLAR, _COLON, _MINUS = b"$:-"
_LONG_BYTES: Final = 1 * MIB


class ScriptRun(msgspec.Struct, eq=False):
    """State of the running script."""

    script: Script
    caller: Session  # the calling session, whose permissions apply
    request: list[bytes]  # the calling command
    since: float  # start time in seconds
    store: StoreLike
    owned: Sequence[int] | None  # mask of the slots that it may access; None for all
    keys: frozenset[bytes]  # the declared keys, checked before the start
    slot: int  # the slot of its keys; -1 until it has one
    # Whether it may use only its declared keys, because they are fetched in advance or the reply waits for their replication.
    waits: bool
    reads_only: bool
    is_full: bool  # whether the store was out of memory at the start
    draft: Draft | None = None  # the overlay that receives its writes on a Raft store
    wrote: bool = False
    # For a client with CLIENT TRACKING, the keys that the script has read, by store.
    reads: dict[StoreLike, set[bytes]] = msgspec.field(default_factory=dict)
    abort_error: bytes | None = None  # error text that aborts the script, once set
    write_refusal: str = ""  # the error that its first write got. It is also the reply, even if the script catches it
    other_stores: tuple[StoreLike, ...] = ()  # those that it has used besides the caller's

    def depend_on(self, store: StoreLike) -> None:
        """Let the reply and later messages wait for a store. The caller's may have no replicas, and then adds no dependency."""
        depend_on_stores(self.caller, store, writes=not self.reads_only)
        if store is not self.caller.store and store not in self.other_stores:
            self.other_stores += (store,)


class Scripting:
    """Runs scripts and implements their host interface (`hypercache.scripting.runtime.Host`)."""

    def __init__(self, server: ServerContext, environment: ScriptEnvironment | None = None) -> None:
        self._server = server
        self._cluster = server.cluster
        self._session: Session | None = None
        self._run: ScriptRun | None = None
        self._has_selected = False  # whether a script has selected another store since the last `ended`
        # Deadline of the library that is being loaded.
        self._loading_until = 0.0
        self.scripts = ScriptCache(self._new_runtime)
        self.functions = FunctionCache(self._new_runtime, self._begin_loading)
        self.key_locks = KeyLocks()  # key locks for scripts on Raft stores
        self.dry_run: DryRun | None = None  # runs the commands of the current script, if that must change nothing
        self.busy_after = BUSY_SECONDS  # seconds until other clients get BUSY errors; 0 for never
        self.allows_noscript = False  # allow ``noscript`` commands (DEBUG SET-DISABLE-DENY-SCRIPTS)
        self._warned = False
        self.on_loaded: Listeners[[str]] = Listeners()  # gets the `slow_reason` of each new Lua state
        self.environment = environment or ScriptEnvironment()
        self.seconds = self.environment.seconds  # cached, because each script calls it

    def _new_runtime(self) -> Runtime:
        # Imported lazily, so that a node without scripts does not load Lua.
        from hypercache.scripting.runtime import Runtime

        server = self._server
        seed, room = server.rng.getrandbits(48), server.admission.memory.script_room
        runtime = Runtime(self, version=server.redis_version, seed=seed, memory=SCRIPT_MEMORY_BYTES, room=room)
        self.on_loaded(runtime.slow_reason)
        if runtime.slow_reason and not self._warned:
            self._warned = True
            self.environment.warn(f"scripts run many times slower than they could: {runtime.slow_reason}")
        if runtime.core_runtime is not None and server.core is not None:
            runtime.core_runtime.serve(engine_for(self._script_session(), server.table, RequestParser()))
            server.core.play((*self.scripts.finders, self._find_function))
        return runtime

    def _script_session(self) -> Session:
        """Return the internal session in which scripts' commands run."""
        if self._session is None:
            self._session = Session(0, self._server.keyspace, self._server, 0)
            self._session.trust()
            self._session.scripted, self._session.address = True, "lua"
        return self._session

    def _find_function(self, name: bytes) -> Script | None:
        libraries = self._cluster.libraries
        try:
            return None if libraries is None else self.functions.get(name, libraries.all())
        except CommandError:
            # The Python path reports the error.
            return None

    def _begin_loading(self) -> None:
        self._loading_until = self.seconds() + LIBRARY_LOAD_SECONDS

    # Execution

    def run(self, session: Session, script: Script, request: list[bytes], *, reads_only: bool) -> bytes | None:
        """Run a script. A long script yields to the event loop.

        ``request`` is ``name script numkeys key … argument …`` with a validated ``numkeys``. Returns None if the reply is deferred
        through `Session.later`. Raises CommandError if the script may not run.
        """
        if session.store.log is not None and session.draft is None and self.dry_run is None:

            def draft(done: Callable[[bytes], None]) -> None:
                def work(own: Session) -> bytes:
                    observed = self._server.monitor
                    began = observed.timer()
                    reply = self.run(own, script, request, reads_only=reads_only)
                    took = observed.timer() - began
                    if took >= observed.slow_ns:
                        observed.note_slow(session, request, took // 1000)
                    return reply or b""

                self.attempt(session, {}, request[3 : 3 + int(request[2])], work, done)

            session.later = draft
            return None
        run = self._start_run(session, script, request, reads_only=reads_only)
        return self._server.scheduler.run(session, lambda: self._perform(session, run))

    def attempt(
        self,
        session: Session,
        watched: Mapping[bytes, bytes],
        keys: Iterable[bytes],
        work: Callable[[Session], bytes],
        done: Callable[[bytes], None],
    ) -> None:
        """Run work that calls scripts on a store of level raft, and commit its writes (`OptimisticRun`)."""
        OptimisticRun(session, watched, work, done).start(keys)

    @property
    def running(self) -> ScriptRun | None:
        """The running script, or None."""
        core = self._server.core
        core_runtime = None if self._run is not None or core is None else core.runtime
        if core_runtime is not None:
            begun = core_runtime.begun()
            if begun is not None:
                script, session, request, reads_only, wrote = begun
                self._run = self._new_run(session, script, request, self._owned(session), reads_only=reads_only, is_full=False)
                self._run.wrote = wrote
                core_runtime.follow(self._run)
        return self._run

    @property
    def caller(self) -> Session | None:
        """The session of the running script, if Python knows of it. Unlike `running`, it may be read during a change."""
        return None if self._run is None else self._run.caller

    def ended(self) -> bool:
        """Handle the end of a script that the compiled core ran. Return True if it was suspended, so its reply is deferred."""
        self._end_run()
        self._script_session().resp = 2
        if self._has_selected and (copies := self._server.cluster.copies) is not None:
            # The position in the script's reply must cover its writes to the other store.
            copies.written.position()
        self._has_selected = False
        return self._server.scheduler.suspended

    def _end_run(self) -> None:
        run, self._run = self._run, None
        if run is not None:
            for store in run.other_stores:
                run.depend_on(store)

    def _perform(self, session: Session, run: ScriptRun) -> bytes:
        internal = self._script_session()
        before = internal.store
        internal.store, internal.resp, internal.last_ms = session.store, 2, session.last_ms
        internal.no_touch = session.no_touch
        script, request = run.script, run.request
        self._run = run
        try:
            result = script.runtime.run(script.body, session.resp, int(request[2]), request[3:], named=script.named)
        finally:
            self._end_run()
            internal.store, internal.resp, internal.no_touch = before, 2, False
            if session.tracking is not None:
                for store, keys in run.reads.items():
                    session.tracking.reads(store, keys)
        reply: bytes = result[0] if type(result) is tuple else result
        return error(run.write_refusal) if run.write_refusal else reply

    def _start_run(self, session: Session, script: Script, request: list[bytes], *, reads_only: bool) -> ScriptRun:
        flags, store, keyspace = script.flags, session.store, session.keyspace
        owned = self._owned(session)
        is_full = not keyspace.make_room(store)
        if not flags & ScriptFlag.PLAIN:
            if flags & ScriptFlag.NO_CLUSTER and owned is not None:
                raise CommandError("ERR Can not run script on cluster, 'no-cluster' flag is set.")
            if reads_only and not flags & ScriptFlag.NO_WRITES:
                raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
            if is_full and not (flags & (ScriptFlag.ALLOW_OOM | ScriptFlag.NO_WRITES) or store.write_refusal):
                raise CommandError("OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'")
        reads_only = reads_only or bool(flags & ScriptFlag.NO_WRITES)
        is_full = is_full and not flags & ScriptFlag.ALLOW_OOM
        return self._new_run(session, script, request, owned, reads_only=reads_only, is_full=is_full)

    def _owned(self, session: Session) -> Sequence[int] | None:
        router = self._server.router
        if router is None or session.draft is not None or (self.dry_run is not None and session.store.log is not None):
            return None
        return router.owned(session.store)

    def _new_run(
        self,
        session: Session,
        script: Script,
        request: list[bytes],
        owned: Sequence[int] | None,
        *,
        reads_only: bool,
        is_full: bool,
    ) -> ScriptRun:
        store, keys = session.store, frozenset(request[3 : 3 + int(request[2])])
        return ScriptRun(
            script,
            session,
            request,
            self.seconds(),
            store,
            owned,
            keys,
            slot_of(request[3]) if keys else -1,
            needs_declared_keys(store),
            reads_only,
            is_full,
            session.draft,
        )

    # BUSY and KILL

    @property
    def is_busy(self) -> bool:
        """Whether the running script has exceeded the busy threshold."""
        run = self.running
        return run is not None and 0 < self.busy_after <= self.seconds() - run.since

    @property
    def overdue(self) -> ScriptRun | None:
        """The running script if it has exceeded the busy threshold. If clients never get BUSY, the default threshold counts."""
        run = self.running
        return run if run is not None and self.seconds() - run.since >= (self.busy_after or BUSY_SECONDS) else None

    @property
    def busy_error(self) -> str:
        """The BUSY error text."""
        return _BUSY.format("SCRIPT" if self.running is None or self.running.script.named else "FUNCTION")

    def kill(self, *, named: bool) -> None:
        """Kill the running script, or function if not ``named``. Raises CommandError if none runs or it has written."""
        run = self.running
        if run is None:
            raise CommandError("NOTBUSY No scripts in execution right now.")
        if run.wrote:
            raise CommandError(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the "
                "script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command."
            )
        if run.script.named is not named:
            raise CommandError(self.busy_error)
        run.abort_error = _KILLED

    def abort(self) -> None:
        """End the `overdue` script as an error in it would, even if it has written. Raises CommandError if there is none."""
        run = self.overdue
        if run is None:
            raise CommandError("NOTBUSY No script has exceeded busy-reply-threshold.")
        if run.draft is None:
            run.abort_error = _ABORTED
        else:
            run.abort_error = run.draft.abort_error = _DISCARDED

    def end_for_memory(self) -> None:
        """End the suspended script as its own memory limit would. Its writes stay, except in a raft store."""
        run = self.running
        if run is not None and run.abort_error is None:
            run.abort_error = _NO_MEMORY
            if run.draft is not None:
                run.draft.abort_error = _NO_MEMORY

    def collect(self) -> None:
        """Free the garbage of scripts and functions, unless one is running."""
        if self.running is None and not self._server.scheduler.suspended:
            self.scripts.collect()
            self.functions.collect()

    def stop(self) -> bool:
        """Abort the running script if that leaves no partial writes. Return True if it will end.

        That is the case if it runs on a draft, or if it has not written and is not part of a transaction.
        """
        run, entry = self.running, self._server.scheduler.entry
        if run is None:
            return False
        if run.draft is not None:
            run.abort_error = run.draft.abort_error = _STOPPED
        elif not run.wrote and entry is not None and entry.runs_script:
            run.abort_error = _STOPPED
        return run.abort_error is not None

    # Host interface

    def invoke(self, *arguments: Any) -> Answer:
        """Run a command for the running script (``redis.call``)."""
        run, session, server = self.running, self._session, self._server
        if run is None or session is None:
            return b"redis.call/pcall can only be called inside a script invocation", b"refused"
        try:
            request = [each if type(each) is bytes else _format_number(each) for each in arguments]
        except TypeError:
            return _BAD_ARGUMENT_TYPE, b"refused"
        if not request:
            return _NO_ARGUMENTS, b"refused"
        entry = server.table.resolve(request)
        refusal = self._check_command(run, entry, request)
        if refusal or entry is None:
            server.stats.count_error_in_script(None, _refusal_reply(refusal))
            if entry is not None:
                entry.rejections += 1
            return refusal.encode(), b"refused"
        entry.calls += 1
        if server.monitor.monitors:
            server.monitor.show(session, request)
        if run.draft is not None:
            if SELECTS_STORE in entry.traits:
                return _OTHER_STORE, b"refused"
            reply = run.draft.call(session, entry, request)
            if run.draft.is_stale:
                run.abort_error = run.abort_error or _STALE
        elif entry.everywhere and run.owned is not None and not entry.is_async:
            reply = _run_on_own_slots(session, entry, request)
        else:
            reply = call(session, entry, request) if self.dry_run is None else self.dry_run.call(session, entry, request)
            if entry.touches_session and not self._may_use(run, session):
                return _OTHER_STORE, b"refused"
        entry.durations.record(server.monitor.took_ns)
        if server.users.audit.on_event:
            self._audit(run, entry, request, _refusal_reply(_NOT_ALLOWED) if reply is None else reply)
        if reply is None:
            session.later = None
            return _NOT_ALLOWED.encode(), b"refused"
        if len(reply) > _LONG_BYTES and not run.script.runtime.has_room(len(reply)):
            return _TOO_LONG, b"refused"
        kind = reply[0]
        if kind == _COLON:
            return int(reply[1:-2])
        if kind == _DOLLAR:
            return False if reply == b"$-1\r\n" else reply[reply.index(b"\n") + 1 : -2]
        if kind == _MINUS:
            server.stats.count_error_in_script(entry, reply)
        return reply, b"reply"

    def _may_use(self, run: ScriptRun, session: Session) -> bool:
        """Return True if the script may use the store that it selected. Otherwise switch back to the previous one."""
        if session.store is not run.store:
            if run.owned is not None or self._owned(session) is not None or not all(map(_is_plain, (run.store, session.store))):
                session.store = run.store
                return False
            if not (run.reads_only or session.keyspace.numbers_of(run.store.name)):
                # A script that starts in a database was noticed then.
                self._server.admission.write_watch.notice_store(session.store.name, f"a script of client {run.caller.address}")
            run.depend_on(run.store)
            run.depend_on(session.store)
            run.store, self._has_selected = session.store, True
        return True

    def _check_command(self, run: ScriptRun, entry: Command | None, request: list[bytes]) -> str:
        """Return the error text if the script may not run a command, otherwise ""."""
        if entry is None:
            return "Unknown Redis command called from script"
        if not entry.accepts(len(request)):
            return "Wrong number of args calling Redis command from script"
        if "noscript" in entry.flags and not self.allows_noscript:
            return _NOT_ALLOWED
        rights = run.caller.account.permissions
        denial = None if rights is None else rights.denial(entry, request, run.store.name)
        if denial is not None:
            self._server.users.denials.add(run.caller, denial.reason, denial.name, context="lua")
            return denial.script_error()
        refusal = self._check_permitted(run, entry, request)
        if refusal:
            self._audit(run, entry, request, _refusal_reply(refusal))
        return refusal

    def _audit(self, run: ScriptRun, entry: Command, request: list[bytes], reply: bytes) -> None:
        """Report a script's command if it is administrative. One that ends a dry run is reported when it really runs."""
        audit = self._server.users.audit
        if audit.on_event and is_audited(entry) and reply != MAY_CHANGE:
            audit.report(run.caller, audit.command_event(entry, request, run.store.name, "lua"), None, **outcome_of(reply))

    def _check_permitted(self, run: ScriptRun, entry: Command, request: list[bytes]) -> str:
        """Like `_check_command`, for a command that the script's user may run."""
        writes = "write" in entry.flags
        if run.reads_only and (writes or COUNTS_AS_WRITE in entry.traits):
            return "Write commands are not allowed from read-only scripts."
        if run.store.write_refusal and writes_selected_store(entry):
            self._server.admission.read_only.note_refusal(run.caller)
            return "-" + run.store.write_refusal
        if run.is_full and entry.denies_oom and not run.wrote:
            return "-" + OUT_OF_MEMORY
        if writes and not run.wrote and self._refuses_writes(run):
            return "-" + run.write_refusal
        run.wrote = run.wrote or writes
        if run.caller.tracking is not None and "readonly" in entry.flags:
            run.reads.setdefault(run.store, set()).update(request[i] for i in key_positions(entry, request))
        return "" if run.owned is None and not run.waits else self._check_keys(run, run.owned, entry, request)

    def _refuses_writes(self, run: ScriptRun) -> bool:
        """Decide on a script's first write. A script that has written is never stopped halfway."""
        admission = self._server.admission
        if not run.write_refusal and run.draft is None:
            run.write_refusal = admission.write_refusal
        return bool(run.write_refusal)

    def _check_keys(self, run: ScriptRun, owned: Sequence[int] | None, entry: Command, request: list[bytes]) -> str:
        """Return the error text if the script may not access a command's keys, otherwise ""."""
        # A Redis Cluster client knows that a node answers only for its own slots.
        if entry.everywhere and owned is not None and 0 in owned and not run.caller.clustered:
            slot = _matched_slot(entry, request)
            if slot < 0 or not owned[slot]:
                return spread_error(run.store, f"{entry.name.upper()} in a script")
        for i in key_positions(entry, request):
            if request[i] in run.keys:
                continue
            if run.waits:
                return "Script attempted to access an undeclared key, which is not allowed on this store"
            if owned is None:
                continue
            slot = slot_of(request[i])
            if not owned[slot]:
                hint = "" if run.caller.clustered else f": {spread_error(run.store, 'an undeclared key')}"
                return f"Script attempted to access a non local key in a cluster node{hint}"
            if run.script.flags & (ScriptFlag.PLAIN | ScriptFlag.ALLOW_CROSS_SLOT_KEYS):
                continue
            if run.slot not in (-1, slot):
                return "Script attempted to access keys that do not hash to the same slot"
            run.slot = slot
        return ""

    def allows(self, *arguments: Any) -> Any:
        """Check whether the client's user may run a command (``redis.acl_check_cmd``)."""
        try:
            request = [each if type(each) is bytes else _format_number(each) for each in arguments]
        except TypeError:
            return None, _BAD_ARGUMENT_TYPE
        if not request:
            return None, _NO_ARGUMENTS
        entry = self._server.table.resolve(request)
        if entry is None:
            return None, b"Invalid command passed to redis.acl_check_cmd()"
        if not entry.accepts(len(request)):
            return None, b"Wrong number of args for redis.acl_check_cmd()"
        run = self.running
        rights = None if run is None else run.caller.account.permissions
        return run is None or rights is None or rights.denial(entry, request, run.store.name) is None

    def interrupt(self) -> bytes | None:
        """Return the error that must abort the running code, or None."""
        run = self.running
        if run is not None:
            self._server.scheduler.maybe_yield()
            return _STALE if self.dry_run is not None and self.dry_run.may_change else run.abort_error
        return _SLOW_LOAD if self.seconds() > self._loading_until else None

    def setresp(self, protocol: int) -> None:
        """Set the protocol version for the replies of the script's commands."""
        assert self.running is not None, "only called by a running script"
        self._script_session().resp = protocol

    def log(self, level: int, text: bytes) -> None:
        """Log a line."""
        self.environment.write_log(level, text.decode("utf-8", "replace"))

    def name(self) -> bytes:
        """Return the name of the running script."""
        return b"" if self.running is None else self.running.script.name


def _refusal_reply(refusal: str) -> bytes:
    line = refusal.removeprefix("-")
    return f"-{line if line.partition(' ')[0].isupper() else f'ERR {line}'}".encode()


def _is_plain(store: StoreLike) -> bool:
    return store.log is None and not needs_declared_keys(store)


def _matched_slot(entry: Command, request: list[bytes]) -> int:
    """Return the only slot in which a whole-store command can find keys, because of its pattern; otherwise -1."""
    if entry.name == "keys":
        return pattern_slot(request[1])
    options = {name.upper(): value for name, value in zip(request[2::2], request[3::2], strict=False)}
    return pattern_slot(options[b"MATCH"]) if entry.name == "scan" and b"MATCH" in options else -1


def _run_on_own_slots(session: Session, entry: Command, request: list[bytes]) -> bytes | None:
    """Run a whole-store command on this node's slots only."""
    router = session.server.router
    if entry.shares is None or router is None:
        return error("ERR a script cannot flush a store that has keys on other nodes")
    found: bytes | Pieces | Shares
    try:
        found = entry.shares(session, request)
    except CommandError as refusal:
        return error(refusal.line)
    while isinstance(found, Shares):
        request = share_request(found.entry, b"%d" % router.assignment_fingerprint(session.store), *found.arguments)
        share = call(session, found.entry, request) or b""
        found = share if share.startswith(b"-") else found.join([share])
    return found if isinstance(found, bytes) else b"".join(found)


def _format_number(value: Any) -> bytes:
    """Format a number as a command argument, as Redis does. Raises TypeError for other types."""
    if type(value) is int or type(value) is float:
        return format_double(value)
    raise TypeError
