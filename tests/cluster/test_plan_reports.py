"""Rebalancing progress reports: validation and expiry."""

from typing import Any

import msgspec
from twisted.internet.task import Clock

from hypercache.cluster.control.data_plane import DataPlane
from hypercache.cluster.control.plan_reports import PlanReports
from hypercache.cluster.nodes.handlers import plan_handler
from hypercache.cluster_state.plans import PlanData, encode_plan
from hypercache.cluster_state.ring_actions import PlanProgress
from hypercache.cluster_state.state import ControlState, Member, Plan, RingMember
from hypercache.wire import ErrorCode
from hypercache.wire.messages import PlanReport
from tests.cluster.reconcilers import BEAT_SECONDS

PLAN = 40


class Reporting:
    """Node 1 of three. Nodes 1 and 2 are in the target ring of a plan."""

    def __init__(self) -> None:
        target = PlanData((RingMember(1, 128), RingMember(2, 128)))
        members = {each: Member(each, f"a:{each}", boot=5) for each in (1, 2, 3)}
        self.state = ControlState(cluster_id=7, members=members, plan=Plan(PLAN, "why", encode_plan(target)))
        self.clock = Clock()
        self.sent: list[tuple[int, Any]] = []
        self.reports = self.of(1)

    def of(self, node_id: int) -> PlanReports:
        def send(to: int, message: Any) -> None:
            self.sent.append((to, message))

        return PlanReports(node_id, lambda: self.state, DataPlane().plan_stats, clock=self.clock, send=send, interval=BEAT_SECONDS)


def report(node_id: int, plan: int = PLAN) -> PlanReport:
    return PlanReport(node_id, plan, 3, 9, 30, 3000)


def test_target_members_report_to_the_leader() -> None:
    reporter = Reporting()
    reporter.reports.stats = lambda plan: (3, 9, 30, 3000) if plan == PLAN else None
    reporter.reports.send(2)
    assert reporter.sent == [(2, report(1))]
    reporter.reports.send(0)
    reporter.of(3).send(2)
    assert len(reporter.sent) == 1


def test_no_report_without_progress_or_a_plan() -> None:
    reporter = Reporting()
    reporter.reports.stats = lambda plan: None
    reporter.reports.send(2)
    assert reporter.reports.progress() == {}
    reporter.reports.stats = lambda plan: (0, 0, 0, 0)
    assert reporter.reports.progress() == {1: PlanProgress(PLAN, 5)}
    reporter.state = msgspec.structs.replace(reporter.state, plan=None)
    reporter.reports.send(2)
    assert (reporter.sent, reporter.reports.progress()) == ([], {})


def test_report_is_tied_to_the_known_boot_and_expires_unless_repeated() -> None:
    reporter = Reporting()
    reporter.reports.stats = lambda plan: None
    reporter.reports.record(2, report(2))
    reporter.reports.record(9, report(9))
    assert reporter.reports.progress() == {2: PlanProgress(PLAN, 5, 3, 9, 30, 3000)}
    reporter.clock.advance(2.9)
    assert 2 in reporter.reports.progress()
    reporter.reports.record(2, report(2))
    reporter.clock.advance(2.9)
    assert 2 in reporter.reports.progress()
    reporter.clock.advance(0.2)
    assert reporter.reports.progress() == {}


def test_reports_for_another_plan_or_from_removed_members_are_dropped() -> None:
    reporter = Reporting()
    reporter.reports.stats = lambda plan: None
    reporter.reports.record(2, report(2, PLAN - 1))
    assert reporter.reports.progress() == {}
    reporter.reports.record(2, report(2))
    reporter.state = msgspec.structs.replace(reporter.state, members={1: reporter.state.members[1]})
    assert reporter.reports.progress() == {}


def test_reports_are_accepted_only_from_members_under_their_own_id() -> None:
    received: list[tuple[int, PlanReport]] = []
    handler: Any = plan_handler(lambda sender, message: received.append((sender, message)))

    class Link:
        """A link to node 2, after Hello."""

        extended = True
        node_id = 2

        class factory:
            """Provides the clock that schedules the close."""

            clock = Clock()

        def lose(self, reason: str) -> None:
            self.lost = reason

    class Context:
        """Stub of the handler context."""

        node_id = 2

        def __init__(self, member: bool) -> None:
            self.member = member
            self.link = Link()

    assert handler.handle(Context(member=False), report(2)) is None
    assert received == []
    assert handler.handle(Context(member=True), report(2)) is None
    assert received == [(2, report(2))]
    refusal = handler.handle(Context(member=True), report(3))
    assert refusal.error_code == ErrorCode.NOT_AUTHORIZED
    assert len(received) == 1
