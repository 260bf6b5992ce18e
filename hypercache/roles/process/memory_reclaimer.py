"""The service that keeps a node's resident memory close to the size of its data (docs/internals/memory.md)."""

from typing import TYPE_CHECKING

from twisted.application.service import Service

from hypercache._tasks import Task, scheduler_of
from hypercache.limits import DEFRAG_CPU_MAX_PERCENT, STEP_SECONDS
from hypercache.roles.process._limits import (
    HEAP_TRIM_INTERVAL_SECONDS,
    HEAP_TRIM_MIN_BYTES,
    HEAP_TRIM_THRESHOLD_PERCENT,
    HEAP_TRIM_WINDOW_SECONDS,
    MEMORY_CHECK_SECONDS,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hypercache.store import Keyspace


class MemoryReclaimer(Service):
    """Runs the keyspace's `Defragmenter` and trims the C heap, in steps between which clients are served.

    It is not part of the assembly that the simulator runs, because the state of the allocators is not reproducible.

    Args:
        keyspace: the node's stores.
        clock: schedules the steps.
        timer: returns seconds, for the length of a step.
        excess_bytes: returns the resident memory beyond the data and the size of the empty node.
        is_suspended: returns whether a suspended script is using the stores.
        clients_count: returns the number of connected clients, whose buffers are on the heap too.
    """

    name = "memory reclaimer"

    def __init__(
        self,
        keyspace: Keyspace,
        clock: IReactorTime,
        *,
        timer: Callable[[], float],
        excess_bytes: Callable[[], int],
        is_suspended: Callable[[], bool],
        clients_count: Callable[[], int] = lambda: 0,
    ) -> None:
        self._keyspace = keyspace
        self._clock = clock
        self._timer = timer
        self._excess_bytes = excess_bytes
        self._is_suspended = is_suspended
        self._clients_count = clients_count
        self._steps: Generator[None] | None = None
        self._task = Task(scheduler_of(clock, timer), "active-defrag-cycle", self._run_some)
        self._check_at = self._trim_at = 0.0
        # The size of the data and the number of clients at the last check, and until when their last change justifies trimming.
        self._load = (0, 0)
        self._trims_until = 0.0

    def stopService(self) -> None:
        """Abandon the work in progress."""
        super().stopService()
        self._abandon()

    def tick(self) -> None:
        """Start or resume the work that is due. The node's maintenance calls this, so an idle node needs no further timer."""
        if not self.running or self._task.is_scheduled:
            return
        if self._steps is None:
            if self._clock.seconds() < self._check_at:
                return
            self._steps = self._work()
        self._task.run_now()

    def hurry(self, seconds: float, min_bytes: int) -> None:
        """Defragment for some time without a pause, if that can free ``min_bytes``. Then return the free slabs."""
        defragmenter = self._keyspace.defragmenter
        if not self.running or self._is_suspended():
            return
        if not defragmenter.cpu_percent and defragmenter.may_hurry(min_bytes, self._clock.seconds()):
            self._abandon()
            tables = self._keyspace.tables()
            self._steps = defragmenter.defragment(tables, self._clock.seconds, lambda usage: usage.reclaimable >= min_bytes)
        elif not defragmenter.cpu_percent:
            seconds = 0
        end = self._timer() + seconds
        if self._steps is not None and seconds and all(self._timer() < end for _ in self._steps):
            self._abandon()
        defragmenter.purge_slabs()

    def _abandon(self) -> None:
        self._task.cancel()
        if self._steps is not None:
            self._steps.close()
        self._steps = None

    def _run_some(self) -> None:
        if self._steps is None or self._is_suspended():
            return
        if self._task.exhaust(self._steps):
            self._steps, self._check_at = None, self._clock.seconds() + MEMORY_CHECK_SECONDS
        else:
            percent = self._keyspace.defragmenter.cpu_percent or DEFRAG_CPU_MAX_PERCENT
            self._task.schedule(STEP_SECONDS * (100 / percent - 1))

    def _work(self) -> Generator[None]:
        yield from self._keyspace.defragmenter.steps(self._keyspace.tables, self._clock.seconds)
        if self._clock.seconds() >= self._trim_at:
            yield from self._trim_heap()

    def _trim_heap(self) -> Iterator[None]:
        """Trim the heap if the process is too large. The cause may be another, so give up some time after the load has changed."""
        from hypercache.core._compiled import HeapTrim

        now, used = self._clock.seconds(), self._keyspace.used_bytes()
        self._trim_at = now + HEAP_TRIM_INTERVAL_SECONDS
        if (load := (used, self._clients_count())) != self._load:
            self._load, self._trims_until = load, now + HEAP_TRIM_WINDOW_SECONDS
        excess = self._excess_bytes() if now < self._trims_until else 0
        if excess > max(HEAP_TRIM_MIN_BYTES, used * HEAP_TRIM_THRESHOLD_PERCENT // 100):
            # Gaps that an earlier pass has returned count towards the limit too.
            trim = HeapTrim(2 * (self._keyspace.peak_bytes + excess))
            while trim.step():
                yield
