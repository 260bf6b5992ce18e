"""The task of anti-entropy: which work runs in its next slice, and when.

A slice ends after a fixed number of records, across all jobs. The next slice waits as long as the previous one took, plus the time
by which other work delayed it. Anti-entropy therefore uses half of an idle event loop and little of a busy one. A node
that serves no slots makes only the shortest pause.
"""

from collections import deque
from typing import TYPE_CHECKING

from hypercache._tasks import Task, scheduler_of
from hypercache.replication.sync._limits import (
    ANTI_ENTROPY_REST_MAX_SECONDS,
    ANTI_ENTROPY_REST_MIN_SECONDS,
    ANTI_ENTROPY_SLICE_COUNT,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.sync.rate_limit import RateLimit

    Work = Callable[[], int]
    """One limited unit of work. Returns its approximate cost in records."""


class SliceScheduler:
    """Runs units of work in FIFO order, a limited number of records per slice.

    Args:
        pace: the bandwidth limit.
        is_primary: returns whether this node serves any slot.
    """

    def __init__(self, clock: IReactorTime, pace: RateLimit, is_primary: Callable[[], bool] = lambda: True) -> None:
        self._is_primary = is_primary
        self._clock = clock
        self._pace = pace
        self._waiting: deque[Work] = deque()
        self._running = False
        self._task = Task(scheduler_of(clock), "repair", self._run)
        self._due = 0.0  # the time of the next slice
        # No work runs before this time.
        self._paused_until = 0.0

    def add(self, work: Work) -> None:
        """Queue a unit of work."""
        self._waiting.append(work)
        self._schedule()

    def waive_pace(self, *, is_waived: bool) -> None:
        """Lift or restore the bandwidth limit for all work."""
        if is_waived != self._pace.is_waived:
            self._pace.is_waived = is_waived
            self._schedule()

    def stop(self) -> None:
        """Drop all queued work."""
        self._waiting.clear()
        self._task.cancel()

    def _schedule(self) -> None:
        if self._running or not self._waiting:
            return
        now = self._clock.seconds()
        due = max(now + self._pace.wait(now), self._paused_until)
        if due < self._due or not self._task.is_scheduled:
            self._due = due
            self._task.schedule(due - now)

    def _run(self) -> None:
        """Run one slice."""
        self._running = True
        began = self._clock.seconds()
        late = max(0.0, began - self._due)
        done = 0
        try:
            while self._waiting and done < ANTI_ENTROPY_SLICE_COUNT and not self._pace.wait(began):
                done += 1 + self._waiting.popleft()()
        finally:
            self._running = False
            now = self._clock.seconds()
            pause = now - began + late if self._is_primary() else 0.0
            self._paused_until = now + min(max(pause, ANTI_ENTROPY_REST_MIN_SECONDS), ANTI_ENTROPY_REST_MAX_SECONDS)
            self._schedule()
