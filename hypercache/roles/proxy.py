"""The proxy service: a single endpoint for Redis clients in front of the cache nodes."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import ensureDeferred, inlineCallbacks
from twisted.logger import Logger

from hypercache.admin.http import admin_site
from hypercache.cluster.control.observer import ClusterObserver
from hypercache.errors import ConfigurationError
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.net.addresses import parse_address
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.plugin_loader import log_plugins
from hypercache.roles.base import RoleContext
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
from hypercache.store import Keyspace
from hypercache.wire import Capability, NodeType

if TYPE_CHECKING:
    from collections.abc import Generator

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor

_log = Logger()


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
        self.clients = self.client_factory = make_client_factory(context)
        self.data_path = ProxyWiring(context, self.keyspace, observer, cluster_port, self.clients.table)

        # The context that commands run in.
        self.process = ProcessStats(self.keyspace, self.clients)
        sections = {
            "replication": lambda: membership_info(self.identity, self.cluster_port),
            "proxy": self.data_path.stats,
            # Clients see a single server that has all keys.
            "cluster": lambda: {"cluster_enabled": 0},
        }
        server = make_server(context, self.clients, self.keyspace, self.process, sections, **self.data_path.services)
        share_parameters(context, server, self.cluster_port)
        if settings.resp.advertise:
            server.sentinel.advertised = lambda: parse_address(self.ports.client_address())
        self.data_path.serve(server)

        # The admin port.
        self.paths = CompiledPaths(self.ports, self.cluster_port.peers)
        self.paths.add_clients(server)
        self.admin_port = AdminWiring(
            context,
            cluster_port,
            stats=self._stats,
            status=partial(context.status, observer, cluster_port),
            not_ready_reason=self.data_path.not_ready_reason,
            clients=self.clients,
            placement=partial(slot_placement, self.data_path.ring, lambda: observer.state, int),
        )
        self.admin = self.admin_port.resource

        self._tick_task = PeriodicTask(self._tick, reactor)

    # Start

    async def _start(self) -> None:
        log_plugins(self._context.plugins)
        await self.ports.listen("admin", admin_site(self.admin))
        # Open the cluster port first, because the proxy advertises its address.
        await self.ports.listen("cluster", self.cluster_port.port_factory)
        await self.ports.listen("resp", self.clients)
        self.cluster_port.join(self.ports.host_of("cluster"), self.ports.client_address())
        self._tick_task.start(EXPIRY_TICK_SECONDS, now=False)
        self.process.begin()

    # Stop

    @inlineCallbacks
    def stopService(self) -> Generator[Any, Any, None]:
        """Drain the clients, then leave the cluster."""
        self._begin_stop()
        yield ensureDeferred(self.ports.close("resp"))
        yield ensureDeferred(close_clients_gracefully(self.clients, self._reactor))
        self.data_path.stop()
        yield self.cluster_port.leave()
        yield ensureDeferred(self.ports.close("cluster", "admin"))
        yield self._context.tracer.stop()
        self._tick_task.stop()
        self.identity.close()
        _log.info("HyperCache proxy {name} stopped", name=self._context.name)
        yield super().stopService()

    def _tick(self) -> None:
        """Advance the keyspace clock and sample the rates."""
        self.keyspace.advance(int(time.time() * 1000))
        self.clients.sample_rates()
        self.admin_port.history.sample()

    # Statistics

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
