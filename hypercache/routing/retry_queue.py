"""The commands that wait for another attempt at routing."""

from collections import deque
from typing import TYPE_CHECKING

from hypercache._tasks import Task, scheduler_of
from hypercache.routing._limits import FORWARD_RETRY_PAUSE_SECONDS, FORWARD_RETRY_SLICE_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime


class RetryQueue:
    """Runs retries in slices. Thousands at once would delay the heartbeats, and the messages that the commands wait for.

    A slice has a fixed number of retries instead of a time limit, because their clients have already waited for a failover.
    """

    def __init__(self, clock: IReactorTime, slice_count: int = FORWARD_RETRY_SLICE_COUNT) -> None:
        self._clock = clock
        self._timers: dict[Callable[[], None], IDelayedCall] = {}  # the retries that are not due yet, oldest first
        self._slice_count = slice_count
        self._due: deque[Callable[[], None]] = deque()
        self._task = Task(scheduler_of(clock), "command", self._run_slice)

    def add(self, delay: float, retry: Callable[[], None]) -> None:
        """Call ``retry`` after ``delay`` seconds, or after `wake`."""
        self._timers[retry] = self._clock.callLater(delay, self._make_due, retry)

    def wake(self) -> None:
        """Make all retries due now."""
        for retry, timer in list(self._timers.items()):
            timer.cancel()
            self._make_due(retry)

    def _make_due(self, retry: Callable[[], None]) -> None:
        del self._timers[retry]
        self._due.append(retry)
        if len(self._due) == 1:
            self._task.schedule()

    def _run_slice(self) -> None:
        try:
            for _ in range(min(len(self._due), self._slice_count)):
                self._due.popleft()()
        finally:
            if self._due:
                self._task.schedule(FORWARD_RETRY_PAUSE_SECONDS)
