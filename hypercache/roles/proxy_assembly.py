"""Builds a proxy. Production and the simulator both call `assemble_proxy`."""

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from hypercache.cluster.control.observer import ClusterObserver
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.roles.ordered_services import OrderedServices, Step
from hypercache.roles.wiring._client_access import client_access
from hypercache.roles.wiring.client_port import (
    close_clients_gracefully,
    make_client_factory,
    make_server,
    share_clients,
    share_parameters,
)
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.keyspace import packing_of
from hypercache.roles.wiring.login_guard import LoginGuard
from hypercache.roles.wiring.proxy import ProxyWiring
from hypercache.roles.wiring.stats import ProcessStats, membership_info
from hypercache.roles.workers.former import FormerWorkers
from hypercache.routing.outside.handler import OutsideWrites
from hypercache.store import Keyspace
from hypercache.wire import Capability, NodeType

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from twisted.application.service import Service

    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.environment import Environment
    from hypercache.roles.wiring.cluster_port import ClusterPort


@dataclass
class ProxyParts:
    """A proxy that is ready to start."""

    keyspace: Keyspace  # has empty stores, so that clients can select them by name
    observer: ClusterObserver
    cluster_port: ClusterPort
    clients: ClientFactory  # its `server` is the context that commands run in
    data_path: ProxyWiring
    process: ProcessStats
    former_workers: FormerWorkers
    paths: CompiledPaths
    client_port_opened: Listeners[[]]
    tick: Listeners[[]]  # called several times per second
    services: OrderedServices


def assemble_proxy(
    env: Environment, removed: Callable[[], None], clients: ClientFactory | None = None, *, rejoins: bool = False
) -> ProxyParts:
    """Build a proxy. Raises ConfigurationError if the settings conflict.

    ``removed`` is called when the proxy is removed from the cluster, and must stop it. ``clients`` replaces the standard factory of
    the client port. ``rejoins`` says that a removed process is restarted as a new member.
    """
    settings, identity = env.settings, env.identity
    keyspace = Keyspace(origin=identity.node_id, rng=env.rng, databases=settings.resp.databases, packing=packing_of(settings))

    def advance_keyspace() -> None:
        keyspace.advance(int(env.wall() * 1000))

    advance_keyspace()
    observer = ClusterObserver(identity, removed, rejoins=rejoins)
    capabilities = Capability.CUCKOO_FILTERS if settings.proxy.filters else 0
    port = env.cluster_port(keyspace, control=observer, node_type=NodeType.PROXY, capabilities=capabilities)
    if clients is None:
        clients = make_client_factory(env)
    data_path = ProxyWiring(env, keyspace, observer, port, clients.table)

    process = ProcessStats(keyspace, clients)
    sections = {
        "replication": lambda: membership_info(identity, port),
        "proxy": data_path.stats,
    }
    services = data_path.services.copy()
    services["plugins"] = port.plugin_host.running
    services["advertised"] = env.ports.proxy_address
    server = make_server(env, clients, keyspace, process, sections, **services)
    share_parameters(env, server, port)
    share_clients(env, server, port, lambda: observer.state, has_log_writes=lambda: False)
    data_path.serve(server)
    port.add_handler(OutsideWrites(clients))
    port.plugin_clients.factory = clients
    LoginGuard(settings, "proxy", port.peers, has_members=lambda: True).follow(server.users)
    former_workers = FormerWorkers(identity.node_id, observer, services["members"], env.reactor)
    paths = CompiledPaths(env.ports, port.peers)
    paths.add_clients(server)

    tree = OrderedServices("proxy")
    parts = ProxyParts(keyspace, observer, port, clients, data_path, process, former_workers, paths, Listeners(), Listeners(), tree)
    parts.tick.subscribe(advance_keyspace, data_path.stalls.tick)
    for service in _services(env, parts):
        service.setServiceParent(tree)
    return parts


def _services(env: Environment, parts: ProxyParts) -> Iterator[Service]:
    """Yield the services in the order in which they start. They stop in reverse order."""
    ports, port = env.ports, parts.cluster_port
    ticks = PeriodicTask(parts.tick, env.reactor)

    async def open_client_port() -> None:
        await ports.listen("resp", parts.clients)
        parts.client_port_opened()

    async def close_clients() -> None:
        await ports.close("resp")
        await close_clients_gracefully(parts.clients, env.reactor)

    yield from client_access(env, parts.clients)
    yield Step("tracer", stop=env.tracer.stop)
    yield Step("plug-ins", port.plugin_host.start, port.stop_plugins)
    # The ports open first, because the proxy advertises their addresses.
    yield Step("cluster port", partial(ports.listen, "cluster", port.port_factory), partial(ports.close, "cluster"))
    yield Step("users", parts.data_path.start_hold.begin, parts.data_path.start_hold.end)
    yield Step("client port", open_client_port)
    yield Step("membership", lambda: port.join(ports.host_of("cluster"), ports.client_address()), port.leave)
    yield Step("data path", stop=parts.data_path.stop)
    yield Step("former workers", stop=parts.former_workers.stop)
    yield Step("maintenance", partial(ticks.start, EXPIRY_TICK_SECONDS, now=False), ticks.stop)
    yield Step("memory baseline", parts.process.begin)
    yield Step("drain", stop=close_clients)
