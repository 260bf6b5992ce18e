"""Construction of the admin port: statistics, this member's report, the report on the cluster, and the dashboard."""

import os
import platform
import time
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol

from msgspec.structs import replace

from hypercache.admin._forwarding import forwarding_report
from hypercache.admin._limits import HEALTH_TLS_FAILURE_SECONDS
from hypercache.admin._passwords import encrypted_hashes
from hypercache.admin.cluster_report import ClusterReport
from hypercache.admin.dashboard.access import Logins
from hypercache.admin.dashboard.api import Api, DataAccess
from hypercache.admin.dashboard.commands import UserCommands
from hypercache.admin.dashboard.member import link_rows
from hypercache.admin.dashboard.site import serve_dashboard
from hypercache.admin.diagnosis import SHARED_SETTINGS
from hypercache.admin.guard import Guard
from hypercache.admin.hosts import allowed_names
from hypercache.admin.http import AdminResource
from hypercache.admin.inspection import Inspector
from hypercache.admin.prometheus import Exposition
from hypercache.admin.traffic import Traffic, TrafficHistory, summarize
from hypercache.net.exposure import is_protected, unprotected_ports
from hypercache.resp.commands.cluster.continuity import has_importer
from hypercache.resp.execution.import_source import importer_count
from hypercache.roles._limits import HEALTH_CLIENTS_SHARE
from hypercache.roles.process.resources import cgroup_memory_limit, disk_space, open_files_limit, resident_bytes, system_memory
from hypercache.roles.process.tuning import report_failure
from hypercache.roles.wiring.dashboard import access_policy, data_queries
from hypercache.roles.wiring.imports import import_reports
from hypercache.roles.wiring.stats import longest_pause, loop_stats, traffic_counters

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.admin.dashboard.events import EventLog
    from hypercache.cluster_state.state import ControlState
    from hypercache.net.metrics import MessageMetrics
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles.base import RoleContext
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.remote import RemotePort

_REPORTED_SECTIONS = (
    *("clients", "stores", "raft", "persistence", "lag", "slots", "memory", "expiry"),
    *("external_replicas", "remotes", "losses", "token_issuers"),
)
_BUDGET_METRICS = ("key_limit", "limit", "clients", "snapshots", "replication")


class ProcessGroup(Protocol):
    """Several processes with one admin port. Implemented by `hypercache.roles.workers.totals.WorkerTotals`."""

    metrics: MessageMetrics

    async def refresh(self) -> None:
        """Fetch the statistics of the other processes."""

    def stats(self, own: dict[str, Any]) -> dict[str, Any]:
        """Return the statistics of the group, given those of this process, and update `metrics`."""


class AdminWiring:
    """The admin port of any role.

    ``stats`` returns the role's own sections of `/stats`, and ``status`` the data of `/status`. ``clients`` and ``placement``
    (`slot_placement`) are None for a role without clients. ``events`` is None for one without an event log, and ``serving``
    (`serving_report`) for one without stores. ``remote_port`` is None if there is none. ``memory`` returns the
    statistics of the memory budget.
    """

    def __init__(
        self,
        context: RoleContext,
        cluster_port: ClusterPort,
        *,
        stats: Callable[[], dict[str, Any]],
        status: Callable[[], dict[str, Any] | None],
        not_ready_reason: Callable[[], str],
        memory: Callable[[], dict[str, int]] = dict,
        clients: ClientFactory | None = None,
        placement: Callable[[str, int], tuple[int, tuple[int, ...]]] | None = None,
        events: EventLog | None = None,
        serving: Callable[[], dict[str, Any]] | None = None,
        remote_port: RemotePort | None = None,
    ) -> None:
        self._context = context
        self._cluster_port = cluster_port
        self._remote_port = remote_port
        self._role_stats = stats
        self._status = status
        self._memory = memory
        self._serving = serving
        self._server = server = None if clients is None else clients.server
        self._started = context.reactor.seconds()
        self.history = TrafficHistory(self._traffic, time.time)
        topics: dict[str, Any] = {
            "report": self._report,
            "has_importer": lambda: server is not None and has_importer(server),
            "history": lambda count: self.history.latest(count),
            "links": lambda: link_rows(cluster_port.metrics, cluster_port.links(), context.reactor.seconds()),
        }
        if server is not None:
            topics["passwords"] = self._passwords
        if events is not None:
            topics["events"] = events.recent
        if (tls := cluster_port.tls) is not None:
            topics["certificates"], tls.query_members = tls.judge, self._query_certificates
            for each in context.ports.secured():
                each.cluster_ca = lambda: tls.certificates.authorities
        policy, data = access_policy(context.settings), None
        if clients is not None and placement is not None:
            data = DataAccess(Logins(clients.server, policy, context.reactor.seconds), UserCommands(clients), placement)
            topics |= data_queries(clients, data.commands)
        self._data = data
        self.inspector = Inspector(context.identity.node_id, cluster_port.link_to, topics)
        cluster_port.add_handler(self.inspector.handler())
        self.cluster = ClusterReport(self.inspector, status, time.time)
        if server is not None:
            server.cluster.reports = self
        self.resource = AdminResource(
            Exposition(cluster_port.metrics, self._stats, cluster_port.plugin_host.metrics),
            status,
            self.cluster.collect,
            hosts=allowed_names(context.settings),
            guard=Guard(server, None if data is None else data.logins, is_protected=is_protected(context.settings, "admin")),
            dashboard=partial(serve_dashboard, Api(policy, self.inspector, self.cluster, data)),
            not_ready_reason=lambda: not_ready_reason() or self._missing_keys(),
            clock=context.reactor,
        )

    def state_changed(self, before: ControlState, after: ControlState) -> None:
        """Pass a change of the cluster state to the dashboard's logins."""
        if self._data is not None:
            self._data.logins.state_changed(before, after)

    def cover(self, group: ProcessGroup) -> None:
        """Make `/stats` and `/metrics` cover a group. The report for `/cluster` does not, because each process sends its own."""
        exposition = Exposition(group.metrics, lambda: group.stats(self._stats()), self._cluster_port.plugin_host.metrics)
        self.resource.expose(exposition, group.refresh)

    async def may_have_importer(self) -> bool:
        """Return False if all linked nodes and proxies confirm that no importer is connected."""
        results, errors = await self.inspector.gather(self.cluster.members("cache", "proxy"), "has_importer")
        return not results or any(results.values()) or any(error != "no link" for error in errors.values())

    def collect_report(self, done: Callable[[dict[str, Any] | None], None]) -> None:
        """Serve HYPERCACHE.REPORT (`hypercache.resp.contracts.ClusterReports`)."""

        def failed(failure: Any) -> None:
            report_failure("hypercache.report", failure.value)
            done(None)

        self.cluster.collect().addCallbacks(done, failed)

    async def _query_certificates(self, **chains: Any) -> dict[str, Any]:
        """See `PortTLS.query_members`. Members of release 0.7.0 do not know the topic, and are left out."""
        names = self.cluster.members()
        results, errors = await self.inspector.gather(names.keys() - {self.inspector.own_id}, "certificates", **chains)
        results |= {node_id: None for node_id, error in errors.items() if error == "no response"}
        return {names[node_id]: answer for node_id, answer in sorted(results.items())}

    def _refused_certificates(self) -> dict[str, str]:
        remote = None if self._remote_port is None else self._remote_port.tls
        ports = (*self._context.ports.secured(), self._cluster_port.tls, remote)
        return {tls.section: tls.refusal for tls in ports if tls is not None and tls.refusal}

    def _tls_failures(self) -> list[dict[str, Any]]:
        """Return the members to which this one has no link, because TLS has failed lately."""
        peers, since = self._cluster_port.peers, self._context.reactor.seconds() - HEALTH_TLS_FAILURE_SECONDS
        linked = {link.node_id for link in peers.links if link.usable}
        failures = sorted(peers.failed_dials.items())
        return [{"id": node_id, "reason": reason} for node_id, (at, reason) in failures if at > since and node_id not in linked]

    def _traffic(self) -> Traffic:
        if self._server is None:
            return Traffic()
        return replace(traffic_counters(self._server), members=len(self.cluster.members("cache", "proxy")))

    def _missing_keys(self) -> str:
        issuers = None if self._server is None else self._server.users.token_issuers
        return "" if issuers is None else issuers.not_ready_reason()

    def _passwords(self, key: bytes) -> tuple[bytes, bytes] | None:
        assert self._server is not None
        user = self._server.users.default.user
        has_clients = self._context.ports.host_of("resp") is not None
        return encrypted_hashes(user.passwords, key) if user.enabled and has_clients else None

    def _stats(self) -> dict[str, Any]:
        """Return all statistics except those per message type."""
        expiry = self._context.ports.expiry_dates() | self._cluster_port.expiry_dates()
        if self._remote_port is not None:
            expiry |= self._remote_port.expiry_dates()
        issuers = None if self._server is None else self._server.users.token_issuers
        return self._role_stats() | {
            **({} if issuers is None else {"token_issuers": issuers.stats()}),
            **loop_stats(self._context.reactor),
            "cluster": self._cluster_stats(),
            "plugin_metrics": self._cluster_port.plugin_host.metrics.stats(),
            "memory": self._memory_stats(),
            "expiry": {credential: {"expires_at": int(seconds)} for credential, seconds in expiry.items()},
        }

    def _cluster_stats(self) -> dict[str, int]:
        status = self._status() or {"majority": False, "plan": None, "members": ()}
        return {
            "ready": int(not self.resource.not_ready()),
            "has_majority": int(status["majority"]),
            "members_down": sum(member["state"] in ("down", "unknown") for member in status["members"]),
            "rebalancing": int(status["plan"] is not None),
            "import_mode": int(self._server is not None and self._server.keyspace.importing),
        }

    def _memory_stats(self) -> dict[str, Any]:
        keyspace: Any = self._server and self._server.keyspace
        return {
            "used": keyspace.used_bytes() if self._server else 0,
            "maxmemory": keyspace.configured_maxmemory if self._server else 0,
            "policy": keyspace.policy.name if self._server else "none",
            "rss": resident_bytes(),
            "system": system_memory(),
            "cgroup_limit": cgroup_memory_limit(),
            **dict.fromkeys(_BUDGET_METRICS, 0),
            **self._memory(),
        }

    def _report(self) -> dict[str, Any]:
        """Return this member's part of `/cluster` (docs/reference/metrics.md). It must contain no keys, values or secrets."""
        stats, settings, server = self._stats(), self._context.settings, self._server
        clients: Any = server and server.clients
        return {
            "version": stats["node"]["version"],
            "compiled": True,
            "host": platform.node(),
            "pid": os.getpid(),
            "uptime_seconds": int(self._context.reactor.seconds() - self._started),
            "cpu_seconds": round(time.process_time(), 3),
            "not_ready": self.resource.not_ready(),
            "serving": self._serving and self._serving(),
            "limits": {"open_files": open_files_limit(), "max_clients": clients.limits.max_clients if server else 0},
            "client_hosts": _client_hosts(clients) if server else [],
            "settings": {name: attrgetter(name)(settings) for name in SHARED_SETTINGS},
            "unprotected_ports": unprotected_ports(settings, server),
            "refused_certificates": self._refused_certificates(),
            "tls_failures": self._tls_failures(),
            "uncertified_host": self._context.ports.uncertified_host(is_proxy=self._context.role == "proxy"),
            "second_password": server is not None and server.users.accepts_second_password,
            "differing_logins": {} if server is None else server.users.differing_settings,
            "importers": importer_count(server) if server and server.keyspace.importing else None,
            "imports": import_reports(clients, int(clients.wall() * 1000)) if server else [],
            "disk": disk_space(settings.node.data_dir),
            "keys": sum(store["keys"] for store in stats.get("stores", {}).values()),
            "traffic": summarize(self.history.latest(1)),
            "longest_pause": longest_pause(self._context.reactor),
            "forwarding": forwarding_report(self.history),
            **{name: stats[name] for name in _REPORTED_SECTIONS if name in stats},
            "plan": (self._status() or {}).get("plan"),
            "clock_ms": int(time.time() * 1000),
        }


def _client_hosts(clients: ClientFactory) -> list[dict[str, Any]]:
    """Return the hosts with the most connections, if few are left. The report needs no permission, so users are left out."""
    if clients.reserve.ordinary_count < HEALTH_CLIENTS_SHARE * clients.limits.max_clients:
        return []
    return [{"host": each.host, "connections": each.connections, "idle": each.idle} for each in clients.reserve.holders()]
