"""Construction of a node's sharding: ring, replication, quorum stores and command routing."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster.auto_sharding import AutoSharding
from hypercache.cluster.majority_fence import MajorityFence
from hypercache.cluster.monitored import MonitoredCluster
from hypercache.cluster.stall_fence import StallFence
from hypercache.cluster.topology import ClusterTopology
from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.sharding import affects_sharding
from hypercache.cluster_state.state import ControlState
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS, SUSPICION_PAUSE_SECONDS, TOMBSTONE_SETTLE_SECONDS
from hypercache.net.endpoints import OFF
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.persistence.identity import FORKED, REPLACED, Identity
from hypercache.proxy.filtering.filtering import Filtering
from hypercache.proxy.near_cache.invalidator import Invalidator
from hypercache.replication.clock_skew import ClockSkewMonitor
from hypercache.replication.quorum.handlers import quorum_handlers
from hypercache.replication.quorum.lease_service import LeaseRenewer, LeaseService
from hypercache.replication.quorum.manager import QuorumStores
from hypercache.replication.ring_view import RingView
from hypercache.replication.service import Replication
from hypercache.replication.tracking import TrackingSink
from hypercache.replication.wait import ReplicaAcks
from hypercache.resp.commands.cluster.wait import WaitService
from hypercache.ring import NO_NODE, View
from hypercache.roles.wiring.notifications import connect_notifications
from hypercache.routing.command_handler import CommandHandler
from hypercache.routing.router import Router
from hypercache.slots import SLOTS
from hypercache.wire.messages import Invalidate

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.cluster.control_plane import ControlPlane
    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.tracing import Tracer
    from hypercache.raft_stores.named_stores import ClusterStores
    from hypercache.resp import ServerContext
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.storage_tier import StorageTier
    from hypercache.store import Keyspace

_NOT_JOINED: Final = "it has not joined the cluster yet"


class ShardingWiring:
    """A node's sharding and replication components."""

    router: Router  # set by `serve`
    fence: StallFence  # set by `serve`
    _server: ServerContext

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        keyspace: Keyspace,
        *,
        reactor: Any,
        tracer: Tracer,
        alone: bool,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._settings = settings
        self._identity = identity
        self._alone = alone  # about to bootstrap a cluster, so it owns all slots until a ring is committed
        self._keyspace = keyspace
        self._reactor = reactor
        self._tracer = tracer
        self._wall = wall
        self.ring = RingView(identity.node_id, identity.boot)  # the primary of each slot
        if alone:
            self.ring.begin_alone()
        self.replication = Replication(
            keyspace,
            identity.node_id,
            settings.replication,
            max_frame=settings.cluster.max_frame,
            clock=reactor,
            wall=wall,
            ring=self.ring,
            tracer=tracer,
        )
        self.replication.failover.boot_of = self.ring.boot_of
        self.replication.stale_writes.merges_partitions = settings.cluster.on_partition == "serve"
        self.handover = self.replication.groups  # slots still to be taken over from their previous primary
        # Measures clock skew against the other nodes.
        self.clock_skew = ClockSkewMonitor(
            keyspace,
            self.replication.changes,
            wall=wall,
            skew_max_ms=int(settings.replication.clock_skew_max * 1000),
            steady=reactor.seconds,
        )
        self.quorum = QuorumStores(
            identity.boot,
            keyspace,
            self.replication.changes,
            self.ring,
            link_to=lambda node_id: self._link_to(node_id),
            clock=reactor,
            lease=settings.replication.lease,
            timeout=settings.cluster.forward_timeout,
            outbox_max=settings.replication.outbox,
        )
        self._link_to: Callable[[int], PeerLink | None] = lambda _: None
        self._state: Callable[[], ControlState] = ControlState

    def serve(
        self,
        server: ServerContext,
        cluster_port: ClusterPort,
        control: ControlPlane,
        reached_at: Callable[[], tuple[str, str]] | None = None,
    ) -> None:
        """Set up command routing, for local clients and for commands that other nodes forward.

        ``reached_at`` returns this node's current addresses for clients and for Redis Cluster clients, in the format of `Member`.
        If it is None, the committed addresses are used.
        """
        cluster = self._settings.cluster
        self._state = lambda: control.state
        self._server = server
        cluster_port.watch_links(self.clock_skew)
        cluster_port.on_peer_clock = self.clock_skew.heard
        topology = ClusterTopology(self.ring, lambda: control.state, cluster_port.links, reached_at)
        self.router = router = Router(
            self.ring,
            replicas=self._settings.replication.replicas,
            link_to=cluster_port.link_to,
            clock=self._reactor,
            redirect=cluster.routing == "redirect",
            client_address=topology.client_address,
            timeout=cluster.forward_timeout,
            tracer=self._tracer,
            handover=self.handover,
            quorum=self.quorum,
        )
        router.scatter_gather.is_backlogged = self.replication.replicator.is_backlogged
        router.scatter_gather.skew_max_ms = int(self._settings.replication.clock_skew_max * 1000)
        router.is_consistent_with = self.replication.is_consistent_with
        router.may_be_outdated = self._may_be_outdated
        server.router = router
        server.topology = topology
        silence = cluster.heartbeat + SUSPICION_PAUSE_SECONDS
        server.sentinel.cluster = self._monitored = MonitoredCluster(
            control,
            self.ring,
            topology,
            cluster_port.barrier,
            clock=self._reactor,
            silence=silence,
            changed=server.sentinel.announce,
        )
        replication = self.replication
        acks = ReplicaAcks(replication.changes, replication.anti_entropy, clock=self._reactor, voters=lambda: control.state.voters)
        self.ring.changed.append(lambda old, new: acks.ring_changed(old, new, int(self._wall() * 1000)))
        acks.is_fenced = lambda store: self.handover.of(store).handover.holding
        server.copies = WaitService(server, acks, self._reactor)
        server.sections["quorum"] = self.quorum.stats
        server.near = near = Invalidator(self.replication.changes, clock=self._reactor, view_of=self.ring.latest_view_of)
        server.sections["near"] = near.stats
        filtering = Filtering(self.ring, clock=self._reactor, keyspace=self._keyspace, changes=self.replication.changes)
        server.sections["filters"] = filtering.stats
        cluster_port.watch_links(filtering)
        cluster_port.add_handler(filtering.handler())
        publishing, remote_tracking = connect_notifications(server, cluster_port, self._reactor)
        cluster_port.add_handler(OneWayHandler(Invalidate, remote_tracking.take))
        tracked = TrackingSink(server.trackers, self.replication.changes)
        cluster_port.watch_links(tracked)
        publishing.interested = tracked.interested
        cluster_port.add_handler(
            CommandHandler(server, server.table, clock=self._reactor, wall=self._wall, after=self.replication.changes.look)
        )

        def moved(old: View, new: View) -> None:
            self._keyspace.alone = self._is_alone(new) and self._settings.persistence.mode != "storage"
            self._keyspace.own_slots(router.owned)
            router.on_ring_changed()
            if server.waiting is not None:
                server.waiting.moved()

        self.ring.changed += (moved, near.ring_changed, remote_tracking.ring_changed)
        self.quorum.opened = lambda: self._keyspace.own_slots(router.owned)
        self._lease(cluster_port, control)
        self.replication.groups.caught_up = control.report_progress
        self.replication.failover.on_behind = control.report_fitness
        self.replication.repair.deletions_seen_until = self._deletions_seen_until
        self.handover.changed += (lambda: self._keyspace.own_slots(router.owned), router.wake)
        if server.waiting is not None:
            self.handover.changed.append(server.waiting.moved)
        majority = MajorityFence(control, self.ring, self.handover, clock=self._reactor, silence=silence)
        self.fence = StallFence(
            control, self.ring, self.handover, majority, clock=self._reactor, serves_alone=cluster.on_partition == "serve"
        )
        self._keyspace.before_advance = self.fence.check
        moved(self.ring.view, self.ring.view)
        if self._identity.duplicate:
            self._yield_to_duplicate()

    def unshard_on_demand(self, stores: ClusterStores) -> None:
        """Let commands unshard the stores in mode ``auto``. Call after `serve`. Clients that are redirected never do."""
        if self._settings.cluster.routing != "redirect":
            # A configured Redis Cluster port means that the operator relies on sharding.
            eager = self._settings.resp_cluster.listen.strip().lower() in ("", OFF)
            self._server.auto_sharding = AutoSharding(
                stores, stores.waiters, self.ring, self.router, clock=self._reactor, eager=eager
            )

    def applied(self, before: ControlState, after: ControlState) -> None:
        """Follow a change of the cluster state, after the ring has."""
        self.quorum.applied(before, after)
        if affects_sharding(before, after):
            self.handover.publish()

    def _may_be_outdated(self) -> bool:
        own = self._state().members.get(self._identity.node_id)
        return own is not None and own.boot != self._identity.boot and not self.ring.suspects

    def _deletions_seen_until(self) -> int | None:
        """Return the time (Unix milliseconds) up to which every member has seen all deletions; None if all members are up.

        A node that is down for long leaves the ring, and returns with all the data on its disk. The tombstones that it missed must
        be retained until it has compared that data with the other nodes (consistency.md, rule 11).
        """
        now_ms = int(self._wall() * 1000)
        compared_ms = int(max(TOMBSTONE_SETTLE_SECONDS, 3 * self._settings.replication.repair_interval) * 1000)
        seen_until = None
        for member in self._state().members.values():
            if not member.may_vote:
                continue
            if member.is_alive and now_ms - member.changed_ms < compared_ms:
                return 0
            if not member.is_alive:
                missed = member.changed_ms - int(CLOCK_SKEW_MAX_SECONDS * 1000)
                seen_until = missed if seen_until is None else min(seen_until, missed)
        return seen_until

    def _is_alone(self, view: View) -> bool:
        """Return whether no other node has a replica. A node that was moved out of the ring may still have some."""
        return not view.everyone() and not any(
            member.may_vote for node_id, member in self._state().members.items() if node_id != view.own_id
        )

    def _lease(self, cluster_port: ClusterPort, control: ControlPlane) -> None:
        """Set up lease renewal, and the granting of leases while this node is the Raft leader."""
        seconds = self._settings.replication.lease
        self._link_to = cluster_port.link_to
        service = LeaseService(control, seconds=seconds, clock=self._reactor)
        renewer = LeaseRenewer(self.quorum, self._identity.boot, control, service, link_to=cluster_port.link_to, seconds=seconds)
        self.quorum.wants_lease = renewer.look
        control.hand_over = self.quorum.hand_over
        for handler in quorum_handlers(self.quorum, service):
            cluster_port.add_handler(handler)

    def back(self, tier: StorageTier) -> None:
        """Notify the storage tier of the slots that this node serves. Call after `serve`."""

        def moved(old: View, new: View) -> None:
            tier.queue.solo = self._is_alone(new)
            tier.owned_changed()

        self.ring.changed.append(moved)
        self.handover.changed.append(tier.owned_changed)
        self.replication.repair.stored_until = tier.stored_until
        moved(self.ring.view, self.ring.view)

    def suspects_changed(self, suspects: frozenset[int]) -> None:
        """Take over the slots of level ``async`` of these nodes, if this node serves while it is cut off from the majority."""
        if self._settings.cluster.on_partition == "serve":
            self.ring.suspect(suspects)

    def maintain(self, *, led: bool, level: bool) -> None:
        """Check often whether this node may serve. ``led``: it knows a leader. ``level``: the cluster knows that it is in sync."""
        if self._identity.duplicate or self._identity.forked:
            self._yield_to_duplicate()
            return
        self.fence.tick()
        self._monitored.check()
        if self._settings.cluster.on_partition == "refuse":
            if led and self.ring.refusing:
                # The node sees the leader before it has applied the entries that reassigned its slots.
                self.fence.confirm()
            if led or not self.handover.holding:
                # After a stall the fence gives it time to find the leader.
                self.ring.refuse(refusing=not led)
        self.clock_skew.correct(latest=level)
        self._server.write_refusal = self.clock_skew.refusal()

    def _yield_to_duplicate(self) -> None:
        """Refuse writes, and in a cluster all requests: another process is running with this node id, or its history has forked."""
        self._server.write_refusal = self._identity.write_refusal
        if self._identity.forked or not self._alone:
            self.router.halted = f"CLUSTERDOWN {FORKED if self._identity.forked else REPLACED}"
            self.ring.refuse(refusing=True)

    def plan_stats(self, plan: int) -> tuple[int, int, int, int] | None:
        """Return this node's progress on a rebalancing plan (`ControlPlane.plan_stats`)."""
        done, total, records, size = self.replication.groups.progress()
        state = self._state()
        if target_of(state) == state.ring:
            # Only the layout changes, which does not concern quorum stores.
            return done, total, records, size
        # A slot whose primary is not ready for the plan keeps it from becoming active (consistency.md, rule 12).
        return done, total + self.quorum.unready(plan), records, size

    def not_ready_reason(self, *, led: bool) -> str:
        """Return why this node is not ready; empty if it is.

        ``led`` says whether this node knows a leader. If it does, slots without a live replica do not count, because they are
        unavailable at every node.
        """
        if self._identity.duplicate:
            return REPLACED
        if self._identity.forked:
            return FORKED
        missing = self.ring.view.primaries.count(NO_NODE)
        if missing == SLOTS and not self.ring.view.version:
            return _NOT_JOINED
        if missing == SLOTS or (missing and not led):
            return f"it answers CLUSTERDOWN: {missing} of the {SLOTS} slots have no primary"
        return "" if self._alone else self._missing_replicas()

    def _missing_replicas(self) -> str:
        """Return why this node does not hold its replicas yet; empty if it does."""
        state = self._state()
        own = state.members.get(self._identity.node_id)
        if own is None or own.boot != self._identity.boot:
            return _NOT_JOINED
        if state.in_ring(own.node_id):
            if own.may_be_primary:
                return ""
        elif not own.wants_slots:
            return ""
        elif state.plan is None:
            return "it has not been given slots yet"
        behind = self.replication.groups.behind + self.quorum.lacking()
        return f"it is catching up: {behind} slots behind, {self.replication.anti_entropy.records} records copied"

    def is_fit(self) -> bool:
        """Return whether this node may remain a primary."""
        return self.quorum.can_reach_majority() and not self.replication.failover.is_behind

    def is_in_sync(self) -> bool:
        """Return whether this boot of the node holds all the data that the ring assigns to it."""
        return self.replication.groups.is_in_sync and self.quorum.is_in_sync()

    def slot_counts(self) -> Mapping[int, int]:
        """Return how many slots each node holds."""
        return self.ring.slot_counts()
