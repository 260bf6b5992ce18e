"""How far nodes are with the plan that is under way: told to the leader at every heartbeat, kept by it for a few seconds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.plans import target_of
from hypercache.cluster_state.ring_actions import PlanProgress
from hypercache.limits import PLAN_REPORT_SECONDS
from hypercache.wire.messages import PlanReport

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.cluster_state.state import ControlState
    from hypercache.wire.schema import Message

    PlanFigures = tuple[int, int, int, int]
    """Slots that are done, slots that are gained, records that were sent for them, their bytes."""


class PlanReports:
    """The reports of one node, its own and those that it is told."""

    def __init__(
        self,
        node_id: int,
        state: Callable[[], ControlState],
        *,
        clock: Any,
        tell: Callable[[int, Message], None],
        interval: float,  # seconds between two reports; a heartbeat's
    ) -> None:
        # Returns how far this node is with a plan, by its index; None where it does not know yet.
        self.figures: Callable[[int], PlanFigures | None] = nothing_gained
        self._node_id = node_id
        self._state = state
        self._clock = clock
        self._tell = tell  # sends a message to a member, or loses it
        # A report lives through the loss of one or two.
        self._life = max(PLAN_REPORT_SECONDS, 3 * interval)
        self._reports: dict[int, tuple[float, PlanProgress]] = {}

    def send(self, leader: int) -> None:
        """Tell the leader how far this node is, where a plan gives it slots."""
        progress = self._own()
        if leader and progress is not None:
            self._tell(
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

    def take(self, sender: int, report: PlanReport) -> None:
        """Take how far a member is, in the start of it that is known."""
        member = self._state().members.get(sender)
        if member is not None:
            done, total = report.slots_done, report.slots_total
            progress = PlanProgress(report.plan, member.boot, done, total, report.records, report.bytes, report.view)
            self._reports[sender] = (self._clock.seconds(), progress)

    def progress(self) -> dict[int, PlanProgress]:
        """Return how far each node is with the plan that is under way, as far as this one was told of late."""
        state = self._state()
        now = self._clock.seconds()
        plan = 0 if state.plan is None else state.plan.index
        self._reports = {
            sender: (at, progress)
            for sender, (at, progress) in self._reports.items()
            if now - at <= self._life and progress.plan == plan and sender in state.members
        }
        found = {sender: progress for sender, (_, progress) in self._reports.items()}
        own = self._own()
        return found if own is None else {**found, self._node_id: own}

    def _own(self) -> PlanProgress | None:
        state = self._state()
        target = target_of(state)
        member = state.members.get(self._node_id)
        if state.plan is None or target is None or member is None:
            return None
        # Who gives slots up has a word in it too: it is the primary of some until then.
        asked = (*target, *state.ring) if state.has_quorum else target
        if all(each.node_id != self._node_id for each in asked):
            return None
        figures = self.figures(state.plan.index)
        view = state.ring_version if state.has_quorum else 0
        return None if figures is None else PlanProgress(state.plan.index, member.boot, *figures, view)


def nothing_gained(plan: int) -> PlanFigures | None:
    """Return the figures of a node that holds no data: whatever a plan gives it, there is nothing to wait for."""
    return 0, 0, 0, 0
