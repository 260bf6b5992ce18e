"""Commands that run directly after each other, nothing of others in between: how a transaction travels to where its keys are.

No client needs these. All keys must share a slot; they are named by themselves, so that whoever sends a batch on need not read it.
A batch may depend on *marks*: what its keys were like when somebody looked at them.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.call import OUT_OF_MEMORY, call
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.execution.run_as import as_user, own_request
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
_UNFIT: Final = "ERR '{name}' cannot be part of a transaction on this store"


def batch_request(marks: dict[bytes, bytes], keys: Iterable[bytes], requests: Iterable[Sequence[bytes]]) -> list[bytes]:
    """Return a batch. ``marks`` has the keys that must be as they were, each with its mark."""
    others = [key for key in dict.fromkeys(keys) if key not in marks]
    request = [_BATCH.encode(), b"%d" % (len(marks) + len(others)), *marks, *others, b"%d" % len(marks), *marks.values()]
    for each in requests:
        request += (b"%d" % len(each), *each)
    return request


def _keys_of(request: Sequence[bytes]) -> Sequence[int]:
    return range(2, 2 + int(request[1])) if request[1].isdigit() else ()


def _commands_in(args: list[bytes], at: int) -> list[list[bytes]]:
    commands = []
    while at < len(args):
        count = parse_int(args[at])
        if not 0 < count < len(args) - at:
            raise CommandError("ERR a batch of commands is cut short")
        commands.append(args[at + 1 : at + 1 + count])
        at += 1 + count
    return commands


_command = partial(command, group="transactions")


@_command(
    _BATCH,
    -3,
    "write",
    "Runs commands directly after each other; nil where a key is not as it was.",
    find_keys=_keys_of,
    between_nodes=True,
)
def batch(session: Session, args: list[bytes]) -> bytes | None:
    count = parse_int(args[1])
    marked = parse_int(args[2 + count]) if 0 <= count < len(args) - 2 else -1
    if not 0 <= marked <= min(count, len(args) - 3 - count):
        raise CommandError("ERR a batch of commands is cut short")
    store = session.store
    watched = dict(zip(args[2 : 2 + marked], args[3 + count : 3 + count + marked], strict=True))
    requests = _commands_in(args, 3 + count + marked)
    if store.log is not None and isinstance(session, Session):
        # A proxy has sent it, and it is not in the log yet.
        commands = [(_entry_of(session, request, scripts=True), request) for request in requests]
        session.later = partial(run_batch, session, watched, commands)
        return None
    mark = store.mark if store.log is None else store.content_mark
    if any(mark(key) != each for key, each in watched.items()):
        return null_array(session.resp)
    entries = [_entry_of(session, request, scripts=store.log is None) for request in requests]
    if any(entry.denies_oom for entry in entries) and not session.keyspace.has_room(store):
        raise CommandError(f"EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}")

    def run() -> bytes:
        return array(transaction_replies(session, zip(entries, requests, strict=True), call))

    if not any(entry.runs_script for entry in entries):
        return run()
    return None if fetch(session, args, map(own_request, requests)) else session.server.aside.run(session, run)


def run_batch(
    session: Session, watched: dict[bytes, bytes], commands: Sequence[tuple[Command, list[bytes]]], done: Callable[[bytes], None]
) -> None:
    """Run commands atomically where their keys are. ``done`` gets the array of replies, or nil if a watched key has changed."""
    store, log = session.store, session.store.log
    keys = [request[at] for entry, request in commands for at in key_places(entry, request)]
    requests = [as_user(session, *each) for each in commands]
    has_scripts = any(entry.runs_script for entry, _ in commands)
    if log is None or not (watched or has_scripts):
        submit(session, batch_request(watched, keys, requests), done)
        return

    def work(own: Session) -> bytes:
        assert own.draft is not None, "it is for a store that a log changes"
        return array(transaction_replies(own, commands, own.draft.call))

    def propose(fault: str | None) -> None:
        # This node has applied every acknowledged write. Members detect later writes by content, which is the same on all.
        if fault is not None:
            done(error(fault))
        elif have_changed(store, watched):
            done(null_array(session.resp))
        else:
            submit(session, batch_request({key: store.content_mark(key) for key in watched}, keys, requests), done)

    refusal = log.refuses(marks, [])
    if refusal is not None:
        done(error(refusal))
    elif has_scripts:
        session.server.scripting.attempt(session, watched, keys, work, done)
    else:
        log.read(propose)


def have_changed(store: StoreLike, watched: Mapping[bytes, bytes]) -> bool:
    """Return True if a key was written since this node returned its mark."""
    return any(store.mark(key) != mark for key, mark in watched.items())


def _entry_of(session: Session, request: list[bytes], *, scripts: bool) -> Command:
    entry = session.server.table.resolve(request)
    if entry is None or not (scripts if entry.runs_script else is_fit(session, entry)) or not entry.accepts(len(request)):
        raise CommandError(_UNFIT.format(name=request[0].decode(errors="replace")))
    return entry


def is_fit(session: Session, entry: Command) -> bool:
    """Say whether a command can be part of a batch: it is on data, and of one slot, or the store's log has it run everywhere."""
    log = session.store.log
    if entry.touches_session or entry.answers_later:
        return False
    return not entry.everywhere or (log is not None and entry.logged)


@_command(_MARKS, -2, "readonly", "Returns what tells whether keys have changed.", keys=(1, -1, 1), between_nodes=True)
def marks(session: Session, args: list[bytes]) -> bytes:
    return bulks([session.store.mark(key) for key in args[1:]])


def marks_request(keys: Iterable[bytes]) -> list[bytes]:
    """Return the command that asks for keys' marks."""
    return [_MARKS.encode(), *keys]
