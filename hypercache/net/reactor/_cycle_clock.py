"""Times the cycles of the event loop. A *cycle* is the work between two polls of the sockets, so a new request waits for it.

This is the reference implementation of the class in `hypercache.core`.
"""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

from hypercache.core import COMPILED
from hypercache.resp.stats.histogram import Durations

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core import _compiled


class CycleClock:
    """Counts cycles by duration, and calls ``on_pause`` with the wall time and the CPU time of each that takes ``pause_ns``.

    Attributes:
        on_wake: called at the beginning of a cycle with the time since the previous one, if that is ``pause_ns`` or more.
    """

    def __init__(self, pause_ns: int, on_pause: Callable[[int, int], None]) -> None:
        self.on_pause = on_pause
        self.on_wake: Callable[[int], None] | None = None
        self.began_ns = 0  # when the running cycle began; 0 between cycles
        self._pause_ns = pause_ns
        self._cpu_ns = self._ended_ns = 0
        self._durations = Durations()
        self._stopped = threading.Event()

    @property
    def total_ns(self) -> int:
        """The duration of all cycles."""
        return self._durations.total_ns

    def begin(self) -> None:
        """Begin a cycle, unless one is running."""
        if not self.began_ns:
            self.began_ns, self._cpu_ns = time.monotonic_ns(), time.thread_time_ns()
            if self.on_wake is not None and 0 < self._ended_ns <= self.began_ns - self._pause_ns:
                self.on_wake(self.began_ns - self._ended_ns)

    def end(self) -> None:
        """End the running cycle, if there is one."""
        if self.began_ns:
            self._ended_ns = time.monotonic_ns()
            took, self.began_ns = self._ended_ns - self.began_ns, 0
            self._durations.record(took)
            if took >= self._pause_ns:
                self.on_pause(took, min(took, time.thread_time_ns() - self._cpu_ns))

    def counts(self) -> list[int]:
        """Return the number of cycles in each bucket of `Durations`."""
        return list(self._durations.counts)

    def clear(self) -> None:
        """Forget all cycles."""
        self._durations.clear()

    def wait(self) -> bool:
        """In another thread, wait until a cycle has run for about ``pause_ns`` more. Return False after `stop`."""
        while not self._stopped.wait(self._pause_ns / 1e9):
            if self.began_ns and time.monotonic_ns() - self.began_ns >= self._pause_ns // 2:
                return True
        return False

    def stop(self) -> None:
        """Make `wait` return."""
        self._stopped.set()


def cycle_clock(pause_ns: int, on_pause: Callable[[int, int], None]) -> CycleClock | _compiled.CycleClock:
    """Return the compiled clock if there is one."""
    if not COMPILED:
        return CycleClock(pause_ns, on_pause)
    from hypercache.core import _compiled

    return _compiled.CycleClock(pause_ns, on_pause)
