"""Finds out what holds the event loop (docs/guide/latency.md, "Pauses").

A *pause* is a cycle of `LOOP_PAUSE_SECONDS` or more. While one lasts, a thread samples the stack of the loop's thread. So no work
has to announce itself, and short cycles cost nothing but their timing. A late wake-up is a pause too.
"""

import gc
import threading
import time
from collections import Counter, deque
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.logger import Logger

from hypercache.core._compiled import CycleClock
from hypercache.limits import CLOSED_CLIENT_SECONDS
from hypercache.listeners import Listeners
from hypercache.net._limits import LOOP_PAUSE_KEPT_SECONDS, LOOP_PAUSE_SECONDS
from hypercache.net.reactor._blocked_thread import BlockedThread
from hypercache.net.reactor._gc_marker import mark_collection
from hypercache.net.reactor._work_names import SUSPENDED, UNNAMED, work_of_thread
from hypercache.resp.stats.histogram import Durations

if TYPE_CHECKING:
    from collections.abc import Collection

_log = Logger()
_SAMPLES_MAX_COUNT: Final = 10_000
"""A longer pause loses its first samples."""


class Pause(msgspec.Struct, frozen=True):
    """One long cycle, or one late wake-up."""

    name: str  # of the work that took most of it
    seconds: float
    cpu_seconds: float  # much less than `seconds` if the machine was starved or a call blocked
    ended_at: float  # in seconds of the monotonic clock


class _Totals(msgspec.Struct):
    """The pauses of one name."""

    count: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    slowest_seconds: float = 0.0


class LoopMonitor:
    """The statistics of an event loop (`hypercache.resp.contracts.LoopStats`). The loop marks its cycles on `clock`.

    Attributes:
        paused: called after each pause.
        stalled: called after a pause of `CLOSED_CLIENT_SECONDS`, before the sockets are read again, and by `check_stall`.
        blocked: called in the sampling thread when the loop has begun to wait for a disk that does not respond.
    """

    def __init__(self) -> None:
        self.paused: Listeners[[Pause]] = Listeners()
        self.stalled: Listeners[[]] = Listeners()
        self._stalled_ns = 0  # when `check_stall` last found one
        self.blocked: Listeners[[]] = Listeners()
        self.clock = CycleClock(int(LOOP_PAUSE_SECONDS * 1e9), self._on_pause)
        self._totals: dict[str, _Totals] = {}
        # The pauses that no later one has exceeded, so the first is the longest.
        self._recent: deque[Pause] = deque()
        # From the thread: a time in nanoseconds, and the work at that time.
        self._samples: deque[tuple[int, str]] = deque(maxlen=_SAMPLES_MAX_COUNT)
        self._thread: threading.Thread | None = None

    def start(self, plugin_packages: Collection[str] = ()) -> None:
        """Begin to name and record pauses. Call it in the loop's thread, at most once."""
        arguments = threading.get_ident(), BlockedThread(threading.get_native_id()), plugin_packages
        self._thread = threading.Thread(target=self._sample, args=arguments, name="hypercache-pauses", daemon=True)
        self._thread.start()
        gc.callbacks.insert(0, mark_collection)

    def stop(self) -> None:
        """End the thread."""
        thread, self._thread = self._thread, None
        if thread is not None:
            gc.callbacks.remove(mark_collection)
            self.clock.stop()
            thread.join()

    def durations(self) -> Durations:
        """Return the histogram of all cycles."""
        durations = Durations()
        durations.counts, durations.total_ns = self.clock.counts(), self.clock.total_ns
        return durations

    def pause_stats(self) -> dict[str, dict[str, Any]]:
        """Return the number, the wall time and the CPU time of the pauses, and the longest, by name."""
        return {name: msgspec.structs.asdict(each) for name, each in sorted(self._totals.items())}

    def longest_pause(self) -> Pause | None:
        """Return the longest pause of the last `LOOP_PAUSE_KEPT_SECONDS`."""
        while self._recent and self._recent[0].ended_at < time.monotonic() - LOOP_PAUSE_KEPT_SECONDS:
            self._recent.popleft()
        return self._recent[0] if self._recent else None

    def clear(self) -> None:
        """Forget all cycles and pauses."""
        self.clock.clear()
        self._totals.clear()
        self._recent.clear()

    def check_stall(self) -> None:
        """Report a stall within the running cycle. Call it before commands run."""
        began_ns, now_ns = self.clock.began_ns, time.monotonic_ns()
        if began_ns and now_ns - max(began_ns, self._stalled_ns) >= CLOSED_CLIENT_SECONDS * 1e9 and self._thread is not None:
            self._stalled_ns = now_ns
            self.stalled()

    def note_late_wake(self, seconds: float) -> None:
        """Note that work was due for some time before the loop woke up."""
        if seconds >= LOOP_PAUSE_SECONDS and self._thread is not None:
            self._record(Pause(SUSPENDED, seconds, 0.0, time.monotonic()))

    def _sample(self, loop_thread: int, watched: BlockedThread, plugin_packages: Collection[str]) -> None:
        while self.clock.wait():
            if began_ns := self.clock.began_ns:
                self._samples.append((time.monotonic_ns(), work_of_thread(loop_thread, plugin_packages)))
                if watched.has_become_blocked(began_ns / 1e9, time.monotonic()):
                    # This comes first, because the log may be on that disk.
                    self.blocked()
                    _log.error("the disk of {file} does not respond, and blocks this process", file=watched.file() or "a file")

    def _on_pause(self, took_ns: int, cpu_ns: int) -> None:
        if self._thread is None:
            return
        now_ns, weights = time.monotonic_ns(), Counter[str]()
        since_ns = now_ns - took_ns
        while self._samples:
            # A compiled call keeps the GIL, so its sample comes when it returns.
            at_ns, name = self._samples.popleft()
            if at_ns > since_ns:
                weights[name] += at_ns - since_ns
                since_ns = at_ns
        self._record(Pause(max(weights, key=weights.__getitem__, default=UNNAMED), took_ns / 1e9, cpu_ns / 1e9, now_ns / 1e9))

    def _record(self, pause: Pause) -> None:
        totals = self._totals.setdefault(pause.name, _Totals())
        totals.count += 1
        totals.seconds += pause.seconds
        totals.cpu_seconds += pause.cpu_seconds
        totals.slowest_seconds = max(totals.slowest_seconds, pause.seconds)
        while self._recent and self._recent[-1].seconds <= pause.seconds:
            self._recent.pop()
        self._recent.append(pause)
        self.paused(pause)
        if pause.seconds >= CLOSED_CLIENT_SECONDS:
            self.stalled()


def loop_monitor_of(clock: object) -> LoopMonitor | None:
    """Return the monitor of a reactor; None if it has none, as in a simulation."""
    return getattr(clock, "loop_monitor", None)
