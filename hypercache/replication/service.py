"""Assembles replication: change dispatch, the replication stream, anti-entropy, handover and repair."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.changes.dispatcher import Changes
from hypercache.limits import FAILOVER_AFTER_SECONDS, FORWARD_TIMEOUT_SECONDS
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.releases import COMMITS_LEVEL
from hypercache.replication._copies.copies import Copies
from hypercache.replication._copies.gate import CopyGate
from hypercache.replication._copies.leftovers import Leftovers
from hypercache.replication._copies.relay import Relay
from hypercache.replication._copies.replace_handler import ReplaceHandler
from hypercache.replication._copies.replacement import Replacement
from hypercache.replication._dropped_stores import DroppedStores
from hypercache.replication._memory.caches import FullCaches
from hypercache.replication._memory.primary import FullReplicas
from hypercache.replication._memory.replica import MemoryReporter
from hypercache.replication.commits import Committer, Timeouts
from hypercache.replication.full_mesh import FullMesh, standalone_state
from hypercache.replication.lease_confirmation import LeaseConfirmation
from hypercache.replication.stream.batched_acks import BatchedAcks, handle_batched_acks
from hypercache.replication.stream.feed import Feed
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.replication.stream.inbound import InboundStreams
from hypercache.replication.stream.replicator import RingReplicator
from hypercache.replication.stream.unit_feed import UnitFeed
from hypercache.replication.sync._lost_writes import LostWrites
from hypercache.replication.sync.anti_entropy import AntiEntropy
from hypercache.replication.sync.failover import Failover
from hypercache.replication.sync.groups import SyncGroups
from hypercache.replication.sync.handlers import SyncHandler, ring_version_of, sync_handlers
from hypercache.replication.sync.handover_source import HandoverSource
from hypercache.replication.sync.joining import Joining
from hypercache.replication.sync.repair import Repair
from hypercache.wire.messages import AwaitReplica, ConfirmLease, CopyReport, MemoryReport, RecordsTaken, ReplaceRequest

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.apply import Applier
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import ReplicationSettings
    from hypercache.net.tracing import Tracer
    from hypercache.replication.stream.handler import OutsideHandler, Sync
    from hypercache.replication.stream.recipient import Recipient
    from hypercache.replication.stream.replicator import Ring
    from hypercache.store import Keyspace


class Replication:
    """The replication components of a node.

    Args:
        max_frame: the largest payload to send, in bytes.
        ring: the slot assignment; None without a control plane, where every node holds all slots.
        tracer: tracks which changes are traced; None if tracing is off.
        boot: this node's boot number.
        state: returns the applied cluster state; None without a control plane.
        feature_level: the one that the data directory records.
        failover_after: this node's ``cluster.failover_after``, in seconds.
        commit_timeout: for how long output waits for a commit, in seconds.
        sync: as in `ReplicateHandler`.

    Attributes:
        changes: dispatches the stores' changes.
        replicator: sends them to the members.
        committer: releases the output that waits for their acks.
        joining: makes the primaries wait for a replica that has caught up.
        anti_entropy: syncs this node with members.
        inbound: the units received from them.
        failover: agrees with the other replicas on the last changes of a member that has failed.
        copies: the histories of this node's copies, which decide what becomes of that member's other changes.
        gate: applies that decision.
        groups: the slots that this node still has to sync, or to take over from their old primaries.
        catching_up, handover: the parts of ``groups`` for the sharded stores.
        repair: the background comparison.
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
        ring: Ring | None = None,
        tracer: Tracer | None = None,
        boot_of: Callable[[int], int | None] = lambda _: None,
        changes: Changes | None = None,
        boot: int = 0,
        state: Callable[[], ControlState] | None = None,
        feature_level: int = 0,
        failover_after: float = FAILOVER_AFTER_SECONDS,
        commit_timeout: float = FORWARD_TIMEOUT_SECONDS,
        sync: Sync | None = None,
    ) -> None:
        if state is None:
            state, boot_of = partial(standalone_state, own_id, boot), {own_id: boot}.get
        self._settings = settings
        self._state = state
        self._wall = wall
        self._sync = sync
        self._keyspace = keyspace
        self._clock = clock
        self.changes = changes or Changes(keyspace, clock)
        self._add_stream(own_id, ring, max_frame, tracer)
        self._add_sync(boot_of, failover_after)
        self._add_gates(boot, feature_level)
        self._add_replacement()
        self._add_memory_control()
        self.lost_writes = LostWrites(self.replicator.ring, self.failover, self.inbound, boot)
        self.gate.on_merge.subscribe(self.lost_writes.merged)
        _, self.catching_up, self.handover = self.groups.sharded
        self._handover_source = HandoverSource(
            self.replicator.ring, self.changes, self.anti_entropy, clock=clock, unfinished=self.groups.unfinished
        )
        self._handover_source.lagging.subscribe(self.failover.handed_over)
        self.repair = Repair(self.anti_entropy, wall=wall, interval=settings.repair_interval, state=state)
        timeouts = Timeouts(settings.lease, failover_after, commit_timeout)
        self.committer = Committer(self.anti_entropy, timeouts, clock=clock, boot_of=boot_of)
        self.groups.changed.subscribe(self.committer.refresh)
        self.joining = Joining(self.anti_entropy, self.committer)
        self._lease_confirmation = LeaseConfirmation(self.replicator, self.committer, settings.lease, clock)

    def _add_stream(self, own_id: int, ring: Ring | None, max_frame: int, tracer: Tracer | None) -> None:
        def new_feed(extended: bool, recipient: Recipient) -> Feed:
            limits = {"window_count": settings.window, "window_bytes": settings.window_bytes, "outbox_max": settings.outbox}
            if extended:
                return UnitFeed(keyspace.stores, self.replicator.begun, max_frame=max_frame, recipient=recipient, **limits)
            return Feed(extended=False, max_frame=max_frame, recipient=recipient, **limits)

        keyspace, settings, full_mesh = self._keyspace, self._settings, FullMesh(own_id)
        self.inbound: InboundStreams = InboundStreams()
        self.replicator: RingReplicator = RingReplicator(
            keyspace,
            self.changes,
            ring or full_mesh,
            clock=self._clock,
            wall=self._wall,
            new_feed=new_feed,
            replicas=settings.replicas if ring is not None else 0,
            skew_max_ms=int(settings.clock_skew_max * 1000),
            tracer=tracer,
            keeps_back=lambda node_id, store, key, is_unit: self.gate.keeps_back(node_id, store, key, is_unit),
            is_settled=lambda: self.copies.is_settled,
            unsettled_keys=self.inbound.unsettled_keys,
        )
        if ring is None:
            self.replicator.met.subscribe(full_mesh.met)
        self.replicator.unlinked.subscribe(self.inbound.link_lost)

    def _add_sync(self, boot_of: Callable[[int], int | None], failover_after: float) -> None:
        def suspicion_seconds(node_id: int) -> float:
            member = self._state().members.get(node_id)
            return max(failover_after, 0.0 if member is None else member.failover_ms / 1000)

        def lease_of(node_id: int) -> float:
            member = self._state().members.get(node_id)
            return max(self._settings.lease, 0.0 if member is None else member.lease_ms / 1000)

        keyspace, clock = self._keyspace, self._clock
        # It must see each ring change before the handovers do.
        self.failover: Failover = Failover(
            keyspace,
            self.replicator,
            self.inbound,
            clock=clock,
            boot_of=boot_of,
            lease_of=lease_of,
            is_awaited=lambda node_id: self.groups.succeeds(node_id),
        )
        self.anti_entropy: AntiEntropy = AntiEntropy(
            keyspace,
            self.replicator,
            clock=clock,
            wall=self._wall,
            rate=self._settings.rebalance_rate,
            awaited=lambda store: self.groups.incomparable(store),
            is_unattached=lambda: self.copies.is_unattached(),
        )
        self.groups: SyncGroups = SyncGroups(
            self.replicator.ring,
            self.anti_entropy,
            self.failover,
            clock=clock,
            has_failed=lambda: self.copies.has_failed(),
            unmet=lambda store: self.copies.unmet(store),
            unready=lambda store, node_id: self.copies.unready(store, node_id),
            suspicion_seconds=suspicion_seconds,
        )
        self.failover.begun.subscribe(self.groups.count_given_up)

    def _add_gates(self, boot: int, level: int) -> None:
        state = self._state
        self.copies: Copies = Copies(
            self.anti_entropy, self.groups, self.failover, state=state, boot=boot, level=level, clock=self._clock
        )
        self.anti_entropy.completed.subscribe(lambda job: self.inbound.copies_attached(job.node_id, self.copies.copying))
        self.dropped_stores = DroppedStores(self.replicator, self.inbound, state)
        self._relay = Relay(self.anti_entropy, self._clock)
        self.gate: CopyGate = CopyGate(
            self._keyspace,
            self.replicator,
            self.copies,
            failover=self.failover,
            groups=self.groups,
            inbound=self.inbound,
            relay=self._relay,
            dropped_stores=self.dropped_stores,
            state=state,
        )
        self._replace_handler = ReplaceHandler(self._keyspace, self.changes, self.gate, self.dropped_stores)

    def _add_replacement(self) -> None:
        self._replacement = self.anti_entropy.replacer = Replacement(self.anti_entropy, self.copies)
        self.gate.arriving.subscribe(self._replacement.make_way)
        self.anti_entropy.leftovers = Leftovers(self.replicator, self.copies)

    def _add_memory_control(self) -> None:
        self._full_caches = FullCaches(self.anti_entropy, self.copies)
        self._full_replicas = FullReplicas(self.anti_entropy)
        self._full_replicas.evicting.subscribe(self._full_caches.on_evicting)
        self._memory_reporter = MemoryReporter(
            self.anti_entropy, self.inbound, self._full_replicas, self._wall, self._replacement.has_swept
        )

    def handlers(self, applier: Applier, outside: OutsideHandler) -> list[object]:
        """Return the handlers for replication messages from peers. ``outside`` is as in `ReplicateHandler`."""
        acks = BatchedAcks(self._clock)
        applier.free_memory = self._replacement.free_memory
        return [
            ReplicateHandler(applier, outside, self.anti_entropy.arrived, acks, self.inbound, self.gate, self._sync),
            SyncHandler(AwaitReplica, lambda context, _: self.joining.respond(context.node_id, ring_version_of(context) or 0)),
            SyncHandler(
                ConfirmLease, lambda context, _: self._lease_confirmation.respond(context.node_id, ring_version_of(context))
            ),
            SyncHandler(CopyReport, self.copies.reports.handle),
            SyncHandler(ReplaceRequest, self._replace_handler.handle),
            SyncHandler(MemoryReport, self._full_replicas.handle),
            OneWayHandler(RecordsTaken, handle_batched_acks),
            *sync_handlers(
                self.anti_entropy,
                applier,
                self._handover_source,
                failover=self.failover,
                gate=self.gate,
                inbound=self.inbound,
                after_relay=self._relay.after_relay,
                copying=self.copies.copying,
            ),
        ]

    def is_in_sync(self) -> bool:
        """Return whether this node has all its data."""
        return self.groups.is_in_sync and self.copies.is_complete()

    def join(self) -> bool:
        """Return whether this node, which has caught up, may be marked as in sync (`Joining.join`)."""
        view = self.replicator.ring.view
        return view.own_id in view.live or self._state().feature_level < COMMITS_LEVEL or self.joining.join()

    def is_consistent_with(self, primary: int) -> bool:
        """Return True if this node's copy of a primary's slots has only complete transactions, so that it may serve reads.

        The compiled core caches the results. It notices a change of the ring, `Copies.is_settled` or `InboundStreams.torn_changes`.
        """
        committed = self.replicator.ring.view
        # A primary that may not serve now may have been replaced, or may still be waiting for changes.
        is_in_sync = committed.own_id in committed.live and self.copies.is_settled
        if not is_in_sync or primary == committed.own_id or self.failover.pending:
            return False
        # Any member may have been the primary of these slots, or may be it in a ring version that this node has yet to apply.
        return not any(map(self.inbound.is_torn, committed.live | committed.syncing))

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
            "hypercache_slots_behind": self.groups.behind,
            "hypercache_slots_taken_over": self.groups.taken,
            "hypercache_slots_taken_unheard": self.groups.given_up,
            "hypercache_unit_fallbacks": sum(feed.fallbacks for feed in feeds if isinstance(feed, UnitFeed)),
            "hypercache_failover_keys": self.failover.supplied_keys,
            "hypercache_stale_writes": self.gate.discarded,
            "hypercache_merged_writes": self.gate.merged,
            "hypercache_slots_mended": self.repair.repaired,
            "hypercache_slots_dropped": self.repair.dropped,
            "hypercache_relief_evictions": self.replicator.remote_eviction.evicted,
            "hypercache_conflicts": sum(resolver.conflicts for resolver in resolvers),
        }
        for peer in peers:
            feed = peer.feed
            pulls = len(self.anti_entropy.jobs.get(peer.node_id, ()))
            stats[f"hypercache_peer_{peer.node_id}"] = (
                f"linked={int(peer.link is not None)},level={int(feed.is_in_sync)},waiting={feed.waiting},"
                f"unanswered={len(feed.window)},levelling={pulls},refused={feed.refused}"
            )
        return stats

    def start(self) -> None:
        """Start catch-up and background repair."""
        self.groups.start()
        self.repair.start()

    def maintain(self) -> None:
        """Do the periodic checks. Call it several times per second."""
        self.committer.maintain()
        if self._state().feature_level >= COMMITS_LEVEL:
            self._lease_confirmation.maintain()
        self.anti_entropy.update_pace()
        self.replicator.send_settled()
        for replies in (self.replicator.begun.replies, *(each.replies for each in self.inbound.by_node.values())):
            replies.expire(self._clock.seconds())
        self._full_caches.update()
        self._full_replicas.maintain()
        self._memory_reporter.check()

    def stop(self) -> None:
        """Stop all synchronization."""
        self._memory_reporter.stop()
        self.copies.reports.stop()
        self.repair.stop()
        self.groups.stop()
        self.anti_entropy.slices.stop()
