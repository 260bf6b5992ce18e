"""The storage node service: a storage backend served on the cluster port."""

import time
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel

from hypercache.cluster.control.observer import ClusterObserver
from hypercache.errors import BackendError
from hypercache.limits import DRAIN_SECONDS, STORAGE_COLLECT_SECONDS, STORAGE_RETRY_SECONDS
from hypercache.net.outage_log import Outage
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.roles._limits import STORAGE_COLLECT_COUNT, STORAGE_MEMORY_POLL_SECONDS
from hypercache.roles._memory.service import MemoryService
from hypercache.roles.base import RoleContext
from hypercache.roles.ordered_services import Step
from hypercache.roles.process.tuning import log_shutdown_timeout
from hypercache.roles.role import Role
from hypercache.roles.wiring.admin import AdminWiring
from hypercache.roles.wiring.compiled_paths import CompiledPaths
from hypercache.roles.wiring.login_guard import LoginGuard
from hypercache.roles.wiring.stats import identity_stats, peer_link_stats
from hypercache.storage_tier.backends.registry import backend_named, built_in_backends
from hypercache.storage_tier.backends.threaded import ThreadedBackend
from hypercache.storage_tier.server.reads import ReadHandler
from hypercache.storage_tier.server.type_probe import require_typed_values
from hypercache.storage_tier.server.units import UnitHandler
from hypercache.storage_tier.server.writes import WriteHandler
from hypercache.store import Keyspace
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from twisted.application.service import Service

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor

_log = Logger()


class StorageService(Role):
    """A storage node: stores the writes of cache nodes and serves their misses. Raises ConfigurationError for bad settings."""

    name = "hypercache-storage"

    def __init__(self, settings: Settings, reactor: IReactor) -> None:
        # A storage node has no client port.
        settings = replace(settings, resp=replace(settings.resp, listen="off", max_clients=1))
        context = RoleContext("storage", settings, ("cluster", "admin"), reactor)
        super().__init__(context)
        settings, reactor = context.settings, context.reactor

        # The backend and its write and read handlers.
        self.backend = backend_named(settings, context.plugins.backends, reactor)
        self.writes = WriteHandler(
            self.backend,
            node_id=self.identity.node_id,
            batch=settings.storage.batch,
            wall=time.time,
            clock=reactor,
        )
        self.reads = ReadHandler(
            self.backend, settings.cluster.max_frame, node_id=self.identity.node_id, wall=time.time, clock=reactor
        )

        # The cluster port.
        self.observer = ClusterObserver(self.identity, self._request_stop)
        keyspace = Keyspace(origin=self.identity.node_id, rng=context.rng)
        self.cluster_port = context.cluster_port(
            keyspace,
            control=self.observer,
            after_read=self.writes.schedule_flush,
            node_type=NodeType.STORAGE,
        )
        guard = LoginGuard(settings, "storage", self.cluster_port.peers, has_members=lambda: True)
        guard.start(requires_login=bool(settings.resp.password))
        self._units = UnitHandler(self.writes)
        self.cluster_port.add_handler(self._units, self.reads)

        # The memory budget.
        self._memory = MemoryService(context, keyspace, self.cluster_port.peers, None)
        self._memory_task = PeriodicTask(self._memory.poll, reactor)
        self.writes.memory = self._memory.budget
        if isinstance(self.backend, ThreadedBackend):
            self.backend.limit_memory(self._memory.budget)

        # The admin port.
        self.paths = CompiledPaths(self.ports, self.cluster_port.peers)
        status = partial(context.status, self.observer, self.cluster_port)
        admin_port = AdminWiring(
            context,
            self.cluster_port,
            stats=self._stats,
            status=status,
            not_ready_reason=self._not_ready_reason,
            memory=self._memory.stats,
        )
        self.admin = admin_port.resource

        self._health: dict[str, Any] = {}
        self._opening = Outage(_log, reactor, "the backend cannot be opened yet", "the backend is open")
        self._warning = Outage(_log, reactor, "the backend may lose records", "the backend keeps its records")
        self._maintenance = Outage(_log, reactor, "backend maintenance is failing", "backend maintenance has resumed")
        self._collect_task = PeriodicTask(self._collect, reactor)

    def _services(self) -> Iterator[Service]:
        ports, port = self.ports, self.cluster_port
        yield Step("tracer", stop=self._context.tracer.stop)
        yield self._memory
        yield Step(
            "memory checks", partial(self._memory_task.start, STORAGE_MEMORY_POLL_SECONDS, now=False), self._memory_task.stop
        )
        yield Step("backend", self._open_backend, lambda: self._within_drain_time(self.backend.close()))
        yield Step("plug-ins", port.plugin_host.start, port.plugin_host.stop)
        yield Step("cluster port", partial(ports.listen, "cluster", port.port_factory), partial(ports.close, "cluster"))
        yield Step("membership", lambda: port.join(ports.host_of("cluster"), ""), port.leave)
        yield Step("accepted writes", stop=lambda: self._within_drain_time(self.writes.flush()))
        yield Step("maintenance", partial(self._collect_task.start, STORAGE_COLLECT_SECONDS, now=False), self._collect_task.stop)

    def _within_drain_time(self, done: Deferred[Any]) -> Deferred[Any]:
        return done.addTimeout(DRAIN_SECONDS, self._reactor).addErrback(log_shutdown_timeout)

    # Start

    def _log_ready(self) -> None:
        shown = ", ".join(f"{section} {self.ports.address_of(section)}" for section in ("cluster", "admin"))
        _log.info(
            "HyperCache storage node {name} ready: resp off, {shown}; backend {backend}",
            name=self._context.name,
            shown=shown,
            backend=self.backend.name,
        )

    async def _open_backend(self) -> None:
        """Open the backend, retrying while its server is unavailable."""
        self.admin.waits_for = "the backend"
        is_open = False
        while True:
            try:
                if not is_open:
                    await self.backend.open()
                    is_open = True
                if all(self.backend.name != each.name for each in built_in_backends()):
                    await require_typed_values(self.backend, self.identity.node_id, time.time())
            except BackendError as error:
                if not error.retryable:
                    raise
                self._opening.failed(error)
                self.admin.waits_for = f"the backend: {error}"
                self._health = {"error": str(error)}
                await deferLater(self._reactor, STORAGE_RETRY_SECONDS)
            else:
                self._opening.worked()
                break
        try:
            await self._check_health()
        except BackendError as error:
            self._maintenance.failed(error)

    # Running

    @inlineCallbacks
    def _collect(self) -> Generator[Any, Any]:
        """Delete obsolete records in limited batches, then check the backend's health."""
        self._units.drop_abandoned()
        before_ms = int((time.time() - self.settings.replication.tombstone_ttl) * 1000)
        try:
            while self._collect_task.running and (yield self.backend.collect(before_ms, STORAGE_COLLECT_COUNT)):
                pass
            yield self._check_health()
        except Exception as error:  # noqa: BLE001 - a plug-in may raise anything; the next run retries
            self._health = {"error": str(error)}
            self._maintenance.failed(error)
        else:
            self._maintenance.worked()

    @inlineCallbacks
    def _check_health(self) -> Generator[Any, Any]:
        """Check the backend's health and log its warning, if any."""
        self._health = yield self.backend.health()
        warning = self._health.get("warning")
        if warning:
            self._warning.failed(warning, LogLevel.error)
        else:
            self._warning.worked()

    # Status and statistics

    def _not_ready_reason(self) -> str:
        """Return why this node is not ready; empty if it is."""
        if not self.observer.state.version:
            return "it has not joined the cluster yet"
        return f"its backend fails: {self._health['error']}" if "error" in self._health else ""

    def _stats(self) -> dict[str, Any]:
        """Return all statistics except those per message type."""
        return {
            "node": identity_stats(self._context.name, self.identity),
            "storage": {
                "backend": self.backend.name,
                "written": self.writes.records,
                "put_off": self.writes.put_off,
                "refused": self.writes.refused,
                "fetched": self.reads.fetched,
                "found": self.reads.found,
                "health": self._health,
            },
            "paths": self.paths.stats(),
            "links": peer_link_stats(self.cluster_port),
        }
