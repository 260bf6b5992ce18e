"""The proxy service: a single endpoint for Redis clients in front of the cache nodes."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import ensureDeferred, inlineCallbacks
from twisted.logger import Logger

from hypercache.admin.http import admin_site
from hypercache.cluster.observer import ClusterObserver
from hypercache.errors import ConfigurationError
from hypercache.limits import EXPIRY_TICK_SECONDS
from hypercache.net.addresses import parse_address
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.plugin_loader import log_plugins
from hypercache.roles.base import RoleContext
from hypercache.roles.role import Role
from hypercache.roles.wiring.admin import AdminWiring
from hypercache.roles.wiring.client_port import close_clients_gracefully, make_client_factory, make_server, share_parameters
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.dashboard import add_dashboard, data_access
from hypercache.roles.wiring.proxy import ProxyWiring
from hypercache.roles.wiring.stats import (
    ProcessStats,
    client_stats,
    command_stats,
    identity_stats,
    membership_info,
    peer_link_stats,
)
from hypercache.store import Keyspace, built_in_policies
from hypercache.wire import Capability, NodeType

if TYPE_CHECKING:
    from collections.abc import Generator

    from hypercache.config import Settings

_log = Logger()
_SECTIONS = ("resp", "cluster", "admin")


class ProxyService(Role):
    """A proxy: forwards client commands to the nodes that hold the keys. Raises ConfigurationError for bad settings."""

    name = "hypercache-proxy"

    def __init__(self, settings: Settings, reactor: Any) -> None:
        super().__init__()
        if not settings.cluster.join:
            raise ConfigurationError("a proxy needs a cluster: pass --join HOST:PORT of a member")
        self._context = context = RoleContext("proxy", settings, _SECTIONS, reactor)
        self.settings = settings = context.settings
        self._reactor = reactor = context.reactor
        self.ports = context.ports
        self.identity = context.identity
        # Empty stores, so that clients can select them by name.
        self.keyspace = Keyspace(origin=self.identity.node_id, rng=context.rng, databases=settings.resp.databases)
        self.keyspace.advance(int(time.time() * 1000))

        # Cluster state and routing.
        self.observer = ClusterObserver(self.identity)
        self.observer.left = self._request_stop
        self.data_path = ProxyWiring(
            settings, self.identity, self.keyspace, self.observer, reactor=reactor, rng=context.rng, tracer=context.tracer
        )

        # The client port.
        self.clients = self.client_factory = make_client_factory(context)

        # The cluster port.
        self.cluster_port = context.cluster_port(
            self.keyspace,
            replication=self.data_path,
            applier=None,
            control=self.observer,
            node_type=NodeType.PROXY,
            capabilities=Capability.CUCKOO_FILTERS if settings.proxy.filters else 0,
        )

        # The context that commands run in.
        self.process = ProcessStats(self.keyspace, self.clients)
        sections = {
            "replication": lambda: membership_info(self.identity, self.cluster_port),
            "proxy": self.data_path.stats,
            # Clients see a single server that has all keys.
            "cluster": lambda: {"cluster_enabled": 0},
        }
        policies = {**built_in_policies(), **context.plugins.policies}
        server = make_server(context, self.clients, self.keyspace, self.process, policies, sections)
        share_parameters(context, server, self.cluster_port)
        if settings.resp.advertise:
            server.sentinel.advertised = lambda: parse_address(self.ports.client_address())
        self.data_path.serve(server, self.cluster_port)

        # The admin port.
        self.paths = CompiledPaths(self.ports, self.cluster_port.peers)
        self.paths.add_clients(server)
        status = partial(context.status, self.observer, self.cluster_port)
        self.admin_port = AdminWiring(context, self.cluster_port, self._stats, status, server)
        self.admin = self.admin_port.resource
        data = data_access(context, self.admin_port, self.clients, self.data_path.ring, lambda: self.observer.state)
        add_dashboard(context, self.admin_port, self.cluster_port, data)
        self.admin.not_ready_reason = self.data_path.not_ready_reason

        self._ticking = PeriodicTask(self._tick, reactor)

    # Start

    async def _start(self) -> None:
        log_plugins(self._context.plugins)
        await self.ports.listen("admin", admin_site(self.admin))
        # Open the cluster port first, because the proxy advertises its address.
        await self.ports.listen("cluster", self.cluster_port.port_factory)
        await self.ports.listen("resp", self.clients)
        self.cluster_port.join(self.ports.host_of("cluster"), self.ports.client_address())
        self._ticking.start(EXPIRY_TICK_SECONDS, now=False)
        self.process.begin()

    def _log_ready(self) -> None:
        addresses = ", ".join(f"{section} {self.ports.address_of(section)}" for section in _SECTIONS)
        _log.info("HyperCache proxy {name} ready: {shown}{hint}", name=self._context.name, shown=addresses, hint=self.ports.hint())

    # Stop

    @inlineCallbacks
    def stopService(self) -> Generator[Any, Any, None]:
        """Drain the clients, then leave the cluster."""
        self._begin_stop()
        yield ensureDeferred(self.ports.close("resp"))
        yield ensureDeferred(close_clients_gracefully(self.clients, self._reactor))
        yield self.cluster_port.leave()
        yield ensureDeferred(self.ports.close("cluster", "admin"))
        yield self._context.tracer.stop()
        self._ticking.stop()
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
