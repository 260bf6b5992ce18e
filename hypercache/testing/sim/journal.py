"""Simulated disk I/O worker with latency in virtual time (`hypercache.raft_driver.contracts.Journal`)."""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.raft import Ready
    from hypercache.raft_driver.contracts import Storage
    from hypercache.testing.sim.clock import HeapClock
    from hypercache.testing.sim.crashes import CrashPoints


class SimulatedJournal:
    """Runs jobs in order with a simulated disk latency, and calls their callbacks after a further delay, as a thread would."""

    def __init__(
        self,
        clock: HeapClock,
        run: Callable[..., None],
        points: CrashPoints,
        seconds: Callable[[], float],
        callback_delay: Callable[[], float],
    ) -> None:
        self._clock = clock
        self._run = run  # runs a call on the node, if it is alive
        # Crash points before a job (``"journal work"``), after it (``"journal worked"``) and after its callback (``"journal
        # told"``).
        self._points = points
        self._seconds = seconds  # returns the next job's duration
        self._callback_delay = callback_delay  # returns the next callback's delay
        self._jobs: deque[tuple[Callable[[], Any], Callable[[Any, BaseException | None], None]]] = deque()
        self._stopped = False
        self._hear_at = 0.0

    def run(self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]) -> None:
        """Queue a job. ``done`` is called with its result or exception."""
        self._jobs.append((work, done))
        if len(self._jobs) == 1:
            self._clock.schedule(self._seconds(), self._run, self._work)

    def write(self, storage: Storage, readies: Sequence[Ready], done: Callable[[Any, BaseException | None], None]) -> None:
        """Queue ``storage.write(readies)`` like `run`."""
        self.run(partial(storage.write, readies), done)

    def stop(self) -> None:
        """Drop the remaining jobs and callbacks."""
        self._stopped = True
        self._jobs.clear()

    def _work(self) -> None:
        if self._stopped:
            return
        work, done = self._jobs[0]
        self._points.reach("journal work")
        result, failure = None, None
        try:
            result = work()
        except Exception as error:  # noqa: BLE001 - passed to the callback
            failure = error
        self._points.reach("journal worked")
        # Keep the callbacks in order, as a reactor's queue does.
        clock = self._clock
        self._hear_at = max(self._hear_at, clock.seconds() + self._callback_delay())
        clock.schedule(self._hear_at - clock.seconds(), self._run, self._complete, done, result, failure)
        self._jobs.popleft()
        if self._jobs:
            clock.schedule(self._seconds(), self._run, self._work)

    def _complete(self, done: Callable[[Any, BaseException | None], None], result: object, failure: Exception | None) -> None:
        if self._stopped:
            return
        done(result, failure)
        self._points.reach("journal told")
