"""The proxy service: a single endpoint for Redis clients in front of the cache nodes."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.cluster.control.observer import ClusterObserver
from hypercache.errors import ConfigurationError
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.net.addresses import parse_address
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.roles.base import RoleContext
from hypercache.roles.ordered_services import Step
from hypercache.roles.role import PORT_SECTIONS, Role
from hypercache.roles.wiring.admin import AdminWiring
from hypercache.roles.wiring.client_port import close_clients_gracefully, make_client_factory, make_server, share_parameters
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.dashboard import slot_placement
from hypercache.roles.wiring.proxy import ProxyWiring
from hypercache.roles.wiring.stats import (
    ProcessStats,
    client_stats,
    command_stats,
    identity_stats,
    membership_info,
    peer_link_stats,
)
from hypercache.roles.workers.former import FormerWorkers
from hypercache.store import Keyspace
from hypercache.wire import Capability, NodeType

if TYPE_CHECKING:
    from collections.abc import Iterator

    from twisted.application.service import Service

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.protocol import ClientFactory


class ProxyService(Role):
    """A proxy: forwards client commands to the nodes that hold the keys. Raises ConfigurationError for bad settings."""

    name = "hypercache-proxy"

    def __init__(self, settings: Settings, reactor: IReactor) -> None:
        if not settings.cluster.join:
            raise ConfigurationError("a proxy needs a cluster: pass --join HOST:PORT of a member")
        context = RoleContext("proxy", settings, PORT_SECTIONS, reactor)
        super().__init__(context)
        settings, reactor = context.settings, context.reactor
        # Empty stores, so that clients can select them by name.
        self.keyspace = Keyspace(origin=self.identity.node_id, rng=context.rng, databases=settings.resp.databases)
        self.keyspace.advance(int(time.time() * 1000))

        # The cluster port, the client port, and the data path between them.
        self.observer = observer = ClusterObserver(self.identity, self._request_stop)
        self.cluster_port = cluster_port = context.cluster_port(
            self.keyspace,
            control=observer,
            node_type=NodeType.PROXY,
            capabilities=Capability.CUCKOO_FILTERS if settings.proxy.filters else 0,
        )
        self.clients = self.client_factory = self._make_clients()
        self.data_path = ProxyWiring(context, self.keyspace, observer, cluster_port, self.clients.table)

        # The context that commands run in.
        self.process = ProcessStats(self.keyspace, self.clients)
        sections = {
            "replication": lambda: membership_info(self.identity, self.cluster_port),
            "proxy": self.data_path.stats,
            # Clients see a single server that has all keys.
            "cluster": lambda: {"cluster_enabled": 0},
        }
        services = self.data_path.services.copy()
        if settings.resp.advertise:
            services["advertised"] = lambda: parse_address(self.ports.client_address())
        server = make_server(context, self.clients, self.keyspace, self.process, sections, **services)
        share_parameters(context, server, self.cluster_port)
        self.data_path.serve(server)
        self.former_workers = FormerWorkers(self.identity.node_id, observer, services["members"], reactor)

        # The admin port.
        self.paths = CompiledPaths(self.ports, self.cluster_port.peers)
        self.paths.add_clients(server)
        self.admin_port = AdminWiring(
            context,
            cluster_port,
            stats=self._stats,
            status=partial(context.status, observer, cluster_port),
            not_ready_reason=self._not_ready_reason,
            clients=self.clients,
            placement=partial(slot_placement, self.data_path.ring, lambda: observer.state, int),
        )
        self.admin = self.admin_port.resource

        self._tick_task = PeriodicTask(self._tick, reactor)

    def _services(self) -> Iterator[Service]:
        ports, port = self.ports, self.cluster_port
        yield Step("tracer", stop=self._context.tracer.stop)
        # The ports open first, because the proxy advertises their addresses.
        yield Step("cluster port", partial(ports.listen, "cluster", port.port_factory), partial(ports.close, "cluster"))
        yield Step("client port", self._open_client_port)
        yield Step("membership", lambda: port.join(ports.host_of("cluster"), ports.client_address()), port.leave)
        yield Step("data path", stop=self.data_path.stop)
        yield Step("former workers", stop=self.former_workers.stop)
        yield Step("maintenance", partial(self._tick_task.start, EXPIRY_TICK_SECONDS, now=False), self._tick_task.stop)
        yield Step("memory baseline", self.process.begin)
        yield Step("drain", stop=self._close_clients)

    def _make_clients(self) -> ClientFactory:
        return make_client_factory(self._context)

    def _not_ready_reason(self) -> str:
        return self.data_path.not_ready_reason()

    async def _open_client_port(self) -> None:
        await self.ports.listen("resp", self.clients)

    async def _close_clients(self) -> None:
        await self.ports.close("resp")
        await close_clients_gracefully(self.clients, self._reactor)

    def _tick(self) -> None:
        """Advance the keyspace clock and sample the rates."""
        self.keyspace.advance(int(time.time() * 1000))
        self.clients.sample_rates()
        self.admin_port.history.sample()

    def _stats(self) -> dict[str, Any]:
        """Return all statistics except those per message type."""
        return {
            "node": identity_stats(self._context.name, self.identity),
            "clients": client_stats(self.clients),
            "commands": command_stats(self.clients.server),
            "proxy": dict(self.data_path.stats()),
            "plugins": self._context.stopwatch.stats(),
            "paths": self.paths.stats(),
            "links": peer_link_stats(self.cluster_port),
        }
