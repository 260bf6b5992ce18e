"""Records what the replies to data commands wait for: the commit of the writes that they may reflect, and the lease.

A command that has run on this node adds to `Session.dependencies`. Whoever sends the replies takes them, and holds the replies.
A store without replicas and a ``raft`` store add none. `hypercache/core/engine/reply_dependencies.pxi` is the compiled part.
"""

from typing import TYPE_CHECKING

from hypercache.resp.execution.failover import may_block
from hypercache.resp.placement import key_positions
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    type Start = Callable[[Callable[[bytes], None]], None]


def depend_on_command(session: Session, store: StoreLike, entry: Command, request: list[bytes]) -> None:
    """Record a command that has just run on a store. If it has set `Session.later`, that work counts too."""
    if store.log is not None or store.table.commits is None or not entry.uses_data or session.scripted:
        return
    if session.readonly and not entry.may_write and _reads_replica(session, store, entry, request):
        return
    if session.later is not None:
        session.later = depending(session, store, session.later, writes=entry.may_write)
        return
    pops = entry.may_write and entry.built_in and may_block(entry, request) and not session.writes.pipeline_wrote
    reaches_stores = entry.runs_script or entry.databases is not None or not entry.has_keys
    session.dependencies.add(store.table, entry.may_write, pops, reaches_stores)


def depend_on_stores(session: Session, store: StoreLike, *, writes: bool) -> None:
    """Record work on a store that may have used any key of any store."""
    if store.log is None and store.table.commits is not None:
        session.dependencies.add(store.table, writes, False, True)


def depend_on_other_stores(session: Session, stores: Iterable[StoreLike]) -> None:
    """Record that a command has just used some stores. The selected store may have no replicas, and then adds no dependency."""
    run = session.server.scripting.running if session.scripted else None
    for store in stores:
        if store is session.store:
            continue
        if run is None:
            depend_on_stores(session, store, writes=True)
        else:
            run.depend_on(store)


def depending(session: Session, store: StoreLike, start: Start, *, writes: bool) -> Start:
    """Wrap deferred work, so that its reply waits for the writes up to its end, and fails if any were given up since its start."""

    def begin(done: Callable[[bytes], None]) -> None:
        def end(reply: bytes) -> None:
            depend_on_stores(session, store, writes=writes)
            done(reply)

        depend_on_stores(session, store, writes=writes)
        start(end)

    return begin


def _reads_replica(session: Session, store: StoreLike, entry: Command, request: list[bytes]) -> bool:
    router, positions = session.server.router, key_positions(entry, request)
    owned = None if router is None else router.owned(store)
    return owned is not None and bool(positions) and not owned[slot_of(request[positions[0]])]
