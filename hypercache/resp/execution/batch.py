"""Atomic command batches, which carry a transaction to the node that owns its keys.

These commands are internal. All keys must share a slot. They are listed separately, so that a forwarding node need not parse the
batch. A batch may be conditional on *marks*, which identify the versions of keys at an earlier read.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.call import OUT_OF_MEMORY, call
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.execution.run_as import as_user, unwrap_request
from hypercache.resp.lua.eval import fetch
from hypercache.resp.placement import key_places
from hypercache.resp.replies import array, bulks, error, null_array
from hypercache.resp.reply_limit import transaction_replies
from hypercache.resp.session import Session
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from hypercache.resp.contracts import StoreLike

_BATCH: Final = "hypercache.batch"
_MARKS: Final = "hypercache.marks"
_NOT_ALLOWED: Final = "ERR '{name}' cannot be part of a transaction on this store"


def batch_request(marks: dict[bytes, bytes], keys: Iterable[bytes], requests: Iterable[Sequence[bytes]]) -> list[bytes]:
    """Build a batch request. ``marks`` maps each key that must be unchanged to its mark."""
    others = [key for key in dict.fromkeys(keys) if key not in marks]
    request = [_BATCH.encode(), b"%d" % (len(marks) + len(others)), *marks, *others, b"%d" % len(marks), *marks.values()]
    for each in requests:
        request += (b"%d" % len(each), *each)
    return request


def _keys_of(request: Sequence[bytes]) -> Sequence[int]:
    return range(2, 2 + int(request[1])) if request[1].isdigit() else ()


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
)
def batch(session: Session, args: list[bytes]) -> bytes | None:
    store = session.store
    watched, requests = parse_batch(args)
    if store.log is not None and isinstance(session, Session):
        # The batch comes from a proxy and is not in the log yet.
        commands = [(_entry_of(session, request, scripts=True), request) for request in requests]
        session.later = partial(run_batch, session, watched, commands)
        return None
    mark = store.mark if store.log is None else store.content_mark
    if any(mark(key) != each for key, each in watched.items()):
        return null_array(session.resp)
    entries = [_entry_of(session, request, scripts=store.log is None) for request in requests]
    if session.server.auto_sharding is not None and any(entry.everywhere for entry in entries):
        session.server.auto_sharding.record(session, store, _BATCH)
    if any(entry.denies_oom for entry in entries) and not session.keyspace.has_room(store):
        raise CommandError(f"EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}")

    def run() -> bytes:
        return array(transaction_replies(session, zip(entries, requests, strict=True), call))

    if not any(entry.runs_script for entry in entries):
        return run()
    return None if fetch(session, args, map(unwrap_request, requests)) else session.server.scheduler.run(session, run)


def run_batch(
    session: Session, watched: dict[bytes, bytes], commands: Sequence[tuple[Command, list[bytes]]], done: Callable[[bytes], None]
) -> None:
    """Run commands atomically on their keys' node. ``done`` gets the array of replies, or nil if a watched key has changed."""
    store, log = session.store, session.store.log
    keys = [request[i] for entry, request in commands for i in key_places(entry, request)]
    requests = [as_user(session, *each) for each in commands]
    has_scripts = any(entry.runs_script for entry, _ in commands)
    if log is None or not (watched or has_scripts):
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
    elif has_scripts:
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
) -> None:
    """Propose commands on a Raft store. ``done`` gets their replies, or nil if a key that they depend on has changed.

    Args:
        session: the client's session.
        digests: the content marks of those keys. A large value has None, and gets a log mark (`hypercache.raft_stores.read_sets`).
        is_current: returns whether those keys are unchanged on this node.
        keys: the keys of the commands.
        requests: the commands.
        done: the callback.
    """
    store, log = session.store, session.store.log
    assert log is not None, "only Raft stores have proposals"

    def propose(log_marks: Mapping[bytes, bytes | None]) -> None:
        def on_reply(reply: bytes) -> None:
            if reply == null_array(session.resp) and any(log_marks.values()):
                # The leader counts every write command as a change, even one that changed nothing. Digests are exact.
                propose({})
            else:
                done(reply)

        if is_current():
            marks = {key: digest or log_marks.get(key) or store.content_mark(key) for key, digest in digests.items()}
            submit(session, batch_request(marks, keys, requests), on_reply)
        else:
            done(null_array(session.resp))

    propose({key: log.log_mark(store.unchanged_until(key)) for key, digest in digests.items() if digest is None})


def small_digest(store: StoreLike, key: bytes) -> bytes | None:
    """Return a key's content mark, or None if its value is large."""
    return None if store.is_large(key) else store.content_mark(key)


def have_changed(store: StoreLike, watched: Mapping[bytes, bytes]) -> bool:
    """Return True if a key was written since this node returned its mark."""
    return any(store.mark(key) != mark for key, mark in watched.items())


def _entry_of(session: Session, request: list[bytes], *, scripts: bool) -> Command:
    entry = session.server.table.resolve(request)
    if entry is None or not (scripts if entry.runs_script else is_batchable(session, entry)) or not entry.accepts(len(request)):
        raise CommandError(_NOT_ALLOWED.format(name=request[0].decode(errors="replace")))
    return entry


def is_batchable(session: Session, entry: Command) -> bool:
    """Return True if a command can be in a batch: a single-slot data command, or a whole-store command in a Raft log."""
    log = session.store.log
    if entry.touches_session or entry.answers_later:
        return False
    return not entry.everywhere or (log is not None and entry.logged)


@_command(_MARKS, -2, "readonly", "Returns the version marks of keys.", keys=(1, -1, 1), between_nodes=True)
def marks(session: Session, args: list[bytes]) -> bytes:
    return bulks([session.store.mark(key) for key in args[1:]])


def marks_request(keys: Iterable[bytes]) -> list[bytes]:
    """Build the request that reads the marks of keys."""
    return [_MARKS.encode(), *keys]
