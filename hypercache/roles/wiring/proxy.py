"""Construction of the proxy's data path: routing, near cache, filters and circuit breakers (docs/guide/proxy.md)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.cluster.auto_sharding import AutoSharding
from hypercache.cluster_state.sharding import affects_sharding
from hypercache.cluster_state.state import ControlState, NodeKind
from hypercache.limits import READY_LINKS_SECONDS, REPLICA_RECENT_MAX_COUNT, REPLICA_RECENT_SECONDS
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.proxy.any_node import AnyNode
from hypercache.proxy.circuit_breaker import CircuitBreakers
from hypercache.proxy.filtering.filtering import Filtering
from hypercache.proxy.near_cache.cache import NearCache
from hypercache.proxy.reads import ReadOptions
from hypercache.proxy.recent_keys import RecentKeys
from hypercache.proxy.replica_choice import HedgeBudget, LatencyTracker, ReadPolicies, ReplicaChooser
from hypercache.proxy.router import ProxyRouter
from hypercache.proxy.stores import ClusterClient, ProxyMembers, ProxyStores
from hypercache.proxy.users import ProxyUsers
from hypercache.replication.ring_view import RingView
from hypercache.roles.wiring.notifications import connect_notifications
from hypercache.wire.messages import Barrier, Invalidate

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from hypercache.cluster.barrier import ClusterBarrier
    from hypercache.cluster.observer import ClusterObserver
    from hypercache.cluster.tracking import RemoteTracking
    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.persistence.identity import Identity
    from hypercache.resp import ServerContext
    from hypercache.ring import View
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.store import Keyspace


class ProxyWiring:
    """A proxy's data path. It also implements the replication interface that `ClusterPort` requires. Raises ConfigurationError."""

    router: ProxyRouter
    _tracked: RemoteTracking

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        keyspace: Keyspace,
        observer: ClusterObserver,
        *,
        reactor: Any,
        rng: random.Random,
        tracer: Tracer,
    ) -> None:
        self._settings = settings
        self._own_id = identity.node_id
        self._keyspace = keyspace
        self._observer = observer
        self._reactor = reactor
        self._tracer = tracer
        self._cluster_port: ClusterPort | None = None
        self._links_due = 0.0  # until then, the start waits for the links to all live members
        proxy = settings.proxy
        self.ring = RingView(identity.node_id, identity.boot)  # the primary of each slot
        self.near = NearCache(
            budget=proxy.near_cache, max_age=proxy.near_cache_max_age, stores=proxy.near_cache_stores, clock=reactor
        )
        self.ring.changed.append(self.near.ring_changed)
        # The nodes' key filters, which identify missing keys; None if disabled.
        self.filtering = Filtering(self.ring, clock=reactor) if proxy.filters else None
        self.breakers = CircuitBreakers(
            reactor,
            failures=proxy.breaker_failures,
            backoff=proxy.breaker_backoff,
            backoff_max=proxy.breaker_backoff_max,
            patience=settings.cluster.forward_timeout,
        )
        self._speeds = LatencyTracker(proxy.hedge_percentile, rng)
        policies = ReadPolicies(proxy.read_from, proxy.read_from_stores)
        hedges = proxy.hedge_percentile > 0
        self._means = ReadOptions(
            policies,
            ReplicaChooser(self._speeds, self._may_ask),
            self._speeds,
            proxy.coalesce,
            self.near if proxy.near_cache else None,
            None if self.filtering is None else self.filtering.view,
            HedgeBudget() if hedges else None,
            RecentKeys(reactor, seconds=REPLICA_RECENT_SECONDS, most=REPLICA_RECENT_MAX_COUNT)
            if hedges or policies.reads_copies
            else None,
        )
        self._anywhere = AnyNode(
            self._cache_nodes, self._link_to, clock=reactor, timeout=settings.cluster.forward_timeout, tracer=tracer
        )
        # The replication interface that `ClusterPort` requires.
        self.replicator = self.changes = self

    def serve(self, server: ServerContext, cluster_port: ClusterPort) -> None:
        """Route client commands to the nodes that hold their keys."""
        self._cluster_port = cluster_port
        _, self._tracked = connect_notifications(server, cluster_port, self._reactor)
        self.ring.changed.append(self._tracked.ring_changed)
        timeout = self._settings.cluster.forward_timeout
        server.router = self.router = ProxyRouter(
            self.ring,
            replicas=self._observer.state.replicas,
            link_to=self._link_to,
            clock=self._reactor,
            breakers=self.breakers,
            means=self._means,
            anywhere=self._anywhere,
            get=server.table.commands["get"],
            timeout=timeout,
            tracer=self._tracer,
        )

        def moved(old: View, new: View) -> None:
            self.router.on_ring_changed()
            if server.waiting is not None:
                server.waiting.moved()

        self.ring.changed.append(moved)
        self._questions = ClusterClient(
            self._anywhere, server.table, self._keyspace, self._observer, clock=self._reactor, timeout=timeout
        )
        self._stores = ProxyStores(self._questions, self._keyspace)
        server.stores = self._stores
        self._database_map = server.database_map
        server.auto_sharding = AutoSharding(self._stores, self._questions.waiters, self.ring, self.router, clock=self._reactor)
        server.members = ProxyMembers(self._questions, self._own_id, self.ring.slot_counts)
        self._users = ProxyUsers(self._questions, server.users)
        self._observer.applied = self._state_changed
        cluster_port.barrier.catch_up = partial(self._catch_up, cluster_port.barrier)

    def stats(self) -> Mapping[str, int]:
        """Return the proxy's statistics."""
        forwarding, anywhere = self.router.forwarding, self._anywhere.forwarding
        sent = (forwarding, anywhere)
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
        if self._reactor.seconds() < self._links_due:
            members = self._observer.state.members.values()
            if any(each.is_alive and each.node_id != self._own_id and self._link_to(each.node_id) is None for each in members):
                return "it is connecting to the other members"
            self._links_due = 0.0
        return ""

    # Cluster state

    def _state_changed(self, before: ControlState, after: ControlState) -> None:
        if not before.version:
            self._links_due = self._reactor.seconds() + READY_LINKS_SECONDS
        for name in self._stores.changed(before, after):
            self.near.drop(name)
        if before.stores != after.stores or before.databases != after.databases:
            self._database_map.update(after.databases)
        self.router.follow(after.replicas)
        if affects_sharding(before, after):
            self.router.refresh_engines()
        # Apply the ACL users before the ring makes any command routable.
        self._users.applied(after)
        self.ring.applied(after)
        self._questions.applied(after)

    def _catch_up(self, barrier: ClusterBarrier, request: Barrier, done: Callable[[], None]) -> None:
        """Call ``done`` once this proxy has what another member's barrier demands."""
        if request.near_caches and self._settings.proxy.near_cache:
            # Each node's response follows the invalidations that it has sent.
            done = partial(barrier.wait, done)
        self._questions.when(lambda state: state.version >= request.version, done)

    def _cache_nodes(self) -> list[int]:
        """Return the ids of the live cache nodes, sorted."""
        members = self._observer.state.members
        return sorted(
            node_id
            for node_id, member in members.items()
            if member.node_type == NodeKind.CACHE and member.extended and member.is_alive
        )

    def _link_to(self, node_id: int) -> PeerLink | None:
        return self._cluster_port.link_to(node_id) if self._cluster_port is not None else None

    def _may_ask(self, node_id: int) -> bool:
        return self._link_to(node_id) is not None and not self.breakers.is_open(node_id)

    # The replication interface that `ClusterPort` requires

    def activate(self) -> None:
        """Do nothing: a proxy does not replicate."""

    def look(self) -> None:
        """Do nothing: a proxy has no changes to send."""

    poke = look

    def handlers(self, applier: object) -> list[object]:
        """Return the handlers for messages that nodes push."""
        handlers: list[object] = [OneWayHandler(Invalidate, self.near.take, self._tracked.take)]
        if self.filtering is not None:
            handlers.append(self.filtering.handler())
        return handlers

    def link_up(self, link: PeerLink) -> None:
        """Reset the state for a newly connected node."""
        self.breakers.succeeded(link.node_id)
        self._speeds.forget(link.node_id)
        self.near.link_up(link)
        if self.filtering is not None:
            self.filtering.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Drop the cached values and filters from a disconnected node."""
        self.near.link_down(link)
        if self.filtering is not None:
            self.filtering.link_down(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Restart the subscriptions on a new link to the same node."""
        self.near.link_moved(old, new)
        if self.filtering is not None:
            self.filtering.link_moved(old, new)

    def start(self) -> None:
        """Do nothing: there are no background tasks to start."""

    def stop(self) -> None:
        """Stop sending background requests."""
        self.router.reads.stop()
        self._questions.stop()
        if self.filtering is not None:
            self.filtering.stop()
