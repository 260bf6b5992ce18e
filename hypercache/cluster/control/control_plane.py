"""A node's control plane: the Raft group, its storage, the state machine and the reconciler.

The control plane is inactive until the node founds a cluster, recovers one from disk, or joins one.
"""

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet import defer
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger

from hypercache.cluster._limits import RAFT_ANSWER_SECONDS
from hypercache.cluster.control._log_files import LogFiles, must_rejoin
from hypercache.cluster.control._retirement import Retirement
from hypercache.cluster.control._succession import Succession
from hypercache.cluster.control.data_plane import DataPlane
from hypercache.cluster.control.departure import Departure
from hypercache.cluster.control.leader_log import LeaderLog, log_removal
from hypercache.cluster.control.level_raise import LevelRaise
from hypercache.cluster.control.live_recovery import LiveRecovery
from hypercache.cluster.control.raft_stats import group_status
from hypercache.cluster.control.reconciler import Reconciler
from hypercache.cluster.control.state_push import StatePusher
from hypercache.cluster.nodes.admission import Admission
from hypercache.cluster.nodes.bootstrap import check_bootstrap
from hypercache.cluster.nodes.failure_detector import FailureDetector
from hypercache.cluster.nodes.handlers import leave_handler, plan_handler
from hypercache.cluster.nodes.history import founding_wait
from hypercache.cluster_state.commands import AddMember, FoundCluster
from hypercache.cluster_state.feature_level import absent_nodes, holding_members, level_refusal, lowest_level
from hypercache.cluster_state.leader_actions import Policy
from hypercache.cluster_state.members import former_selves
from hypercache.cluster_state.plans import reported_view
from hypercache.cluster_state.report import GroupStatus, status_report
from hypercache.cluster_state.sharding import affects_sharding, is_held_by_all, unsharded_in_use
from hypercache.cluster_state.state import Sharding, decode_state, format_node
from hypercache.errors import ConfigurationError, HyperCacheError, NotLeaderError, StorageError
from hypercache.limits import FAILOVER_AFTER_SECONDS, HEARTBEAT_INTERVAL_SECONDS, JOIN_TIMEOUT_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.persistence._disk_watch import WatchedDisk
from hypercache.raft import Raft
from hypercache.raft_driver.driver import Consensus, ConsensusLimits
from hypercache.raft_driver.links import SENDERS, Links, RaftHandler
from hypercache.raft_driver.settings import raft_options
from hypercache.releases import FEATURE_LEVEL
from hypercache.slots import Placement
from hypercache.wire import Message, NodeType
from hypercache.wire.messages import ClosedPorts, ClusterState, PlanReport, Suspicion

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.nodes.membership import Membership
    from hypercache.cluster_state.feature_level import Announcement
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.persistence.disk import Disk
    from hypercache.persistence.identity import Identity
    from hypercache.persistence.manifest import Manifest
    from hypercache.raft_driver.contracts import Journal
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.serving import Verdict

_log = Logger()
_OLDER_FILES: Final = (
    "its data directory is older than boot {boot} of this node, which the cluster has recorded; it was probably restored from a "
    "copy. The directory is now marked as outdated. Start the node again, and it catches up from the other members"
)


class ControlPlane:
    """Runs this node's member of the Raft group, which replicates the cluster state.

    If the node founds a cluster, the id is saved in ``identity``. ``manifest`` lists the log files that must exist; None disables
    the check. ``failed`` is called on a fatal error. Raises ConfigurationError if the cluster's log is missing from disk and no
    seed address is configured to fetch it from.
    """

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        disk: Disk,
        machine: ClusterMachine,
        *,
        manifest: Manifest | None = None,
        clock: IReactorTime,
        rng: random.Random,
        journals: tuple[Journal, Journal],
        failed: Callable[[BaseException], None],
        data: DataPlane | None = None,
        drain_clients: Callable[[], Deferred[None]] = lambda: defer.succeed(None),
        left: Callable[[], None] = lambda: None,
    ) -> None:
        self.consensus: Consensus | None = None  # the Raft driver; None until the node belongs to a cluster
        self.data = data or DataPlane()
        self.batch_applied: Listeners[[]] = Listeners()  # called after several entries were applied together
        self.leader_elected: Listeners[[]] = Listeners()  # called when this node learns of the leader of a new term
        self._led_term = 0
        self.store_plugins: tuple[str, ...] = ()  # the sorted names that this node reports; set before `attach`
        self.is_indexing: Callable[[], bool] = bool  # as in `Reconciler`; set before `attach`
        # Closes this node's clients after their last replies. Called when the node is leaving and owns no more slots.
        self.drain_clients = drain_clients
        self._left = left  # called when this node is removed from the cluster
        self._draining = self._drained = False
        self.stepped_back_in: ControlState | None = None  # the state that the entry of `step_back` produced
        self._settings = settings
        self._options = raft_options(settings)
        self._identity = identity
        self._disk = disk
        self._files = LogFiles(settings, identity, disk, manifest)
        self.machine = machine
        self._clock = clock
        self._rng = rng
        self._failed = failed
        self._membership: Membership | None = None
        self._reconciler: Reconciler | None = None
        self._succession: Succession | None = None
        self._level_raise: LevelRaise | None = None
        self._recovery: LiveRecovery | None = None
        self._ended = False
        self._leader_log = LeaderLog()
        self._journals = journals  # write queues for the log and for snapshots
        self._links = Links(self._link_to, self._step, RAFT_ANSWER_SECONDS)
        self.admission = Admission(self, settings.cluster.max_nodes)
        self._departure = Departure(
            identity.node_id, lambda: self.state, self.read, clock, drain=self._drain, end=self.end_membership
        )
        self._retirement = Retirement(identity.node_id, lambda: self.state, self._is_reporting_in_sync, clock)
        self._state_pusher = StatePusher(lambda: self.state, self._member_links, clock)
        # Fires when this node has decided whether to found its cluster (`founding_wait`).
        self.founding_decided: Deferred[None] = Deferred()
        self._founding: Any = None
        # The end of the log with which this member has restarted; None for a node that joins or founds its cluster in this run.
        self._recovered_index: int | None = None
        self._is_boot_refused = False
        self._replacing: Any = None  # the timer of `_remove_former_selves`
        check_bootstrap(settings.cluster)
        self._joins = bool(founding_wait(settings, identity))  # whether this boot waits to join a cluster, or has done so
        if not self._joins:
            self._found_or_recover()
            self.founding_decided.callback(None)

    def _found_or_recover(self, *, chosen: bool = False) -> None:
        """Recover the cluster from disk, or found one if no seed is set or the seeds have ``chosen`` this node (rule 13)."""
        identity, join = self._identity, self._settings.cluster.join
        if not identity.cluster_id:
            self._joins = bool(join) and not chosen
            if self._joins:
                return
            if identity.clustered:
                raise must_rejoin("has left its cluster in order to rejoin")
            identity.adopt_cluster(identity.expected_cluster or self._rng.randrange(1, 1 << 64))
            _log.info("founded cluster {id}", id=identity.cluster_id)
        self._recovered_index = self._files.recover()

    def last_state(self) -> ControlState | None:
        """Return the users, stores, plug-in metadata and remotes in the recovered log, before its replay; None without a log."""
        return self._files.last_state()

    def last_addresses(self) -> dict[int, str]:
        """Return the members' cluster addresses in the recovered log, by id. Call before `attach`."""
        return self._files.last_addresses()

    def last_members(self) -> set[int]:
        """Return the ids of the members in the recovered log. Call before `attach`."""
        return self._files.last_members()

    # Lifecycle

    def attach(self, membership: Membership) -> None:
        """Start the Raft group over the membership's links, now or as soon as this node has joined."""
        self._membership = membership
        if self._identity.cluster_id:
            self._start_group()
        else:
            membership.adopted.subscribe(self._start_group)
        if not self.founding_decided.called:
            seconds, cluster = founding_wait(self._settings, self._identity), self._identity.expected_cluster
            _log.info("founding cluster {id} in {seconds:g} s unless one of its members connects", id=cluster, seconds=seconds)
            self._founding = self._clock.callLater(seconds, self.found)
            membership.found_member.subscribe(self._end_founding_wait)

    def found(self) -> None:
        """Found the cluster now. Call after `attach`, and only if the node has no cluster."""
        try:
            self._found_or_recover(chosen=True)
            self._start_group()
        except (HyperCacheError, OSError) as error:
            self._failed(error)
        self._end_founding_wait()

    def _end_founding_wait(self) -> None:
        timer, self._founding = self._founding, None
        if timer is not None:
            if timer.active():
                timer.cancel()
            self.founding_decided.callback(None)

    def stop(self) -> None:
        """Stop the Raft group and close its storage."""
        if self._replacing is not None and self._replacing.active():
            self._replacing.cancel()
        self._end_founding_wait()
        self._state_pusher.stop()
        self._departure.stop()
        if self._level_raise is not None:
            self._level_raise.stop()
        if self._reconciler is not None:
            self._reconciler.stop()
        if self._succession is not None:
            self._succession.stop()
        if self.consensus is not None:
            self.consensus.stop()
        self._links.stop()
        for journal in self._journals:
            journal.stop()
        self._files.close()

    def handlers(self) -> list[Any]:
        """Return the handlers for control plane messages."""
        return [
            *(RaftHandler(request, self._links) for request in SENDERS),
            OneWayHandler(Suspicion, self._suspected),
            OneWayHandler(ClosedPorts, self._suspected),
            plan_handler(self._reported),
            OneWayHandler(ClusterState, self._check_pushed_level),
            leave_handler(self.admission),
        ]

    def _start_group(self) -> None:
        membership = self._membership
        assert membership is not None
        self.consensus = consensus = self._open_group()
        settings, cluster = self._settings, self._settings.cluster
        # A heartbeat that only follows from this node's haste says nothing about members that have recorded no timeout.
        interval = cluster.heartbeat if cluster.failover_after >= FAILOVER_AFTER_SECONDS else HEARTBEAT_INTERVAL_SECONDS
        self._succession = Succession(consensus, self.reaches, self._clock)
        self._reconciler = reconciler = Reconciler(
            consensus,
            lambda: self.state,
            self._describe_self,
            linked_members=self._linked_members,
            announced=membership.announcements,
            clock=self._clock,
            last_received=self.last_received,
            send=self._send,
            policy=Policy(settings.raft.voters, settings.raft.out_after, databases=settings.resp.databases),
            detector=FailureDetector(interval=interval, silence_min=cluster.failover_seconds),
            interval=settings.cluster.heartbeat,
            sharding=Sharding(settings.cluster.sharding),
            zone=membership.facts.zone,
            plugins=self.store_plugins,
            data=self.data,
            # Until a member's restart is committed it looks in sync, and this node may have compared with an empty copy.
            is_in_sync=lambda: self.are_boots_committed() and self.data.is_in_sync(),
            is_fit=lambda: not self._retirement.is_stepping_back and self.data.is_fit(),
            is_indexing=lambda: self.is_indexing(),
            is_drained=lambda: self._drained,
            suspects_changed=self._suspects_changed,
            closed_ports=lambda: (each.node_id for each in membership.members if each.is_port_closed),
            failover_after=cluster.failover_seconds,
            lease=settings.replication.lease,
        )
        membership.port_closed.subscribe(reconciler.report_closed_port)
        consensus.changed.subscribe(self._changed)
        consensus.applying.batch_applied.subscribe(self.batch_applied)
        consensus.applying.advanced.subscribe(self._refuse_reused_boot)
        membership.authority = self.admission
        self._recovery = LiveRecovery(
            consensus,
            membership,
            state=lambda: self.state,
            reaches=self.reaches,
            has_store_files=settings.persistence.mode in ("log", "snapshot"),
            clock=self._clock,
            rng=self._rng,
        )
        consensus.start()
        if self.is_only_member:
            consensus.campaign()
        self._level_raise = LevelRaise(
            self._identity,
            consensus,
            state=lambda: self.state,
            announced=membership.announcements,
            obstacle=self.raise_obstacle,
            done=reconciler.start,
            interrupt=self._interrupt_for_raise,
            clock=self._clock,
        )
        self._level_raise.start()

    def _interrupt_for_raise(self) -> None:
        assert self._reconciler is not None, "the group has started"
        assert self._membership is not None
        self._reconciler.stop()
        self._membership.drop_old_releases()

    def _open_group(self) -> Consensus:
        """Create the Raft driver from the recovered log."""
        settings, identity = self._settings, self._identity
        storage, recovered = self._files.take()
        raft = Raft(
            identity.node_id,
            self._options,
            self._rng,
            storage,
            hard_state=recovered.hard_state,
            snapshot=recovered.snapshot,
            entries=recovered.entries,
        )
        return Consensus(
            raft,
            boot=identity.boot,
            storage=storage,
            journal=self._journals[0],
            snapshot_journal=self._journals[1],
            machine=self.machine,
            transport=self._links,
            clock=self._clock,
            limits=ConsensusLimits(
                tick=settings.raft.heartbeat, snapshot_after=settings.raft.snapshot_after, keep=settings.raft.keep
            ),
            failed=self._failed,
            prepare_freeze=self.machine.stores.prepare_freeze,
        )

    # Public interface

    @property
    def may_replay_former_self(self) -> bool:
        """Whether this node has joined or restarted, and the applied state counts it as in sync although it has not claimed that.

        A node whose directory was emptied or restored repeats boot numbers, so the log's earlier entries seem to describe it.
        """
        may_repeat_boot = self._joins or self._recovered_index is not None
        return self._is_boot_refused or (may_repeat_boot and self._has_unclaimed_mark)

    @property
    def _has_unclaimed_mark(self) -> bool:
        return self.is_marked_in_sync and not (self._reconciler is not None and self._reconciler.has_claimed_sync)

    @property
    def is_only_member(self) -> bool:
        """Whether this node is alone in the latest Raft configuration of its log, applied or not."""
        return self.consensus is not None and self.consensus.raft.configuration.members() == (self._identity.node_id,)

    @property
    def state(self) -> ControlState:
        """The cluster state that this node has applied."""
        return self.machine.control.state

    @property
    def identity(self) -> Identity:
        """This node's identity."""
        return self._identity

    @property
    def log_error(self) -> str:
        """A non-fatal error of the log storage; empty if there is none."""
        return self._files.error

    def watched_disk(self) -> WatchedDisk | None:
        """Return the disk of the log; None until the node belongs to a cluster."""
        return None if self.consensus is None else WatchedDisk(self._disk.path, self.consensus.disk_watch)

    @property
    def leads(self) -> bool:
        """Whether this node considers itself the leader."""
        return self.consensus is not None and self.consensus.leads

    @property
    def leader(self) -> int:
        """The id of the leader known to this node; 0 for none."""
        return 0 if self.consensus is None else self.consensus.raft.leader

    @property
    def term(self) -> int:
        """This node's current term."""
        return 0 if self.consensus is None else self.consensus.raft.term

    @property
    def applied(self) -> int:
        """The index of the last applied entry."""
        return 0 if self.consensus is None else self.consensus.applying.applied

    def is_in_batch(self) -> bool:
        """Return whether several entries are being applied, so that `batch_applied` follows."""
        return self.consensus is not None and self.consensus.applying.is_in_batch

    @property
    def control_index(self) -> int:
        """The index of the last applied control plane entry."""
        return self.machine.control_index

    def transfer(self, target: int) -> None:
        """Transfer leadership to another voter (`Consensus.transfer`).

        Raises RaftError if this node is not the leader or the target is not a voter, and BusyError if a transfer is in progress.
        """
        if self.consensus is None:
            raise NotLeaderError(0)
        self.consensus.transfer(target)

    @property
    def is_marked_in_sync(self) -> bool:
        """Whether the cluster state marks this boot of the node as in sync, which a primary requires."""
        known = self.state.members.get(self._identity.node_id)
        return known is not None and known.boot == self._identity.boot and known.is_in_sync

    def are_boots_committed(self) -> bool:
        """Return whether the cluster state has the current boot of this node and of every linked member."""
        members, own = self.state.members, self.state.members.get(self._identity.node_id)
        if own is None or own.boot != self._identity.boot:
            return False
        return all(members[link.node_id].boot >= link.boot for link in self._member_links() if link.node_id in members)

    def step_back(self) -> Deferred[bool]:
        """Hand this node's primary roles to other nodes before shutdown.

        The Deferred fires with True once the change is committed and applied here, and with False if no other node can take over or
        on timeout.
        """
        propose = self._reconciler.propose_own_update if self._reconciler is not None and self.leader else None
        return self._retirement.step_back(propose)

    def _is_reporting_in_sync(self) -> bool:
        return self._reconciler is not None and self._reconciler.is_reporting_in_sync

    async def give_up_vote(self) -> None:
        """After `step_back`, wait until this node is no longer one of two voters, so that the other one keeps a majority."""
        if self._settings.raft.voters > 1:
            await self._retirement.give_up_vote(self.reaches)

    def resign(self) -> Deferred[None]:
        """If this node leads, transfer leadership to the most up-to-date healthy voter. Fires when done or on timeout."""
        if self.consensus is None or not self.consensus.leads:
            return defer.succeed(None)
        linked = {node for node in self.state.voters if self._link_to(node) is not None}
        return self._retirement.resign(self.consensus, linked, self.data.sick_members())

    async def recover(self, *, is_dry_run: bool) -> dict[str, Any]:
        """Make this node the start of a new majority (`LiveRecovery.run`). Raises ConfigurationError if it must not be."""
        if self._recovery is None:
            raise ConfigurationError("this node has not joined a cluster")
        return await self._recovery.run(is_dry_run=is_dry_run)

    def propose(self, data: bytes, admit: Callable[[], Verdict] | None = None, *, is_removal: bool = False) -> Deferred[bytes]:
        """Propose an entry (`Consensus.propose`). Fails with NotLeaderError if the node is in no Raft group.

        So does all but the removal of a member while the cluster is below its lowest level: the old release may read the log again.
        """
        if self.consensus is None or (self._identity.needs_raise and not is_removal):
            return fail(NotLeaderError(0))
        return self.consensus.propose(data, admit)

    def read(self) -> Deferred[None]:
        """Wait until the applied state is safe for a linearizable read (`Consensus.read`)."""
        return fail(NotLeaderError(0)) if self.consensus is None else self.consensus.read()

    def proposals_after(self, index: int, max_count: int) -> list[tuple[int, bytes]] | None:
        """Return the proposals in this node's log after an index (`Consensus.proposals_after`)."""
        return None if self.consensus is None else self.consensus.proposals_after(index, max_count)

    def announcements(self) -> dict[int, Announcement]:
        """Return what this node and each linked member announce about their releases, by node id."""
        return {} if self._membership is None else self._membership.announcements()

    def raise_obstacle(self) -> str:
        """Return what a cluster below its lowest level waits for."""
        absent = absent_nodes(self.state, self.announcements())
        if not absent and (holding := holding_members(self.state, self.announcements())):
            return f"node {self.state.format_nodes(*holding)} to start without cluster.max_feature_level: there is a quorum store"
        if not absent:
            return "the Raft log"
        return (
            f"node {self.state.format_nodes(*absent)} to start on this release. "
            "If the others still run an older release, stop them all, or start this node on that release again. "
            f"If a node is gone for good, run: hypercache node remove {absent[0]} (without a majority: hypercache recover)"
        )

    def _check_pushed_level(self, link: PeerLink, message: ClusterState) -> None:
        """Look at a member's state only if it is later than this node's, and the cluster may have older members."""
        assert self._membership is not None, "it has a link"
        if self.state.feature_level < FEATURE_LEVEL and message.version > self.state.version:
            state = decode_state(message.state)
            if state.feature_level < lowest_level(state):
                self._membership.refuse_old_cluster(link.node_id, lowest_level(state))

    def _linked_members(self) -> list[AddMember]:
        return self.admission.describe_members(self._member_links())

    def _member_links(self) -> list[PeerLink]:
        return [] if self._membership is None else self._membership.links()

    def state_changed(self, before: ControlState, state: ControlState) -> None:
        """Handle a change of the cluster state (`ClusterMachine.on_control`)."""
        membership = self._membership
        if membership is None:
            return
        if refusal := level_refusal(membership.facts.feature_level, state.feature_level):
            # This node was downgraded between its announcement and the commit. It could not apply the entries that follow.
            self._failed(StorageError(refusal))
            return
        self._refuse_reused_boot()
        if self._level_raise is not None:
            self._level_raise.follow(state)
        self._state_pusher.changed()
        if self.consensus is not None:
            # Announce the commit at once: commands on moving slots wait while nodes use different rings, and the client that made
            # the change waits until all nodes have applied it.
            self.consensus.send_commits()
            # A node that restarts while it is cut off must not serve by the state before this change.
            self.consensus.save_commit()
        if state.plan is not None and (before.plan, reported_view(before)) != (state.plan, reported_view(state)):
            # Deferred, because other components have yet to apply the plan.
            self._clock.callLater(0, self.report_progress)
        if affects_sharding(before, state) and self._reconciler is not None:
            self._reconciler.schedule_check()
        if len(state.ring) > len(before.ring):
            _log_unused_nodes(state)
        if _membership_of(before) == _membership_of(state):
            return
        if self._retirement.is_stepping_back:
            if self.stepped_back_in is None and not self.is_marked_in_sync:
                self.stepped_back_in = state
            self._clock.callLater(0, self._retirement.members_changed)
        membership.state_changed(state, before.members.keys() - state.members.keys())
        self._changed()
        self.admission.settle(state)
        self._departure.check()
        if self._settings.node.replace_former_self and self._replacing is None:
            self._replacing = self._clock.callLater(0, self._remove_former_selves)

    def _refuse_reused_boot(self) -> None:
        """Exit if an earlier process had this boot number. The cluster would trust this one to have that process's data."""
        identity, own = self._identity, self.state.members.get(self._identity.node_id)
        # The earlier part of the log may describe a former member with this id.
        if own is None or self._reconciler is None or self._recovered_index is None or self.applied < self._recovered_index:
            return
        if self._is_boot_refused:
            return
        assert self.consensus is not None, "it has applied the state"
        proposer = self.consensus.foreign_boot()
        if own.boot > identity.boot or proposer >= identity.boot or self._has_unclaimed_mark:
            used = max(own.boot, proposer)
            self._is_boot_refused = True
            identity.skip_boots(used)
            self._failed(StorageError(_OLDER_FILES.format(boot=used)))

    def _remove_former_selves(self) -> None:
        """Request the removal of this node's former selves, and repeat that while any remain: a proposal may be lost."""
        former = former_selves(self.state, self._identity.node_id)
        self._replacing = self._clock.callLater(JOIN_TIMEOUT_SECONDS, self._remove_former_selves) if former else None
        for node_id in former:
            _log.info("removing node {node}, which this node replaces", node=self.state.format_nodes(node_id))
            self.admission.leave(node_id)

    def report_fitness(self) -> None:
        """Report a change of `DataPlane.is_fit` without waiting for the next heartbeat."""
        if self._reconciler is not None and not self._identity.needs_raise:
            self._reconciler.propose_own_update()

    def report_progress(self) -> None:
        """Report this node's progress on the current plan without waiting for the next heartbeat."""
        if self._reconciler is not None and self.state.plan is not None:
            self._reconciler.report_progress()

    def _drain(self) -> None:
        """Close the clients while this node still has its links, which commands in progress need."""

        def begin() -> None:
            # The removal may have been requested by a client of this node, so reply before closing the clients.
            self.admission.confirm_leave(self._identity.node_id)
            self.drain_clients().addCallback(drained)

        def drained(_: None) -> None:
            self._drained = True
            self._changed()

        if not self._draining:
            self._draining = True
            # Deferred, because an entry is being applied.
            self._clock.callLater(0, begin)

    def end_membership(self) -> None:
        """Record that this node was removed from the cluster."""
        if not self._ended:
            self._ended = True
            self._identity.removal = log_removal(prevents_start=not self._leader_log.had_leader)
            self._left()

    def turn(self) -> None:
        """Process pending Raft work now (`Consensus.turn`)."""
        if self.consensus is not None:
            self.consensus.turn()

    def link_up(self, link: PeerLink) -> None:
        """Handle a new link to a member."""
        if self.consensus is not None:
            self.consensus.lost(link.node_id)
            self._state_pusher.link_up(link)

    def link_down(self, link: PeerLink) -> None:
        """Handle the loss of a link to a member."""
        if self.consensus is not None:
            self.consensus.hung_up(link.node_id)
            self._check_leadership()
        if self._reconciler is not None:
            self._reconciler.link_lost(link.node_id, link.last_received)

    def traffic_resumed(self, node_id: int) -> None:
        """Handle a member's first traffic after a silence."""
        if self._reconciler is not None:
            self._reconciler.traffic_resumed(node_id)

    def reaches(self, node_id: int) -> bool:
        """Return True for this node, and for a member that is linked and not suspected."""
        suspects = self._reconciler.suspects if self._reconciler is not None else ()
        return node_id == self._identity.node_id or (node_id not in suspects and self._link_to(node_id) is not None)

    def status(self) -> dict[str, Any]:
        """Return the report for `hypercache status`."""
        return status_report(self.state, replace(self._group_status(self.data.slot_counts()), announced=self.announcements()))

    # Internals

    def _group_status(self, slots: Mapping[int, int]) -> GroupStatus:
        name = self._membership.facts.name if self._membership is not None else ""
        own, state = self._identity.node_id, self.state
        unreachable = {each for each in state.members if not self.reaches(each)}
        status = group_status(own, name, state, self.consensus, self._reconciler, slots, unreachable)
        return status if self._membership is None else replace(status, recovered=self._membership.recovered)

    def _check_leadership(self) -> None:
        if self.consensus is None or self.consensus.stopped or self._succession is None:
            return
        self._succession.check()
        raft = self.consensus.raft
        if raft.leader and raft.term != self._led_term:
            self._led_term = raft.term
            self.leader_elected()
        voters, outgoing = raft.configuration.voters, raft.configuration.outgoing
        unreachable = sorted(each for each in {*voters, *outgoing} if each in self.state.members and not self.reaches(each))
        status = GroupStatus(raft.node_id, voters=voters, outgoing=outgoing, unreachable=unreachable)
        leader = self._display_name(raft.leader) if raft.leader else ""
        peers = [] if self._membership is None else [self._membership.member(each) for each in unreachable]
        self._leader_log.update(
            leader,
            raft.term,
            has_majority=status.has_majority,
            unreachable=self.state.format_nodes(*unreachable),
            is_planned=not any(each is not None and each.may_have_failed for each in peers),
        )

    def _display_name(self, node_id: int) -> str:
        """Return a node's name and id. A node that has just joined knows the name only from the handshake."""
        link = self._link_to(node_id)
        if link is not None and link.greeting is not None:
            return format_node(node_id, link.greeting.name)
        if node_id == self._identity.node_id and self._membership is not None:
            return format_node(node_id, self._membership.facts.name)
        return self.state.format_nodes(node_id)

    def _suspects_changed(self, suspects: frozenset[int]) -> None:
        self._report_suspects()
        self._check_leadership()

    def _describe_self(self) -> FoundCluster:
        membership = self._membership
        assert membership is not None
        identity, facts = self._identity, membership.facts
        announced = membership.own_announcement()
        founder = AddMember(
            identity.node_id,
            facts.cluster_address,
            NodeType.CACHE,
            announced.capabilities,
            facts.name,
            facts.client_address,
            identity.boot,
            max_nodes=self._settings.cluster.max_nodes,
            vnodes=self._settings.cluster.vnodes,
            cluster_client_address=facts.cluster_client_address,
            feature_level=announced.level,
        )
        return FoundCluster(
            identity.cluster_id,
            founder,
            self._settings.replication.replicas,
            Placement.IN_ORDER,
            feature_level=announced.allowed,
            sharding=Sharding(self._settings.cluster.sharding),
            databases=self._settings.resp.databases,
        )

    def _changed(self) -> None:
        self._check_leadership()
        if not self.leads:
            self._retirement.leadership_ended()
        if self._reconciler is not None:
            self._reconciler.schedule_check()
            self._report_suspects()

    def _report_suspects(self) -> None:
        """Tell the data plane whether this node is cut off from the majority.

        A node that reaches a leader, or a majority that can elect one, may only have lost its link to the suspect.
        """
        assert self._reconciler is not None
        suspects, voters = self._reconciler.suspects, set(self.state.voters)
        cut_off = not self.leader and 2 * len(voters - suspects) <= len(voters)
        self._reconciler.set_cut_off(is_cut_off=cut_off)
        self.data.suspects_changed(suspects if cut_off else frozenset())

    def _link_to(self, node_id: int) -> PeerLink | None:
        return self._membership.link_to(node_id) if self._membership is not None else None

    def _step(self, sender: int, message: Message, exchange: int) -> None:
        if self.consensus is not None:
            self.consensus.step(sender, message, exchange)

    def _suspected(self, link: PeerLink, message: Suspicion | ClosedPorts) -> None:
        if self._reconciler is not None:
            self._reconciler.suspected(link.node_id, message)

    def _reported(self, sender: int, report: PlanReport) -> None:
        is_new = self._reconciler is not None and self._reconciler.plans.record(sender, report)
        if self._reconciler is not None and is_new and report.plan and report.slots_done >= report.slots_total:
            self._reconciler.schedule_check()

    def member_busy(self, node_id: int) -> None:
        """Note that a member has reported to be busy (`Raft.busy`)."""
        if self.consensus is not None:
            self.consensus.raft.busy(node_id)

    def last_contact(self, node_id: int) -> float | None:
        """Like `last_received`, but traffic does not count while the member leaves this node's heartbeats unanswered."""
        link = self._link_to(node_id)
        if link is None:
            return None
        received: float = link.last_received
        return received if link.unanswered_since is None else min(received, link.unanswered_since)

    def last_received(self, node_id: int) -> float | None:
        """Return the clock time of a member's last traffic; None if it is not linked."""
        link = self._link_to(node_id)
        return None if link is None else link.last_received

    def _send(self, node_id: int, message: Message) -> None:
        link = self._link_to(node_id)
        if link is not None and link.extended:
            link.send(message)


def _log_unused_nodes(state: ControlState) -> None:
    for name in unsharded_in_use(state):
        if not is_held_by_all(state, name, state.ring):
            _log.info(
                "store {name} is unsharded, so it uses only {used} of {count} nodes; "
                "HYPERCACHE.STORE SET {name} SHARDING on would use all",
                name=name,
                used=state.replicas_of(name),
                count=len(state.ring),
            )


def _membership_of(state: ControlState) -> tuple[object, ...]:
    return state.members, state.removed, state.ring_version, state.feature_level
