"""Reconciler: the periodic task that drives the cluster state towards the desired state.

Every node reports its suspects and its rebalancing progress to the leader. The leader maintains the member states, the Raft
configuration and the ring. Its decisions come from pure functions (`hypercache.cluster_state.leader_actions`) and take effect only
through log entries.

Two rules cover the end of an outage, from which other members may be returning too. The leader marks no member down while it
lacks a majority of three or more voters, or for 1 s after it was cut off. A node does not step down while it suspects a member
that is in sync, if it lacks a majority or was cut off in the last 4 s. Otherwise a dead or empty member would count as the last
one in sync.
"""

from math import ceil, inf
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.logger import Logger

from hypercache.cluster._limits import INDEXING_WAIT_MAX_SECONDS, LEAVE_DRAIN_SECONDS, SUSPICION_REPORT_SECONDS
from hypercache.cluster.control._proposer import Proposer, was_overtaken
from hypercache.cluster.control._suspicion_reports import SuspicionReports
from hypercache.cluster.control.data_plane import DataPlane
from hypercache.cluster.control.old_fences import with_fences
from hypercache.cluster.control.plan_reports import PlanReports
from hypercache.cluster.nodes.failure_detector import FailureDetector
from hypercache.cluster_state.commands import (
    AddMember,
    Command,
    FoundCluster,
    MemberLevel,
    ReportCopies,
    ReportDatabases,
    ReportPlugins,
    ReportTimeouts,
    SetDefaultSharding,
    SetMemberState,
    SetWeight,
    UpdateMember,
)
from hypercache.cluster_state.leader_actions import ChangeGroup, GroupView, Policy, next_action
from hypercache.cluster_state.sharding import is_default_outdated, lacks_databases
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind, Sharding
from hypercache.cluster_state.zones import supports_zones
from hypercache.errors import HyperCacheError
from hypercache.limits import HEARTBEAT_INTERVAL_SECONDS, SUSPICION_PAUSE_SECONDS
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.raft import ProgressState, Raft, State
from hypercache.wire.messages import ClosedPorts, Suspicion

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.commands import Outcome
    from hypercache.cluster_state.feature_level import Announcement
    from hypercache.wire.message import Message


_log = Logger()
_TIMER_SLACK_SECONDS: Final = 0.001
_LATE_SECONDS: Final = 0.02
"""If a check is later than this, traffic may be waiting in the sockets."""

_SETTLING_CHECKS: Final = 25
"""How many times per interval a new leader checks whether it has applied the entries of earlier terms."""


class Group(Protocol):
    """The part of `hypercache.raft_driver.driver.Consensus` that the reconciler uses."""

    @property
    def raft(self) -> Raft:
        """The Raft core."""

    def propose(self, data: bytes) -> Deferred[bytes]:
        """Propose an entry. The Deferred fires with its result."""

    def change_members(self, voters: Iterable[int], learners: Iterable[int]) -> None:
        """Start a configuration change. Raises RaftError or BusyError if that is not possible now."""


class Reconciler:
    """Detects failed members, reports to the leader, and runs the leader's actions.

    Attributes:
        suspects: the members that have been silent for too long.
        suspects_changed: called with that set whenever it changes.
        plans: the nodes' progress on the current rebalancing plan.
        is_in_sync: returns whether this boot has all the data that the active ring assigns to it (consistency.md, rule 6).
        is_fit: returns whether the node is eligible to be a primary: False if it is about to stop or is cut off from other nodes.
        is_indexing: returns whether a store plug-in still has many keys to process, so that its queries would fail on this node.
        is_drained: returns whether this node, while leaving the cluster, has closed its clients.
    """

    def __init__(
        self,
        group: Group,
        state: Callable[[], ControlState],
        own: Callable[[], FoundCluster],
        *,
        linked_members: Callable[[], Iterable[AddMember]] = tuple,
        announced: Callable[[], Mapping[int, Announcement]] = dict,
        clock: IReactorTime,
        last_received: Callable[[int], float | None],
        send: Callable[[int, Message], None],
        policy: Policy | None = None,
        detector: FailureDetector | None = None,
        interval: float = HEARTBEAT_INTERVAL_SECONDS,
        sharding: Sharding = Sharding.OFF,
        zone: str = "",
        plugins: tuple[str, ...] = (),
        data: DataPlane | None = None,
        is_in_sync: Callable[[], bool] = lambda: True,
        is_fit: Callable[[], bool] = lambda: True,
        is_indexing: Callable[[], bool] = lambda: False,
        is_drained: Callable[[], bool] = lambda: True,
        suspects_changed: Callable[[frozenset[int]], None] = lambda _: None,
        closed_ports: Callable[[], Iterable[int]] = tuple,
        failover_after: float = 0.0,
        lease: float = 0.0,
    ) -> None:
        self.suspects: frozenset[int] = frozenset()
        self._closed_ports = closed_ports  # returns the members with `Member.is_port_closed`
        self._timeouts_ms = ceil(failover_after * 1000), ceil(lease * 1000)  # for this node's `ReportTimeouts`
        self._data = data = data or DataPlane()
        own_id = group.raft.node_id
        self.plans = PlanReports(own_id, state, data.plan_stats, clock=clock, send=send, interval=interval)
        self.is_in_sync = is_in_sync
        self.is_fit = is_fit
        self.is_indexing = is_indexing
        self._indexing_since: float | None = None  # since when only indexing has kept this node from being in sync
        self.is_drained = is_drained
        self.suspects_changed = suspects_changed
        self._group = group
        self._state = state
        self._own = own  # describes this node and its cluster: id, address, boot
        self._linked_members = linked_members  # describes the linked members, from their Hello
        self._announced = announced  # the releases of this node and of the linked members
        self._clock = clock
        self._last_received = last_received  # returns the clock time of a member's last traffic; None if it is not linked
        self._policy = policy or Policy()
        self._detector = detector or FailureDetector(interval=interval)
        self._interval = interval  # seconds between checks; the heartbeat interval
        self._sharding = sharding  # this node's `cluster.sharding`
        self._zone = zone
        self._plugins = plugins  # the names of this node's store plug-ins, sorted
        self._checked_at = self._due_at = 0.0
        self._is_cut_off = False
        self._suspicions_count_from = -inf  # the clock time from which this node may mark members down
        self._reports = SuspicionReports(own_id, state, clock=clock, send=send, interval=interval)
        # Leader state: its term, and since when each member has been down or draining.
        self._term = 0
        self._down_since: dict[int, float] = {}
        self._draining_since: dict[int, float] = {}
        self._proposer = Proposer(group, state, data, on_end=self._on_proposal_end, on_outcome=self._on_outcome)
        self._has_skipped_check = False  # whether the leader's last check found a proposal in progress
        self._scheduled: Any = None
        self._extra_check: Any = None
        self._periodic = PeriodicTask(self._check, clock)

    def start(self) -> None:
        """Start the periodic check."""
        self._checked_at = self._due_at = self._clock.seconds()
        self._periodic.start(self._interval)

    def stop(self) -> None:
        """Stop the periodic check. Pending proposals may still commit."""
        self._periodic.stop()
        for timer in (self._scheduled, self._extra_check):
            if timer is not None and timer.active():
                timer.cancel()
        self._scheduled = self._extra_check = None

    def schedule_check(self) -> None:
        """Schedule a check, because the cluster state or the leader has changed."""
        if not self._periodic.running:
            return
        if not self._leads:
            if self._reports.sent_to != self._group.raft.leader:
                # A failover waits for this report.
                self._report_suspects()
        elif self._scheduled is None:
            self._scheduled = self._clock.callLater(0, self._lead_now)

    def report_closed_port(self) -> None:
        """Let the leader know now that a member's port is closed."""
        if self._leads:
            self.schedule_check()
        elif self._periodic.running:
            self._report_suspects()

    def report_progress(self) -> None:
        """Let the leader know this node's progress on the current plan now."""
        if self._leads:
            self.schedule_check()
        elif self._periodic.running:
            self.plans.send(self._group.raft.leader)

    def propose_own_update(self) -> None:
        """Propose this node's pending update about itself now, if there is one."""
        update = self._own_update(self._state())
        if update is not None and self._group.raft.leader and self._proposer.pending is None:
            self._proposer.propose(update)

    @property
    def is_reporting_in_sync(self) -> bool:
        """Whether this node may have been marked as in sync without knowing it yet."""
        return isinstance(self._proposer.pending, MemberLevel) and self._proposer.pending.level

    @property
    def has_claimed_sync(self) -> bool:
        """Whether this process has done anything for which the cluster state could mark it as in sync."""
        return self._proposer.has_proposed_sync or self.plans.has_reported

    def suspected(self, sender: int, message: Suspicion | ClosedPorts) -> None:
        """Record a member's suspects. The report counts while this node leads and the sender keeps repeating it."""
        suspects = self._reports.record(sender, message)
        if suspects and suspects & (self.suspects | self._refusing()):
            self.schedule_check()

    def link_lost(self, node_id: int, last_received: float) -> None:
        """Record the last traffic of a member's link, and drop its reports. Their withdrawal may be lost with the link."""
        self._detector.record_arrival(node_id, last_received)
        self._reports.forget(node_id)

    def set_cut_off(self, *, is_cut_off: bool) -> None:
        """Record whether this node is cut off from the majority.

        After that, it gives the members time to reconnect before it marks one down. They may all have been cut off from each other,
        and the failover of one that returns a moment later would discard writes that no majority has replaced.
        """
        if self._is_cut_off and not is_cut_off:
            self._suspicions_count_from = self._clock.seconds() + SUSPICION_PAUSE_SECONDS
        self._is_cut_off = is_cut_off

    def traffic_resumed(self, node_id: int) -> None:
        """Stop suspecting a member at once, so that no leader marks it down for an outage that has ended."""
        if node_id in self.suspects:
            self._detector.record_arrival(node_id, self._clock.seconds())
            self.suspects -= {node_id}
            self.suspects_changed(self.suspects)
            if not self._leads:
                self._report_suspects()

    def phi(self, node_id: int) -> float:
        """Return a member's phi from the failure detector."""
        return self._detector.phi(node_id, self._clock.seconds())

    def suspicions(self) -> dict[int, frozenset[int]]:
        """Return each suspected node with the nodes that suspect it, from the unexpired reports."""
        return self._reports.reporters(Suspicion, self.suspects)

    def _refusing(self) -> frozenset[int]:
        """Return the members whose port is closed, of those that may be replaced early."""
        members = self._state().members
        return frozenset(node for node in self._closed_ports() if node in members and members[node].failover_ms)

    def view(self) -> GroupView:
        """Return this node's view of the Raft group. Leader-only fields are empty on a follower."""
        state = self._state()
        now = self._clock.seconds()
        raft = self._group.raft
        log = raft.log
        configuration = raft.configuration
        may_mark_down = now >= self._suspicions_count_from and not self._lacks_majority(state)
        return GroupView(
            node_id=raft.node_id,
            voters=configuration.voters,
            learners=configuration.learners,
            changing=configuration.joint or log.configuration_index > log.applied,
            configured=log.configuration_index,
            commit=raft.commit,
            match={
                node: 0 if progress.state is ProgressState.SNAPSHOT else progress.match for node, progress in raft.progress.items()
            },
            reachable={node for node in state.members if node not in self.suspects and self._is_linked(node)},
            suspects=self.suspicions() if may_mark_down else {},
            down_seconds={node: now - since for node, since in self._down_since.items()},
            progress=self.plans.progress(),
            draining={node for node, since in self._draining_since.items() if now - since < LEAVE_DRAIN_SECONDS},
            announced=self._announced(),
            refusals=self._reports.reporters(ClosedPorts, self._refusing()) if may_mark_down else {},
            awaited=self._data.awaited_holders(),
        )

    # Tasks of every node

    @property
    def _leads(self) -> bool:
        return self._group.raft.state is State.LEADER

    def _check(self, *, is_repeat: bool = False) -> None:
        now = self._clock.seconds()
        late = now - self._checked_at - self._interval
        self._checked_at = now
        if late > self._interval:
            # This node itself was stalled, so the silence is no evidence against other nodes.
            self._detector.discount_stall(late, now)
        self._detect(now, is_late=not is_repeat and now > self._due_at + _LATE_SECONDS)
        if self._leads:
            self._reports.sent_to = 0
            self._lead()
        else:
            self._report_suspects()
            self.plans.send(self._group.raft.leader)
            self.propose_own_update()

    def _detect(self, now: float, *, is_late: bool) -> None:
        """Update the suspects. A late check adds none, and is repeated after the sockets have been read."""
        detector, own = self._detector, self._group.raft.node_id
        watched = {node_id: member for node_id, member in self._state().members.items() if node_id != own}
        detector.watch(watched, now)
        detector.timeouts = {node_id: member.failover_ms / 1000 for node_id, member in watched.items()}
        for node_id in watched:
            if (last_received := self._last_received(node_id)) is not None:
                detector.record_arrival(node_id, last_received)
        before, silent = self.suspects, detector.suspects(now)
        self.suspects = silent & before if is_late else silent
        must_repeat = self.suspects != silent
        if self.suspects != before:
            self.suspects_changed(self.suspects)
        # A failover should not wait for the next periodic check.
        due_in = 0.0 if must_repeat else detector.next_suspicion(now) - now
        self._due_at = now + min(due_in, self._interval)
        if due_in < self._interval:
            if self._extra_check is not None and self._extra_check.active():
                self._extra_check.cancel()
            self._extra_check = self._clock.callLater(due_in + _TIMER_SLACK_SECONDS, self._check, is_repeat=must_repeat)

    def _report_suspects(self) -> None:
        self._reports.send(self._group.raft.leader, self.suspects, self._refusing())

    def _own_update(self, state: ControlState) -> Command | None:
        """Return the next update about this node that the cluster state lacks and that Hello does not carry.

        In order: a late replica; its timeouts; its address for Redis Cluster clients and its zone,
        which must precede its slots; its configured weight, sharding and databases; its store plug-ins; that it has closed its
        clients, if it is leaving; its copies; whether it is in sync; the stores with keys; and what the storage tier has.
        """
        own = self._own().founder
        known = state.members.get(own.node_id)
        if known is None or known.boot != own.boot or not known.may_vote or known.state is MemberState.REJOINING:
            return None
        if late := sorted(state.members.keys() & self._data.late_replicas()):
            return MemberLevel(late[0], state.members[late[0]].boot, level=False, version=state.ring_version)
        if (known.failover_ms, known.lease_ms) != self._timeouts_ms:
            return ReportTimeouts(own.node_id, own.boot, *self._timeouts_ms)
        zone = self._zone if known.zone != self._zone and supports_zones(state) else None
        if own.cluster_client_address not in (None, known.cluster_client_address) or zone is not None:
            return UpdateMember(own.node_id, cluster_client_address=own.cluster_client_address, zone=zone)
        if known.configured_vnodes != own.vnodes:
            return SetWeight(own.node_id, own.vnodes, said=True)
        if is_default_outdated(state, known, self._sharding):
            return SetDefaultSharding(own.node_id, self._sharding)
        if lacks_databases(state, self._policy.databases):
            return ReportDatabases(self._policy.databases)
        if known.plugins != self._plugins:
            return ReportPlugins(own.node_id, self._plugins)
        if _is_draining(state, known) and self.is_drained():
            return SetMemberState(own.node_id, MemberState.LEAVING, "it has closed its clients", MemberState.LEAVING, gone=True)
        if known.is_alive and (copies := self._data.copies_report()) is not None:
            return copies
        if not state.in_ring(own.node_id):
            return None
        if not self.is_fit():
            # With the ring version, two members cannot step down for each other.
            step_down = MemberLevel(own.node_id, own.boot, level=False, version=state.ring_version)
            return step_down if known.is_in_sync and self._has_successors(state) else None
        if known.is_in_sync:
            self._indexing_since = None
        elif known.is_alive and self.is_in_sync() and not self._waits_for_indexes(state, known):
            data_since, findings = self._data.data_since(), self._data.loss_findings()
            return MemberLevel(own.node_id, own.boot, data_since=data_since, findings=findings, version=state.ring_version)
        if not known.may_be_primary:
            return None
        return self._data.keys_report() or self._data.stored_report()

    def _has_successors(self, state: ControlState) -> bool:
        """Return True if a reachable member is in sync. The leader first gets time to record the failures of an outage.

        Otherwise a dead or empty member would count as the last one that was in sync.
        """
        others = {node_id for node_id, each in state.members.items() if each.may_be_primary} - {self._group.raft.node_id}
        if any(each.node_id in others and each.boot > state.members[each.node_id].boot for each in self._linked_members()):
            return False
        is_early = self._lacks_majority(state) or self._clock.seconds() < self._suspicions_count_from + SUSPICION_REPORT_SECONDS
        unreachable = others & self._unreachable()
        return others != unreachable and not (is_early and unreachable)

    def _unreachable(self) -> frozenset[int]:
        return self.suspects.union(self._closed_ports())

    def _lacks_majority(self, state: ControlState) -> bool:
        """Return True if a proposal could be committed only after the outage, when its reason may have ended."""
        return self._is_cut_off or 2 * len(self._unreachable().intersection(state.voters)) >= len(state.voters)

    def _waits_for_indexes(self, state: ControlState, known: Member) -> bool:
        """Return whether to leave this node's slots with their acting primaries, which is safe only while all others are well."""
        others = [each for each in state.members.values() if each is not known and state.in_ring(each.node_id)]
        are_well = all(each.may_be_primary and each.node_id not in self.suspects for each in others)
        if not (others and are_well and self.is_indexing()) or self._data.is_needed():
            return False
        if self._indexing_since is None:
            self._indexing_since = self._clock.seconds()
            _log.info("this node has caught up, and serves its slots when its indexes are built")
        return self._clock.seconds() - self._indexing_since < INDEXING_WAIT_MAX_SECONDS

    # Tasks of the leader

    def _lead_now(self) -> None:
        self._scheduled = None
        if self._leads:
            self._lead()

    def _lead(self) -> None:
        raft = self._group.raft
        term = raft.term
        state = self._state()
        now = self._clock.seconds()
        if state.cluster_id and raft.log.term_of(raft.log.applied) != term:
            # No entry of this term is applied yet, so the state may be stale. Founding need not wait, because it is idempotent.
            if self._scheduled is None:
                self._scheduled = self._clock.callLater(self._interval / _SETTLING_CHECKS, self._lead_now)
            return
        if term != self._term:
            # The previous leader's timers are unknown, so each member's down time restarts from zero.
            self._term = term
            self._down_since.clear()
        down = {node_id for node_id, member in state.members.items() if not member.is_alive}
        self._down_since = {node_id: self._down_since.get(node_id, now) for node_id in down}
        draining = (node_id for node_id, member in state.members.items() if _is_draining(state, member))
        self._draining_since = {node_id: self._draining_since.get(node_id, now) for node_id in draining}
        self._reports.forget_non_members()
        self._has_skipped_check = self._proposer.pending is not None
        if self._has_skipped_check:
            return
        update = self._member_update(state) or self._data.sick_step_down() or self._own_update(state)
        if update is not None:
            self._proposer.propose(update)
            return
        action = with_fences(state, next_action(state, self.view(), self._policy))
        if isinstance(action, ChangeGroup):
            self._change(action)
        elif action is not None:
            self._proposer.propose(action)

    def _member_update(self, state: ControlState) -> FoundCluster | AddMember | None:
        """Return a command for the first member whose record is outdated. The leader comes first: no other node updates it."""
        own = self._own()
        if not state.cluster_id:
            return own
        return next((each for each in (own.founder, *self._linked_members()) if _is_outdated(state, each)), None)

    def _is_linked(self, node_id: int) -> bool:
        return node_id == self._group.raft.node_id or self._last_received(node_id) is not None

    def _change(self, action: ChangeGroup) -> None:
        try:
            self._group.change_members(action.voters, action.learners)
        except HyperCacheError as error:
            self._proposer.warn_once(f"cannot change the Raft group to {action}: {error}")
        else:
            format_nodes = self._state().format_nodes
            voters, learners = format_nodes(*action.voters), format_nodes(*action.learners) or "none"
            _log.info("changing the Raft group: voters {voters}; learners {learners}", voters=voters, learners=learners)

    def _on_proposal_end(self) -> None:
        if self._has_skipped_check:
            # A failover may be waiting for it.
            self._has_skipped_check = False
            self.schedule_check()

    def _on_outcome(self, command: Command, outcome: Outcome) -> None:
        """Propose the next update about this node now, if it must not wait for a heartbeat."""
        is_urgent = outcome.ok and isinstance(command, ReportTimeouts | ReportCopies)
        if is_urgent or was_overtaken(command, outcome):
            self.propose_own_update()


def _is_outdated(state: ControlState, reported: AddMember) -> bool:
    """Return True if a member's own description differs from its record. Non-members are ignored."""
    known = state.members.get(reported.node_id)
    if known is not None and known.state is MemberState.REJOINING:
        # A node with older files sends no further join request once another member has dialled it.
        return not state.in_group(known.node_id)
    if known is None:
        return False
    if reported.boot < known.boot:
        # A cache node finds the later boot in the log, and exits. The other roles have no log.
        return not known.may_vote and known.state is not MemberState.LEAVING
    fields = (reported.address, reported.client_address, reported.name, reported.capabilities, reported.boot)
    return fields != (known.address, known.client_address, known.name, known.capabilities, known.boot)


def _is_draining(state: ControlState, member: Member) -> bool:
    """Return True if a leaving member owns no more slots but may still have clients."""
    has_clients = member.node_type != NodeKind.STORAGE and member.extended
    return member.state is MemberState.LEAVING and has_clients and not member.gone and not state.in_ring(member.node_id)
