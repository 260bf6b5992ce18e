"""Construction of a node's sharding: the ring and replication."""

import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hypercache.admin.serving_report import serving_report
from hypercache.changes.apply import Applier
from hypercache.cluster.control._candidacy import Candidacy
from hypercache.cluster.control._disk_monitor import DiskMonitor
from hypercache.cluster.control._loss_monitor import LossMonitor
from hypercache.cluster.control.data_plane import DataPlane
from hypercache.cluster.links.peer_links import PeerLinks
from hypercache.cluster.serving.gates import gate_slots
from hypercache.cluster.serving.probes import Probes
from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.sharding import affects_sharding
from hypercache.cluster_state.state import ControlState, Loss
from hypercache.persistence.identity import Identity
from hypercache.raft_stores.command_replay import Replayer
from hypercache.replication.clock_skew import ClockSkewMonitor
from hypercache.replication.ring_view import RingView
from hypercache.replication.service import Replication
from hypercache.ring import View
from hypercache.roles.process.tuning import report_failure
from hypercache.roles.wiring.persistence import unused_directory
from hypercache.serving import Event, Serving
from hypercache.serving.reasons import CUT_OFF

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.cluster_state.commands import MemberLevel, ReportCopies, ReportKeys, ReportStored
    from hypercache.config import Settings
    from hypercache.net.tracing import Tracer
    from hypercache.replication._local_log import LocalLog
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.roles.wiring.storage_tier import StorageTier
    from hypercache.store import Keyspace, Store


class ShardingWiring(DataPlane):
    """A node's sharding and replication components.

    ``report_failure`` is called with a command's name and its unexpected exception.
    """

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        keyspace: Keyspace,
        *,
        reactor: IReactorTime,
        tracer: Tracer,
        alone: bool,
        report_failure: Callable[[str, Exception], None] = report_failure,
        wall: Callable[[], float] = time.time,
        links: PeerLinks | None = None,
        control_machine: ControlMachine | None = None,
        changes: Changes | None = None,
        log: LocalLog | None = None,
    ) -> None:
        self.links = links or PeerLinks()
        self.control_machine = control_machine or ControlMachine()  # holds the applied cluster state
        self.disks: DiskMonitor | None = None  # set by `watch_disks`
        self._local_log = log
        self._settings = settings
        self._identity = identity
        self.keyspace = keyspace
        self.alone = alone  # about to bootstrap a cluster, so it owns all slots until a ring is committed
        self._reactor = reactor
        self._wall = wall
        self.serving = Serving()  # whether this node may serve
        self.ring = RingView(identity.node_id, identity.boot)  # the primary of each slot
        if alone:
            self.ring.begin_alone()
        acks_from_disk = settings.persistence.mode == "log" and settings.persistence.fsync == "always"
        self.replication = Replication(
            keyspace,
            identity.node_id,
            settings.replication,
            max_frame=settings.cluster.max_frame,
            clock=reactor,
            wall=wall,
            ring=self.ring,
            tracer=tracer,
            boot_of=self.ring.boot_of,
            changes=changes,
            boot=identity.boot,
            state=self._state,
            failover_after=settings.cluster.failover_seconds,
            commit_timeout=settings.cluster.forward_timeout,
            sync=log.sync if log is not None and acks_from_disk else None,
        )
        self.waiting_slots = self.replication.slots  # those that this node has yet to take over
        self.applier = Applier(keyspace, replay=Replayer(report_failure, keyspace.packing).replay)
        skew_max_ms = int(settings.replication.clock_skew_max * 1000)
        self.clock_skew = ClockSkewMonitor(keyspace, self.ring, wall=wall, skew_max_ms=skew_max_ms, steady=reactor.seconds)
        keyspace.adjust_time = self.clock_skew.adjusted
        self.ring.changing.subscribe(self.clock_skew.ring_changed, self.replication.old_members.expire_due_keys)
        self.replication.lost_writes.running_again.subscribe(lambda node_id: self.clock_skew.overtake())
        gate_slots(self.serving, self.waiting_slots)
        self.losses = LossMonitor(
            keyspace,
            self.ring,
            boot=identity.boot,
            state=self._state,
            has_unused_files=unused_directory(Path(settings.node.data_dir), identity.boot).exists,
            mode=settings.persistence.mode,
            wall=wall,
        )
        self.candidacy = Candidacy(keyspace, self.replication, self._state, lambda: self.data_since() or identity.boot)
        self._probes = Probes(
            self.serving,
            self.ring,
            identity,
            state=self._state,
            progress=self._copy_progress,
            is_linked=lambda node_id: self.links.link_to(node_id) is not None,
            is_founder=alone,
        )

    def _state(self) -> ControlState:
        return self.control_machine.state

    def attach(self, control: ControlPlane, cluster_port: ClusterPort) -> None:
        """Like `report_to`, for a control plane and a cluster port that were built without `control_machine` and `links`."""
        self.control_machine = control.machine.control
        self.links.joined(cluster_port)
        self.report_to(control, cluster_port)

    def report_to(self, control: ControlPlane, cluster_port: ClusterPort) -> None:
        """Subscribe the control plane to the events of the data plane."""
        self.replication.is_former_self = lambda: control.may_replay_former_self
        self.replication.catch_up.progressed.subscribe(control.report_fitness, control.report_progress)
        self.replication.committer.late_found.subscribe(control.report_fitness)
        self.replication.successor.unfit.subscribe(control.report_fitness)
        self.replication.changed_primary.subscribe(control.report_fitness, control.report_progress)
        self.losses.report_due.subscribe(control.report_fitness)
        self.candidacy.report_due.subscribe(control.report_fitness)
        cluster_port.watch_links(self.clock_skew)

    def watch_disks(self, control: ControlPlane, cluster_port: ClusterPort, doubt_view: Callable[[], None]) -> DiskMonitor:
        """Let the state of the members' disks decide who is in sync. ``doubt_view`` is as in `DiskMonitor`."""
        self.disks = DiskMonitor(
            control, self.ring, self.serving, links=self.links.links, doubt_view=doubt_view, clock=self._reactor
        )
        cluster_port.add_handler(self.disks.handler())
        return self.disks

    def applied(self, before: ControlState, after: ControlState) -> None:
        """Follow a change of the cluster state, after the ring has."""
        self.replication.catch_up.refresh()
        if before.feature_level != after.feature_level and self.replication.catch_up.is_current:
            self.replication.standings.follow_raise(self.ring.view)
        if after.awaited_copies and before.ring_version != after.ring_version:
            self._reactor.callLater(0, self.candidacy.report_due)
        self.losses.applied(after)
        if affects_sharding(before, after):
            self.waiting_slots.publish()

    def is_alone(self, view: View) -> bool:
        """Return whether no other node has a replica. A node that was moved out of the ring may still have some."""
        return not view.other_nodes() and not any(
            member.may_vote for node_id, member in self._state().members.items() if node_id != view.own_id
        )

    def attach_tier(self, tier: StorageTier) -> None:
        """Notify the storage tier of the slots that this node serves. Call after `RoutingWiring.serve`."""

        def moved(old: View, new: View) -> None:
            tier.queue.solo = self.is_alone(new)
            if self.replication.is_current():
                # This node may serve slots now, and cannot fill a miss before it knows the storage nodes.
                tier.refresh_members()
            tier.owned_changed()

        def stored_until(store: Store) -> int:
            # The backfill of a slot begins only when it is served.
            return 0 if self.waiting_slots.waiting_of(store.name) else tier.stored_until(store)

        self.ring.changed.subscribe(moved)
        self.waiting_slots.changed.subscribe(tier.owned_changed)
        self.waiting_slots.served.subscribe(lambda: self._reactor.callLater(0, tier.backfill.maintain))
        self.replication.retention.stored_until = stored_until
        moved(self.ring.view, self.ring.view)

    def suspects_changed(self, suspects: frozenset[int]) -> None:
        """Stop serving while this node is cut off from the majority."""
        self.ring.suspects = suspects
        if suspects:
            self.serving.record(Event.CUT_OFF, self._reactor.seconds())
            self.replication.committer.discard()
        elif self.serving.is_set(CUT_OFF):
            self.serving.record(Event.RECONNECTED, self._reactor.seconds())

    def plan_stats(self, plan: int) -> tuple[int, int, int, int] | None:
        """Return this node's progress on a rebalancing plan; None if it is stopping, and so copies no slots for its target."""
        state, catch_up = self._state(), self.replication.catch_up
        if not catch_up.is_running and any(each.node_id == self.ring.own_id for each in target_of(state) or ()):
            return None
        done, total, records, size = catch_up.progress()
        # A holder copies the slots of a plan only once it is in sync. The end of the plan marks any other node as in sync.
        is_ready = (self.ring.is_in_sync or not state.in_ring(self.ring.own_id)) and self.replication.join()
        if done == total and not is_ready:
            total += 1
        return done, total, records, size

    def not_ready_reason(self, *, has_leader: bool) -> str:
        """Return why this node is not ready; empty if it is."""
        self.keyspace.before_advance()
        return self._probes.not_ready_reason(has_leader=has_leader)

    def serving_report(self) -> dict[str, Any]:
        """Return what `serving` decides, for `/cluster`."""
        others = (each.node_id for each in self._state().members.values() if each.is_alive and each.node_id != self.ring.own_id)
        return serving_report(self.serving, self._reactor.seconds()) | {
            "short_of_replicas": self.ring.stores_short_of_replicas(self._state()),
            "unlinked": [each for each in self._neighbors_among(others) if self.links.link_to(each) is None],
        }

    def no_quorum_reason(self, *, has_leader: bool) -> str:
        """Return why SENTINEL CKQUORUM fails even if a majority is reachable; empty if it does not."""
        return self._probes.no_quorum_reason(has_leader=has_leader)

    def _copy_progress(self) -> tuple[int, int]:
        return self.replication.catch_up.behind, self.replication.anti_entropy.records

    def is_fit(self) -> bool:
        """Return whether this node may remain a primary."""
        return not self.replication.successor.must_step_down

    def is_needed(self) -> bool:
        """Return whether some slots are not served unless this node is in sync."""
        return self.ring.needs(self.ring.own_id, self._state())

    def awaited_holders(self) -> Collection[int]:
        """Return the members that must keep their slots while they are down, because slots wait for them."""
        return self.candidacy.awaited_holders()

    def copies_report(self) -> ReportCopies | None:
        """Return the report on this node's copies that an election waits for, if there is one."""
        return self.candidacy.report()

    def stored_report(self) -> ReportStored | None:
        """Return the report that the storage tier has this node's slots, if it does and an absence waits for that."""
        return self.candidacy.stored_report()

    def late_replicas(self) -> Collection[int]:
        """Return the members that must cease to be in sync, because they delay the commit of this node's writes."""
        return self.replication.committer.late

    def sick_members(self) -> Collection[int]:
        """Return the members that have a sick disk."""
        return () if self.disks is None else self.disks.sick_members()

    def sick_step_down(self) -> MemberLevel | None:
        """Return the command with which the leader takes the slots from one of them, if others can take the slots."""
        return None if self.disks is None else self.disks.step_down()

    def is_log_blocked(self) -> bool:
        """Return whether too many voters cannot write for an entry to be committed."""
        return self.disks is not None and self.disks.is_log_blocked

    def data_since(self) -> int:
        """Return the first boot whose data this node has kept through all restarts; 0 for this boot."""
        return 0 if self._local_log is None else self._local_log.data_since()

    def loss_findings(self) -> tuple[Loss, ...]:
        """Return `MemberLevel.findings`, which only feature level 7 has."""
        return self.replication.old_members.findings(self.data_since() or self._identity.boot)

    def keys_report(self) -> ReportKeys | None:
        """Return the command that records the stores with their first keys, if there are any."""
        return self.losses.keys_report()

    def is_in_sync(self) -> bool:
        """Return whether this boot of the node holds all the data that the ring assigns to it, and can save it."""
        if self.disks is not None and self.disks.stays_out_of_sync():
            return False
        return self.replication.join()

    def slot_counts(self) -> Mapping[int, int]:
        """Return how many slots each node holds."""
        return self.ring.slot_counts()

    def _neighbors_among(self, nodes: Iterable[int]) -> tuple[int, ...]:
        """Return those of some nodes that are in a replica list with this one."""
        own = self.ring.own_id
        neighbors = {node for order in self.ring.view.table.orders if own in order for node in order}
        return tuple(each for each in nodes if each in neighbors)
