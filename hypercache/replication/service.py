"""Replication put together: what has changed, who is told, and how members are brought and kept in sync."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.changes.dispatcher import Changes
from hypercache.net.peers.handlers import ToldHandler
from hypercache.replication.full_mesh import FullMesh
from hypercache.replication.stream.batched_acks import BatchedAcks, handle_batched_acks
from hypercache.replication.stream.feed import Feed
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.replication.stream.replicator import RingReplicator
from hypercache.replication.sync.anti_entropy import AntiEntropy
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.sync.handlers import sync_handlers
from hypercache.replication.sync.handover import Handover
from hypercache.replication.sync.handover_source import HandoverSource
from hypercache.replication.sync.repair import Repair
from hypercache.wire.messages import RecordsTaken

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.changes.apply import Applier
    from hypercache.config import ReplicationSettings
    from hypercache.net.tracing import Tracer
    from hypercache.replication.stream.replicator import Ring
    from hypercache.store import Keyspace


class Replication:
    """The replicating part of a node.

    Args:
        max_frame: the longest payload that it sends, in bytes.
        ring: who holds what; None where nodes agree on nothing, and each holds everything.
        tracer: knows which changes are traced; None where none are.

    Attributes:
        changes: tells what changes in the stores.
        replicator: tells the members.
        anti_entropy: brings members in sync.
        catching_up: what this node must get in sync itself.
        handover: the slots that it has yet to take over from who served them.
        repair: the comparison in the background.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        own_id: int,
        settings: ReplicationSettings,
        *,
        max_frame: int,
        clock: Any,
        wall: Callable[[], float],
        ring: Ring | None = None,
        tracer: Tracer | None = None,
    ) -> None:
        def make_feed(extended: bool) -> Feed:
            return Feed(
                extended=extended,
                max_frame=max_frame,
                window_count=settings.window,
                window_bytes=settings.window_bytes,
                outbox_max=settings.outbox,
            )

        self._keyspace = keyspace
        self._clock = clock
        everyone = FullMesh(own_id)
        self.changes = Changes(keyspace, clock)
        self.replicator = RingReplicator(
            keyspace,
            self.changes,
            ring or everyone,
            clock=clock,
            wall=wall,
            make_feed=make_feed,
            replicas=settings.replicas if ring is not None else 0,
            skew_max_ms=int(settings.clock_skew_max * 1000),
            tracer=tracer,
        )
        if ring is None:
            self.replicator.met = everyone.met
        self.anti_entropy = AntiEntropy(keyspace, self.replicator, clock=clock, wall=wall, rate=settings.rebalance_rate)
        self.catching_up = CatchUp(self.replicator.ring, self.anti_entropy, clock=clock)
        self.handover = Handover(self.replicator.ring, self.anti_entropy, self.catching_up, clock=clock)
        self._handover_source = HandoverSource(self.replicator.ring, self.changes, self.anti_entropy, clock=clock)
        self.repair = Repair(self.anti_entropy, wall=wall, interval=settings.repair_interval)

    def handlers(self, applier: Applier) -> list[object]:
        """Return the handlers of what other nodes send."""
        return [
            ReplicateHandler(applier, self.anti_entropy.arrived, BatchedAcks(self._clock)),
            ToldHandler(RecordsTaken, handle_batched_acks),
            *sync_handlers(self.anti_entropy, applier, self._handover_source),
        ]

    def figures(self) -> dict[str, str | int | float]:
        """Return what INFO and the admin port tell of it."""
        peers = self.replicator.peers.values()
        feeds = [peer.feed for peer in peers]
        resolvers = [store.conflict_resolver for store in self._keyspace.stores.values() if store.conflict_resolver is not None]
        told: dict[str, str | int | float] = {
            "hypercache_level_members": sum(peer.link is not None and peer.feed.is_in_sync for peer in peers),
            "hypercache_outbox_keys": sum(len(feed.outbox) for feed in feeds),
            "hypercache_hint_keys": sum(peer.feed.waiting for peer in peers if peer.link is None),
            "hypercache_full_copies": sum(feed.copies for feed in feeds),
            "hypercache_oversized_records": sum(feed.oversized for feed in feeds),
            "hypercache_refused_messages": sum(feed.refused for feed in feeds),
            "hypercache_levelling_members": len(self.anti_entropy.jobs),
            "hypercache_levelled_records": self.anti_entropy.records,
            "hypercache_levelled_bytes": self.anti_entropy.pace.spent_bytes,
            "hypercache_slots_behind": self.catching_up.behind,
            "hypercache_slots_taken_over": self.handover.taken,
            "hypercache_slots_taken_unheard": self.handover.given_up,
            "hypercache_slots_mended": self.repair.mended,
            "hypercache_slots_dropped": self.repair.dropped,
            "hypercache_relief_evictions": self.replicator.remote_eviction.evicted,
            "hypercache_conflicts": sum(resolver.conflicts for resolver in resolvers),
        }
        for peer in peers:
            feed = peer.feed
            pulls = len(self.anti_entropy.jobs.get(peer.node_id, ()))
            told[f"hypercache_peer_{peer.node_id}"] = (
                f"linked={int(peer.link is not None)},level={int(feed.is_in_sync)},waiting={feed.waiting},"
                f"unanswered={feed.unanswered},levelling={pulls},refused={feed.refused}"
            )
        return told

    def start(self) -> None:
        """Begin to compare in the background."""
        self.catching_up.start()
        self.repair.start()

    def stop(self) -> None:
        """Compare nothing any more."""
        self.repair.stop()
        self.catching_up.stop()
        self.anti_entropy.slices.stop()
