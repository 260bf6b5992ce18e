"""The cache node service: an assembled node in a real process, with an admin port."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.admin.dashboard.events import EventLog
from hypercache.roles._limits import READY_STALLED_SECONDS
from hypercache.roles._memory.node import NodeMemory
from hypercache.roles.assembly import assemble_node
from hypercache.roles.local_connection import LocalConnection
from hypercache.roles.node_context import NodeContext
from hypercache.roles.role import Role
from hypercache.roles.wiring.admin import AdminWiring
from hypercache.roles.wiring.dashboard import slot_placement
from hypercache.transfer.watchdog import ImportWatchdog

if TYPE_CHECKING:
    from collections.abc import Iterator

    from twisted.application.service import Service

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor

_WAITS_FOR: Final = {"plug-ins": "its plug-ins", "stores": "its stores", "founding": "members of its cluster"}
"""What the readiness probe reports while a service starts."""


class NodeService(Role):
    """A cache node. Raises ConfigurationError if the settings conflict or the data directory is unusable."""

    name = "hypercache-node"

    def __init__(self, settings: Settings, reactor: IReactor) -> None:
        context = NodeContext(settings, reactor, self._request_stop)
        super().__init__(context)
        try:
            self.parts = parts = assemble_node(context)
        except BaseException:
            # An embedding program may start the node again.
            self.identity.close()
            self.release()
            raise
        self.cluster_port, self.paths = parts.cluster.port, parts.server.paths
        self.clients = self.client_factory = parts.server.clients
        self._control = control = parts.cluster.consensus.control
        self._events = EventLog(self.identity.node_id, self.identity.boot, context.wall)
        sharding = parts.data.sharding
        self._memory = NodeMemory(context, parts)
        self.admin_port = AdminWiring(
            context,
            self.cluster_port,
            stats=parts.server.stats.all,
            status=self._status,
            not_ready_reason=lambda: sharding.not_ready_reason(has_leader=bool(control.leader)),
            memory=self._memory.service.stats,
            clients=self.clients,
            placement=partial(slot_placement, sharding.ring, lambda: control.state, lambda: control.leader),
            events=self._events,
            serving=sharding.serving_report,
            remote_port=parts.remote_port,
        )
        self.admin = self.admin_port.resource
        parts.cluster.consensus.observers.subscribe(self._events.state_changed, self.admin_port.state_changed)
        import_watchdog = ImportWatchdog(
            parts.data.keyspace,
            is_leader=lambda: control.leader == self.identity.node_id,
            has_importer=self.admin_port.may_have_importer,
            connect=lambda: LocalConnection(self.clients, reactor).connection,
            seconds=reactor.seconds,
        )
        parts.maintenance.tick.subscribe(self._sample, import_watchdog.tick)
        parts.services.starting.subscribe(self._starting)
        parts.drain.closing.subscribe(self._begin_stop)

    def _reread_credentials(self) -> None:
        super()._reread_credentials()
        self.parts.cluster.consensus.reread_users()
        if self.parts.remote_port is not None:
            self.parts.remote_port.reread()

    def _services(self) -> Iterator[Service]:
        yield self._memory.reclaimer
        yield self._memory.service
        yield self.parts.services

    def _starting(self, service: str) -> None:
        self.admin.waits_for = _WAITS_FOR.get(service, self.admin.waits_for)

    def _ready_timeout(self) -> float:
        return READY_STALLED_SECONDS if self._control.leader else super()._ready_timeout()

    def _status(self) -> dict[str, Any]:
        dead_links = [{"between": [one, other], "relay": relay} for one, other, relay in self.cluster_port.dead_links()]
        return self._control.status() | {"dead_links": dead_links}

    def _sample(self) -> None:
        control = self._control
        self.clients.sample_rates()
        self.parts.server.stats.lag.sample()
        self.admin_port.history.sample()
        if control.consensus is not None:
            self._events.leader_known(control.state, control.leader, control.consensus.raft.term)
