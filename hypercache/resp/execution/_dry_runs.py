"""Sends writes to their keys' primary for a dry run, whose reply is the client's if they change nothing."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.resp.execution import batch
from hypercache.resp.execution.internal_request import runs_locally, submit
from hypercache.resp.execution.run_as import as_user, unwrap_request
from hypercache.resp.lua._dry_run import MAY_CHANGE, DryRun, is_predictable
from hypercache.resp.lua.eval import fetch
from hypercache.resp.metadata.traits import MAY_PUBLISH, NEEDS_PRIMARY, SELECTS_STORE
from hypercache.resp.placement import has_complete_key_groups, join, key_positions, may_split, split
from hypercache.resp.replies import array, null_array
from hypercache.resp.reply_limit import transaction_replies
from hypercache.resp.table import command
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.execution.atomicity import Unit
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_DRY_RUN: Final = "hypercache.dryrun"


@command(
    _DRY_RUN,
    -3,
    "readonly noscript",
    "Runs a batch of commands, unless it may change data.",
    find_keys=batch.batch.find_keys,
    group="transactions",
    between_nodes=True,
    traits={MAY_PUBLISH, NEEDS_PRIMARY},
)
def dry_run(session: Session, args: list[bytes]) -> bytes | None:
    """Take the arguments of a batch, and return its reply or `MAY_CHANGE`."""
    watched, requests = batch.parse_batch(args)
    if batch.have_changed(session.store, watched):
        return null_array(session.resp)
    commands = []
    for request in requests:
        entry = session.server.table.resolve(request)
        if entry is None or not entry.accepts(len(request)) or not _is_allowed(session, entry):
            return MAY_CHANGE
        commands.append((entry, request))
    if not any(entry.runs_script for entry, _ in commands):
        return _run(session, commands)
    if fetch(session, args, map(unwrap_request, requests)):
        return None
    return session.server.scheduler.run(session, partial(_run, session, commands))


def _is_allowed(session: Session, entry: Command) -> bool:
    if SELECTS_STORE in entry.traits or entry.everywhere:
        return runs_locally(session)
    return entry.runs_script or (is_predictable(entry) and not entry.touches_session)


def _run(session: Session, commands: Unit) -> bytes:
    store, mapped_number, scripting = session.store, session.mapped_number, session.server.scripting
    stamp, run = store.stamp, DryRun(session)

    def call(session: Session, entry: Command, request: list[bytes]) -> bytes:
        if session.store is not store and not runs_locally(session):
            run.may_change = True
        return run.call(session, entry, request)

    scripting.dry_run = run
    try:
        replies = transaction_replies(session, commands, call)
    finally:
        scripting.dry_run = None
        if any(SELECTS_STORE in entry.traits for entry, _ in commands):
            session.use_database(mapped_number, store)
    # A log applies its entries while a script is suspended.
    if run.may_change or (store.log is not None and store.stamp != stamp):
        return MAY_CHANGE
    run.finish(session)
    return array(replies)


def try_batch(session: Session, watched: dict[bytes, bytes], commands: Unit, done: Callable[[bytes], None]) -> None:
    """Like `hypercache.resp.execution.batch.run_batch`, but the reply is `MAY_CHANGE` if the commands have not run."""
    if not all(is_predictable(entry) for entry, _ in commands):
        done(MAY_CHANGE)
        return
    keys = [request[i] for entry, request in commands for i in key_positions(entry, request)]
    request = batch.batch_request(watched, keys, [as_user(session, *each) for each in commands])
    request[0] = _DRY_RUN.encode()
    submit(session, request, done)


def try_command(session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
    """Like `try_batch` for one command, which is split by slot if it may span nodes."""
    is_whole = session.clustered or runs_locally(session) or batch.has_one_primary(session) or session.store.log is not None
    parts = []
    if not is_whole and may_split(entry, request) and has_complete_key_groups(entry, len(request)):
        parts = list(split(entry, request, range(SLOTS)).values())
    requests = [part.request for part in parts] or [request]
    replies: dict[int, bytes] = {}

    def on_reply(index: int, reply: bytes) -> None:
        replies[index] = reply.removeprefix(b"*1\r\n")
        if len(replies) == len(requests):
            done(join(entry, parts, [replies[i] for i in sorted(replies)]) if parts else replies[0])

    for index, each in enumerate(requests):
        try_batch(session, {}, [(entry, each)], partial(on_reply, index))
