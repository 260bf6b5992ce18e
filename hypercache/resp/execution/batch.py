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
from hypercache.resp.execution.run_as import own_request
from hypercache.resp.lua.eval import fetch
from hypercache.resp.replies import array, bulks, null_array
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.resp.session import Session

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
    if any(store.mark(args[2 + place]) != args[3 + count + place] for place in range(marked)):
        return null_array(session.resp)
    requests = _commands_in(args, 3 + count + marked)
    entries = [_entry_of(session, request) for request in requests]
    if any(entry.denies_oom for entry in entries) and not session.keyspace.has_room(store):
        raise CommandError(f"EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}")

    def run() -> bytes:
        return array([call(session, entry, request) or b"" for entry, request in zip(entries, requests, strict=True)])

    if not any(entry.runs_script for entry in entries):
        return run()
    return None if fetch(session, args, map(own_request, requests)) else session.server.aside.run(session, run)


def _entry_of(session: Session, request: list[bytes]) -> Command:
    entry = session.server.table.resolve(request)
    if entry is None or not is_fit(session, entry) or not entry.accepts(len(request)):
        raise CommandError(_UNFIT.format(name=request[0].decode(errors="replace")))
    return entry


def is_fit(session: Session, entry: Command) -> bool:
    """Say whether a command can be part of a batch: it is on data, and of one slot, or the store's log has it run everywhere."""
    log = session.store.log
    if entry.touches_session or entry.answers_later or (entry.runs_script and log is not None):
        return False
    return not entry.everywhere or (log is not None and entry.logged)


@_command(_MARKS, -2, "readonly", "Returns what tells whether keys have changed.", keys=(1, -1, 1), between_nodes=True)
def marks(session: Session, args: list[bytes]) -> bytes:
    return bulks([session.store.mark(key) for key in args[1:]])


def marks_request(keys: Iterable[bytes]) -> list[bytes]:
    """Return the command that asks for keys' marks."""
    return [_MARKS.encode(), *keys]
