"""Base class of the role services: start, stop, readiness and reloading."""

from functools import cached_property, partial
from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.admin.http import admin_site
from hypercache.limits import READY_NO_LEADER_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.reactor.epoll import EpollReactor
from hypercache.plugin_loader import log_plugins
from hypercache.roles._limits import READY_ALONE_SECONDS
from hypercache.roles.ordered_services import OrderedServices, Step
from hypercache.roles.process.readiness import ReadinessWait
from hypercache.roles.settings.reload import apply_settings

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.admin.http import AdminResource
    from hypercache.config import Settings
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.base import RoleContext
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.compiled_paths import CompiledPaths

_log = Logger()
PORT_SECTIONS = ("resp", "cluster", "admin")


class Role(Service):
    """The service of a role."""

    admin: AdminResource
    cluster_port: ClusterPort
    client_factory: ClientFactory | None = None  # the client port's factory; None if the role has none
    paths: CompiledPaths

    # Fires when the start is complete, or fails with the error. Set by `startService`.
    started: Deferred[None]
    # Fires after `started`, when the role has announced that it is ready.
    ready: Deferred[None]

    def __init__(self, context: RoleContext) -> None:
        self._context = context
        self.settings = context.settings
        self._reactor = context.reactor
        self.ports = context.ports
        self.identity = context.identity
        self.on_removed: Listeners[[]] = Listeners()  # called after removal from the cluster; the owner must stop the role
        # Called when its event loop has failed and its ports are closed. Without a subscriber, `on_removed` is called instead.
        self.on_failure: Listeners[[]] = Listeners()

    def startService(self) -> None:
        """Start the role."""
        super().startService()
        if isinstance(self._reactor, EpollReactor):
            self._reactor.on_failure.subscribe(lambda: self._reactor.callLater(0, self.on_failure or self.on_removed))
        self.admin.waits_for = "the rest of its start"
        self._readiness = ReadinessWait(self.admin.not_ready_reason, self._ready_timeout, self._reactor)
        self.ready = self._readiness.done.addCallback(lambda _: self._log_ready())
        log_plugins(self._context.plugins)
        self.started = self.services.startService()
        self.started.addCallback(self._has_started)

    def stopService(self) -> Deferred[None]:
        """Stop the role gracefully."""
        self._begin_stop()
        return self.services.stopService().addCallback(self._has_stopped)

    @cached_property
    def services(self) -> OrderedServices:
        """The tree of the role's services."""
        return OrderedServices(
            self._context.role,
            Step("data directory", stop=self.identity.close),
            Step("admin port", lambda: self.ports.listen("admin", admin_site(self.admin)), partial(self.ports.close, "admin")),
            *self._services(),
        )

    def _services(self) -> Iterator[Service]:
        """Yield the role's own services in the order in which they start."""
        raise NotImplementedError

    def _has_stopped(self, _: None) -> None:
        role = self._context.role
        _log.info("HyperCache {role} {name} stopped", role="storage node" if role == "storage" else role, name=self._context.name)
        super().stopService()

    def _has_started(self, _: None) -> None:
        self.admin.waits_for = ""
        if isinstance(self._reactor, EpollReactor) and not self.admin.draining:
            self._reactor.loop_monitor.start(self._context.plugins.packages)
        self.paths.log()
        if not self.admin.draining:
            self._readiness.start()

    def _ready_timeout(self) -> float:
        """Return how long the role waits for readiness without progress, in seconds."""
        membership = self.cluster_port.membership
        return READY_NO_LEADER_SECONDS if membership is not None and membership.has_met_peer else READY_ALONE_SECONDS

    def _log_ready(self) -> None:
        """Log the line that scripts wait for."""
        _log.info(
            "HyperCache {role} {name} ready: {shown}{hint}",
            role=self._context.role,
            name=self._context.name,
            shown=", ".join(f"{section} {self.ports.address_of(section)}" for section in PORT_SECTIONS),
            hint=self.ports.hint(),
        )

    def _begin_stop(self) -> None:
        """Fail the probes from now on, and never announce readiness."""
        self.admin.draining = True
        if self.running:
            self._readiness.stop()

    def _request_stop(self) -> None:
        self.on_removed()

    def release(self) -> None:
        """Release the role's reactor resources. The reactor keeps running after the role has stopped."""
        if isinstance(self._reactor, EpollReactor):
            self._reactor.end()

    def reload(self, before: Settings, after: Settings) -> None:
        """Apply the settings, keys and certificates that can change at run time."""
        apply_settings(before, after, self.client_factory)
        self._reread_credentials()

    def record_invalid_reload(self) -> None:
        """Write to the audit log that a reload has changed nothing, because the settings are invalid."""
        if self.client_factory is not None:
            self.client_factory.server.users.audit.record_invalid_reload()

    def _reread_credentials(self) -> None:
        self.ports.reread()
        self.cluster_port.reread()
