"""Mutants of async replication and rebalancing."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from twisted.internet.defer import succeed

from hypercache.changes import message_builder
from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster.control.features import FeatureGate
from hypercache.cluster.fences.reply_fence import ReplyFence
from hypercache.cluster.links.busy_connections import BusyConnections
from hypercache.cluster_state import ring_actions
from hypercache.replication.ring_view import RingView
from hypercache.replication.stream.feed import Feed
from hypercache.replication.stream.inbound import InboundStreams
from hypercache.replication.stream.peer_feed import PeerFeed
from hypercache.replication.stream.replicator import RingReplicator, _RingMember
from hypercache.replication.stream.request_writer import RequestWriter
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.sync.handover import Handover
from hypercache.replication.sync.recorded_failovers import RecordedFailovers
from hypercache.replication.sync.repair import Repair
from hypercache.replication.sync.stale_writes import StaleWrites
from hypercache.resp.commands.cluster import shard_queries
from hypercache.roles.wiring.routing import RoutingWiring
from hypercache.slots import SLOTS
from hypercache.store import Store
from hypercache.store.tombstones import Tombstones

from .planting import Mutants

MUTANTS = mutant = Mutants()


@mutant
def a_new_primary_does_not_wait_for_the_old_one() -> list[Any]:
    return [patch.object(Handover, "_ring_changed", lambda self, old, new: None)]


@mutant
def a_returned_node_is_primary_before_it_is_in_sync() -> list[Any]:
    # The node claims to be in sync at once.
    return [patch.object(CatchUp, "is_in_sync", True), patch.object(CatchUp, "_refresh", lambda self, view: None)]


@mutant
def a_plan_ends_before_its_nodes_have_their_slots() -> list[Any]:
    return [patch.object(ring_actions, "_is_ready", lambda state, view, node_id: True)]


@mutant
def clock_ignores_received_stamps() -> list[Any]:
    return [patch.object(Store, "observe", lambda self, stamp: None)]


@mutant
def deletions_are_not_remembered() -> list[Any]:
    return [patch.object(Tombstones, "bury", lambda self, slot, key, stamp, *, evicted=False: None)]


@mutant
def dropped_slots_keep_their_records() -> list[Any]:
    return [patch.object(Repair, "_drop_slots", lambda self, store, slots, primaries: None)]


@mutant
def offline_members_miss_flushes() -> list[Any]:
    return [patch.object(Feed, "send_floors", lambda self, stores: None), patch.object(Feed, "flushed", lambda self, store: None)]


@mutant
def a_deadline_counts_from_the_arrival() -> list[Any]:
    # Only large records are sent with a TTL instead of a deadline, and the workload has none.
    singly = patch.object(RequestWriter, "batches_fit", False)
    return [singly, patch.object(message_builder, "ttl_of", lambda deadline, stamp: 0 if not deadline else 1_000_000_000)]


@mutant
def shares_are_counted_by_different_rings() -> list[Any]:
    def owned(session: Any, *_: Any) -> Any:
        return session.server.router.owned(session.store)

    return [patch.object(shard_queries, "checked_slots", owned)]


@mutant
def missed_changes_are_never_repaired() -> list[Any]:
    real = Feed.linked

    def linked(self: Feed, *, restarted: bool) -> None:
        self.outbox.clear()
        real(self, restarted=restarted)

    # Otherwise background anti-entropy hides the bug.
    return [patch.object(Feed, "linked", linked), patch.object(Repair, "_compare", lambda *given: None)]


@mutant
def an_unsharded_store_is_served_slot_by_slot() -> list[Any]:
    real = Handover._refresh

    def refresh(self: Handover) -> None:
        real(self)
        if self.waiting is not None and not self.holding:
            self.waiting = bytearray(self._awaited().to_bytes(SLOTS))

    return [patch.object(Handover, "_refresh", refresh)]


@mutant
def a_transaction_is_replicated_change_by_change() -> list[Any]:
    real = PeerFeed.follow

    def follow(self: PeerFeed, link: Any) -> None:
        real(self, link)
        self.feed.supported = False

    return [patch.object(PeerFeed, "follow", follow), patch.object(InboundStreams, "of", lambda self, link: None)]


@mutant
def stale_writes_are_merged_key_by_key() -> list[Any]:
    return [patch.object(StaleWrites, "_is_stale", lambda *given: False)]


@mutant
def a_restarted_node_keeps_its_provisional_view() -> list[Any]:
    real = RingView.applied

    def applied(self: RingView, state: Any) -> None:
        if state.ring_version != self.committed.version:
            real(self, state)

    return [patch.object(RingView, "applied", applied)]


@mutant
def a_busy_node_is_taken_for_dead() -> list[Any]:
    return [patch.object(BusyConnections, "received", lambda self, link: None)]


@mutant
def a_forwarded_script_times_out() -> list[Any]:
    return [patch.object(RoutingWiring, "_has_long_work", lambda self: False)]


@mutant
def a_replaced_primary_acknowledges_a_slow_command() -> list[Any]:
    return [patch.object(ReplyFence, "is_in_doubt", lambda *given: False)]


@mutant
def a_replaced_primary_acknowledges_a_long_script() -> list[Any]:
    return [patch.object(ReplyFence, "script_ended", lambda *given: None)]


@mutant
def a_large_transaction_is_replicated_change_by_change() -> list[Any]:
    return [patch.object(_RingMember, "needs_whole_units", lambda *given: False)]


@mutant
def a_stop_does_not_wait_for_large_changes() -> list[Any]:
    return [patch.object(RingReplicator, "has_bulk", lambda self: False)]


@mutant
def a_restart_forgets_the_failovers() -> list[Any]:
    return [patch.object(RecordedFailovers, "records", {})]


@mutant
def a_stop_does_not_hand_the_slots_over() -> list[Any]:
    return [patch.object(ControlPlane, "step_back", lambda self: succeed(False))]


@mutant
def feature_gates_ignore_a_new_level() -> list[Any]:
    return [patch.object(FeatureGate, "update", lambda self, state: None)]
