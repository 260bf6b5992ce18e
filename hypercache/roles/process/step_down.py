"""Slot handover before a graceful stop, so that clients see almost no interruption."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.levels import RAFT, level_of
from hypercache.limits import STEP_DOWN_SECONDS
from hypercache.resp import RequestParser, ServerContext, engine_for
from hypercache.resp.session import internal_session
from hypercache.roles.process._limits import BULK_POLL_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.stream.replicator import RingReplicator

_log = Logger()
_COUNT = b"*1\r\n$6\r\nDBSIZE\r\n"


async def deliver_bulk(replicator: RingReplicator, deadline: float, clock: IReactorTime) -> None:
    """If large changes are in transit, wait until the replicas have them, or until ``deadline`` in reactor time.

    They take longer than the other waits of a stop, and what no replica has is discarded when this node returns.
    """
    positions = replicator.queued_positions()
    if replicator.delivering_to(positions):
        # The replicator sends at the end of the iteration.
        await deferLater(clock, 0)
    if not replicator.has_bulk():
        return
    _log.info(
        "waiting up to {seconds:.0f} s for the replicas to receive large changes", seconds=max(0.0, deadline - clock.seconds())
    )
    while replicator.delivering_to(positions) and clock.seconds() < deadline:
        await deferLater(clock, BULK_POLL_SECONDS)


async def hand_over(server: ServerContext, control: ControlPlane, ring: RingView, clock: IReactorTime) -> None:
    """Hand this node's slots to other nodes, and wait up to `STEP_DOWN_SECONDS` until they serve them.

    DBSIZE is the probe: it is answered only when every slot of the store is served.
    """
    if not await control.step_back():
        return
    stores, separate = server.keyspace.all_stores(), ring.view.stores
    # The sharded stores are handed over together, so one stands for all.
    sharded = [store.name for store in stores if level_of(store) != RAFT and store.name not in separate]
    names = [*sharded[:1], *separate]
    probes = [_served(server, name, clock) for name in names]
    for served in probes:
        served.addTimeout(STEP_DOWN_SECONDS, clock).addErrback(lambda _: b"")
    found = await DeferredList(probes)
    if all(reply.startswith(b":") for _, reply in found):
        _log.info("other nodes have taken over this node's slots")
    else:
        _log.warn("other nodes have not taken over all of this node's slots; stopping anyway")


def _served(server: ServerContext, name: str, clock: IReactorTime) -> Deferred[bytes]:
    """Run DBSIZE on a store and return the reply."""
    served: Deferred[bytes] = Deferred()
    store = server.keyspace.named(name)
    if store is None:
        served.callback(b":0\r\n")
        return served
    session = internal_session(server, store, server.keyspace.now_ms)

    def ready() -> None:
        served.callback(engine.feed(b"", server.keyspace.now_ms))

    engine = engine_for(session, server.table, RequestParser(), ready)
    reply = engine.feed(_COUNT, server.keyspace.now_ms)
    if reply or session.closing:
        served.callback(reply)
    return served
