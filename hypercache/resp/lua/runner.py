"""Scripts that run at this node, and what they may do.

A script's commands act directly on the store, one after the other, with nothing of others in between.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.limits import BUSY_SECONDS, LIBRARY_LOAD_SECONDS, MIB, SCRIPT_MEMORY_BYTES
from hypercache.resp.commands.cluster.shard_queries import share_request
from hypercache.resp.contracts import StoreLike
from hypercache.resp.execution.call import OUT_OF_MEMORY, call
from hypercache.resp.execution.internal_request import needs_declared_keys
from hypercache.resp.execution.pause import HEARD_ELSEWHERE
from hypercache.resp.lua.cache import Functions, Script, Scripts
from hypercache.resp.lua.optimistic_run import Attempts, Draft, Turns
from hypercache.resp.lua.shebang import ScriptFlag
from hypercache.resp.parser import RequestParser
from hypercache.resp.placement import key_places
from hypercache.resp.replies import Pieces, error
from hypercache.resp.session import Session
from hypercache.resp.table import Command, Shares
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from hypercache.resp.context import ServerContext
    from hypercache.scripting.runtime import Runtime

Answer = int | bytes | bool | None | tuple[bytes, bytes]
"""What `hypercache.scripting.runtime.Host.invoke` returns."""

_NOT_ALLOWED: Final = "This Redis command is not allowed from script"
_NO_TEXTS: Final = b"Lua redis lib command arguments must be strings or integers"
_NO_ARGUMENTS: Final = b"Please specify at least one argument for this redis lib call"
_OTHER_STORE: Final = b"SELECT is not allowed from script where keys have a slot, or the store a level"
_BUSY: Final = "BUSY Redis is busy running a script. You can only call {} KILL or SHUTDOWN NOSAVE."
_KILLED: Final = b"ERR Script killed by user with SCRIPT KILL..."
_STOPPED: Final = b"ERR this node stops; the script was ended, and none of its writes are kept"
_TOO_LONG: Final = b"the reply is too long for the memory that the script has left"
_SLOW_LOAD: Final = b"ERR FUNCTION LOAD timeout"
_DOLLAR, _COLON, _MINUS = b"$:-"
_LONG_BYTES: Final = 1 * MIB
_WHOLE_MAX: Final = 10**17
"""From here on a number has more digits than Redis writes of one."""


class Run(msgspec.Struct, eq=False):
    """A script that runs."""

    script: Script
    caller: Session  # the session that called it: its user's rights are those of the script
    request: list[bytes]  # the command that called it
    since: float  # when it began, by the clock
    store: StoreLike
    owned: Sequence[int] | None  # 1 for each slot whose keys it may use; None for all
    keys: frozenset[bytes]  # those that were checked before it began
    slot: int  # that of its keys; -1 while it has none
    # Whether the keys that it is given are fetched for it, or its reply waits for copies of them: then it has no others.
    waits: bool
    reads_only: bool
    is_full: bool  # whether there was no room in the store when it began
    draft: Draft | None = None  # what its commands run on instead of the store; None for nothing
    wrote: bool = False
    read: bool = False
    fault: bytes | None = None  # the line of the error with which it must end; None while it may go on


class Scripting:
    """Runs scripts, and is what they can ask for (`hypercache.scripting.runtime.Host`)."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self._session: Session | None = None
        self._run: Run | None = None
        # When the library that is being loaded must be ended.
        self._loading_until = 0.0
        self.scripts = Scripts(self._world)
        self.functions = Functions(self._world, self._begin_loading)
        self.turns = Turns()  # whose script is about to change which keys, on stores that a log changes
        self.busy_after = BUSY_SECONDS  # how long one runs until others are told that the node is busy, in seconds; 0 for ever
        self.runs_all = False  # whether scripts may run commands that are none for them (DEBUG SET-DISABLE-DENY-SCRIPTS)
        self.warn: Callable[[str], None] = lambda _: None  # logs a warning of the node's own
        self._warned = False
        self.seconds: Callable[[], float] = lambda: 0.0
        self.write_log: Callable[[int, str], None] = lambda *_: None  # logs what scripts say, 0 for debug to 3 for a warning

    def _world(self) -> Runtime:
        # Whoever runs no scripts need not load Lua.
        from hypercache.scripting.runtime import Runtime

        server = self._server
        world = Runtime(self, version=server.redis_version, seed=server.rng.getrandbits(48), memory=SCRIPT_MEMORY_BYTES)
        if world.slow_reason and not self._warned:
            self._warned = True
            self.warn(f"scripts run many times slower than they could: {world.slow_reason}")
        if world.stage is not None and server.core is not None:
            from hypercache.resp.execution.engine_factory import engine_for

            world.stage.serve(engine_for(self._own_session(), server.table, RequestParser()))
            server.core.play((*self.scripts.finders, self._find_function))
        return world

    def _own_session(self) -> Session:
        """Return that of the scripts' commands."""
        if self._session is None:
            self._session = Session(0, self._server.keyspace, self._server, 0)
            self._session.trust()
            self._session.scripted, self._session.address = True, "lua"
        return self._session

    def _find_function(self, name: bytes) -> Script | None:
        libraries = self._server.libraries
        try:
            return None if libraries is None else self.functions.get(name, libraries.all())
        except CommandError:
            # Whoever calls it hears why.
            return None

    def _begin_loading(self) -> None:
        self._loading_until = self.seconds() + LIBRARY_LOAD_SECONDS

    # Running

    def run(self, session: Session, script: Script, request: list[bytes], *, reads_only: bool) -> bytes | None:
        """Run a script. If it takes long, the loop goes on meanwhile.

        ``request`` is ``name script numkeys key … argument …`` with a checked number. Returns None if the reply comes by
        `Session.later`. Raises CommandError if the script may not run.
        """
        if session.store.log is not None and session.draft is None:

            def draft(done: Callable[[bytes], None]) -> None:
                def work(own: Session) -> bytes:
                    observed = self._server.observed
                    began = observed.timer()
                    reply = self.run(own, script, request, reads_only=reads_only)
                    took = observed.timer() - began
                    if took >= observed.slow_ns:
                        observed.note_slow(session, request, took // 1000)
                    return reply or b""

                self.attempt(session, {}, request[3 : 3 + int(request[2])], work, done)

            session.later = draft
            return None
        run = self._begun(session, script, request, reads_only=reads_only)
        return self._server.aside.run(session, lambda: self._perform(session, run))

    def attempt(
        self,
        session: Session,
        watched: Mapping[bytes, bytes],
        keys: Iterable[bytes],
        work: Callable[[Session], bytes],
        done: Callable[[bytes], None],
    ) -> None:
        """Run work that calls scripts on a store of level raft, and commit its writes (`Attempts`)."""
        Attempts(session, watched, work, done).start(keys)

    @property
    def running(self) -> Run | None:
        """The script that runs; None for none."""
        core = self._server.core
        stage = None if self._run is not None or core is None else core.stage
        if stage is not None:
            begun = stage.begun()
            if begun is not None:
                script, session, request, reads_only, wrote = begun
                self._run = self._run_of(session, script, request, self._owned(session), reads_only=reads_only, is_full=False)
                self._run.wrote = wrote
                stage.follow(self._run)
        return self._run

    def ended(self) -> bool:
        """Take note that a script has ended that the compiled core ran; say whether its reply is waited for by now."""
        self._run = None
        self._own_session().resp = 2
        return self._server.aside.away

    def _perform(self, session: Session, run: Run) -> bytes:
        own = self._own_session()
        before = own.store
        own.store, own.resp, own.last_ms = session.store, 2, session.last_ms
        script, request = run.script, run.request
        self._run = run
        try:
            answer = script.world.run(script.body, session.resp, int(request[2]), request[3:], named=script.named)
        finally:
            self._run = None
            own.store, own.resp = before, 2
            if run.read and session.tracking is not None:
                session.tracking.reads(session.store, request[3 : 3 + int(request[2])])
        reply: bytes = answer[0] if type(answer) is tuple else answer
        return reply

    def _begun(self, session: Session, script: Script, request: list[bytes], *, reads_only: bool) -> Run:
        flags, store, keyspace = script.flags, session.store, session.keyspace
        owned = self._owned(session)
        is_full = bool(store.maxmemory or keyspace.maxmemory) and not keyspace.make_room(store)
        if not flags & ScriptFlag.PLAIN:
            if flags & ScriptFlag.NO_CLUSTER and owned is not None:
                raise CommandError("ERR Can not run script on cluster, 'no-cluster' flag is set.")
            if reads_only and not flags & ScriptFlag.NO_WRITES:
                raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
            if is_full and not flags & (ScriptFlag.ALLOW_OOM | ScriptFlag.NO_WRITES):
                raise CommandError("OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'")
        reads_only = reads_only or bool(flags & ScriptFlag.NO_WRITES)
        is_full = is_full and not flags & ScriptFlag.ALLOW_OOM
        return self._run_of(session, script, request, owned, reads_only=reads_only, is_full=is_full)

    def _owned(self, session: Session) -> Sequence[int] | None:
        router = self._server.router
        return None if router is None or session.draft is not None else router.owned(session.store)

    def _run_of(
        self,
        session: Session,
        script: Script,
        request: list[bytes],
        owned: Sequence[int] | None,
        *,
        reads_only: bool,
        is_full: bool,
    ) -> Run:
        store, keys = session.store, frozenset(request[3 : 3 + int(request[2])])
        return Run(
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

    # What others hear of it

    @property
    def is_busy(self) -> bool:
        """Whether a script runs for so long that others are told of it."""
        run = self.running
        return run is not None and 0 < self.busy_after <= self.seconds() - run.since

    @property
    def busy_line(self) -> str:
        """The error line that they get."""
        return _BUSY.format("SCRIPT" if self.running is None or self.running.script.named else "FUNCTION")

    def kill(self, *, named: bool) -> None:
        """End the running script, or the function if not ``named``. Raises CommandError if none runs or it has written."""
        run = self.running
        if run is None:
            raise CommandError("NOTBUSY No scripts in execution right now.")
        if run.wrote:
            raise CommandError(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the "
                "script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command."
            )
        if run.script.named is not named:
            raise CommandError(self.busy_line)
        run.fault = _KILLED

    def stop(self) -> bool:
        """End the running script if that leaves nothing half done; return whether it will end.

        That is so if it runs on a draft, or if it has not written and is not part of a transaction.
        """
        run, entry = self.running, self._server.aside.entry
        if run is None:
            return False
        if run.draft is not None:
            run.fault = run.draft.fault = _STOPPED
        elif not run.wrote and entry is not None and entry.runs_script:
            run.fault = _STOPPED
        return run.fault is not None

    # What scripts ask for

    def invoke(self, *arguments: Any) -> Answer:
        """Run a command for the script that runs."""
        run, session, server = self.running, self._session, self._server
        if run is None or session is None:
            return b"redis.call/pcall can only be called inside a script invocation", b"refused"
        try:
            request = [each if type(each) is bytes else _text(each) for each in arguments]
        except TypeError:
            return _NO_TEXTS, b"refused"
        if not request:
            return _NO_ARGUMENTS, b"refused"
        entry = server.table.resolve(request)
        refusal = self._refusal(run, entry, request)
        if refusal or entry is None:
            line = refusal.removeprefix("-")
            server.count_error_in_script(None, f"-{line if line.partition(' ')[0].isupper() else f'ERR {line}'}".encode())
            if entry is not None:
                entry.rejections += 1
            return refusal.encode(), b"refused"
        entry.calls += 1
        if server.observed.monitors:
            server.observed.show(session, request)
        if run.draft is not None:
            if entry.name == "select":
                return _OTHER_STORE, b"refused"
            reply = run.draft.call(session, entry, request)
        elif entry.everywhere and run.owned is not None:
            reply = _of_own_slots(session, entry, request)
        else:
            reply = call(session, entry, request)
            if entry.touches_session and not self._may_use(run, session):
                return _OTHER_STORE, b"refused"
        entry.durations.record(server.observed.took_ns)
        if reply is None:
            session.later = None
            return _NOT_ALLOWED.encode(), b"refused"
        if len(reply) > _LONG_BYTES and not run.script.world.has_room(len(reply)):
            return _TOO_LONG, b"refused"
        kind = reply[0]
        if kind == _COLON:
            return int(reply[1:-2])
        if kind == _DOLLAR:
            return False if reply == b"$-1\r\n" else reply[reply.index(b"\n") + 1 : -2]
        if kind == _MINUS:
            server.count_error_in_script(entry, reply)
        return reply, b"reply"

    def _may_use(self, run: Run, session: Session) -> bool:
        """Say whether a script may go on with its store; where not, it is back in the one before."""
        if session.store is not run.store:
            if run.owned is not None or not all(map(_is_plain, (run.store, session.store))):
                session.store = run.store
                return False
            run.store = session.store
        return True

    def _refusal(self, run: Run, entry: Command | None, request: list[bytes]) -> str:
        """Return why a command may not run, empty where it may."""
        if entry is None:
            return "Unknown Redis command called from script"
        if not entry.accepts(len(request)):
            return "Wrong number of args calling Redis command from script"
        if "noscript" in entry.flags and not self.runs_all:
            return _NOT_ALLOWED
        rights = run.caller.account.rights
        denial = None if rights is None else rights.denial(entry, request)
        if denial is not None:
            self._server.users.denials.add(run.caller, denial.reason, denial.name, context="lua")
            return denial.line_in_script()
        # Others answer at once what they do where nothing comes.
        if entry.blocks is not None and entry.blocks.shared and entry.blocks.seconds(request) is not None:
            return f"{entry.name} command is not allowed with BLOCK option from scripts"
        writes = "write" in entry.flags
        if run.reads_only and (writes or entry.name in HEARD_ELSEWHERE):
            return "Write commands are not allowed from read-only scripts."
        if run.is_full and entry.denies_oom and not run.wrote:
            return "-" + OUT_OF_MEMORY
        run.wrote = run.wrote or writes
        run.read = run.read or "readonly" in entry.flags
        return "" if run.owned is None and not run.waits else self._misplaced(run, run.owned, entry, request)

    def _misplaced(self, run: Run, owned: Sequence[int] | None, entry: Command, request: list[bytes]) -> str:
        """Return why a command's keys are out of a script's reach, empty where they are not."""
        for at in key_places(entry, request):
            if request[at] in run.keys:
                continue
            if run.waits:
                return "Script attempted to access a key that it was not given, which it may not on this store"
            if owned is None:
                continue
            slot = slot_of(request[at])
            if not owned[slot]:
                return "Script attempted to access a non local key in a cluster node"
            if run.script.flags & (ScriptFlag.PLAIN | ScriptFlag.ALLOW_CROSS_SLOT_KEYS):
                continue
            if run.slot not in (-1, slot):
                return "Script attempted to access keys that do not hash to the same slot"
            run.slot = slot
        return ""

    def allows(self, *arguments: Any) -> Any:
        """Say whether the client may run a command."""
        try:
            request = [each if type(each) is bytes else _text(each) for each in arguments]
        except TypeError:
            return None, _NO_TEXTS
        if not request:
            return None, _NO_ARGUMENTS
        entry = self._server.table.resolve(request)
        if entry is None:
            return None, b"Invalid command passed to redis.acl_check_cmd()"
        rights = None if self.running is None else self.running.caller.account.rights
        return rights is None or rights.denial(entry, request) is None

    def interrupt(self) -> bytes | None:
        """Return the error with which what runs must end; None while it may go on."""
        run = self.running
        if run is not None:
            self._server.aside.look()
            return run.fault
        return _SLOW_LOAD if self.seconds() > self._loading_until else None

    def setresp(self, protocol: int) -> None:
        """Have commands answer in another version of the protocol."""
        assert self.running is not None, "a script has asked for it"
        self._own_session().resp = protocol

    def log(self, level: int, text: bytes) -> None:
        """Log a line."""
        self.write_log(level, text.decode("utf-8", "replace"))

    def name(self) -> bytes:
        """Return the name of the script that runs."""
        return b"" if self.running is None else self.running.script.name


def _is_plain(store: StoreLike) -> bool:
    return store.log is None and not needs_declared_keys(store)


def _of_own_slots(session: Session, entry: Command, request: list[bytes]) -> bytes | None:
    """Answer a command on all keys of a store of those that this node has."""
    router = session.server.router
    if entry.shares is None or router is None:
        return error("ERR other nodes have keys of this store, too: it cannot be emptied from script")
    found: bytes | Pieces | Shares
    try:
        found = entry.shares(session, request)
    except CommandError as refusal:
        return error(refusal.line)
    while isinstance(found, Shares):
        request = share_request(found.entry, b"%d" % router.division(session.store), *found.arguments)
        share = call(session, found.entry, request) or b""
        found = share if share.startswith(b"-") else found.join([share])
    return found if isinstance(found, bytes) else b"".join(found)


def _text(value: Any) -> bytes:
    """Return a number as Redis writes it for a command. Raises TypeError where it is none."""
    if type(value) is int and abs(value) < _WHOLE_MAX:
        return b"%d" % value
    if type(value) is int or type(value) is float:
        return b"%.17g" % value
    raise TypeError
