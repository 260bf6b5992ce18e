"""WAIT and WAITAOF, and the internal commands that answer their queries. `hypercache.resp.wait` does the counting."""

from functools import partial
from typing import Final

from hypercache.errors import CommandError
from hypercache.levels import QUORUM, RAFT, level_of
from hypercache.limits import WAIT_RESPONSE_SECONDS
from hypercache.resp._limits import WAIT_REPEATED_RESPONSE_SECONDS
from hypercache.resp.arguments import parse_int
from hypercache.resp.metadata.traits import SKIP_COMMIT, WAITS
from hypercache.resp.replies import ONE, ZERO, error, integer
from hypercache.resp.session import Session
from hypercache.resp.table import command
from hypercache.resp.wait.progress import MAY_BE_LOST, NO_LOG, NOWHERE, Copies, ReplicationProgress
from hypercache.resp.wait.queries import COPIED, DURABLE, FSYNC, RECEIVED, REQUIRE_LOG, has_log, sync_log

_NO_LOG_ERROR: Final = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."
_MAY_BE_LOST_ERROR: Final = (
    "UNKNOWN a node failed before this connection's writes were confirmed, so they may be lost; send them again"
)
_ERRORS: Final = {NO_LOG: error(_NO_LOG_ERROR), MAY_BE_LOST: error(_MAY_BE_LOST_ERROR)}


def _parse_timeout(argument: bytes) -> int:
    timeout_ms = parse_int(argument, "timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms


def _may_block(session: Session, args: list[bytes]) -> bool:
    """Return False inside a transaction or script."""
    return session.current_request is args and not session.scripted


_command = partial(command, group="generic")


@_command(
    "wait",
    3,
    "",
    "Waits until writes have reached replicas.",
    since="3.0.0",
    belongs="connection",
    syntax="#numreplicas #timeout",
    tips="request_policy:all_shards response_policy:agg_min",
    direct="quiet",
    complexity="O(N) messages for the N nodes that ran the writes, shared by concurrent clients",
    traits={WAITS},
)
def wait(session: Session, args: list[bytes]) -> bytes | None:
    """Wait for replicas: ``WAIT numreplicas milliseconds``. Replies with their number. Only an ``async`` store waits for more."""
    count = parse_int(args[1])
    timeout_ms = _parse_timeout(args[2])
    copies = session.server.cluster.copies
    if copies is None or not _may_block(session, args):
        return ZERO
    store = session.store
    if level_of(store) == QUORUM and copies.written.max_replicas(store):
        session.later = lambda done: copies.count_in_sync(store, lambda reached: done(integer(reached)))
        return None
    known = copies.count_if_known(session, count)
    if known is not None:
        return integer(known)
    session.later = lambda done: copies.wait(
        session,
        Copies(0, count),
        timeout_ms,
        lambda reached: done(_ERRORS.get(reached) or integer(reached.replicas)),
        durable=False,
    )
    return None


@_command(
    "waitaof",
    4,
    "blocking",
    "Waits until writes are on the disks of their primaries and replicas.",
    since="7.2.0",
    belongs="connection blocking",
    syntax="#numlocal #numreplicas #timeout",
    complexity="O(N^2) messages for N nodes, shared by concurrent clients",
    tips="request_policy:all_shards response_policy:agg_min",
    traits={WAITS},
)
def waitaof(session: Session, args: list[bytes]) -> bytes | None:
    """Wait for fsync: ``WAITAOF numlocal numreplicas milliseconds``. Replies with both counts."""
    local = parse_int(args[1])
    if local not in (0, 1):
        raise CommandError("ERR value is out of range, value must between 0 and 1")
    replicas = parse_int(args[2], "value is out of range, must be positive")
    if replicas < 0:
        raise CommandError("ERR value is out of range, must be positive")
    timeout_ms = _parse_timeout(args[3])
    server, store = session.server, session.store
    copies = server.cluster.copies
    if copies is not None and level_of(store) == RAFT:
        # A majority has synced each write before its reply.
        return Copies(1, copies.written.guaranteed_replicas(store) or 0).encode()
    if local and not has_log(server) and not (server.router is not None and server.router.relays):
        raise CommandError(_NO_LOG_ERROR)
    if copies is None or not _may_block(session, args):
        return NOWHERE.encode()
    copies.prepare(session)
    wanted = Copies(local, replicas)
    session.later = lambda done: copies.wait(
        session, wanted, timeout_ms, lambda reached: done(_ERRORS.get(reached) or reached.encode()), durable=True
    )
    return None


_internal = partial(command, group="server", between_nodes=True, traits={SKIP_COMMIT})


def _seconds_to_wait(args: list[bytes]) -> float:
    """Return a query's timeout, which the compiled core leaves out."""
    return WAIT_RESPONSE_SECONDS if len(args) < 4 else min(_parse_timeout(args[3]) / 1000, WAIT_REPEATED_RESPONSE_SECONDS)


def _has_missed_failover(written: ReplicationProgress, args: list[bytes]) -> bool:
    """Return whether the sender of a query does not know yet that this node may have given up its writes."""
    return len(args) > 4 and args[4].isdigit() and written.was_replaced_after(parse_int(args[4]))


@_internal(COPIED, -2, "readonly stale", "Counts the replicas that have this node's writes, for another node.")
def copied(session: Session, args: list[bytes]) -> bytes | None:
    """Reply with the replica count for this node's writes: ``numreplicas [token milliseconds [version]]``."""
    copies = session.server.cluster.copies
    if copies is None or _has_missed_failover(copies.written, args):
        return ZERO
    count = partial(copies.written.count, session.store, parse_int(args[1]), _seconds_to_wait(args))
    session.later = lambda done: count(lambda reached: done(integer(reached)))
    return None


@_internal(DURABLE, -2, "readonly stale", "Makes this node's writes durable and counts their copies, for another node.")
def durable_copies(session: Session, args: list[bytes]) -> bytes | None:
    """Reply as WAITAOF does, for this node's writes: ``numreplicas [token milliseconds [version]] [REQUIRE-LOG]``."""
    copies = session.server.cluster.copies
    if copies is None or _has_missed_failover(copies.written, args):
        return NOWHERE.encode()
    if REQUIRE_LOG in args[2:] and not has_log(session.server):
        return NO_LOG.encode()
    count = partial(copies.count_durable, session.store, parse_int(args[1]), _seconds_to_wait(args))
    session.later = lambda done: count(lambda reached: done(reached.encode()))
    return None


@_internal(FSYNC, 1, "readonly stale", "Syncs this node's log, for another node.")
def fsync(session: Session, args: list[bytes]) -> None:
    """Reply with 1 once all changes so far are durable, or with 0 if they cannot be."""
    session.later = lambda done: sync_log(session.server, lambda is_synced: done(ONE if is_synced else ZERO))


@_internal(RECEIVED, 3, "readonly stale", "Reports whether this node has the changes of a failed one, for another node.")
def received(session: Session, args: list[bytes]) -> bytes:
    """Reply with 1 or 0, or with -1 while this node must confirm its ring: ``node position``."""
    copies = session.server.cluster.copies
    if not (args[1].isdigit() and len(args[1]) <= 20):
        raise CommandError("ERR invalid node id")
    has_them = copies is not None and copies.written.has_received(int(args[1]), parse_int(args[2]))
    return integer(-1 if has_them is None else int(has_them))
