"""Construction of a node's command routing, and of the monitors that stop it from serving slots that it may have lost."""

import time
from functools import partial
from typing import TYPE_CHECKING

from hypercache.cluster.clients._deliveries import Deliveries
from hypercache.cluster.clients.monitored import MonitoredCluster
from hypercache.cluster.clients.topology import ClusterTopology
from hypercache.cluster.clients.tracking_sink import TrackingSink
from hypercache.cluster.control.old_fences import OldFences
from hypercache.cluster.links.late_requests import LateRequests
from hypercache.cluster.serving._script_monitor import ScriptMonitor
from hypercache.cluster.serving.gates import gate_commands, gate_confirmations
from hypercache.cluster.serving.majority_contact import MajorityContact
from hypercache.cluster.serving.monitor import ServingMonitor
from hypercache.cluster.serving.view_monitor import ViewMonitor
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.output_gate import output_gate_of
from hypercache.proxy.filtering.filtering import Filtering
from hypercache.proxy.near_cache.invalidator import Invalidator
from hypercache.replication.stream._begun_requests import may_have_begun
from hypercache.replication.wait import ReplicaAcks
from hypercache.resp.context import Services
from hypercache.resp.wait.service import WaitService
from hypercache.roles.wiring.notifications import connect_notifications
from hypercache.routing._old_waits import old_wait_handlers
from hypercache.routing._outcomes import OutcomeHandler
from hypercache.routing.command_handler import CommandHandler
from hypercache.routing.router import Router
from hypercache.routing.scatter_gather import FlushOptions
from hypercache.serving import Event, Request, StoreKind
from hypercache.wire.messages import Invalidate

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.clients.barrier import ClusterBarrier
    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.config import Settings
    from hypercache.net.tracing import Tracer
    from hypercache.raft_stores.named_stores import ClusterStores
    from hypercache.resp import ServerContext
    from hypercache.ring import View
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.sharding import ShardingWiring
    from hypercache.store import Keyspace


class RoutingWiring:
    """Routes the commands of local clients, and runs those that other nodes forward.

    ``own_addresses`` returns this node's current addresses for clients and for Redis Cluster clients, in the format of `Member`.
    If it is None, the committed addresses are used.
    """

    # Set by `serve`.
    _server: ServerContext
    _monitored: MonitoredCluster
    _acks: ReplicaAcks

    def __init__(
        self,
        settings: Settings,
        keyspace: Keyspace,
        sharding: ShardingWiring,
        control: ControlPlane,
        stores: ClusterStores,
        cluster_port: ClusterPort,
        barrier: ClusterBarrier,
        *,
        reactor: IReactorTime,
        tracer: Tracer,
        wall: Callable[[], float] = time.time,
        own_addresses: Callable[[], tuple[str, str]] | None = None,
    ) -> None:
        self._settings = settings
        self._keyspace = keyspace
        self._sharding = sharding
        self._control = control
        self._cluster_port = cluster_port
        self._barrier = barrier
        self._reactor = reactor
        self._wall = wall
        self._silence = settings.cluster.suspicion_seconds
        cluster, ring, replication = settings.cluster, sharding.ring, sharding.replication
        busy = cluster_port.busy
        self._old_fences = OldFences(control, ring, sharding.waiting_slots, link_to=cluster_port.link_to, clock=reactor, wall=wall)
        self.view_monitor = ViewMonitor(
            control,
            ring,
            sharding.serving,
            MajorityContact(ring.own_id, lambda: control.state.voters, self._old_fences.last_contact, self._silence),
            clock=reactor,
            grace_period=busy.grace_period,
            seconds=cluster.stall_seconds,
            has_kept_sending=self._has_kept_sending,
        )
        self._monitor = ServingMonitor(
            control, ring, self.view_monitor, sharding.clock_skew, clock=reactor, is_founder=sharding.alone
        )
        self._topology = ClusterTopology(
            ring, lambda: control.state, cluster_port.links, own_addresses, is_at_site=cluster_port.site.has
        )
        self.router = Router(
            ring,
            replicas=settings.replication.replicas,
            link_to=cluster_port.link_to,
            clock=reactor,
            client_address=self._topology.client_address,
            timeout=cluster.forward_timeout,
            tracer=tracer,
            waiting_slots=sharding.waiting_slots,
            flush=FlushOptions(replication.replicator.is_backlogged, replication.changes.dispatch_if_changed),
            may_be_outdated=self._monitor.may_be_outdated,
            grace_period=self._grace_period,
            may_run_again=replication.lost_writes.may_run_again,
            replies_to=replication.lost_writes.replies_to,
        )
        replication.committer.grace_period = self._grace_period
        self._near = Invalidator(replication.changes, clock=reactor, view_of=ring.latest_view_of)
        self._filtering = Filtering(ring, clock=reactor, keyspace=keyspace, changes=replication.changes)
        # The INFO sections and the collaborators for the server context.
        self.sections = {"near": self._near.stats, "filters": self._filtering.stats}
        self.services = Services(
            stores=stores,
            barrier=barrier,
            router=self.router,
            topology=self._topology,
            near=self._near,
            no_quorum_reason=lambda: sharding.no_quorum_reason(has_leader=bool(control.leader)),
        )

    def serve(self, server: ServerContext) -> None:
        """Add the components that need the server context, which was constructed with `services`."""
        self._server = server
        server.sentinel.cluster = self._monitored = MonitoredCluster(
            self._control,
            self._sharding.ring,
            self._topology,
            self._barrier,
            clock=self._reactor,
            silence=self._silence,
            changed=server.sentinel.announce,
        )
        self.replica_acks = self._make_replica_acks()
        server.cluster.copies = WaitService(server, self.replica_acks, self._reactor)
        server.cluster.position = self._sharding.replication.replicator.position
        server.channels.held.mark_written = self._sharding.replication.committer.mark_written
        server.scheduler.send_changes = self._send_before_script
        server.choose_engine()
        self._follow_ownership()
        self._connect_peers()
        gate_commands(self._sharding.serving, self.router, server)
        self._script_monitor = ScriptMonitor(self._sharding.serving, server, self._reactor.seconds)
        gate_confirmations(self._sharding.serving, self._barrier, self.view_monitor.check)
        self._monitor.check_identity()

    def stop(self) -> None:
        """Stop confirming the view."""
        self.view_monitor.stop()

    def _has_kept_sending(self, since: float) -> bool:
        """Return whether no link has been silent since a time. Only on an idle node is each write sure to have been sent."""
        links = self._cluster_port.links()
        return idle_detector_of(self._reactor).is_on and bool(links) and not any(each.outgoing.was_silent(since) for each in links)

    def _grace_period(self) -> float:
        return self._cluster_port.busy.grace_period(self.view_monitor.stalled_at)

    def _has_long_work(self) -> bool:
        steps = self._server.local.steps
        replication = self._sharding.replication
        if replication.committer.commits.held:
            waits_for_busy = replication.committer.is_stuck() and self._cluster_port.busy.grace_period() > 0
            if waits_for_busy or any(map(replication.replicator.lags, replication.replicator.peers)):
                return True
        return self._server.scheduler.suspended or (steps is not None and steps.is_running)

    def _send_before_script(self) -> bool:
        """Log and replicate the changes so far, because neither is possible while a script is suspended."""
        is_affordable = self._sharding.replication.replicator.send_before_script()
        output_gate_of(self._reactor).open()
        return is_affordable

    def _hold_responses(self) -> None:
        """While a stalled log lacks changes, hold the responses to the commands that began before the stall."""
        gate, begun = output_gate_of(self._reactor), bytes(self._sharding.replication.replicator.begun.table)
        is_cut_off = gate.is_cut_off(False)
        for link in self._cluster_port.peers.links:
            if not gate.is_stalled:
                link.outgoing.hold_responses(None)
            elif is_cut_off and link.member and link.outgoing.responses.precedes_stall is None:
                link.outgoing.hold_responses(partial(may_have_begun, begun, link.node_id))

    def _make_replica_acks(self) -> ReplicaAcks:
        replication, serving = self._sharding.replication, self._sharding.serving
        acks = ReplicaAcks(
            replication,
            voters=lambda: self._control.state.voters,
            holds_confirmations=lambda: serving.holds(StoreKind.RING, Request.CONFIRMATION),
        )
        self._sharding.ring.changed.subscribe(lambda old, new: acks.ring_changed(old, new, int(self._wall() * 1000)))
        return acks

    def _follow_ownership(self) -> None:
        """Keep the stores, the router and the blocked clients up to date on the slots that this node serves."""
        ring, waiting_slots = self._sharding.ring, self._sharding.waiting_slots
        ring.changed.subscribe(self._ring_changed)
        waiting_slots.changed.subscribe(self._own_slots, self.router.wake, self._recheck_blocked)
        self._keyspace.before_advance.subscribe(self.view_monitor.check)
        self._sharding.serving.changed.subscribe(self._follow_contact)
        self._ring_changed(ring.view, ring.view)

    def _connect_peers(self) -> None:
        """Run forwarded commands, and exchange filters, pub/sub messages and invalidations with the other members."""
        server, cluster_port, changes = self._server, self._cluster_port, self._sharding.replication.changes
        cluster = self._settings.cluster
        max_gap = max(2 * cluster.heartbeat, min(self._silence, cluster.forward_timeout))
        late_requests = LateRequests(self._reactor, max_gap)
        late_requests.resumed.subscribe(self._control.traffic_resumed)
        cluster_port.watch_links(self._filtering, late_requests)
        deliveries = Deliveries(server.channels)
        sink = TrackingSink(server.trackers, changes, deliveries)
        self._near.sending.subscribe(deliveries.invalidated)
        server.channels.send_invalidations.subscribe(
            changes.drain, sink.send_keys, lambda: self._near.send_to(deliveries.tracking_links)
        )
        tracking = connect_notifications(
            server, cluster_port, self._barrier, self._sharding.ring, self._reactor, sink.interested, deliveries
        )
        cluster_port.watch_links(sink)
        changes.on_stall_changed.subscribe(self._hold_responses)
        outcomes = OutcomeHandler(cluster_port.peers)
        self._sharding.ring.changing.subscribe(outcomes.ring_changed)
        cluster_port.add_handler(outcomes)
        commands = CommandHandler(
            server,
            server.table,
            clock=self._reactor,
            wall=self._wall,
            after=changes.dispatch_if_changed,
            serving=self._sharding.serving,
            timeout=cluster.forward_timeout,
            begun=self._sharding.replication.replicator.begun,
            router=self.router,
        )
        cluster_port.add_handler(self._filtering.handler(), OneWayHandler(Invalidate, tracking.on_invalidate), commands)
        cluster_port.add_handler(*old_wait_handlers())
        self._sharding.ring.changed.subscribe(self._near.ring_changed, tracking.ring_changed)

    def _ring_changed(self, old: View, new: View) -> None:
        self._keyspace.alone = self._sharding.is_alone(new) and self._settings.persistence.mode != "storage"
        self._monitor.check_replayed(new)
        self._own_slots()
        if new.version != old.version + 1:
            # This node has missed a ring. Its slots may have had another primary meanwhile.
            self._keyspace.end_fill_leases()
        self.router.on_ring_changed()
        self._recheck_blocked()

    def _follow_contact(self, event: Event) -> None:
        """Refuse the waiting commands of a node that is cut off, and revoke what it has granted. Its slots may fail over."""
        if event is Event.CUT_OFF:
            self._keyspace.end_fill_leases()
            self._server.trackers.invalidate_all()
            self._near.invalidate_all()
        if event in (Event.CUT_OFF, Event.RECONNECTED):
            self._sharding.waiting_slots.publish()

    def _own_slots(self) -> None:
        keyspace = self._keyspace
        keyspace.own_slots(self.router.maintained)

    def _recheck_blocked(self) -> None:
        if self._server.waiting is not None:
            self._server.waiting.moved()

    def maintain(self) -> None:
        """Check whether this node may serve, and report long work. Call it several times per second."""
        if self._has_long_work():
            self._cluster_port.busy.report_work()
        self._script_monitor.check()
        self._old_fences.maintain()
        self._monitor.tick()
        self._monitored.check()
