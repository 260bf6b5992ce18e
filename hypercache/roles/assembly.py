"""Builds a cache node. Production, the simulator and the tests all call `assemble_node`."""

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import ensureDeferred

from hypercache.changes.dispatcher import Changes
from hypercache.cluster.links.peer_links import PeerLinks
from hypercache.cluster.nodes.history import founding_wait
from hypercache.cluster_state.machine import ControlMachine
from hypercache.external_replicas.gateway import Gateway
from hypercache.interfaces import ILoader
from hypercache.net.resp_server.factory import ClientFactory
from hypercache.net.resp_server.redis_cluster_port import RedisClusterFactory
from hypercache.resp import ServerContext
from hypercache.resp.context import Services
from hypercache.roles.drain import Drain
from hypercache.roles.environment import NodeEnvironment, StorePersistence
from hypercache.roles.maintenance import Maintenance
from hypercache.roles.ordered_services import OrderedServices, Step
from hypercache.roles.wiring._client_access import client_access
from hypercache.roles.wiring.client_port import (
    hold_script_changes,
    make_client_factory,
    make_server,
    script_environment,
    share_clients,
    share_parameters,
)
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.consensus import RaftWiring
from hypercache.roles.wiring.external_replicas import serve_external_replicas
from hypercache.roles.wiring.keyspace import make_keyspace
from hypercache.roles.wiring.login_guard import LoginGuard
from hypercache.roles.wiring.remote import RemotePort, RemoteWiring
from hypercache.roles.wiring.routing import RoutingWiring
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.roles.wiring.stats import NodeStats, ProcessStats
from hypercache.roles.wiring.storage_tier import StorageTier
from hypercache.routing.outside.handler import OutsideWrites
from hypercache.storage_tier.loading.loaders import loader_named
from hypercache.storage_tier.loading.read_through import OriginSource
from hypercache.storage_tier.write_behind._replica_gate import ReplicaGate
from hypercache.store import Keyspace
from hypercache.store_plugins.host import StorePlugins
from hypercache.store_plugins.throttle import WriteThrottle
from hypercache.wire import Capability

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from twisted.application.service import Service
    from twisted.internet.defer import Deferred

    from hypercache.cluster.control._disk_monitor import DiskMonitor
    from hypercache.external_replicas.outbound.feed import OutboundFeed
    from hypercache.net.peers.factory import PeerContext
    from hypercache.replication.stream.handler import OutsideHandler
    from hypercache.wire.messages import ReplicateData, ReplicateResponse


@dataclass
class DataParts:
    """The stores, their files and their replication."""

    keyspace: Keyspace
    persistence: StorePersistence
    sharding: ShardingWiring


@dataclass
class ClusterParts:
    """The Raft group, the cluster port, and the routing of commands over it."""

    consensus: RaftWiring
    port: ClusterPort
    routing: RoutingWiring


@dataclass
class ServerParts:
    """The client port, its statistics, the sources of missing keys, and the plug-ins that follow the stores."""

    clients: ClientFactory  # its `server` is the context that commands run in
    process: ProcessStats
    paths: CompiledPaths
    stats: NodeStats
    tier: StorageTier | None
    loading: OriginSource | None
    store_plugins: StorePlugins


@dataclass
class NodeParts:
    """A node that is ready to start."""

    data: DataParts
    cluster: ClusterParts
    server: ServerParts
    maintenance: Maintenance
    drain: Drain
    services: OrderedServices
    remote_port: RemotePort | None = None  # None if it is off
    feeds: Iterable[OutboundFeed] = ()


def assemble_node(env: NodeEnvironment) -> NodeParts:
    """Build a node. Raises ConfigurationError if the settings conflict, and StorageError if its files are unusable."""

    # Each part is built from the earlier ones. These two requests go to later ones, and are made only by a running node.
    def close_clients() -> Deferred[None]:
        return ensureDeferred(drain.close_clients())

    def write_from_outside(context: PeerContext, message: ReplicateData) -> ReplicateResponse | Deferred[ReplicateResponse]:
        return outside_writes.handle(context, message)

    data = _build_data(env, PeerLinks(), ControlMachine())
    cluster = _build_cluster(env, data, close_clients, write_from_outside)
    server = _build_server(env, data, cluster)
    outside_writes = OutsideWrites(server.clients)
    cluster.port.plugin_clients.factory = server.clients
    server.clients.server.cluster.record_import = cluster.consensus.members.record_import
    gateway = serve_external_replicas(env, data.sharding, cluster.port, server.clients)
    remote = RemoteWiring(env, data.sharding, cluster.consensus, cluster.port, server.clients.server)
    _guard_logins(env, cluster, remote, server.clients.server)
    control = cluster.consensus.control
    maintenance = Maintenance(env, data.sharding, control, server.clients, cluster.port.peers)
    control.is_indexing = server.store_plugins.is_indexing
    maintenance.tick.subscribe(
        cluster.routing.maintain,
        server.store_plugins.maintain,
        remote.service.maintain,
        data.sharding.losses.maintain,
        data.sharding.candidacy.maintain,
    )
    disks = data.sharding.watch_disks(control, cluster.port, cluster.routing.view_monitor.confirm)
    maintenance.tick.subscribe(disks.tick, data.sharding.replication.maintain)
    has_log_requests = cluster.consensus.gateway.is_busy
    drain = Drain(env, data.sharding, control, server.clients, data.persistence, has_log_requests, gateway.feeds, server.tier)
    services = OrderedServices("node", *_services(env, data, cluster, server, gateway, remote, maintenance, disks), drain)
    return NodeParts(data, cluster, server, maintenance, drain, services, remote.port, gateway.feeds)


def _guard_logins(env: NodeEnvironment, cluster: ClusterParts, remote: RemoteWiring, server: ServerContext) -> None:
    port = cluster.port

    def has_members() -> bool:
        if port.membership is not None:
            return bool(port.members())
        return env.identity.clustered and bool(cluster.consensus.control.last_members() - {env.identity.node_id})

    LoginGuard(env.settings, "node", port.peers, has_members, None if remote.port is None else remote.port.peers).follow(
        server.users
    )


def _services(
    env: NodeEnvironment,
    data: DataParts,
    cluster: ClusterParts,
    server: ServerParts,
    gateway: Gateway,
    remote: RemoteWiring,
    maintenance: Maintenance,
    disks: DiskMonitor,
) -> Iterator[Service]:
    """Yield the services in the order in which they start. They stop in reverse order, after `Drain`."""
    ports, port, consensus = env.ports, cluster.port, cluster.consensus

    async def open_client_ports() -> None:
        data.persistence.begin_loading()
        await ports.listen("resp", server.clients)
        await ports.listen_for_cluster_clients(RedisClusterFactory(server.clients), port.withdraw_cluster_client_address)

    yield from client_access(env, server.clients)
    if server.tier is not None:
        yield Step("storage tier", server.tier.start, server.tier.stop)
    if server.loading is not None:
        yield Step("loader", server.loading.attach)
    # Clients get LOADING while the stores are read. `Drain` closes these ports.
    yield Step("client ports", open_client_ports)
    yield Step("stores", data.persistence.start, data.persistence.stop)
    yield Step("users", consensus.hold_clients)
    yield Step("store limits", consensus.limits.start)
    yield Step("disk monitor", lambda: disks.watch_data((server.tier or data.persistence).watched_disk()))
    yield Step("standings", partial(data.sharding.replication.standings.load, data.persistence))
    if server.loading is not None:
        # The stores must not change after their files are closed.
        yield Step("loads in progress", stop=server.loading.stop)
    yield Step("tracer", stop=env.tracer.stop)
    yield Step("plug-ins", port.plugin_host.start, port.stop_plugins)
    # Peers see this node only after its stores are read. The port opens first, because the node advertises its address.
    yield Step("cluster port", partial(ports.listen, "cluster", port.port_factory), partial(ports.close, "cluster"))
    yield Step("membership", lambda: port.join(ports.host_of("cluster"), *ports.advertised_addresses()), port.leave)
    yield Step("consensus", consensus.start, consensus.stop)
    yield Step("view monitor", stop=cluster.routing.stop)
    if env.settings.plugins.strict:
        yield Step("check of store plug-ins", server.store_plugins.require_attached)
    yield Step("store plug-ins", stop=server.store_plugins.stop)
    yield Step("external replicas", stop=gateway.stop)
    if remote.port is not None:
        yield Step("remote port", remote.port.open, remote.port.close)
    yield Step("remotes", stop=remote.service.stop)
    yield maintenance
    yield Step("memory baseline", server.process.begin)
    yield Step("founding", lambda: consensus.control.founding_decided)


def _build_data(env: NodeEnvironment, links: PeerLinks, applied: ControlMachine) -> DataParts:
    settings, identity = env.settings, env.identity
    keyspace = make_keyspace(settings, identity.node_id, env.policies, env.rng, int(env.wall() * 1000))
    changes = Changes(keyspace, env.reactor)
    persistence = env.persistence(keyspace, changes)
    sharding = ShardingWiring(
        settings,
        identity,
        keyspace,
        reactor=env.reactor,
        tracer=env.tracer,
        alone=not (settings.cluster.join or identity.clustered or founding_wait(settings, identity)),
        report_failure=env.command_failed,
        wall=env.wall,
        links=links,
        control_machine=applied,
        changes=changes,
        log=persistence,
    )
    return DataParts(keyspace, persistence, sharding)


def _build_cluster(
    env: NodeEnvironment, data: DataParts, close_clients: Callable[[], Deferred[None]], outside: OutsideHandler
) -> ClusterParts:
    sharding = data.sharding
    consensus = RaftWiring(
        env.settings,
        sharding,
        env.policies,
        env.plugins.resolvers,
        reactor=env.reactor,
        rng=env.rng,
        wall=env.wall,
        make_control=lambda machine: env.control_plane(machine, sharding, close_clients),
        store_plugins=env.plugins.store_plugins,
    )
    control = consensus.control
    port = env.cluster_port(
        data.keyspace,
        links=sharding.links,
        control=control,
        replication=sharding.replication,
        applier=sharding.applier,
        outside=outside,
        on_peer_clock=sharding.clock_skew.on_peer_clock,
        capabilities=Capability.CUCKOO_FILTERS,
    )
    port.busy.on_busy.subscribe(control.member_busy)
    sharding.report_to(control, port)
    routing = RoutingWiring(
        env.settings,
        data.keyspace,
        sharding,
        control,
        consensus.stores,
        port,
        consensus.barrier,
        reactor=env.reactor,
        tracer=env.tracer,
        wall=env.wall,
        own_addresses=env.ports.advertised_addresses,
    )
    return ClusterParts(consensus, port, routing)


def _build_server(env: NodeEnvironment, data: DataParts, cluster: ClusterParts) -> ServerParts:
    keyspace, replication = data.keyspace, data.sharding.replication
    consensus, routing = cluster.consensus, cluster.routing
    clients = make_client_factory(env, after_feed=replication.changes.dispatch_if_changed)
    process = ProcessStats(keyspace, clients)
    paths = CompiledPaths(env.ports, cluster.port.peers)
    stats = NodeStats(
        env,
        keyspace,
        clients,
        replication,
        data.sharding.ring,
        cluster.port,
        consensus.control,
        persistence=data.persistence.stats,
        sections={
            "plugins": env.stopwatch.stats,
            "paths": paths.stats,
            "losses": data.sharding.losses.stats,
        },
    )
    sections = {
        "replication": stats.replication,
        "raft": stats.raft,
        "persistence": data.persistence.stats,
        **routing.sections,
    }
    services = routing.services | Services(
        members=consensus.members,
        libraries=consensus.libraries,
        metadata=consensus.metadata,
        saving=data.persistence,
        plugins=cluster.port.plugin_host.running,
        scripts=script_environment(env.reactor, env.script_clock),
        wall=lambda: int(env.wall() * 1_000_000),
    )
    server = make_server(env, clients, keyspace, process, sections, **services)
    share_parameters(env, server, cluster.port)
    share_clients(env, server, cluster.port, lambda: consensus.control.state, consensus.gateway.has_writes)
    hold_script_changes(server, replication.changes, clients.gate)
    consensus.serve(server)
    routing.serve(server)
    tier, loading = _build_tier(env, data.sharding, server), _build_loading(env, data.sharding, server)
    paths.add_clients(server)
    paths.add_replication(keyspace, replication.replicator)
    return ServerParts(clients, process, paths, stats, tier, loading, _build_store_plugins(env, keyspace, server))


def _build_store_plugins(env: NodeEnvironment, keyspace: Keyspace, server: ServerContext) -> StorePlugins:
    server.local.store_plugins = plugins = StorePlugins(
        env.plugins.store_plugins,
        keyspace,
        clock=env.reactor,
        timer=env.timer,
        timed=env.stopwatch.call,
        is_suspended=lambda: server.scheduler.suspended,
        metadata=server.cluster.metadata,
        throttle=WriteThrottle(server, env.reactor, env.timer, env.settings.cluster.forward_timeout),
    )
    return plugins


def _build_tier(env: NodeEnvironment, sharding: ShardingWiring, server: ServerContext) -> StorageTier | None:
    if env.settings.persistence.mode != "storage":
        return None
    tier = StorageTier(
        env.settings,
        sharding.keyspace,
        sharding.replication.changes,
        state=lambda: sharding.control_machine.state,
        link_to=sharding.links.link_to,
        reactor=env.reactor,
        file=env.queue_file(),
        make_journal=env.queue_journal,
        gate=ReplicaGate(sharding.ring, sharding.serving, sharding.replication, lambda: sharding.control_machine.state),
    )
    server.stats.sections["storage"] = tier.stats
    sharding.attach_tier(tier)
    return tier


def _build_loading(env: NodeEnvironment, sharding: ShardingWiring, server: ServerContext) -> OriginSource | None:
    settings = env.settings
    loader = loader_named(settings, env.plugins.loaders, env.reactor)
    if loader is None:
        return None
    loading = OriginSource(
        env.stopwatch.watched(ILoader, loader, settings.loading.loader),
        settings.loading,
        keyspace=sharding.keyspace,
        clock=env.reactor,
        wall=env.wall,
        rng=env.rng,
        changed=sharding.replication.changes.schedule_dispatch,
    )
    server.stats.sections["loading"] = loading.stats
    return loading
