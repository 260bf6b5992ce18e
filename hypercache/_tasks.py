"""The cooperative scheduler, which runs long work in short slices between the requests of clients.

An event loop has one `TaskScheduler`. In each iteration, after the sockets have been read, it gives one slice to each `Task` that
is due, beginning with the one that has waited longest. When the slices have taken `TASKS_ITERATION_SECONDS`, the remaining tasks
wait for the next iteration. So the time that a request waits does not grow with the number of tasks.

Twisted's `Cooperator` does not serve here. It runs a task in every tick, whereas most of these rest between their slices to leave
a share of the CPU time to clients. It cannot run a first slice at once, and its tick never ends on a simulated clock.
"""

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.limits import STEP_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

TASKS_ITERATION_SECONDS: Final = 3 * STEP_SECONDS
"""No further slice begins in an iteration whose slices have taken this long."""
NEXT_ITERATION_SECONDS: Final = 1e-6
"""The shortest delay of a slice. A call without a delay could run before the sockets are read again."""
SLICE_STEPS_MAX_COUNT: Final = 20_000
"""A slice of a `WorkQueue` also ends after this many steps, because simulated time stands still while they run."""

_END: Final = object()


class TaskTotals(msgspec.Struct):
    """The slices of all tasks with one name."""

    slices: int = 0
    seconds: float = 0.0


class TaskScheduler:
    """Runs the slices of the tasks of one event loop.

    Attributes:
        timer: returns monotonic seconds, which measure the slices.
        totals: the statistics, by the name of the task.
    """

    def __init__(self, clock: IReactorTime, timer: Callable[[], float]) -> None:
        self.timer = timer
        self.totals: dict[str, TaskTotals] = {}
        self._clock = clock
        self._due: dict[Task, float] = {}  # the scheduled tasks, and the reactor time at which each is due
        # The only timer. Between iterations, it is due no later than any task.
        self._call: IDelayedCall | None = None
        self._call_due = inf
        self._counted_seconds = 0.0  # the sum of the totals

    def __contains__(self, task: Task) -> bool:
        return task in self._due

    def add(self, task: Task, delay: float) -> None:
        """Implement `Task.schedule`."""
        due = self._clock.seconds() + max(delay, NEXT_ITERATION_SECONDS)
        if due < self._due.get(task, inf):
            self._due[task] = due
            if due < self._call_due:
                self._set_timer()

    def remove(self, task: Task) -> None:
        """Implement `Task.cancel`."""
        if self._due.pop(task, inf) == self._call_due != inf:
            self._set_timer()

    def run_counted(self, name: str, run: Callable[[], object], began: float) -> None:
        """Run a slice, and add it to the totals. A slice that runs within it counts only for its own task."""
        counted_before = self._counted_seconds
        try:
            run()
        finally:
            seconds = self.timer() - began - (self._counted_seconds - counted_before)
            self._counted_seconds += seconds
            totals = self.totals.get(name) or self.totals.setdefault(name, TaskTotals())
            totals.slices += 1
            totals.seconds += seconds

    def _set_timer(self) -> None:
        if self._call is not None:
            self._call.cancel()
        self._call, self._call_due = None, min(self._due.values(), default=inf)
        if self._due:
            delay = max(self._call_due - self._clock.seconds(), NEXT_ITERATION_SECONDS)
            self._call = self._clock.callLater(delay, self._run_iteration)

    def _run_iteration(self) -> None:
        now = max(self._clock.seconds(), self._call_due)  # rounding may have made the timer early
        # No timer is set until the slices have run.
        self._call, self._call_due = None, -inf
        end = self.timer() + TASKS_ITERATION_SECONDS
        try:
            for task in sorted([task for task, due in self._due.items() if due <= now], key=self._due.__getitem__):
                # An earlier slice may have cancelled it.
                if self._due.get(task, inf) <= now:
                    task.run_now()
                    if self.timer() >= end:
                        break
        finally:
            self._set_timer()


def scheduler_of(clock: IReactorTime, timer: Callable[[], float] | None = None) -> TaskScheduler:
    """Return the scheduler of a reactor. A plain clock has none, so the caller gets a new one, which measures with ``timer``."""
    scheduler: TaskScheduler | None = getattr(clock, "task_scheduler", None)
    if scheduler is None:
        return TaskScheduler(clock, timer or clock.seconds)
    return scheduler


class Task:
    """Work that runs in slices.

    Args:
        name: the kind of work, as in the events of LATENCY. Several tasks may have the same name.
        run: runs one slice. It returns soon after `is_slice_over`, and calls `schedule` if work remains.
    """

    __slots__ = ("_began", "_name", "_run", "_scheduler")

    def __init__(self, scheduler: TaskScheduler, name: str, run: Callable[[], object]) -> None:
        self._scheduler = scheduler
        self._name = name
        self._run = run
        self._began = 0.0

    @property
    def is_scheduled(self) -> bool:
        """Whether the task waits for a slice."""
        return self in self._scheduler

    def schedule(self, delay: float = 0.0) -> None:
        """Run a slice in a later iteration, after ``delay`` seconds. If one is due earlier, this does nothing."""
        self._scheduler.add(self, delay)

    def cancel(self) -> None:
        """Cancel the scheduled slice, if there is one."""
        self._scheduler.remove(self)

    def run_now(self) -> None:
        """Run a slice in place of the scheduled one. Work that is usually short begins so, to end without a delay."""
        self.cancel()
        self._began = self._scheduler.timer()
        self._scheduler.run_counted(self._name, self._run, self._began)

    def is_slice_over(self) -> bool:
        """Return whether the current slice has lasted for `STEP_SECONDS`."""
        return self._scheduler.timer() >= self._began + STEP_SECONDS

    def exhaust(self, steps: Iterator[object]) -> bool:
        """Run steps until the current slice is over. Return True if they have ended before that."""
        return not any(self.is_slice_over() for _ in steps)


class WorkQueue:
    """A task that runs jobs one after another. Its users limit the number of jobs.

    Args:
        rest: the seconds between two slices.
        steps_max: the most steps in one slice. The end of a job counts as a step.
    """

    __slots__ = ("_jobs", "_name", "_rest", "_scheduler", "_steps_max", "_task")

    def __init__(self, scheduler: TaskScheduler, name: str, *, rest: float = 0.0, steps_max: int = SLICE_STEPS_MAX_COUNT) -> None:
        self._scheduler = scheduler
        self._name = name
        self._rest = rest
        self._steps_max = steps_max
        self._jobs: deque[tuple[Iterator[object], Callable[[], object]]] = deque()
        # Only while there are jobs. It refers to the queue, which only the garbage collector could then free.
        self._task: Task | None = None

    def __len__(self) -> int:
        return len(self._jobs)

    def add(self, steps: Iterable[object], done: Callable[[], object]) -> None:
        """Exhaust ``steps``, and then call ``done``. That happens in a later iteration, even if there are no steps.

        An exception goes to the reactor, and the queue continues. A generator ends with its exception, so ``done`` is next.
        """
        self._jobs.append((iter(steps), done))
        if self._task is None:
            self._task = Task(self._scheduler, self._name, self._run_slice)
            self._task.schedule()

    def _run_slice(self) -> None:
        task = self._task
        assert task is not None, "it runs this"
        try:
            for _ in range(self._steps_max):
                steps, done = self._jobs[0]
                if next(steps, _END) is _END:
                    self._jobs.popleft()
                    done()
                if not self._jobs or task.is_slice_over():
                    break
        finally:
            if self._jobs:
                task.schedule(self._rest)
            else:
                self._task = None
