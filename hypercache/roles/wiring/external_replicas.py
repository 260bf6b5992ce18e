"""Construction of a node's outbound feeds, and of its gateway for Redis and Valkey replicas."""

from typing import TYPE_CHECKING

from hypercache.cluster_state.losses import lineage_of
from hypercache.external_replicas.cluster import ClusterSource
from hypercache.external_replicas.encoder import RedisEncoder
from hypercache.external_replicas.gateway import Gateway
from hypercache.external_replicas.outbound.feeds import OutboundFeeds
from hypercache.external_replicas.outbound.placement import Placement

if TYPE_CHECKING:
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.environment import NodeEnvironment
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.sharding import ShardingWiring


def serve_external_replicas(env: NodeEnvironment, sharding: ShardingWiring, port: ClusterPort, clients: ClientFactory) -> Gateway:
    """Serve FeedRequest on the cluster port, and PSYNC on the client port."""
    settings, server, keyspace, clock = env.settings, clients.server, sharding.keyspace, env.reactor
    feeds = OutboundFeeds(
        Placement(keyspace, sharding.ring, sharding.replication, settings.replication.replicas),
        server.scheduler,
        link_to=sharding.links.link_to,
        new_encoder=lambda options: RedisEncoder(options, server.config.converters),
        lineage=lambda: lineage_of(sharding.control_machine.state),
        clock=clock,
        buffer_bytes=settings.resp.replica_buffer,
    )
    source = ClusterSource(
        keyspace,
        sharding.ring,
        feeds,
        state=lambda: sharding.control_machine.state,
        link_to=sharding.links.link_to,
        record_import=server.cluster.record_import,
    )
    server.cluster.external_replicas = gateway = Gateway(source, clients, settings, clock=clock, rng=env.rng)
    port.add_handler(feeds.handler())
    port.watch_links(gateway)
    return gateway
