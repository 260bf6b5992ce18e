"""Construction of cluster-wide client notifications: pub/sub messages, invalidations of tracked keys, and barriers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.cluster.pubsub import ClusterPubSub
from hypercache.cluster.tracking import RemoteTracking

if TYPE_CHECKING:
    from hypercache.resp import ServerContext
    from hypercache.roles.wiring.cluster_port import ClusterPort


def connect_notifications(server: ServerContext, cluster_port: ClusterPort, clock: Any) -> tuple[ClusterPubSub, RemoteTracking]:
    """Connect the clients to pub/sub messages and invalidations from other nodes. Return the two components."""
    publishing = ClusterPubSub(server.channels, clock)
    server.trackers.clock = server.channels.clock = clock
    tracked = RemoteTracking(server.trackers)
    publishing.heard = tracked.heard
    cluster_port.watch_links(publishing)
    cluster_port.watch_links(tracked)
    server.barrier = barrier = cluster_port.barrier
    barrier.before_round = publishing.flush
    # Last: on a new link, its requests must follow the messages of the others.
    cluster_port.watch_links(barrier)
    for handler in (*publishing.handlers(), barrier.handler()):
        cluster_port.add_handler(handler)
    return publishing, tracked
