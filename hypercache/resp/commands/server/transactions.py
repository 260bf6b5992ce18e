"""Transaction commands: MULTI, EXEC, DISCARD, WATCH and UNWATCH.

Commands are queued on the node that the client is connected to. If the store is local to this node, EXEC runs them in order.
Otherwise the data commands are sent as one batch (`hypercache.resp.execution.batch`), and the rest run locally after its reply.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.levels import RAFT
from hypercache.limits import request_size
from hypercache.resp._limits import TRANSACTION_MAX_BYTES
from hypercache.resp.commands.server._gathering import with_late_replies
from hypercache.resp.execution._dry_runs import try_batch
from hypercache.resp.execution.atomicity import selected_by
from hypercache.resp.execution.batch import has_one_primary, is_batchable, is_primary_of, marks_request, run_batch
from hypercache.resp.execution.call import OUT_OF_MEMORY, perform
from hypercache.resp.execution.dependencies import depend_on_stores, depending
from hypercache.resp.execution.internal_request import finish_call, runs_locally, submit
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.lua._dry_run import MAY_CHANGE
from hypercache.resp.metadata.traits import FOLLOWS_WRITES, RUNS_IN_MULTI, RUNS_TRANSACTION, SELECTS_STORE, SKIP_SLOWLOG
from hypercache.resp.placement import spread_error
from hypercache.resp.replies import OK, QUEUED, array, error, null_array
from hypercache.resp.reply_limit import transaction_replies
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session

_GROUP: Final = "transactions"
_FLAGS: Final = "noscript loading stale fast allow_busy"
_COMMAND_BYTES: Final = 256  # the objects of a short queued command
_NOT_ALLOWED: Final = "ERR '{name}' cannot be part of a transaction on this store"


class Transaction(msgspec.Struct, eq=False):
    """The commands queued since MULTI."""

    queued: list[tuple[Command, list[bytes]]] = msgspec.field(default_factory=list)
    size: int = 0
    broken: bool = False  # a command was rejected, so EXEC aborts
    selected: str | None = None  # the store that the last queued SELECT chooses (`name_after_select`)
    largest: int = 0  # the size of the largest command, which only the limit of a request applies to

    def queue(self, entry: Command, request: list[bytes]) -> bytes:
        """Queue a command and return the reply."""
        if self.broken:
            return QUEUED
        size = request_size(request)
        self.size, self.largest = self.size + size, max(self.largest, size)
        if self.size - self.largest > TRANSACTION_MAX_BYTES:
            self.broken = True
            self.queued = []
            return error(f"ERR a transaction has at most {TRANSACTION_MAX_BYTES} bytes")
        self.queued.append((entry, request))
        return QUEUED

    @property
    def used_bytes(self) -> int:
        """The memory of the queued commands."""
        return self.size + _COMMAND_BYTES * len(self.queued) if self.queued else 0

    def has(self, flag: str) -> bool:
        """Return True if any queued command has the flag."""
        return any(flag in entry.flags for entry, _ in self.queued)


def selected_store(session: Session) -> str:
    """Return the name of the store in which a client's next command runs, taking queued SELECTs into account."""
    transaction = session.transaction
    return session.store.name if transaction is None or transaction.selected is None else transaction.selected


def name_after_select(session: Session, argument: bytes) -> str:
    """Return the name of the selected store after a SELECT that has not run yet.

    It is empty for a store that this node does not know. Another node may know it, so only ``alldbs`` allows further commands.
    """
    store = selected_by(session, argument)
    return "" if store is None else store.name


_command = partial(command, group=_GROUP)


@_command("multi", 1, _FLAGS, "Starts a transaction.", since="1.2.0", complexity="O(1)", traits={RUNS_IN_MULTI})
def multi(session: Session, args: list[bytes]) -> bytes:
    if session.transaction is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    session.transaction = Transaction()
    return OK


@_command(
    "discard",
    1,
    _FLAGS,
    "Discards a transaction.",
    since="2.0.0",
    direct="reload",
    complexity="O(N) for N queued commands and watched keys",
    traits={RUNS_IN_MULTI},
)
def discard(session: Session, args: list[bytes]) -> bytes:
    """Discard the transaction and unwatch all keys."""
    if session.transaction is None:
        raise CommandError("ERR DISCARD without MULTI")
    session.transaction = None
    session.watched = {}
    return OK


@_command(
    "unwatch",
    1,
    _FLAGS,
    "Forgets about watched keys of a transaction.",
    since="2.2.0",
    direct="quiet",
    complexity="O(N) for N watched keys",
)
def unwatch(session: Session, args: list[bytes]) -> bytes:
    session.watched = {}
    return OK


@_command(
    "watch",
    -2,
    _FLAGS,
    "Monitors changes to keys to determine the execution of a transaction.",
    keys=(1, -1, 1),
    since="2.2.0",
    access="RO",
    syntax="&key...",
    direct="quiet",
    complexity="O(N) for N keys",
    traits={RUNS_IN_MULTI},
)
def watch(session: Session, args: list[bytes]) -> bytes | None:
    """Make EXEC abort if one of the keys changes before it."""
    if session.transaction is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    store = session.store
    keys = [key for key in dict.fromkeys(args[1:]) if (store, key) not in session.watched]
    if not keys:
        return OK
    if runs_locally(session):
        for key in keys:
            session.watched[store, key] = store.mark(key)
        return OK

    def on_marks(done: Callable[[bytes], None], reply: bytes) -> None:
        if reply.startswith(b"-"):
            done(reply)
            return
        for key, mark in zip(keys, elements(reply), strict=True):
            session.watched[store, key] = text_of(mark)
        done(OK)

    session.later = lambda done: submit(session, marks_request(keys), lambda reply: on_marks(done, reply))
    return None


@_command(
    "exec",
    1,
    "noscript loading stale skip_slowlog",
    "Executes all commands in a transaction.",
    since="1.2.0",
    complexity="That of the queued commands",
    traits={FOLLOWS_WRITES, RUNS_IN_MULTI, RUNS_TRANSACTION, SKIP_SLOWLOG},
)
def exec_(session: Session, args: list[bytes]) -> bytes | None:
    """Run the queued commands and return their replies, or nil if a watched key has changed."""
    return with_late_replies(_exec, session, args)


def _exec(session: Session, args: list[bytes]) -> bytes | None:
    transaction, session.transaction = session.transaction, None
    watched, session.watched = session.watched, {}
    if transaction is None:
        session.watched = watched
        raise CommandError("ERR EXEC without MULTI")
    if transaction.broken:
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    if transaction.has("denyoom") and not session.keyspace.make_room(session.store):
        raise _aborted(OUT_OF_MEMORY)
    queued = transaction.queued
    _check_selected(session, queued)
    waiting = session.server.waiting
    claimed = waiting.claimed_key(session, queued) if waiting is not None else None
    if claimed is None and runs_locally(session) and all(is_primary_of(session, store, key) for store, key in watched):
        run = partial(_run_all, session, queued, watched)
        write = next((each for each in queued if "write" in each[0].flags), None)
        if write is None or session.store.guard is None:
            return run()
        session.later = partial(_run_durably, session, *write, run)
        return None
    if not all(_shares_primary(session, store) for store, _ in watched):
        raise CommandError("ERR keys of another store are watched, and it does not have the same single primary")
    _check(session, queued)
    if not watched and all(entry.touches_session for entry, _ in queued):
        return array([_run(session, entry, request) for entry, request in queued])
    start = session.later = partial(_run_as_batch, session, queued, watched)
    if waiting is not None and claimed is not None:
        # Clients that are blocked at other nodes get their data first.
        session.later = lambda done: waiting.defer(claimed, partial(start, done))
    return None


def _run_all(
    session: Session, queued: Sequence[tuple[Command, list[bytes]]], watched: dict[tuple[StoreLike, bytes], bytes]
) -> bytes | None:
    """Run a transaction locally. Returns None if a script is suspended; the reply then comes through `Session.later`."""
    first = session.store
    if watched:
        depend_on_stores(session, first, writes=True)
    if not all(store.is_unchanged(key, mark) for (store, key), mark in watched.items()):
        return null_array(session.resp)

    def run() -> bytes:
        replies = transaction_replies(session, queued, partial(_run, first=session.store))
        session.last_command = exec_.name
        if session.tracking is not None:
            session.tracking.ran()
        return array(replies)

    reply = session.server.scheduler.run(session, run) if any(entry.runs_script for entry, _ in queued) else run()
    if session.later is not None:
        session.later = depending(session, first, session.later, writes=True)
    return reply


def _run_durably(
    session: Session, write: Command, request: list[bytes], run: Callable[[], bytes | None], done: Callable[[bytes], None]
) -> None:
    """Run a transaction locally as a durable write: refuse it if the disk is full, and reply after the fsync."""
    replies = run_here(session.store, [write], [request], lambda *_: finish_call(session, run()), lambda late: done(late[0]))
    if replies is not None:
        done(replies[0])


def _run(session: Session, entry: Command, request: list[bytes], first: StoreLike | None = None) -> bytes:
    """Run one command of a transaction locally. One that began on the store ``first`` runs to its end there, even after a stall."""
    refusal = _acl_error(session, entry, request, session.store.name)
    if refusal:
        return error(refusal)
    if session.store is not first and not entry.touches_session and not runs_locally(session):
        # A queued SELECT switched to a store that is not local.
        return error(_NOT_ALLOWED.format(name=entry.name))
    reply = perform(session, entry, request)
    if reply is None:
        session.later = None
        return error(_NOT_ALLOWED.format(name=entry.name))
    return reply


def _acl_error(session: Session, entry: Command, request: list[bytes], store: str) -> str:
    """Return the error for a queued command that the user's permissions no longer allow, or ""."""
    rights = session.account.permissions
    denial = None if rights is None else rights.denial(entry, request, store)
    if denial is None:
        return ""
    session.server.users.denials.add(session, denial.reason, denial.name, context="multi")
    return denial.transaction_error()


def _aborted(reason: str) -> CommandError:
    return CommandError(f"EXECABORT Transaction discarded because of: {reason.removeprefix('ERR ')}")


def _shares_primary(session: Session, store: StoreLike) -> bool:
    """Return whether a store is the selected one, or both are unsharded and have the same primary."""
    router = session.server.router
    if store is session.store:
        return True
    if router is None or not has_one_primary(session) or not router.is_unsharded(store):
        return False
    return router.primaries(store)[0] == router.primaries(session.store)[0]


def _check_selected(session: Session, queued: Sequence[tuple[Command, list[bytes]]]) -> None:
    """Raise CommandError, before anything runs, if a data command follows the SELECT of a store that another node serves."""
    router, store = session.server.router, session.store
    for entry, request in queued if router is not None else ():
        if SELECTS_STORE in entry.traits:
            chosen = selected_by(session, request[1])
            store = store if chosen is None else chosen
        elif not entry.touches_session and store.level != RAFT and not _shares_primary(session, store):
            assert router is not None
            if router.owned(store) is not None or not runs_locally(session):
                raise _aborted(f"store '{store.name}' has other primaries; only numbered stores with SHARDING off share theirs")


def _check(session: Session, queued: Sequence[tuple[Command, list[bytes]]]) -> None:
    """Raise CommandError if a queued command cannot be part of a batch, or cannot go into the store's log."""
    log = session.store.log
    for entry, request in queued:
        if (SELECTS_STORE in entry.traits or not entry.touches_session) and not is_batchable(session, entry):
            has_way_out = session.store.level != RAFT or entry.logged
            if entry.everywhere and log is None and has_way_out and not session.clustered:
                raise _aborted(spread_error(session.store, f"{entry.name.upper()} in a transaction"))
            raise _aborted(_NOT_ALLOWED.format(name=entry.name))
        refusal = log.refuses(entry, request) if log is not None and not (entry.touches_session or entry.runs_script) else None
        if refusal is not None:
            raise CommandError(refusal)


def try_transaction(session: Session, done: Callable[[bytes], None]) -> None:
    """Give the queued commands a dry run (`hypercache.resp.execution._dry_runs.try_batch`). The transaction stays queued."""
    assert session.transaction is not None
    if any(store is not session.store for store, _ in session.watched):
        done(MAY_CHANGE)
    else:
        _run_as_batch(session, session.transaction.queued, session.watched, done, is_dry=True)


def _run_as_batch(
    session: Session,
    queued: Sequence[tuple[Command, list[bytes]]],
    watched: dict[tuple[StoreLike, bytes], bytes],
    done: Callable[[bytes], None],
    *,
    is_dry: bool = False,
) -> None:
    """Run the data commands as one batch, then the remaining commands locally."""
    # For each command: None if it runs locally, "" if it is in the batch, or its ACL error.
    refusals: list[str | None] = []
    selected = session.store.name
    for entry, request in queued:
        is_local = entry.touches_session and not (SELECTS_STORE in entry.traits if is_dry else is_batchable(session, entry))
        refusals.append(None if is_local else _acl_error(session, entry, request, selected))
        if SELECTS_STORE in entry.traits and not refusals[-1]:
            selected = name_after_select(session, request[1])
    sent = [each for each, refusal in zip(queued, refusals, strict=True) if refusal == ""]

    def on_reply(reply: bytes) -> None:
        if not reply.startswith(b"*") or reply == null_array(2):
            done(reply)
            return
        replies = iter(elements(reply))

        def reply_to(entry: Command, request: list[bytes], refusal: str | None) -> bytes:
            if refusal is None:
                return _run(session, entry, request)
            result = error(refusal) if refusal else next(replies)
            return _run(session, entry, request) if SELECTS_STORE in entry.traits and result == OK else result

        done(array([reply_to(*each, refusal) for each, refusal in zip(queued, refusals, strict=True)]))

    here = {key: mark for (store, key), mark in watched.items() if store is session.store}
    if is_dry:
        try_batch(session, here, sent, on_reply)
        return
    for entry, _ in sent:
        entry.calls += 1
    elsewhere = [(store, key, mark) for (store, key), mark in watched.items() if store is not session.store]
    run_batch(session, here, sent, on_reply, elsewhere)
