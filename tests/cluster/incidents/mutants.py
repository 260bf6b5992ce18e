"""Planted bugs in the rules for serving, confirming and long work."""

from math import inf
from typing import Any
from unittest.mock import patch

from hypercache.cluster.clients.barrier import ClusterBarrier
from hypercache.cluster.links.busy_connections import BusyConnections
from hypercache.cluster.links.late_requests import LateRequests
from hypercache.cluster.serving.majority_contact import MajorityContact
from hypercache.limits import WAIT_RESPONSE_SECONDS
from hypercache.proxy.any_node import AnyNode
from hypercache.proxy.stall_monitor import StallMonitor
from hypercache.raft_stores.read_barrier import ReadBarrier
from hypercache.replication.commits import Committer
from hypercache.replication.stream.recipient import Recipient
from hypercache.replication.stream.replicator import RingReplicator
from hypercache.replication.write_history import WriteHistory
from hypercache.resp.wait import service as wait_service
from hypercache.resp.wait.queries import Queries
from hypercache.roles.wiring.routing import RoutingWiring
from hypercache.roles.wiring.sharding import ShardingWiring
from hypercache.routing.command_handler import CommandHandler
from hypercache.serving import Serving, Verdict
from tests.testing.planting import Mutants

MUTANTS = mutant = Mutants()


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
    return [patch.object(Recipient, "needs_whole_units", lambda *given: False)]


@mutant
def a_stop_does_not_wait_for_large_changes() -> list[Any]:
    return [patch.object(RingReplicator, "has_bulk", lambda self: False)]


@mutant
def a_repeated_query_waits_for_newer_writes() -> list[Any]:
    return [patch.object(wait_service, "WAIT_REPEATED_RESPONSE_SECONDS", WAIT_RESPONSE_SECONDS)]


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
