"""Construction of the dashboard: its access policy, and the queries about data that a member answers."""

from typing import TYPE_CHECKING, Any

from hypercache.admin.dashboard.access import AccessPolicy
from hypercache.admin.dashboard.keys import KeyQueries
from hypercache.admin.dashboard.member import ClientQueries
from hypercache.admin.dashboard.outliers import BigKeys, HotKeys
from hypercache.levels import RAFT
from hypercache.net.addresses import ANYWHERE
from hypercache.net.endpoints import endpoint_string, interface_of
from hypercache.net.exposure import is_protected

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.admin.dashboard.commands import UserCommands
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.replication.ring_view import RingView


def access_policy(settings: Settings) -> AccessPolicy:
    """Return the dashboard's access policy, which is at least as strict as the client port's."""
    resp, admin = (bool(tls.certificate) and tls.clients == "require" for tls in (settings.resp_tls, settings.admin_tls))
    if resp and not admin:
        return AccessPolicy('the client port requires a certificate, so logins need admin_tls.clients = "require" too')
    endpoint = endpoint_string(settings.resp.listen, "resp.listen")
    # File permissions protect a Unix socket from local users.
    is_tcp = endpoint is not None and not endpoint.startswith("unix:")
    is_open = is_tcp and _is_on_all_interfaces(endpoint or "") and not is_protected(settings, "resp")
    return AccessPolicy(trusts_local=is_tcp, trusts_remote=is_open)


def _is_on_all_interfaces(endpoint: str) -> bool:
    return interface_of(endpoint) in ("", *ANYWHERE)


def data_queries(clients: ClientFactory, commands: UserCommands) -> dict[str, Any]:
    """Return the functions that answer the queries to a role with clients, by topic."""
    keyspace: Any = clients.server.keyspace
    client_queries, key_queries = ClientQueries(commands, clients), KeyQueries(commands, keyspace)
    return {
        "slowlog": client_queries.slow_log,
        "slowlog/reset": client_queries.reset_slow_log,
        "clients": client_queries.clients,
        "clients/kill": client_queries.kill_client,
        "keys": key_queries.describe,
        "key": key_queries.read,
        "key/change": key_queries.change,
        "hotkeys": HotKeys(clients.server, commands, clients.clock).sample,
        "bigkeys": BigKeys(keyspace, commands, clients.clock).scan,
    }


def slot_placement(
    ring: RingView, state: Callable[[], ControlState], leader: Callable[[], int], store: str, slot: int
) -> tuple[int, tuple[int, ...]]:
    """Return the primary and the replicas of a store's slot."""
    current = state()
    if store in current.stores and current.stores[store].level == RAFT:
        return leader(), (*current.voters, *current.learners)
    view, count = ring.view.of(store), current.replicas_of(store)
    return view.primaries_by(count)[slot], tuple(view.holders(slot, count))
