"""HYPERCACHE.NODE CONTINUITY: what a client must compare to know that its earlier writes are still there."""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.metadata.traits import SKIP_COMMIT
from hypercache.resp.replies import array, bulk, error
from hypercache.resp.session import internal_session
from hypercache.resp.state._write_watch import IMPORTER_PREFIX, WATCHDOG_NAME
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.wait.progress import ReplicationProgress

_LOCAL: Final = "hypercache.continuity"
_NO_MEMBER: Final = "TRYAGAIN this node is not a member of a cluster"
_WAIT_SECONDS: Final = 0.25


class Continuity(msgspec.Struct, frozen=True):
    """One node's report. It is sent as JSON."""

    run_id: str  # changes when the node restarts
    is_in_sync: bool
    failover_ms: int  # when it last saw a member fail or restart, in Unix milliseconds; 0 for never
    owners: int  # the number of members that own slots, alive or not
    has_slots: bool
    replicas: int  # the lowest number of other nodes that hold a key of a database
    acknowledged: int  # the lowest number of those that have all of its earlier writes
    evicted: int  # keys evicted from the databases since it started
    floors: dict[int, str]  # the stamp of the last flush of each flushed database, as 32 hexadecimal digits
    local_flushes: int  # flushes without a stamp since it started, as on a single node
    importers: list[str]  # the client names of the connected imports
    feature_level: int = 0  # the cluster's


def has_importer(server: ServerContext) -> bool:
    """Return whether `hypercache import`, or another client with CLIENT IMPORT-SOURCE ON, is connected to this member."""
    prefix, watchdog = IMPORTER_PREFIX.encode(), WATCHDOG_NAME.encode()
    sessions = (each.session for each in server.clients if each.session.name != watchdog)
    return any(each.import_source or (each.name or b"").startswith(prefix) for each in sessions)


def _report_later(server: ServerContext, done: Callable[[bytes], None]) -> None:
    """Wait briefly for the replicas of this node's writes, as WAIT does. Then call ``done`` with the report."""
    if server.cluster.copies is None:
        done(error(_NO_MEMBER))
        return
    keyspace, written = server.keyspace, server.cluster.copies.written
    stores = {number: store for store in keyspace.all_stores() for number in keyspace.numbers_of(store.name)}
    counts: list[int] = []

    def on_count(count: int) -> None:
        counts.append(count)
        if len(counts) >= len(stores):
            done(_report(server, written, stores, min(counts)))

    if not stores:
        on_count(0)
    for store in stores.values():
        if (guaranteed := written.guaranteed_replicas(store)) is None:
            written.count(store, written.max_replicas(store), _WAIT_SECONDS, on_count)
        else:
            on_count(guaranteed)


def _report(server: ServerContext, written: ReplicationProgress, stores: dict[int, StoreLike], acknowledged: int) -> bytes:
    members = [] if server.cluster.members is None else list(server.cluster.members.all())
    own = next((each for each in members if each.is_self), None)
    if own is None:
        return error(_NO_MEMBER)
    names = [each.session.name.decode(errors="replace") for each in server.clients if each.session.name]
    report = Continuity(
        run_id=server.process.run_id,
        is_in_sync=own.is_in_sync and own.state in ("up", "leaving"),
        failover_ms=written.lost_ms,
        owners=sum(each.slots > 0 for each in members),
        has_slots=own.slots > 0,
        replicas=min((written.guaranteed_replicas(each) or written.max_replicas(each) for each in stores.values()), default=0),
        acknowledged=acknowledged,
        evicted=sum(each.evicted for each in stores.values()),
        floors={number: f"{store.floor:032x}" for number, store in stores.items() if store.floor},
        local_flushes=sum(each.local_flushes for each in stores.values() if each.log is None),
        importers=[each for each in names if each.startswith(IMPORTER_PREFIX)],
        feature_level=server.cluster.feature_level(),
    )
    return bulk(msgspec.json.encode(report))


@command(
    "hypercache.node|continuity",
    2,
    "admin noscript stale",
    "Reports each node's restarts, failovers, flushes and evictions.",
    group="server",
    since="7.0.0",
    complexity="O(N) messages for N nodes, and O(M) for their M clients",
)
def continuity(session: Session, args: list[bytes]) -> None:
    """Reply with a `Continuity` for each reachable node, or with an error in its place."""
    server, store = session.server, session.store
    router = server.router
    if router is None:
        raise CommandError("ERR this server is not part of a cluster")

    def gather(done: Callable[[bytes], None], *own: bytes) -> None:
        internal = internal_session(server, store, store.now_ms)
        router.run_on_others(internal, local_continuity, [_LOCAL.encode()], lambda replies: done(array([*own, *replies])))

    session.later = gather if router.relays else lambda done: _report_later(server, partial(gather, done))


@command(
    _LOCAL,
    1,
    "readonly stale",
    "Reports this node's continuity, for another node.",
    group="server",
    between_nodes=True,
    traits={SKIP_COMMIT},
)
def local_continuity(session: Session, args: list[bytes]) -> None:
    """Reply with this node's `Continuity`."""
    session.later = partial(_report_later, session.server)
