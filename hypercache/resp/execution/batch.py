"""Atomic command batches, which carry a transaction to the node that owns its keys.

These commands are internal. The keys are listed separately, so that a forwarding node need not parse the batch. A batch may be
conditional on *marks*, which identify the versions of keys at an earlier read.

On a sharded store all keys must share a slot. On an unsharded one, a batch may also contain whole-store commands, and reach the
other stores that have the same primary: through SELECT, and through leading ``hypercache.watched store key mark`` conditions.
"""

from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import is_integer, parse_int
from hypercache.resp.execution.call import OUT_OF_MEMORY, call
from hypercache.resp.execution.confirmation import Confirmation
from hypercache.resp.execution.internal_request import runs_locally, submit
from hypercache.resp.execution.metadata_flush import reply_after_nested_flush
from hypercache.resp.execution.plugin_writes import needs_draft
from hypercache.resp.execution.read_only import unit_refusal
from hypercache.resp.execution.run_as import AS_ASYNC, as_user, unwrap_async, unwrap_request
from hypercache.resp.lua.eval import fetch
from hypercache.resp.metadata.traits import FOLLOWS_WRITES, IS_BATCH, JOINS_BATCH, MAY_PUBLISH, SEES_QUEUES, SELECTS_STORE
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import array, bulks, error, null_array
from hypercache.resp.reply_limit import transaction_replies
from hypercache.resp.session import Session
from hypercache.resp.table import Command, command
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from hypercache.resp.contracts import Reservation, StoreLike

_BATCH: Final = "hypercache.batch"
_BATCH_NAME: Final = _BATCH.encode()
_MARKS: Final = "hypercache.marks"
_WATCHED: Final = b"hypercache.watched"

_NOT_ALLOWED: Final = "ERR '{name}' cannot be part of a transaction on this store"


def batch_request(marks: dict[bytes, bytes], keys: Iterable[bytes], requests: Iterable[Sequence[bytes]]) -> list[bytes]:
    """Build a batch request. ``marks`` maps each key that must be unchanged to its mark."""
    others = [key for key in dict.fromkeys(keys) if key not in marks]
    request = [_BATCH_NAME, b"%d" % (len(marks) + len(others)), *marks, *others, b"%d" % len(marks), *marks.values()]
    for each in requests:
        request += (b"%d" % len(each), *each)
    return request


def _keys_of(request: Sequence[bytes]) -> Sequence[int]:
    return range(2, 2 + int(request[1])) if request[1].isdigit() else ()


def batch_keys(request: list[bytes]) -> list[bytes]:
    """Return the keys of a batch request; none for any other request."""
    is_batch = len(request) > 2 and request[0] == _BATCH_NAME and is_integer(request[1])
    return request[2 : 2 + int(request[1])] if is_batch else []


def parse_batch(args: list[bytes]) -> tuple[dict[bytes, bytes], list[list[bytes]]]:
    """Return the marks and the commands of a batch request. Raises CommandError if it is malformed."""
    count = parse_int(args[1])
    marked = parse_int(args[2 + count]) if 0 <= count < len(args) - 2 else -1
    if not 0 <= marked <= min(count, len(args) - 3 - count):
        raise CommandError("ERR truncated command batch")
    marks = dict(zip(args[2 : 2 + marked], args[3 + count : 3 + count + marked], strict=True))
    return marks, _commands_in(args, 3 + count + marked)


def _commands_in(args: list[bytes], i: int) -> list[list[bytes]]:
    commands = []
    while i < len(args):
        count = parse_int(args[i])
        if not 0 < count < len(args) - i:
            raise CommandError("ERR truncated command batch")
        commands.append(args[i + 1 : i + 1 + count])
        i += 1 + count
    return commands


_command = partial(command, group="transactions")


@_command(
    _BATCH,
    -3,
    "write",
    "Runs commands atomically. Returns nil if a marked key has changed.",
    find_keys=_keys_of,
    between_nodes=True,
    traits={FOLLOWS_WRITES, IS_BATCH, SEES_QUEUES, MAY_PUBLISH},
)
def batch(session: Session, args: list[bytes]) -> bytes | None:
    store = session.store
    watched, requests = parse_batch(args)
    if store.log is not None and isinstance(session, Session):
        # The batch comes from a proxy and is not in the log yet.
        commands = [_command_of(session, request, scripts=True) for request in requests]
        session.later = partial(run_batch, session, watched, commands)
        return None
    conditions = list(takewhile(lambda request: request[0] == _WATCHED and len(request) == 4, requests))
    del requests[: len(conditions)]
    if store.log is not None and any(store.content_mark(key) != mark for key, mark in watched.items()):
        return null_array(session.resp)
    if store.log is None and (have_changed(store, watched) or not all(_holds(session, *each[1:]) for each in conditions)):
        return null_array(session.resp)
    commands = [_command_of(session, request, scripts=store.log is None) for request in requests]
    entries = [entry for entry, _ in commands]
    refusal = unit_refusal(session, store, commands) if session.keyspace.has_read_only else ""
    if refusal or (any(entry.denies_oom for entry in entries) and not session.keyspace.has_room(store)):
        raise CommandError(f"EXECABORT Transaction discarded because of: {refusal or OUT_OF_MEMORY}")

    def run() -> bytes:
        if not any(SELECTS_STORE in entry.traits for entry in entries):
            return array(transaction_replies(session, commands, call_in_batch))
        mapped_number = session.mapped_number
        try:
            return array(transaction_replies(session, commands, call_in_batch))
        finally:
            session.use_database(mapped_number, store)

    def call_in_batch(session: Session, entry: Command, request: list[bytes]) -> bytes | None:
        if session.store is not store and not entry.touches_session and not runs_locally(session):
            return error(_NOT_ALLOWED.format(name=entry.name))
        reply = call(session, entry, request)
        if reply is not None:
            return reply
        later, session.later = session.later, None
        # SCRIPT LOAD has run, and need not wait: a node that lacks a script fetches it.
        return later.reply if isinstance(later, Confirmation) else error(_NOT_ALLOWED.format(name=entry.name))

    if not any(entry.runs_script for entry in entries):
        return reply_after_nested_flush(session, args, run())
    return None if fetch(session, args, map(unwrap_request, requests)) else session.server.scheduler.run(session, run)


def _holds(session: Session, name: bytes, key: bytes, mark: bytes) -> bool:
    """Return whether a watched key of another store is certainly unchanged."""
    store = session.keyspace.named(name.decode(errors="replace"))
    return store is not None and is_primary_of(session, store, key) and store.is_unchanged(key, mark)


def is_primary_of(session: Session, store: StoreLike, key: bytes) -> bool:
    """Return whether this node has the latest version of a key without asking another one."""
    router = session.server.router
    owned = None if router is None else router.owned(store)
    return store.log is None and (owned is None or bool(owned[slot_of(key)]))


def run_batch(
    session: Session,
    watched: dict[bytes, bytes],
    commands: Sequence[tuple[Command, list[bytes]]],
    done: Callable[[bytes], None],
    watched_elsewhere: Iterable[tuple[StoreLike, bytes, bytes]] = (),
) -> None:
    """Run commands atomically on their keys' node. ``done`` gets the array of replies, or nil if a watched key has changed.

    ``watched_elsewhere`` has the store, key and mark of each watched key of another store with the same primary.
    """
    store, log = session.store, session.store.log
    keys = [request[i] for entry, request in commands for i in key_positions(entry, request)]
    requests = [[_WATCHED, other.name.encode(), key, mark] for other, key, mark in watched_elsewhere]
    requests += [as_user(session, *each) for each in commands]
    is_drafted = log is not None and any(entry.runs_script or needs_draft(entry, request) for entry, request in commands)
    if log is None or not (watched or is_drafted):
        submit(session, batch_request(watched, keys, requests), done)
        return

    def work(internal: Session) -> bytes:
        assert internal.draft is not None, "Raft stores always use a draft"
        return array(transaction_replies(internal, commands, internal.draft.call))

    def propose(failure: str | None) -> None:
        # This node has applied every acknowledged write. The log detects later ones.
        if failure is None:
            digests = {key: small_digest(store, key) for key in watched}
            propose_if_unchanged(session, digests, lambda: not have_changed(store, watched), keys, requests, done)
        else:
            done(error(failure))

    refusal = log.refuses(marks, [])
    if refusal is not None:
        done(error(refusal))
    elif is_drafted:
        session.server.scripting.attempt(session, watched, keys, work, done)
    else:
        log.read(propose)


def propose_if_unchanged(
    session: Session,
    digests: Mapping[bytes, bytes | None],
    is_current: Callable[[], bool],
    keys: Sequence[bytes],
    requests: Sequence[list[bytes]],
    done: Callable[[bytes], None],
    reservation: Reservation | None = None,
) -> None:
    """Propose commands on a Raft store. ``done`` gets their replies, or nil if a key that they depend on has changed.

    Args:
        session: the client's session.
        digests: the content marks of those keys. A large value has None, and gets a log mark (`hypercache.raft_stores.read_sets`).
        is_current: returns whether those keys are unchanged on this node.
        keys: the keys of the commands.
        requests: the commands.
        done: the callback.
        reservation: the caller's reservation of those keys, if it has one.
    """
    store, log = session.store, session.store.log
    assert log is not None, "only Raft stores have proposals"

    def propose(log_marks: Mapping[bytes, bytes | None], on_reply: Callable[[bytes], None]) -> None:
        if refusal := session.interruption():
            done(error(refusal))
        elif is_current():
            marks = {key: digest or log_marks.get(key) or store.content_mark(key) for key, digest in digests.items()}
            submit(session, batch_request(marks, keys, requests), on_reply, reservation)
        else:
            done(null_array(session.resp))

    def on_first_reply(reply: bytes) -> None:
        if reply == null_array(session.resp) and any(first_marks.values()):
            # The leader counts every write command as a change, even one that changed nothing. Digests are exact.
            propose({}, done)
        else:
            done(reply)

    first_marks = {key: log.log_mark(store.unchanged_until(key)) for key, digest in digests.items() if digest is None}
    propose(first_marks, on_first_reply)


def small_digest(store: StoreLike, key: bytes) -> bytes | None:
    """Return a key's content mark, or None if its value is large."""
    return None if store.is_large(key) else store.content_mark(key)


def have_changed(store: StoreLike, watched: Mapping[bytes, bytes]) -> bool:
    """Return True if a key was written since its mark was read."""
    return not all(store.is_unchanged(key, mark) for key, mark in watched.items())


def _command_of(session: Session, request: list[bytes], *, scripts: bool) -> tuple[Command, list[bytes]]:
    entry, request = unwrap_async(session, request) if request[0] == AS_ASYNC else (session.server.table.resolve(request), request)
    if entry is None or not (scripts if entry.runs_script else is_batchable(session, entry)) or not entry.accepts(len(request)):
        raise CommandError(_NOT_ALLOWED.format(name=request[0].decode(errors="replace")))
    return entry, request


def is_batchable(session: Session, entry: Command) -> bool:
    """Return True if a command can be in a batch. A whole-store command needs a Raft log or an unsharded store."""
    if entry.touches_session:
        return JOINS_BATCH in entry.traits and has_one_primary(session)
    if entry.answers_later:
        return False
    return not entry.everywhere or (entry.logged if session.store.log is not None else has_one_primary(session))


def has_one_primary(session: Session) -> bool:
    """Return whether one node runs all of a client's commands on the selected store, so that a batch may span slots."""
    if session.store.log is not None or session.clustered:
        return False
    router = session.server.router
    return router is not None and router.is_unsharded(session.store)


@_command(_MARKS, -2, "readonly", "Returns the version marks of keys.", keys=(1, -1, 1), between_nodes=True)
def marks(session: Session, args: list[bytes]) -> bytes:
    return bulks([session.store.mark(key) for key in args[1:]])


def marks_request(keys: Iterable[bytes]) -> list[bytes]:
    """Build the request that reads the marks of keys."""
    return [_MARKS.encode(), *keys]
