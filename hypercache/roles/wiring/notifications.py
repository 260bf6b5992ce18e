"""Construction of cluster-wide client notifications: pub/sub messages, invalidations of tracked keys, and barriers."""

from typing import TYPE_CHECKING

from hypercache.cluster.clients._deliveries import Deliveries
from hypercache.cluster.clients._subscriber_guard import SubscriberGuard
from hypercache.cluster.clients.master_names import SharedMasterNames
from hypercache.cluster.clients.pubsub import ClusterPubSub
from hypercache.cluster.clients.tracking import RemoteTracking
from hypercache.levels import RAFT, level_of
from hypercache.routing._origins import OriginHandler
from hypercache.routing._outcomes import AwaitedHandler

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.clients.barrier import ClusterBarrier
    from hypercache.cluster.clients.pubsub import PrefixInterest
    from hypercache.replication.ring_view import RingView
    from hypercache.resp import ServerContext
    from hypercache.ring import View
    from hypercache.roles.wiring.cluster_port import ClusterPort


def connect_notifications(
    server: ServerContext,
    cluster_port: ClusterPort,
    barrier: ClusterBarrier,
    ring: RingView,
    clock: IReactorTime,
    on_prefix_interest: PrefixInterest = lambda *_: None,
    deliveries: Deliveries | None = None,
) -> RemoteTracking:
    """Connect the clients to pub/sub messages and invalidations from other nodes. Return the receiver of the invalidations."""
    channels, trackers = server.channels, server.trackers
    deliveries = deliveries or Deliveries(channels)
    tracking = RemoteTracking(trackers, lambda store: 0 if server.router is None else server.router.count_of(store))
    pubsub = ClusterPubSub(
        channels,
        clock,
        on_prefix_interest=on_prefix_interest,
        on_tracked_keys=tracking.on_tracked_keys,
        is_in_doubt=barrier.is_held,
        on_replaced_store=tracking.on_replaced_store,
        on_flushed_store=trackers.flushed,
        deliveries=deliveries,
    )
    guard = _guard_subscribers(server, cluster_port, ring, clock, pubsub)

    def update_tracked() -> None:
        channels.set_tracked(here=bool(trackers), elsewhere=bool(deliveries.tracking_links))

    def reporters_of(name: str) -> int:
        store, router = server.keyspace.named(name), server.router
        if store is None or router is None:
            return 0
        # No read of a raft store can miss a flush that any node has applied.
        return 0 if level_of(store) == RAFT else len(router.primary_nodes(store))

    trackers.reporters_of = reporters_of
    trackers.watchers.subscribe(update_tracked)
    deliveries.tracking_changed.subscribe(update_tracked)
    channels.send_invalidations.subscribe(trackers.settle)
    barrier.deliveries = deliveries
    barrier.before_round.subscribe(pubsub.flush)
    # The barrier comes last: on a new link, its requests must follow the messages of the others.
    cluster_port.watch_links(guard, pubsub, tracking, SharedMasterNames(server, clock), barrier)
    cluster_port.add_handler(*pubsub.handlers(), barrier.handler())
    origins = OriginHandler()
    server.cluster.forward_timed_out = origins.timed_out
    cluster_port.add_handler(origins, AwaitedHandler())
    return tracking


def _guard_subscribers(
    server: ServerContext,
    cluster_port: ClusterPort,
    ring: RingView,
    clock: IReactorTime,
    pubsub: ClusterPubSub,
) -> SubscriberGuard:
    """Connect both sides of the reports on lost messages. Return the receiver."""

    def is_primary(node: int, store: str) -> bool:
        return bool(ring.view.of(store).served_by((node,)))

    def served_in(view: View) -> list[str]:
        return [each.name for each in server.keyspace.all_stores() if view.of(each.name).served_by((view.own_id,))]

    pubsub.losses.served_stores = lambda: served_in(ring.view)
    ring.changed.subscribe(lambda before, _: pubsub.losses.record_served(served_in(before)))
    guard = SubscriberGuard(server, clock, member_of=cluster_port.member, is_primary=is_primary)
    cluster_port.state_applied.subscribe(guard.state_changed)
    pubsub.loss_reported.subscribe(guard.on_report)
    pubsub.events_dropped.subscribe(guard.disconnect)
    return guard
