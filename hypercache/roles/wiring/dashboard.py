"""Construction of the dashboard: its access policy, the queries that a member answers, and the API."""

from __future__ import annotations

import platform
from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.admin.dashboard.access import AccessPolicy, Logins, host_names
from hypercache.admin.dashboard.api import Api, DataAccess
from hypercache.admin.dashboard.commands import UserCommands
from hypercache.admin.dashboard.keys import KeyQueries
from hypercache.admin.dashboard.member import ClientQueries, link_rows
from hypercache.admin.dashboard.outliers import BigKeys, HotKeys
from hypercache.admin.dashboard.site import serve_dashboard
from hypercache.levels import RAFT
from hypercache.net.addresses import ANYWHERE
from hypercache.net.endpoints import endpoint_string, interface_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.net.resp_server.protocol import ClientFactory
    from hypercache.replication.ring_view import RingView
    from hypercache.roles.base import RoleContext
    from hypercache.roles.wiring.admin import AdminWiring
    from hypercache.roles.wiring.cluster_port import ClusterPort


def access_policy(settings: Settings) -> AccessPolicy:
    """Return the policy under which the dashboard admits nobody whom the client port would keep out."""
    hosts = host_names((*settings.admin.hosts, platform.node(), settings.node.advertise, settings.resp.advertise))
    resp, admin = (bool(tls.certificate) and tls.clients == "require" for tls in (settings.resp_tls, settings.admin_tls))
    if resp and not admin:
        return AccessPolicy(hosts, 'the client port requires a certificate, so logins need admin_tls.clients = "require" too')
    endpoint = endpoint_string(settings.resp.listen, "resp.listen")
    # File permissions protect a Unix socket from local users.
    is_tcp = endpoint is not None and not endpoint.startswith("unix:")
    return AccessPolicy(hosts, trusts_local=is_tcp, trusts_remote=is_tcp and _is_on_all_interfaces(endpoint or ""))


def _is_on_all_interfaces(endpoint: str) -> bool:
    return interface_of(endpoint) in ("", *ANYWHERE)


def add_dashboard(context: RoleContext, admin: AdminWiring, cluster_port: ClusterPort, data: DataAccess | None = None) -> None:
    """Serve the dashboard on the admin port, and answer the queries that concern every role."""
    admin.inspector.topics |= {
        "history": lambda count: admin.history.latest(count),
        "links": lambda: link_rows(cluster_port.metrics, cluster_port.links(), context.reactor.seconds()),
    }
    api = Api(access_policy(context.settings), admin.inspector, admin.cluster, data)
    admin.resource.dashboard = partial(serve_dashboard, api)


def data_access(
    context: RoleContext,
    admin: AdminWiring,
    clients: ClientFactory,
    ring: RingView,
    state: Callable[[], ControlState],
    leader: Callable[[], int] = int,
) -> DataAccess:
    """Answer the queries that concern a role with clients, and return what its API needs for them."""
    commands = UserCommands(clients)
    keyspace: Any = clients.server.keyspace
    client_queries, key_queries = ClientQueries(commands, clients), KeyQueries(commands, keyspace)
    admin.inspector.topics |= {
        "slowlog": client_queries.slow_log,
        "slowlog/reset": client_queries.reset_slow_log,
        "clients": client_queries.clients,
        "clients/kill": client_queries.kill_client,
        "keys": key_queries.describe,
        "key": key_queries.read,
        "key/change": key_queries.change,
        "hotkeys": HotKeys(clients.server, commands, context.reactor).sample,
        "bigkeys": BigKeys(keyspace, commands, context.reactor).scan,
    }

    def placement(store: str, slot: int) -> tuple[int, tuple[int, ...]]:
        current = state()
        if store in current.stores and current.stores[store].level == RAFT:
            return leader(), (*current.voters, *current.learners)
        view, count = ring.view.of(store), current.replicas_of(store)
        return view.primaries_by(count)[slot], tuple(view.holders(slot, count))

    return DataAccess(Logins(clients.server, access_policy(context.settings), context.reactor.seconds), commands, placement)
