"""Puts back what a blocking command has taken for a client that has disconnected before the reply."""

from typing import TYPE_CHECKING

from hypercache.resp.execution.batch import run_batch
from hypercache.resp.session import internal_session

if TYPE_CHECKING:
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command


def put_back(session: Session, entry: Command, request: list[bytes], reply: bytes) -> None:
    """Run the commands of `Blocks.undo` as one transaction, if the command has that function and has not failed."""
    server, store = session.server, session.store
    if entry.blocks is None or entry.blocks.undo is None or reply.startswith(b"-"):
        return
    if server.scheduler.suspended:
        server.scheduler.after(lambda: put_back(session, entry, request, reply))
        return

    def check(outcome: bytes) -> None:
        if server.waiting is not None and (outcome.startswith(b"-") or b"\r\n-" in outcome):
            server.waiting.put_back_failed(entry.name, store.name, outcome)

    requests, read_keys = entry.blocks.undo(store, request, reply)
    commands = [(found, each) for each in requests if (found := server.table.resolve(each)) is not None]
    if commands:
        run_batch(internal_session(server, store, store.now_ms), {key: store.mark(key) for key in read_keys}, commands, check)
