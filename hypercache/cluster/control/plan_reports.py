"""Rebalancing progress reports. Nodes send one to the leader at every heartbeat, and it keeps them for a few seconds."""

from typing import TYPE_CHECKING

from hypercache.cluster._limits import PLAN_REPORT_SECONDS
from hypercache.cluster_state.plans import reported_view, target_of
from hypercache.cluster_state.ring_actions import PlanProgress
from hypercache.wire.messages import PlanReport

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState
    from hypercache.wire.message import Message

    PlanStats = tuple[int, int, int, int]
    """Slots done, slots gained, records received for them, and the bytes of those records."""


class PlanReports:
    """This node's rebalancing progress, and the reports received from other nodes."""

    def __init__(
        self,
        node_id: int,
        state: Callable[[], ControlState],
        stats: Callable[[int], PlanStats | None],
        *,
        clock: IReactorTime,
        send: Callable[[int, Message], None],
        interval: float,  # seconds between reports; the heartbeat interval
    ) -> None:
        # Takes a plan's index and returns this node's progress, or None if it is not known yet.
        self.stats = stats
        self.has_reported = False  # whether this node has had progress to report on any plan
        self._node_id = node_id
        self._state = state
        self._clock = clock
        self._send = send  # sends a message to a member, best effort
        # A report outlasts one or two lost successors.
        self._max_age = max(PLAN_REPORT_SECONDS, 3 * interval)
        self._reports: dict[int, tuple[float, PlanProgress]] = {}

    def send(self, leader: int) -> None:
        """Send this node's progress to the leader if the current plan involves this node."""
        progress = self._own()
        if leader and progress is not None:
            self._send(
                leader,
                PlanReport(
                    self._node_id,
                    progress.plan,
                    progress.slots_done,
                    progress.slots_total,
                    progress.records,
                    progress.bytes,
                    progress.view,
                ),
            )

    def record(self, sender: int, report: PlanReport) -> bool:
        """Record a member's report under its committed boot number. Returns False if it only repeats the last one."""
        member = self._state().members.get(sender)
        if member is None:
            return False
        done, total = report.slots_done, report.slots_total
        progress = PlanProgress(report.plan, member.boot, done, total, report.records, report.bytes, report.view)
        known = self._reports.get(sender)
        self._reports[sender] = (self._clock.seconds(), progress)
        return known is None or known[1] != progress

    def progress(self) -> dict[int, PlanProgress]:
        """Return each node's progress on the current plan, from the unexpired reports."""
        state = self._state()
        now = self._clock.seconds()
        plan = 0 if state.plan is None else state.plan.index
        self._reports = {
            sender: (received_at, progress)
            for sender, (received_at, progress) in self._reports.items()
            if now - received_at <= self._max_age and progress.plan == plan and sender in state.members
        }
        found = {sender: progress for sender, (_, progress) in self._reports.items()}
        own = self._own()
        return found if own is None else {**found, self._node_id: own}

    def _own(self) -> PlanProgress | None:
        state = self._state()
        target = target_of(state)
        member = state.members.get(self._node_id)
        if member is None or state.plan is None or target is None:
            return None
        if all(each.node_id != self._node_id for each in target):
            return None
        stats = self.stats(state.plan.index)
        self.has_reported = True
        return None if stats is None else PlanProgress(state.plan.index, member.boot, *stats, reported_view(state))
