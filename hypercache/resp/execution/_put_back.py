"""Puts back what a blocking command has taken for a client that has disconnected before the reply."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.resp.execution.batch import run_batch
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import OK
from hypercache.resp.session import Session, internal_session
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.table import Command

_PUT_BACK: Final = "hypercache.putback"


def put_back(session: Session, entry: Command, request: list[bytes], reply: bytes, done: Callable[[], None]) -> None:
    """Undo a command at the primary of its keys, if it has `Blocks.undo` and has not failed. A replica's copy may lag.

    ``done`` is called once the request has been passed on.
    """
    store = session.store
    if entry.blocks is None or entry.blocks.undo is None or reply.startswith(b"-"):
        done()
        return
    if level_of(store) == RAFT:
        _undo(session, entry, request, reply)
        done()
        return

    def check(outcome: bytes) -> None:
        if outcome.startswith(b"-ERR unknown command"):
            # The primary runs release 0.7.0.
            _undo(session, entry, request, reply)
        else:
            _report(session, entry, outcome)
        done()

    key = request[key_positions(entry, request)[0]]
    submit(internal_session(session.server, store, store.now_ms), [_PUT_BACK.encode(), key, reply, *request], check)


@command(
    _PUT_BACK,
    -5,
    "write",
    "Puts back what a blocking command has taken for a client that has disconnected.",
    keys=(1, 1, 1),
    group="server",
    between_nodes=True,
)
def put_back_here(session: Session, args: list[bytes]) -> bytes:
    """Undo a command: ``key reply command argument …``. The key is the command's first, and selects the primary."""
    reply, request = args[2], args[3:]
    entry = session.server.table.resolve(request)
    if entry is None or entry.blocks is None or entry.blocks.undo is None or not entry.accepts(len(request)):
        raise CommandError("ERR that command cannot be undone")
    server, store = session.server, session.store
    if server.waiting is not None and not reply.startswith(b"-"):
        # The sessions of forwarded commands are reused, and a transaction cannot run inside a command.
        server.waiting.call_soon(partial(_undo, internal_session(server, store, store.now_ms), entry, request, reply))
    return OK


def _undo(session: Session, entry: Command, request: list[bytes], reply: bytes) -> None:
    """Run the commands of `Blocks.undo` as one transaction. They are chosen by this node's copy of the keys."""
    server, store = session.server, session.store
    assert entry.blocks is not None
    assert entry.blocks.undo is not None
    if server.scheduler.suspended:
        server.scheduler.after(partial(_undo, session, entry, request, reply))
        return
    requests, read_keys = entry.blocks.undo(store, request, reply)
    commands = [(found, each) for each in requests if (found := server.table.resolve(each)) is not None]
    if commands:
        marks = {key: store.mark(key) for key in read_keys}
        run_batch(internal_session(server, store, store.now_ms), marks, commands, partial(_report, session, entry))


def _report(session: Session, entry: Command, outcome: bytes) -> None:
    if session.server.waiting is not None and (outcome.startswith(b"-") or b"\r\n-" in outcome):
        session.server.waiting.put_back_failed(entry.name, session.store.name, outcome)
