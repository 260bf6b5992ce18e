"""The proxy service: a single endpoint for Redis clients in front of the cache nodes."""

from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.errors import ConfigurationError
from hypercache.roles._memory.service import MemoryService
from hypercache.roles.base import RoleContext
from hypercache.roles.proxy_assembly import assemble_proxy
from hypercache.roles.role import PORT_SECTIONS, Role
from hypercache.roles.wiring.admin import AdminWiring
from hypercache.roles.wiring.client_port import make_client_factory
from hypercache.roles.wiring.dashboard import slot_placement
from hypercache.roles.wiring.stats import client_stats, command_stats, identity_stats, peer_link_stats

if TYPE_CHECKING:
    from collections.abc import Iterator

    from twisted.application.service import Service

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.factory import ClientFactory


class ProxyService(Role):
    """A proxy: forwards client commands to the nodes that hold the keys. Raises ConfigurationError for bad settings."""

    name = "hypercache-proxy"
    _rejoins = False  # whether a supervisor restarts it as a new member after its removal

    def __init__(self, settings: Settings, reactor: IReactor) -> None:
        if not settings.cluster.join:
            raise ConfigurationError("a proxy needs a cluster: pass --join HOST:PORT of a member")
        context = RoleContext("proxy", settings, PORT_SECTIONS, reactor)
        super().__init__(context)
        self.parts = parts = assemble_proxy(context, self._request_stop, self._make_clients(), rejoins=self._rejoins)
        self.keyspace, self.data_path, self.paths = parts.keyspace, parts.data_path, parts.paths
        self.process, self.former_workers = parts.process, parts.former_workers
        self.observer = observer = parts.observer
        self.cluster_port = cluster_port = parts.cluster_port
        self.clients = self.client_factory = parts.clients
        self._memory = MemoryService(context, self.keyspace, cluster_port.peers, self.clients)
        self.admin_port = AdminWiring(
            context,
            cluster_port,
            stats=self._stats,
            status=partial(context.status, observer, cluster_port),
            not_ready_reason=self._not_ready_reason,
            memory=self._memory.stats,
            clients=self.clients,
            placement=partial(slot_placement, self.data_path.ring, lambda: observer.state, int),
        )
        self.admin = self.admin_port.resource
        observer.applied.subscribe(self.admin_port.state_changed)
        parts.tick.subscribe(self.clients.sample_rates, self.admin_port.history.sample, self._memory.poll)

    def _services(self) -> Iterator[Service]:
        yield self._memory
        yield self.parts.services

    def _make_clients(self) -> ClientFactory:
        return make_client_factory(self._context)

    def _not_ready_reason(self) -> str:
        return self.data_path.not_ready_reason()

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
