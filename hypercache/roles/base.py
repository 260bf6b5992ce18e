"""Start-up state common to all roles."""

import random
import secrets
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.endpoints import HostnameEndpoint
from twisted.logger import Logger

from hypercache.cluster_state.report import GroupStatus, status_report
from hypercache.net.exposure import check_exposure
from hypercache.net.reactor.epoll import epoll_reactor
from hypercache.net.tracing import Tracer, make_exporter
from hypercache.persistence._site_file import SiteFile
from hypercache.persistence.identity import Identity
from hypercache.persistence.overrides import OverridesFile
from hypercache.plugin_loader import check_plugin_settings, load_plugins
from hypercache.plugin_loader.containment import contained
from hypercache.plugin_loader.stopwatch import Stopwatch
from hypercache.roles.process.fd_limits import fit_to_fd_limit
from hypercache.roles.process.tuning import report_failure
from hypercache.roles.wiring.cluster_port import ClusterPort
from hypercache.roles.wiring.ports import Ports
from hypercache.store import built_in_policies

if TYPE_CHECKING:
    from collections.abc import Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.control.observer import ClusterObserver
    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.store import Keyspace

_log = Logger()
_SHORT_IDS: Final = 1 << 32
"""Node ids below this were configured by hand. Random ids have 64 bits."""


def default_name(role: str, node_id: int) -> str:
    """Return the default process name: the role and the node id, shortened if it is random."""
    return f"{role}-{node_id}" if node_id < _SHORT_IDS else f"{role}-{f'{node_id:016x}'[:8]}"


class RoleContext:
    """The `hypercache.roles.environment.Environment` of a process. Raises ConfigurationError for unusable settings."""

    def __init__(
        self, role: str, settings: Settings, sections: Sequence[str], reactor: IReactor, *, has_stores: bool = False
    ) -> None:
        check_exposure(settings, sections, uses_users_file=role == "node")
        # The settings, with connection limits reduced to fit the open-file limit.
        self.settings = settings = fit_to_fd_limit(settings)
        # The epoll wrapper makes client sockets cheaper.
        self.reactor = reactor = epoll_reactor(reactor)
        self.script_clock: IReactorTime = reactor
        self.wall, self.timer = time.time, time.perf_counter
        self.ports = Ports(settings, sections, reactor)
        self.stopwatch = Stopwatch(reactor)
        self.plugins = self.stopwatch.over(contained(load_plugins(settings.plugins), reactor))
        for warning in check_plugin_settings(self.plugins, settings.plugins):
            _log.warn("{warning}", warning=warning)
        self.policies = {**built_in_policies(), **self.plugins.policies}  # eviction policies by name
        self.rng = random.Random(secrets.randbits(128))  # not for cryptographic keys
        node = settings.node
        # Saved stores count as complete only if the previous boot wrote them. A start that ends before it has read them is no boot.
        defers_boot = has_stores and settings.persistence.mode in ("log", "snapshot")
        # Loading the identity locks the data directory.
        self.identity = Identity(
            Path(node.data_dir),
            self.rng,
            node_id=node.id,
            expected_cluster=settings.cluster.id,
            defers_boot=defers_boot,
            has_site=True,
        )
        self.overrides_file = OverridesFile(Path(node.data_dir))
        self.role = role
        node_id = self.identity.node_id
        self.name = node.name or default_name(role, node_id)
        exporter = make_exporter(settings.tracing, reactor=reactor, node_id=node_id, name=self.name)
        self.tracer = Tracer(settings.tracing, rng=self.rng, wall=time.time, node_id=node_id, exporter=exporter)

    def cluster_port(self, keyspace: Keyspace, **parts: Any) -> ClusterPort:
        """Build the cluster port with the role-specific ``parts``. Raises ConfigurationError for bad keys or certificates."""
        return ClusterPort(
            self.settings,
            self.identity,
            self.name,
            self.plugins,
            keyspace=keyspace,
            reactor=self.reactor,
            rng=self.rng,
            wall=time.time,
            tracer=self.tracer,
            has_busy_connections=True,
            site_file=SiteFile(Path(self.settings.node.data_dir)),
            **parts,
        )

    def endpoint_for(self, host: str, port: int) -> Any:
        """Return the TCP endpoint of a node of another cluster."""
        return HostnameEndpoint(self.reactor, host, port)

    def block(self, seconds: float) -> None:
        """Sleep in the reactor's thread."""
        time.sleep(seconds)

    def command_failed(self, command: str, error: Exception) -> None:
        """Log an unexpected exception of a command."""
        report_failure(command, error)

    def status(self, observer: ClusterObserver, cluster_port: ClusterPort) -> dict[str, Any] | None:
        """Return the cluster status as JSON data, for a role outside the Raft group; None until it has the cluster state."""
        state = observer.state
        # These roles have links to cache nodes only.
        unreachable = {
            each.node_id for each in state.members.values() if each.may_vote and cluster_port.link_to(each.node_id) is None
        }
        announced = {} if cluster_port.membership is None else cluster_port.membership.announcements()
        own = GroupStatus(
            self.identity.node_id, self.name, self.role, voters=state.voters, unreachable=unreachable, announced=announced
        )
        return status_report(state, own) if state.version else None
