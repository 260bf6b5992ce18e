"""Mutants of async replication and rebalancing, and of the rules for serving and confirming."""

from math import inf
from typing import Any
from unittest.mock import patch

from twisted.internet.defer import succeed

from hypercache.changes import message_builder
from hypercache.cluster.clients.barrier import ClusterBarrier
from hypercache.cluster.control.control_plane import ControlPlane
from hypercache.cluster.links.busy_connections import BusyConnections
from hypercache.cluster.links.late_requests import LateRequests
from hypercache.cluster.serving.majority_contact import MajorityContact
from hypercache.cluster_state import ring_actions
from hypercache.limits import WAIT_RESPONSE_SECONDS
from hypercache.proxy.any_node import AnyNode
from hypercache.proxy.stall_monitor import StallMonitor
from hypercache.raft_stores.read_barrier import ReadBarrier
from hypercache.replication._copies import starting_data
from hypercache.replication.commits import Committer
from hypercache.replication.stream._ring_member import RingMember
from hypercache.replication.stream.feed import Feed
from hypercache.replication.stream.inbound import InboundStreams
from hypercache.replication.stream.peer_feed import PeerFeed
from hypercache.replication.stream.replicator import RingReplicator
from hypercache.replication.stream.request_writer import RequestWriter
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.replication.sync.failover import Failover
from hypercache.replication.sync.handover import Handover
from hypercache.replication.sync.repair import Repair
from hypercache.replication.wait import ReplicaAcks
from hypercache.replication.write_history import WriteHistory
from hypercache.resp.commands.cluster import shard_queries
from hypercache.resp.wait import service as wait_service
from hypercache.resp.wait.queries import Queries
from hypercache.roles.wiring.routing import RoutingWiring
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.routing.command_handler import CommandHandler
from hypercache.serving import Serving, Verdict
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
            self.waiting = bytearray(self.awaited.to_bytes(SLOTS))

    return [patch.object(Handover, "_refresh", refresh)]


@mutant
def a_transaction_is_replicated_change_by_change() -> list[Any]:
    real = PeerFeed.follow

    def follow(self: PeerFeed, link: Any) -> None:
        real(self, link)
        self.feed.was_linked = False

    return [patch.object(PeerFeed, "follow", follow), patch.object(InboundStreams, "of", lambda self, link: None)]


@mutant
def a_busy_node_is_taken_for_dead() -> list[Any]:
    return [patch.object(BusyConnections, "received", lambda self, link: None)]


@mutant
def a_forwarded_script_times_out() -> list[Any]:
    return [patch.object(RoutingWiring, "_has_long_work", lambda self: False)]


@mutant
def replies_wait_for_no_commit() -> list[Any]:
    return [patch.object(Committer, "_prepare", lambda *given: frozenset())]


@mutant
def a_large_transaction_is_replicated_change_by_change() -> list[Any]:
    return [patch.object(RingMember, "needs_whole_units", lambda *given: False)]


@mutant
def a_stop_does_not_wait_for_large_changes() -> list[Any]:
    return [patch.object(RingReplicator, "has_bulk", lambda self: False)]


@mutant
def a_restart_forgets_the_failovers() -> list[Any]:
    return [patch.object(starting_data, "load_tables", lambda *given: {})]


@mutant
def a_stop_does_not_hand_the_slots_over() -> list[Any]:
    return [patch.object(ControlPlane, "step_back", lambda self: succeed(False))]


@mutant
def a_separate_wait_covers_only_its_own_writes() -> list[Any]:
    real = wait_service.WaitService.count_if_known

    def count_if_known(self: wait_service.WaitService, session: Any, *given: Any) -> int | None:
        session.writes.is_pipelined = bool(session.writes.unconfirmed)
        return real(self, session, *given)

    return [patch.object(wait_service.WaitService, "count_if_known", count_if_known)]


@mutant
def a_repeated_query_waits_for_newer_writes() -> list[Any]:
    briefly = patch.object(wait_service, "WAIT_REPEATED_RESPONSE_SECONDS", WAIT_RESPONSE_SECONDS)
    return [briefly, patch.object(ReplicaAcks, "_capture", lambda self, token: self._send_changes())]


@mutant
def writes_on_a_failed_node_count_as_lost() -> list[Any]:
    return [patch.object(Queries, "have_survived", lambda self, store, writes, done: done(False))]


@mutant
def writes_on_a_failed_node_count_as_replicated() -> list[Any]:
    return [patch.object(Queries, "have_survived", lambda self, store, writes, done: done(True))]


@mutant
def wait_orders_failures_by_the_wall_clock() -> list[Any]:
    def next_event(self: WriteHistory, wall_ms: int) -> int:
        self.now_ms = wall_ms + 1
        return wall_ms

    return [patch.object(WriteHistory, "_next_event", next_event)]


@mutant
def a_node_serves_without_a_majority() -> list[Any]:
    return [patch.object(MajorityContact, "until", lambda self, now: inf), patch.object(ShardingWiring, "suspects_changed")]


@mutant
def a_command_runs_after_a_gap_in_its_link() -> list[Any]:
    return [patch.object(LateRequests, "_after_gap", lambda self, link: None)]


@mutant
def a_resumed_node_proposes_old_commands() -> list[Any]:
    proposes = patch.object(Serving, "decide_interrupted", lambda self, began: Verdict.SERVE)
    return [proposes, *a_command_runs_after_a_gap_in_its_link()]


@mutant
def a_proxy_stays_with_a_node_that_is_cut_off() -> list[Any]:
    real = AnyNode._resend

    def resend(self: AnyNode, session: Any, tasks: Any, node: int) -> None:
        real(self, session, tasks, 0)

    return [patch.object(AnyNode, "members_changed", lambda self: None), patch.object(AnyNode, "_resend", resend)]


@mutant
def earlier_changes_wait_behind_a_script() -> list[Any]:
    return [patch.object(RingReplicator, "send_before_script", lambda self: False)]


@mutant
def subscribe_is_confirmed_right_after_a_freeze() -> list[Any]:
    return [patch.object(ClusterBarrier, "hold_while", lambda *given: None)]


@mutant
def a_proxy_does_not_notice_its_freeze() -> list[Any]:
    return [patch.object(StallMonitor, "check", lambda self: None)]


@mutant
def a_stopping_node_accepts_the_commands_of_proxies() -> list[Any]:
    return [patch.object(CommandHandler, "_refusal", lambda self, store: "")]


@mutant
def only_the_periodic_check_expires_the_keys_of_raft_stores() -> list[Any]:
    return [patch.object(ReadBarrier, "_indexed", lambda self, failure, done: self._reading.pop(done, None) and done(failure))]


# The shortcuts of a failover (docs/internals/failover.md)


@mutant
def a_successor_ignores_the_lease() -> list[Any]:
    return [patch.object(Failover, "_lease_end", lambda self, node_id: 0.0)]
