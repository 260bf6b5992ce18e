"""What anti-entropy has to do, a slice at a time: between two slices clients are served.

A slice ends after so many records, whatever they belong to. The next one waits as long as it took, and longer where others kept the
loop when it was due. So anti-entropy takes half of an idle loop, and little of a busy one.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any

from hypercache.limits import ANTI_ENTROPY_REST_MAX_SECONDS, ANTI_ENTROPY_REST_MIN_SECONDS, ANTI_ENTROPY_SLICE_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.replication.sync.rate_limit import RateLimit

    Work = Callable[[], int]
    """Does one bounded thing; returns about how many records it looked at."""


class SliceScheduler:
    """Runs pieces of work in their order, a bounded number of records at a time.

    Args:
        pace: how many bytes may go; what is urgent takes no heed of it.
    """

    def __init__(self, clock: Any, pace: RateLimit) -> None:
        self._clock = clock
        self._pace = pace
        self._urgent: deque[Work] = deque()
        self._waiting: deque[Work] = deque()
        self._running = False
        # What runs the next slice, and when that is due.
        self._call: Any = None
        self._due = 0.0
        # Nothing that can wait runs before.
        self._rests_until = 0.0

    def add(self, work: Work, *, urgent: bool = False) -> None:
        """Have a piece of work done. What is ``urgent`` has clients waiting: it goes first, and rests for nobody."""
        (self._urgent if urgent else self._waiting).append(work)
        self._schedule()

    def stop(self) -> None:
        """Do nothing more."""
        self._urgent.clear()
        self._waiting.clear()
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _schedule(self) -> None:
        if self._running or not (self._urgent or self._waiting):
            return
        now = self._clock.seconds()
        due = now if self._urgent else max(now + self._pace.wait(now), self._rests_until)
        if self._call is not None:
            if self._due <= due:
                return
            self._call.cancel()
        self._due = due
        self._call = self._clock.callLater(due - now, self._run)

    def _run(self) -> None:
        """Do one slice."""
        self._call = None
        self._running = True
        began = self._clock.seconds()
        late = max(0.0, began - self._due)
        patient = began >= self._rests_until and not self._pace.wait(began)
        done = 0
        try:
            while done < ANTI_ENTROPY_SLICE_COUNT:
                if self._urgent:
                    done += 1 + self._urgent.popleft()()
                elif self._waiting and patient:
                    done += 1 + self._waiting.popleft()()
                    patient = not self._pace.wait(began)
                else:
                    break
        finally:
            self._running = False
            now = self._clock.seconds()
            self._rests_until = now + min(max(now - began + late, ANTI_ENTROPY_REST_MIN_SECONDS), ANTI_ENTROPY_REST_MAX_SECONDS)
            self._schedule()
