"""How a proxy comes to its clients' data, wired: whom it asks, what it keeps near, whom it leaves alone (docs/guide/proxy.md)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.state import ControlState, NodeKind
from hypercache.limits import REPLICA_RECENT_MAX_COUNT, REPLICA_RECENT_SECONDS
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
from hypercache.roles.wiring.notifications import tell_clients
from hypercache.wire.messages import Invalidate

if TYPE_CHECKING:
    import random
    from collections.abc import Mapping

    from hypercache.cluster.observer import Follower
    from hypercache.cluster.tracking import TrackedElsewhere
    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.persistence.identity import Identity
    from hypercache.resp import ServerContext
    from hypercache.roles.wiring.cluster_port import Peering
    from hypercache.store import Keyspace


class Proxying:
    """A proxy's way to the nodes. To its port for peers it stands in for replication. Raises ConfigurationError."""

    router: ProxyRouter
    _tracked: TrackedElsewhere

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        keyspace: Keyspace,
        follower: Follower,
        *,
        reactor: Any,
        rng: random.Random,
        tracer: Tracer,
    ) -> None:
        self._settings = settings
        self._own_id = identity.node_id
        self._keyspace = keyspace
        self._follower = follower
        self._reactor = reactor
        self._tracer = tracer
        self._peering: Peering | None = None
        chosen = settings.proxy
        self.ring = RingView(identity.node_id, identity.boot)  # who acts for each slot
        self.near = NearCache(
            budget=chosen.near_cache, max_age=chosen.near_cache_max_age, stores=chosen.near_cache_stores, clock=reactor
        )
        self.ring.changed.append(self.near.ring_changed)
        # What nodes say that they do not hold; None where nobody asks.
        self.filtering = Filtering(self.ring, clock=reactor) if chosen.filters else None
        self.breakers = CircuitBreakers(
            reactor,
            failures=chosen.breaker_failures,
            backoff=chosen.breaker_backoff,
            backoff_max=chosen.breaker_backoff_max,
            patience=settings.cluster.forward_timeout,
        )
        self._speeds = LatencyTracker(chosen.hedge_percentile, rng)
        policies = ReadPolicies(chosen.read_from, chosen.read_from_stores)
        hedges = chosen.hedge_percentile > 0
        self._means = ReadOptions(
            policies,
            ReplicaChooser(self._speeds, self._may_ask),
            self._speeds,
            chosen.coalesce,
            self.near if chosen.near_cache else None,
            None if self.filtering is None else self.filtering.view,
            HedgeBudget() if hedges else None,
            RecentKeys(reactor, seconds=REPLICA_RECENT_SECONDS, most=REPLICA_RECENT_MAX_COUNT)
            if hedges or policies.reads_copies
            else None,
        )
        self._anywhere = AnyNode(
            self._cache_nodes, self._link_to, clock=reactor, timeout=settings.cluster.forward_timeout, tracer=tracer
        )
        # What the port for peers asks of replication.
        self.replicator = self.changes = self

    def serve(self, server: ServerContext, peering: Peering) -> None:
        """Have clients' commands run where their keys are."""
        self._peering = peering
        _, self._tracked = tell_clients(server, peering, self._reactor)
        self.ring.changed.append(self._tracked.ring_changed)
        timeout = self._settings.cluster.forward_timeout
        server.router = self.router = ProxyRouter(
            self.ring,
            replicas=self._follower.state.replicas,
            link_to=self._link_to,
            clock=self._reactor,
            breakers=self.breakers,
            means=self._means,
            anywhere=self._anywhere,
            get=server.table.commands["get"],
            timeout=timeout,
            tracer=self._tracer,
        )
        self._questions = ClusterClient(
            self._anywhere, server.table, self._keyspace, self._follower, clock=self._reactor, timeout=timeout
        )
        self._stores = ProxyStores(self._questions, self._keyspace)
        server.stores = self._stores
        server.members = ProxyMembers(self._questions, self._own_id, self.ring.slots_held)
        self._users = ProxyUsers(self._questions, server.users)
        self._follower.applied = self._agreed

    def figures(self) -> Mapping[str, int]:
        """Return what operators see."""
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
            **self.router.figures(),
            **self.near.figures(),
            **self.breakers.figures(),
            **(self.filtering.figures() if self.filtering is not None else {}),
        }

    def hindrance(self) -> str:
        """Return why clients are not served here now; empty where they are."""
        if not self._follower.state.version:
            return "it has not joined the cluster yet"
        if not any(self._link_to(node_id) is not None for node_id in self._cache_nodes()):
            return "it answers CLUSTERDOWN: no cache node can be reached"
        return ""

    # What the cluster says

    def _agreed(self, before: ControlState, behind: ControlState) -> None:
        for name in self._stores.changed(before, behind):
            self.near.drop(name)
        self.router.follow(behind.replicas)
        # Who may do what, before anybody can do anything.
        self._users.applied(behind)
        self.ring.applied(behind)
        self._questions.applied(behind)

    def _cache_nodes(self) -> list[int]:
        """Return the cache nodes that live, by id."""
        members = self._follower.state.members
        return sorted(
            node_id
            for node_id, member in members.items()
            if member.node_type == NodeKind.CACHE and member.extended and member.lives
        )

    def _link_to(self, node_id: int) -> PeerLink | None:
        return self._peering.link_to(node_id) if self._peering is not None else None

    def _may_ask(self, node_id: int) -> bool:
        return self._link_to(node_id) is not None and not self.breakers.is_open(node_id)

    # What the port for peers asks of what a cache node replicates with

    def activate(self) -> None:
        """There is nothing to be replicated."""

    def look(self) -> None:
        """Nothing changes here."""

    poke = look

    def handlers(self, applier: object) -> list[object]:
        """Return the handlers of what nodes push."""
        handlers: list[object] = [OneWayHandler(Invalidate, self.near.take, self._tracked.take)]
        if self.filtering is not None:
            handlers.append(self.filtering.handler())
        return handlers

    def link_up(self, link: PeerLink) -> None:
        """Begin anew with a node."""
        self.breakers.succeeded(link.node_id)
        self._speeds.forget(link.node_id)
        self.near.link_up(link)
        if self.filtering is not None:
            self.filtering.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Forget what a node told."""
        self.near.link_down(link)
        if self.filtering is not None:
            self.filtering.link_down(link)

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Begin anew over another link to the same node."""
        self.near.link_moved(old, new)
        if self.filtering is not None:
            self.filtering.link_moved(old, new)

    def start(self) -> None:
        """Nothing goes on in the background."""

    def stop(self) -> None:
        """Send nothing more by itself."""
        self.router.reads.stop()
        self._questions.stop()
        if self.filtering is not None:
            self.filtering.stop()
