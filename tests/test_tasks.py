"""The cooperative scheduler: one time budget per iteration, and a turn for every task."""

import random
import re
import sys
from functools import partial
from itertools import pairwise

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hypercache._tasks import (
    SLICE_STEPS_MAX_COUNT,
    TASKS_ITERATION_SECONDS,
    Task,
    TaskScheduler,
    WorkQueue,
    scheduler_of,
)
from hypercache.limits import STEP_SECONDS
from hypercache.net.reactor._work_names import WORK
from hypercache.net.reactor.epoll import EpollReactor
from hypercache.testing.sim.clock import HeapClock, NodeClock
from tests.plugins.conftest import ROOT


class Loop(Clock):
    """An event loop on which work takes time. Like a reactor, an iteration runs only the calls that were due at its start."""

    def __init__(self):
        super().__init__()
        self.task_scheduler = TaskScheduler(self, self.seconds)
        self.ran = []

    def task(self, name, seconds=STEP_SECONDS, rest=None):
        """Return a task whose slices take some time. With a ``rest``, it never ends."""

        def run():
            self.ran.append(name)
            self.rightNow += seconds
            if rest is not None:
                task.schedule(rest)

        task = Task(self.task_scheduler, name, run)
        return task

    def steps(self, count, seconds):
        for number in range(count):
            self.ran.append(number)
            self.rightNow += seconds
            yield

    def iterate(self):
        """Wait for the next call, run one iteration, and return what has run."""
        self.ran = []
        self.rightNow = max(self.rightNow, min(call.getTime() for call in self.calls))
        for call in [each for each in self.calls if each.getTime() <= self.rightNow]:
            self.calls.remove(call)
            call.called = 1
            call.func(*call.args)
        return self.ran


@pytest.fixture
def loop():
    return Loop()


def test_tasks_share_the_budget_of_an_iteration_in_turn(loop):
    for name in "abcde":
        loop.task(name, seconds=TASKS_ITERATION_SECONDS * 0.6, rest=0).schedule()
    assert ["".join(loop.iterate()) for _ in range(5)] == ["ab", "cd", "ea", "bc", "de"]


def test_a_task_gets_one_slice_per_iteration(loop):
    loop.task("a", seconds=0, rest=0).schedule()
    assert [loop.iterate() for _ in range(2)] == [["a"], ["a"]]


def test_a_resting_task_does_not_run_with_the_others(loop):
    loop.task("slow", rest=9.5 * STEP_SECONDS).schedule()
    loop.task("fast", rest=0).schedule()
    ran = [name for _ in range(30) for name in loop.iterate()]
    turns = [place for place, name in enumerate(ran) if name == "slow"]
    assert len(turns) == 3
    assert all(after - before > 10 for before, after in pairwise(turns))


@pytest.mark.parametrize("delays", [(1, 5), (5, 1)])
def test_the_earlier_of_two_requests_for_a_slice_counts(loop, delays):
    task = loop.task("a", seconds=0)
    for delay in delays:
        task.schedule(delay)
    assert (loop.iterate(), loop.seconds(), loop.calls) == (["a"], 1, [])


def test_a_cancelled_task_leaves_no_timer_and_delays_no_other(loop):
    first, second = loop.task("a", seconds=0), loop.task("b", seconds=0)
    first.schedule(1)
    second.schedule(2)
    first.cancel()
    assert (loop.iterate(), loop.seconds()) == (["b"], 2)
    first.schedule()
    first.cancel()
    assert (first.is_scheduled, loop.calls) == (False, [])


def test_a_slice_can_cancel_a_task_that_is_due_in_the_same_iteration(loop):
    victim = loop.task("victim")
    Task(loop.task_scheduler, "a", victim.cancel).schedule()
    victim.schedule()
    assert (loop.iterate(), loop.calls) == ([], [])


def test_an_immediate_slice_replaces_the_scheduled_one(loop):
    task = loop.task("a")
    task.schedule(1)
    task.run_now()
    assert (loop.ran, loop.calls) == (["a"], [])


def test_an_exception_reaches_the_reactor_and_the_other_tasks_continue(loop):
    Task(loop.task_scheduler, "a", lambda: 1 / 0).schedule()
    loop.task("b").schedule()
    with pytest.raises(ZeroDivisionError):
        loop.iterate()
    assert (loop.iterate(), loop.calls) == (["b"], [])


def test_slices_are_counted_by_name(loop):
    for name, seconds in (("a", 0.25), ("a", 0.5), ("b", 1)):
        loop.task(name, seconds).run_now()
    totals = {name: (each.slices, each.seconds) for name, each in loop.task_scheduler.totals.items()}
    assert totals == {"a": (2, 0.75), "b": (1, 1)}


def test_a_slice_within_another_is_counted_once(loop):
    inner = loop.task("inner", 2)
    Task(loop.task_scheduler, "outer", lambda: (inner.run_now(), loop.advance(1))).run_now()
    assert {name: each.seconds for name, each in loop.task_scheduler.totals.items()} == {"inner": 2, "outer": 1}


def test_every_task_has_the_name_of_a_latency_event():
    pattern = re.compile(r'\b(?:Task|WorkQueue)\(\s*scheduler_of\([^)]*\),\s*"([^"]+)"')
    names = {name for path in (ROOT / "hypercache").rglob("*.py") for name in pattern.findall(path.read_text())}
    assert len(names) >= 10
    assert names <= set(WORK)


def test_a_queue_runs_its_jobs_in_order_and_in_slices(loop):
    queue = WorkQueue(scheduler_of(loop), "a", rest=1)
    queue.add(loop.steps(3, STEP_SECONDS * 0.6), lambda: loop.ran.append("first"))
    queue.add((), lambda: loop.ran.append("second"))
    assert (loop.ran, len(queue)) == ([], 2)
    assert loop.iterate() == [0, 1]
    # A further job does not shorten the rest.
    queue.add((), lambda: loop.ran.append("third"))
    assert (loop.iterate(), loop.calls) == ([2, "first", "second", "third"], [])
    assert loop.seconds() > 1


def test_a_slice_of_a_queue_ends_although_the_time_stands_still(loop):
    WorkQueue(scheduler_of(loop), "a").add(loop.steps(2 * SLICE_STEPS_MAX_COUNT, 0), bool)
    assert len(loop.iterate()) == SLICE_STEPS_MAX_COUNT


def test_a_job_whose_step_fails_still_ends(loop):
    queue = WorkQueue(scheduler_of(loop), "a")
    queue.add((1 / number for number in (0, 1)), lambda: loop.ran.append("done"))
    with pytest.raises(ZeroDivisionError):
        loop.iterate()
    assert (loop.iterate(), len(queue)) == (["done"], 0)


def test_an_idle_queue_is_in_no_reference_cycle(loop):
    queue = WorkQueue(scheduler_of(loop), "a")
    plain = object()
    assert sys.getrefcount(queue) == sys.getrefcount(plain)
    queue.add((), bool)
    loop.iterate()
    assert sys.getrefcount(queue) == sys.getrefcount(plain)


@pytest.mark.parametrize("seed", range(20))
def test_random_tasks_run_when_they_are_due_and_within_the_budget(loop, seed):
    rng, due, lengths = random.Random(seed), {}, []

    def act():
        task = rng.choice(tasks)
        if rng.random() < 0.2:
            task.cancel()
            due.pop(task, None)
        else:
            delay = rng.choice([0, 0, rng.uniform(0, 0.01)])
            task.schedule(delay)
            due.setdefault(task, []).append(loop.seconds() + delay)

    def run(number):
        assert min(due.pop(tasks[number])) <= loop.seconds() + 1e-9
        loop.ran.append(number)
        lengths.append(rng.uniform(0, 2 * STEP_SECONDS))
        loop.rightNow += lengths[-1]
        if loop.seconds() < 0.2:
            act()

    tasks = [Task(loop.task_scheduler, "a", partial(run, number)) for number in range(12)]
    while loop.seconds() < 0.2 or loop.calls:
        for _ in range(rng.randrange(6) * (loop.seconds() < 0.2)):
            act()
        assert len(loop.calls) == bool(due)
        if due:
            assert loop.calls[0].getTime() <= max(loop.seconds(), min(map(min, due.values()))) + 1e-5
            lengths.clear()
            ran = loop.iterate()
            assert 0 < len(ran) == len(set(ran))
            assert sum(lengths[:-1]) < TASKS_ITERATION_SECONDS
    assert not due


def test_the_components_of_a_simulated_node_share_one_scheduler():
    clock = NodeClock(HeapClock())
    assert scheduler_of(clock) is scheduler_of(clock)


async def _cycles_of_slices(loop):
    """Return, for each slice of ten busy tasks, the number of iterations that the reactor has begun."""
    cycles, seen, ended = [0], [], Deferred()

    def tick():
        cycles[0] += 1
        if len(seen) < 40:
            reactor.callLater(0, tick)
        else:
            ended.callback(None)

    def run(number):
        seen.append(cycles[0])
        while not tasks[number].is_slice_over():
            pass
        tasks[number].schedule()

    tasks = [Task(scheduler_of(loop), "a", partial(run, number)) for number in range(10)]
    for task in tasks:
        task.schedule()
    tick()
    await ended
    for task in tasks:
        task.cancel()
    return seen


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_the_real_event_loop_polls_between_the_budgets():
    loop = EpollReactor(reactor)
    try:
        seen = await _cycles_of_slices(loop)
    finally:
        loop.end()
    assert max(map(seen.count, seen)) <= round(TASKS_ITERATION_SECONDS / STEP_SECONDS)
