"""Assembles replication: change dispatch, the stream of units, commits, takeover, catch-up and repair."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.changes.apply import RETRY_LATER
from hypercache.changes.dispatcher import Changes
from hypercache.limits import FAILOVER_AFTER_SECONDS, FORWARD_TIMEOUT_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.releases import COMMITS_LEVEL
from hypercache.replication._dropped_stores import DroppedStores
from hypercache.replication._memory.caches import FullCaches
from hypercache.replication._memory.primary import FullReplicas
from hypercache.replication._memory.replica import MemoryReporter
from hypercache.replication.commits import Committer, Timeouts
from hypercache.replication.lease_confirmation import LeaseConfirmation
from hypercache.replication.old_members import OldMembers
from hypercache.replication.stream.batched_acks import BatchedAcks, handle_batched_acks
from hypercache.replication.stream.epochs import Epochs
from hypercache.replication.stream.feed import FeedLimits
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.replication.stream.inbound import InboundStreams
from hypercache.replication.stream.replicator import RingReplicator
from hypercache.replication.sync._packed_pull import PackedPull
from hypercache.replication.sync.anti_entropy import AntiEntropy
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.sync.diff import slot_diff
from hypercache.replication.sync.former_slots import FormerSlots
from hypercache.replication.sync.gate import Gate
from hypercache.replication.sync.handlers import SyncHandler, ring_version_of
from hypercache.replication.sync.joining import Joining
from hypercache.replication.sync.record_packer import PackedRecords
from hypercache.replication.sync.repair import Repair
from hypercache.replication.sync.retention import TombstoneRetention
from hypercache.replication.sync.standings import Standings
from hypercache.replication.takeover.lost_writes import LostWrites
from hypercache.replication.takeover.resignation import Resignation
from hypercache.replication.takeover.successor import Successor
from hypercache.replication.takeover.tails import tail_response
from hypercache.replication.takeover.waiting_slots import WaitingSlots
from hypercache.wire.messages import (
    AwaitReplica,
    ConfirmLease,
    DigestRequest,
    HandoverLagRequest,
    JointDigest,
    MemoryReport,
    RecordsTaken,
    SlotDiffRequest,
    TailRequest,
    TailResponse,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.apply import Applier
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import ReplicationSettings
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.tracing import Tracer
    from hypercache.replication.stream.handler import OutsideHandler, Sync
    from hypercache.replication.stream.replicator import Ring
    from hypercache.store import Keyspace
    from hypercache.wire import Message


class Replication:
    """The replication components of a node.

    Args:
        max_frame: the largest payload to send, in bytes.
        ring: the slot assignment.
        tracer: tracks which changes are traced; None if tracing is off.
        boot: this node's boot number.
        boot_of: returns a member's boot number in the ring.
        state: returns the applied cluster state.
        failover_after: this node's ``cluster.failover_after``, in seconds.
        commit_timeout: for how long output waits for a commit, in seconds.
        sync: as in `ReplicateHandler`.

    Attributes:
        changes: dispatches the stores' changes.
        replicator: sends them to the members.
        committer: releases the output that waits for their acks.
        inbound: the units received from the members.
        epochs: decides from which of them this node takes units.
        slots: those that this node does not serve yet.
        successor: takes them over.
        gave_up: called when this node has lost slots without committing its last writes.
        changed_primary: called when `is_changing_primary` may have become false.
        anti_entropy: answers the members' comparisons.
        catch_up: replaces this node's copies by those of their sources.
        standings: how recent those copies are.
        is_former_self: returns whether the applied state is one in which an earlier node with this id and boot number was in sync.
        repair: the background comparison.
        retention: decides which tombstones are no longer needed.
        former_slots: drops the slots that this node no longer holds.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        own_id: int,
        settings: ReplicationSettings,
        *,
        max_frame: int,
        clock: IReactorTime,
        wall: Callable[[], float],
        ring: Ring,
        state: Callable[[], ControlState],
        boot: int,
        boot_of: Callable[[int], int | None],
        tracer: Tracer | None = None,
        changes: Changes | None = None,
        failover_after: float = FAILOVER_AFTER_SECONDS,
        commit_timeout: float = FORWARD_TIMEOUT_SECONDS,
        sync: Sync | None = None,
    ) -> None:
        self.is_former_self: Callable[[], bool] = bool
        self._settings = settings
        self._timeouts = Timeouts(settings.lease, failover_after, commit_timeout)
        self._state = state
        self._has_boot = lambda: boot_of(own_id) == boot
        self._wall = wall
        self._sync = sync
        self._keyspace = keyspace
        self._clock = clock
        self.changes = changes or Changes(keyspace, clock)
        self._add_stream(ring, max_frame, tracer)
        self.committer = Committer(keyspace, self.replicator, self._timeouts, clock=clock, boot_of=boot_of)
        self._lease_confirmation = LeaseConfirmation(self.replicator, self.committer, settings.lease, clock)
        self.dropped_stores = DroppedStores(self.replicator, self.committer, self.inbound, state)
        self._add_takeover()
        self._add_sync()
        self._add_memory_control()

    def is_current(self) -> bool:
        """Return whether the ring has this boot of the node. Earlier rings are only replayed."""
        return self._has_boot() and not self.is_former_self()

    def timeouts_of(self, node_id: int) -> Timeouts:
        """Return the longer of this node's and a member's timeouts."""
        member, own = self._state().members.get(node_id), self._timeouts
        if member is None:
            return own
        return Timeouts(max(own.lease, member.lease_ms / 1000), max(own.failover_after, member.failover_ms / 1000), own.commit)

    def _add_stream(self, ring: Ring, max_frame: int, tracer: Tracer | None) -> None:
        keyspace, settings = self._keyspace, self._settings
        self.inbound: InboundStreams = InboundStreams()
        self.replicator: RingReplicator = RingReplicator(
            keyspace,
            self.changes,
            ring,
            clock=self._clock,
            wall=self._wall,
            limits=FeedLimits(max_frame, settings.window, settings.window_bytes, settings.outbox),
            replicas=settings.replicas,
            skew_max_ms=int(settings.clock_skew_max * 1000),
            tracer=tracer,
        )
        self.replicator.unlinked.subscribe(self.inbound.link_lost)

    def _add_takeover(self) -> None:
        """Build the components that follow the ring, in the order in which they must."""
        replicator, committer, clock, is_current = self.replicator, self.committer, self._clock, self.is_current
        self.epochs = Epochs(replicator.ring, self.inbound, self._state, is_current)
        self.resignation = Resignation(replicator, committer, clock, is_current)
        self.gave_up = self.resignation.gave_up
        self.slots = WaitingSlots(replicator.ring)
        self.successor = Successor(
            replicator, committer, self.epochs, self.slots, clock=clock, timeouts_of=self.timeouts_of, is_current=is_current
        )
        self.lost_writes = LostWrites(replicator.ring, self.epochs, self.slots, is_current)
        self.changed_primary: Listeners[[]] = Listeners()
        self.resignation.ended.subscribe(self.changed_primary)
        self.slots.changed.subscribe(committer.refresh)
        self.slots.served.subscribe(self.changed_primary)

    def _add_sync(self) -> None:
        keyspace, replicator, settings, clock = self._keyspace, self.replicator, self._settings, self._clock
        self.anti_entropy = AntiEntropy(keyspace, replicator, clock=clock, wall=self._wall, rate=settings.rebalance_rate)
        self.standings = Standings(keyspace, self._state)
        self.catch_up = CatchUp(
            self.anti_entropy, self.inbound, self.epochs, self.standings, state=self._state, is_current=self.is_current
        )
        self._joining = Joining(keyspace, replicator, self.committer, self.epochs, clock=clock, is_source=self.is_source)
        self.old_members = OldMembers(self, self._state)
        self._gate = Gate(keyspace, self.changes, self.epochs, self.catch_up, self.dropped_stores, self.old_members)
        self.retention = TombstoneRetention(
            keyspace,
            replicator,
            wall=self._wall,
            state=self._state,
            is_current=self.is_current,
            is_pulling=lambda: bool(self.anti_entropy.jobs),
        )
        self.former_slots = FormerSlots(self.anti_entropy, self._state, self.is_current)
        self.repair = Repair(
            self.anti_entropy, self.retention, self.committer.drop, interval=settings.repair_interval, may_run=self._may_repair
        )

    def _add_memory_control(self) -> None:
        keyspace, replicator, clock = self._keyspace, self.replicator, self._clock
        self._full_caches = FullCaches(keyspace, clock)
        self._full_replicas = FullReplicas(keyspace, replicator, clock)
        self._full_replicas.evicting.subscribe(self._full_caches.on_evicting)
        self._memory_reporter = MemoryReporter(
            keyspace, replicator, self.inbound, self._full_replicas, clock=clock, wall=self._wall, has_swept=self.catch_up.has_swept
        )

    def handlers(self, applier: Applier, outside: OutsideHandler) -> list[object]:
        """Return the handlers for replication messages from peers. ``outside`` is as in `ReplicateHandler`."""
        anti_entropy, acks, version = self.anti_entropy, BatchedAcks(self._clock), ring_version_of
        applier.free_memory, applier.forget_keys = self.catch_up.free_memory, self.changes.forget_keys
        applier.is_merging = lambda: self.catch_up.is_merging

        def take(context: PeerContext, message: PackedRecords) -> Message:
            is_accepted = self._gate.accepts_records(context.link, message, version(context))
            return anti_entropy.take(applier, message) if is_accepted else RETRY_LATER

        def compare(respond: Callable[..., object], context: PeerContext, request: DigestRequest | JointDigest) -> object:
            self.retention.note_stored(context.node_id, request.store, context.stamp, version(context))
            return respond(request, version(context))

        def resign(context: PeerContext, request: HandoverLagRequest) -> Deferred[Message]:
            response = self.resignation.respond(version(context) or 0)
            return response.addCallback(partial(self.old_members.resignation_for, context.node_id))

        def name_tails(context: PeerContext, request: TailRequest) -> Message:
            max_bytes = context.link.carries(TailResponse.TYPE) // 2
            return tail_response(self.epochs, self.replicator.ring.view, request, version(context), max_bytes)

        return [
            ReplicateHandler(applier, outside, anti_entropy.arrived, acks, self.inbound, self._gate, self._sync),
            OneWayHandler(RecordsTaken, handle_batched_acks),
            SyncHandler(ConfirmLease, lambda context, _: self._lease_confirmation.respond(context.node_id, version(context))),
            SyncHandler(HandoverLagRequest, resign),
            SyncHandler(TailRequest, name_tails),
            SyncHandler(AwaitReplica, lambda context, request: self._joining.respond(context.node_id, request, version(context))),
            SyncHandler(DigestRequest, partial(compare, anti_entropy.compare_digests)),
            SyncHandler(JointDigest, partial(compare, anti_entropy.compare_joint_digest)),
            SyncHandler(SlotDiffRequest, lambda _, request: slot_diff(self._keyspace.stores.get(request.store), request)),
            SyncHandler(PackedPull, lambda context, request: anti_entropy.serve_pull(context.node_id, request, version(context))),
            SyncHandler(PackedRecords, take),
            SyncHandler(MemoryReport, self._full_replicas.handle),
            *self.old_members.handlers(),
        ]

    @property
    def is_changing_primary(self) -> bool:
        """Whether this node has yet to take over slots, or to resign from some."""
        return bool(self.slots.pending) or self.replicator.is_resigning

    def is_source(self) -> bool:
        """Return whether this node's copies are complete, so that members may take them."""
        return self.is_current() and not (self.is_changing_primary or self.catch_up.is_merging)

    def _may_repair(self) -> bool:
        return self.is_source() and self._state().feature_level >= COMMITS_LEVEL

    def join(self) -> bool:
        """Return whether this node may be marked as in sync, or a plan may end (`CatchUp.join`)."""
        return not self.is_changing_primary and self.catch_up.join()

    def stats(self) -> dict[str, str | int | float]:
        """Return the statistics for INFO and the admin port."""
        peers = self.replicator.peers.values()
        feeds = [peer.feed for peer in peers]
        resolvers = [store.conflict_resolver for store in self._keyspace.stores.values() if store.conflict_resolver is not None]
        stats: dict[str, str | int | float] = {
            "hypercache_level_members": sum(peer.link is not None and peer.feed.is_in_sync for peer in peers),
            "hypercache_outbox_keys": sum(len(feed.outbox) for feed in feeds),
            "hypercache_hint_keys": sum(peer.feed.waiting for peer in peers if peer.link is None),
            "hypercache_full_copies": sum(feed.copies for feed in feeds),
            "hypercache_oversized_records": sum(feed.oversized for feed in feeds),
            "hypercache_refused_messages": sum(feed.refused for feed in feeds),
            "hypercache_levelling_members": len(self.anti_entropy.jobs),
            "hypercache_levelled_records": self.anti_entropy.records,
            "hypercache_levelled_bytes": self.anti_entropy.pace.spent_bytes,
            "hypercache_slots_behind": self.catch_up.behind,
            "hypercache_slots_taken_over": self.slots.taken,
            "hypercache_slots_taken_unheard": self.slots.given_up,
            "hypercache_failover_keys": self.successor.overwritten_keys,
            "hypercache_slots_mended": self.repair.repaired,
            "hypercache_slots_dropped": self.former_slots.dropped,
            "hypercache_relief_evictions": self.replicator.remote_eviction.evicted,
            "hypercache_conflicts": sum(resolver.conflicts for resolver in resolvers),
        }
        for peer in peers:
            feed = peer.feed
            pulls = sum(job.node_id == peer.node_id for job in self.anti_entropy.jobs)
            stats[f"hypercache_peer_{peer.node_id}"] = (
                f"linked={int(peer.link is not None)},level={int(feed.is_in_sync)},waiting={feed.waiting},"
                f"unanswered={len(feed.window)},levelling={pulls},refused={feed.refused}"
            )
        return stats

    def start(self) -> None:
        """Start catch-up and background repair."""
        self.catch_up.start()
        self.repair.start()

    def maintain(self) -> None:
        """Do the periodic checks. Call it several times per second."""
        self.committer.maintain()
        if self._state().feature_level >= COMMITS_LEVEL:
            self._lease_confirmation.maintain()
        self.old_members.maintain()
        self.anti_entropy.update_pace()
        for replies in (self.replicator.begun.replies, *(each.replies for each in self.inbound.by_node.values())):
            replies.expire(self._clock.seconds())
        self.retention.maintain()
        self.former_slots.maintain()
        self._full_caches.update()
        self._full_replicas.maintain()
        self._memory_reporter.check()

    def stop(self) -> None:
        """Stop all synchronization."""
        self._memory_reporter.stop()
        self.successor.stop()
        self.repair.stop()
        self.catch_up.stop()
        self.anti_entropy.slices.stop()
