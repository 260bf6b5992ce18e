"""HYPERCACHE.SNAPSHOT: reads a store as it was at one instant on each of its primaries."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.levels import RAFT
from hypercache.limits import BACKUP_IDLE_SECONDS, TRANSFER_BATCH_BYTES
from hypercache.resp._limits import BACKUP_RENEW_SECONDS
from hypercache.resp.arguments import SYNTAX_ERROR
from hypercache.resp.commands.cluster import shard_queries as queries
from hypercache.resp.execution.call import call
from hypercache.resp.execution.dependencies import depending
from hypercache.resp.execution.internal_request import finish_call
from hypercache.resp.metadata.traits import READS_STORE, SKIP_AUDIT
from hypercache.resp.replies import OK, array, error, integer, nil, text
from hypercache.resp.reply_scanner import elements
from hypercache.resp.session import internal_session
from hypercache.resp.snapshots import NO_SNAPSHOT, Backup, Cursor, own_id, snapshots_of
from hypercache.resp.table import Shares, command, container

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Done = Callable[[bytes], None]

_FLAGS: Final = "admin noscript no_multi stale"
_command = partial(command, group="server", since="7.0.0", complexity="O(1)")


def _internal(session: Session) -> Session:
    """Return a session for the queries. That of a Redis Cluster client would reach only this node."""
    return internal_session(session.server, session.store, session.last_ms)


def _call_here(session: Session, entry: Command, request: list[bytes]) -> bytes:
    return finish_call(session, call(session, entry, request))


def _backup_of(session: Session) -> Backup:
    snapshots = snapshots_of(session)
    if session not in snapshots.backups:
        token = session.server.process.run_id.encode() + session.server.rng.randbytes(8)
        snapshots.backups[session] = Backup(token, snapshots.clock.callLater(BACKUP_RENEW_SECONDS, _renew, session))
    return snapshots.backups[session]


def _renew(session: Session) -> None:
    """Keep a connection's snapshots on all nodes, unless it has closed or is idle."""
    snapshots = snapshots_of(session)
    backup = snapshots.backups[session]
    backup.idle_seconds = backup.idle_seconds + BACKUP_RENEW_SECONDS if session.last_ms == backup.last_ms else 0.0
    backup.last_ms = session.last_ms
    if session.closing or backup.idle_seconds >= BACKUP_IDLE_SECONDS:
        _broadcast(session, queries.share_release, snapshots.backups.pop(session))
    else:
        backup.timer = snapshots.clock.callLater(BACKUP_RENEW_SECONDS, _renew, session)
        _broadcast(session, queries.share_renew, backup)


def _broadcast(session: Session, entry: Command, backup: Backup) -> None:
    internal, request = _internal(session), queries.share_request(entry, backup.token)
    _call_here(internal, entry, request)
    if session.server.router is not None:
        session.server.router.run_on_others(internal, entry, request, lambda _: None)


def _freeze(session: Session, token: bytes, join: Callable[[list[bytes]], bytes], done: Done, *, is_local: bool) -> None:
    """Take the snapshots of the selected store. ``join`` gets the id of each node that has one, and returns the reply."""
    router, log, entry = session.server.router, session.store.log, queries.share_freeze_copy
    request = queries.share_request(entry, token)

    def on_reply(reply: bytes) -> None:
        done(reply if reply.startswith(b"-") else join([reply]))

    if log is not None and not is_local:
        log.read(lambda failure: on_reply(_call_here(session, entry, request) if failure is None else error(failure)))
    elif is_local or router is None:
        on_reply(_call_here(session, entry, request))
    elif session.store.level == RAFT:
        router.run_on_any(session, entry, request, on_reply)
    else:
        router.run_on_primaries(session, open_, Shares(queries.share_freeze, [token], join), partial(_call_here, session), done)


@_command(
    "hypercache.snapshot|open",
    -2,
    _FLAGS,
    "Takes a snapshot of the selected store on each of its primaries.",
    syntax="[LOCAL]",
    complexity="O(N) for N stores",
    reaches=queries.reads_all_keys,
    traits={READS_STORE},
)
def open_(session: Session, args: list[bytes]) -> None:
    """With LOCAL, use this node's copy, even if it is outdated."""
    is_local, router, name = len(args) > 2, session.server.router, session.store.name
    if is_local and (len(args) > 3 or args[2].upper() != b"LOCAL"):
        raise CommandError(SYNTAX_ERROR)
    if is_local and router is not None and router.relays:
        raise CommandError("ERR a proxy holds no keys; connect to a node")
    backup = _backup_of(session)
    backup.cursors.pop(name, None)

    def join(replies: list[bytes]) -> bytes:
        backup.cursors[name] = Cursor([int(reply[1:]) for reply in replies])
        return OK

    freeze = partial(_freeze, _internal(session), backup.token, join, is_local=is_local)
    session.later = freeze if is_local else depending(session, session.store, freeze, writes=False)


@_command(
    "hypercache.snapshot|read",
    2,
    _FLAGS,
    "Returns the next page of the selected store's snapshot.",
    complexity="O(N) for N bytes in the values that begin in the page",
    reaches=queries.reads_all_keys,
    traits={READS_STORE, SKIP_AUDIT},
)
def read(session: Session, args: list[bytes]) -> bytes | None:
    """Reply with a number of keys and the next bytes of their RDB entries; nil at the end. An error skips nothing."""
    backup, router = snapshots_of(session).backups.get(session), session.server.router
    if backup is None or session.store.name not in backup.cursors:
        raise CommandError(NO_SNAPSHOT)
    cursor, entry = backup.cursors[session.store.name], queries.share_page
    if not cursor.nodes:
        return nil(session.resp)
    size = min(TRANSFER_BATCH_BYTES, session.server.config.output_max() // 2 or TRANSFER_BATCH_BYTES)
    request = queries.share_request(entry, backup.token, b"%d" % cursor.page, b"%d" % size)

    def advance(reply: bytes) -> bytes:
        if reply.startswith(b"-"):
            return reply
        has_more, *page = elements(reply)
        cursor.page += 1
        if has_more == integer(0):
            cursor.nodes, cursor.page = cursor.nodes[1:], 0
        return array(page)

    internal, node = _internal(session), cursor.nodes[0]
    if router is None or node == own_id(session):
        return advance(_call_here(internal, entry, request))
    session.later = lambda done: router.run_on_others(internal, entry, request, lambda replies: done(advance(replies[0])), node)
    return None


@_command("hypercache.snapshot|close", 2, _FLAGS, "Releases the connection's snapshots.")
def close(session: Session, args: list[bytes]) -> bytes:
    backup = snapshots_of(session).backups.pop(session, None)
    if backup is not None:
        backup.timer.cancel()
        _broadcast(session, queries.share_release, backup)
    return OK


@_command("hypercache.snapshot|store", 2, _FLAGS, "Returns the name of the selected store.")
def store_name(session: Session, args: list[bytes]) -> bytes:
    return text(session.store.name)


snapshot = container(
    "hypercache.snapshot",
    "A container for the commands that take a backup.",
    (open_, read, close, store_name),
    flags=_FLAGS,
    group="server",
    since="7.0.0",
    usage=(
        "OPEN [LOCAL]",
        "    Take a snapshot of the selected store on each of its primaries, or of this node's copy.",
        "READ",
        "    Return a number of keys and the next bytes of their RDB entries, or nil at the end.",
        "CLOSE",
        "    Release the connection's snapshots.",
        "STORE",
        "    Return the name of the selected store.",
    ),
)
