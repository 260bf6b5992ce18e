"""Construction of the proxy's data path: routing, near cache, filters and circuit breakers (docs/guide/proxy.md)."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.cluster.clients.barrier import ClusterBarrier
from hypercache.cluster.serving.gates import gate_confirmations
from hypercache.cluster_state.remotes import is_demoted, standby_for, write_refusals
from hypercache.cluster_state.sharding import affects_sharding
from hypercache.cluster_state.state import ControlState, NodeKind
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.proxy.any_node import AnyNode
from hypercache.proxy.circuit_breaker import CircuitBreakers
from hypercache.proxy.filtering.filtering import Filtering
from hypercache.proxy.near_cache.cache import NearCache
from hypercache.proxy.reads import ReadOptions
from hypercache.proxy.recent_keys import RecentKeys
from hypercache.proxy.replica_choice import HedgeBudget, LatencyTracker, ReadPolicies, ReplicaChooser
from hypercache.proxy.router import ProxyRouter
from hypercache.proxy.stall_monitor import StallMonitor
from hypercache.proxy.stores import ClusterClient, ProxyMembers, ProxyStores
from hypercache.proxy.users import ProxyUsers
from hypercache.proxy.write_history import ProxyWriteHistory
from hypercache.raft_stores.start_hold import StartHold
from hypercache.replication.ring_view import RingView
from hypercache.resp.context import Services
from hypercache.resp.sentinel import UNKNOWN_MASTER
from hypercache.resp.wait.service import WaitService
from hypercache.roles._limits import READY_LINKS_SECONDS, REPLICA_RECENT_MAX_COUNT, REPLICA_RECENT_SECONDS
from hypercache.roles.wiring.notifications import connect_notifications
from hypercache.serving import Serving
from hypercache.serving.reasons import NO_MAJORITY
from hypercache.wire.messages import Barrier, Invalidate

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.cluster.control.observer import ClusterObserver
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext
    from hypercache.resp.table import CommandTable
    from hypercache.ring import View
    from hypercache.roles.environment import Environment
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.store import Keyspace


class ProxyWiring:
    """A proxy's data path. Raises ConfigurationError for bad settings."""

    # Set by `serve`.
    _server: ServerContext
    _users: ProxyUsers
    start_hold: StartHold

    def __init__(
        self, context: Environment, keyspace: Keyspace, observer: ClusterObserver, cluster_port: ClusterPort, table: CommandTable
    ) -> None:
        settings, identity, reactor, tracer = context.settings, context.identity, context.reactor, context.tracer
        self._settings = settings
        self._own_id, self._is_new = identity.node_id, not identity.cluster_id
        self._observer = observer
        self._reactor = reactor
        self._cluster_port = cluster_port
        self._link_to = link_to = cluster_port.link_to
        self._links_due = 0.0  # until then, the start waits for the links to all live members
        proxy, timeout = settings.proxy, settings.cluster.forward_timeout
        self.ring = RingView(identity.node_id, identity.boot)  # the primary of each slot
        self.near = NearCache(
            budget=proxy.near_cache, max_age=proxy.near_cache_max_age, stores=proxy.near_cache_stores, clock=reactor
        )
        self.ring.changed.subscribe(self.near.ring_changed)
        # The nodes' key filters, which identify missing keys; None if disabled.
        self.filtering = Filtering(self.ring, clock=reactor) if proxy.filters else None
        self.breakers = CircuitBreakers(
            reactor,
            failures=proxy.breaker_failures,
            backoff=proxy.breaker_backoff,
            backoff_max=proxy.breaker_backoff_max,
            probe_timeout=timeout,
        )
        self._latencies = LatencyTracker(proxy.hedge_percentile, context.rng)
        self._any_node = AnyNode(self._cache_nodes, link_to, clock=reactor, timeout=timeout, tracer=tracer)
        self.router = ProxyRouter(
            self.ring,
            replicas=observer.state.replicas,
            link_to=link_to,
            clock=reactor,
            breakers=self.breakers,
            options=self._read_options(),
            any_node=self._any_node,
            get=table.commands["get"],
            timeout=timeout,
            tracer=tracer,
            grace_period=cluster_port.busy.grace_period,
        )
        self._writes = ProxyWriteHistory(self.ring, self.router.count_of, lambda: observer.state.voters, context.wall)
        self._client = client = ClusterClient(self._any_node, lambda: self._server, observer, clock=reactor, timeout=timeout)
        self._barrier = ClusterBarrier(reactor, settings.cluster.heartbeat, self._catch_up)
        serving = Serving()
        self.stalls = StallMonitor(serving, self._is_linked, reactor)
        gate_confirmations(serving, self._barrier, self.stalls.check)
        self._stores = ProxyStores(client, keyspace, self._barrier)
        # The collaborators for the server context.
        self.services = Services(
            stores=self._stores,
            members=ProxyMembers(client, self._own_id, self.ring.slot_counts),
            barrier=self._barrier,
            router=self.router,
            no_quorum_reason=self.not_ready_reason,
        )
        cluster_port.watch_links(self, self.near)
        if self.filtering is not None:
            cluster_port.watch_links(self.filtering)
            cluster_port.add_handler(self.filtering.handler())

    def _read_options(self) -> ReadOptions:
        proxy = self._settings.proxy
        policies, hedges = ReadPolicies(proxy.read_from, proxy.read_from_stores), proxy.hedge_percentile > 0
        recent = RecentKeys(self._reactor, seconds=REPLICA_RECENT_SECONDS, max_keys=REPLICA_RECENT_MAX_COUNT)
        return ReadOptions(
            policies,
            ReplicaChooser(self._latencies, self._is_usable),
            self._latencies,
            self.near if proxy.near_cache else None,
            None if self.filtering is None else self.filtering.view,
            HedgeBudget() if hedges else None,
            recent if hedges or policies.reads_replicas else None,
        )

    def serve(self, server: ServerContext) -> None:
        """Add the components that need the server context, which was constructed with `services`."""
        self._server = server
        self._users = ProxyUsers(self._client, server.users, self._reactor, self._own_id, is_new=self._is_new)
        self.start_hold = StartHold(server, self._reactor)
        server.cluster.copies = WaitService(server, self._writes, self._reactor)
        tracking = connect_notifications(server, self._cluster_port, self._barrier, self.ring, self._reactor)
        self._cluster_port.add_handler(OneWayHandler(Invalidate, self.near.on_invalidate, tracking.on_invalidate))
        self.ring.changed.subscribe(tracking.ring_changed, self._ring_changed)
        self._observer.applied.subscribe(self._state_changed)

    def stop(self) -> None:
        """Stop sending background requests."""
        self.router.reads.stop()
        self._users.stop()
        self._client.stop()
        if self.filtering is not None:
            self.filtering.stop()

    def stats(self) -> Mapping[str, int]:
        """Return the proxy's statistics."""
        forwarding, any_node = self.router.forwarding, self._any_node.forwarding
        sent = (forwarding, any_node)
        return {
            "ring_version": self.ring.view.version,
            "commands_sent": sum(each.sent for each in sent),
            "commands_answered": sum(each.answered for each in sent),
            "commands_retried": sum(each.retried for each in sent),
            "commands_unknown": sum(each.unknown for each in sent),
            "commands_waiting": sum(each.waiting for each in sent),
            "commands_waiting_bytes": sum(each.waiting_bytes for each in sent),
            **self.router.stats(),
            **self.near.stats(),
            **self.breakers.stats(),
            **(self.filtering.stats() if self.filtering is not None else {}),
        }

    def not_ready_reason(self) -> str:
        """Return why the proxy is not ready; empty if it is."""
        if not self._observer.state.version:
            return "it has not joined the cluster yet"
        if not any(self._link_to(node_id) is not None for node_id in self._cache_nodes()):
            return "it answers CLUSTERDOWN: no cache node can be reached"
        voters = self._observer.state.voters
        if 2 * sum(self._link_to(each) is not None for each in voters) <= len(voters):
            return NO_MAJORITY.text
        if self._reactor.seconds() < self._links_due:
            if not self._is_linked():
                return "it is connecting to the other members"
            self._links_due = 0.0
        return ""

    def _is_linked(self) -> bool:
        """Return whether this proxy has links to all other live members."""
        members = self._observer.state.members.values()
        return all(self._link_to(each.node_id) is not None for each in members if each.is_alive and each.node_id != self._own_id)

    # Cluster state

    def _state_changed(self, before: ControlState, after: ControlState) -> None:
        if not before.version:
            self._links_due = self._reactor.seconds() + READY_LINKS_SECONDS
        for name in self._stores.changed(before, after):
            self.near.drop(name)
        if before.stores != after.stores or before.databases != after.databases:
            self._server.config.database_map.update(after.databases)
        if before.remotes or after.remotes:
            self._server.admission.read_only.update(write_refusals(after))
            # Only nodes learn the addresses of the source.
            self._server.sentinel.source_primary = lambda store: UNKNOWN_MASTER if standby_for(after, store) else None
            if is_demoted(before, after):
                self._server.admission.read_only.note_demotion()
        self.router.set_replicas(after.replicas)
        self._any_node.members_changed()
        if affects_sharding(before, after):
            self.router.refresh_engines()
        # Apply the ACL users before the ring makes any command routable.
        self._users.applied(after)
        self.ring.applied(after)
        self._client.applied(after)

    def _ring_changed(self, old: View, new: View) -> None:
        self.router.on_ring_changed()
        if self._server.waiting is not None:
            self._server.waiting.moved()

    def _catch_up(self, request: Barrier, done: Callable[[], None]) -> None:
        """Call ``done`` once this proxy has what another member's barrier demands."""
        if request.near_caches and self._settings.proxy.near_cache:
            # Each node's response follows the invalidations that it has sent.
            done = partial(self._barrier.wait, done)
        self._client.when(lambda state: state.version >= request.version, done)

    def _cache_nodes(self) -> list[int]:
        """Return the ids of the live cache nodes, sorted."""
        members = self._observer.state.members
        return sorted(
            node_id
            for node_id, member in members.items()
            if member.node_type == NodeKind.CACHE and member.extended and member.is_alive
        )

    def _is_usable(self, node_id: int) -> bool:
        return self._link_to(node_id) is not None and not self.breakers.is_open(node_id)

    # Links

    def link_up(self, link: PeerLink) -> None:
        """Reset the state for a newly connected node."""
        self.breakers.succeeded(link.node_id)
        self._latencies.forget(link.node_id)
        self._writes.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Do nothing: the breaker opens when requests fail."""

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Do nothing: the node is the same."""
