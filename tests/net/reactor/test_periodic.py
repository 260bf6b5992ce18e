"""Periodic tasks."""

import errno
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock

import hypercache
from hypercache.net._limits import PERIODIC_TASK_REPORT_SECONDS
from hypercache.net.reactor.periodic import PeriodicTask

if TYPE_CHECKING:
    from collections.abc import Sequence

NO_DESCRIPTOR = OSError(errno.EMFILE, "Too many open files")


def test_task_keeps_running_after_an_exception(logged: Sequence[dict[str, Any]]) -> None:
    clock, times = Clock(), []

    def work() -> Deferred[None] | None:
        times.append(clock.seconds())
        if len(times) == 1:
            raise NO_DESCRIPTOR
        return fail(NO_DESCRIPTOR) if len(times) == 2 else None

    task = PeriodicTask(work, clock)
    task.start(1.0)
    clock.pump([1.0] * 3)
    assert times == [0, 1, 2, 3]
    assert task.running
    task.stop()
    clock.advance(5)
    assert len(times) == 4
    assert [event["log_failure"].value for event in logged] == [NO_DESCRIPTOR]


def test_persistent_error_is_logged_at_a_limited_rate(logged: Sequence[dict[str, Any]]) -> None:
    clock = Clock()
    task = PeriodicTask(lambda: 1 / 0, clock)
    task.start(0.5)
    clock.pump([0.5] * int(2 * PERIODIC_TASK_REPORT_SECONDS))
    assert len(logged) == 2


def test_returned_deferred_is_awaited() -> None:
    clock, answers = Clock(), []

    def work() -> Deferred[None]:
        answers.append(Deferred())
        return answers[-1]

    task = PeriodicTask(work, clock)
    task.start(1.0, now=False)
    clock.pump([1.0] * 3)
    assert len(answers) == 1
    answers[0].errback(NO_DESCRIPTOR)
    clock.pump([1.0] * 2)
    assert len(answers) == 2


def test_missed_runs_are_skipped() -> None:
    clock, times = Clock(), []
    task = PeriodicTask(lambda: times.append(clock.seconds()), clock)
    task.start(1.0)
    clock.advance(3.5)
    clock.pump([0.25] * 8)
    assert times == [0, 3.5, 4, 5]


def test_task_can_stop_itself_and_be_restarted() -> None:
    clock, times = Clock(), []

    def work() -> None:
        times.append(clock.seconds())
        task.stop()

    task = PeriodicTask(work, clock)
    task.start(1.0, now=False)
    clock.pump([1.0] * 3)
    assert (times, task.running) == ([1], False)
    task.start(1.0)
    assert (times, task.running) == ([1, 3], False)
    assert not clock.getDelayedCalls()


def test_deferred_from_before_a_restart_schedules_nothing() -> None:
    clock, answers = Clock(), []

    def work() -> Deferred[None]:
        answers.append(Deferred())
        return answers[-1]

    task = PeriodicTask(work, clock)
    task.start(1.0)
    task.stop()
    task.start(1.0)
    for answer in answers:
        answer.callback(None)
    assert len(clock.getDelayedCalls()) == 1


def test_no_source_file_uses_looping_call() -> None:
    sources = Path(hypercache.__file__).parent.rglob("*.py")
    assert not [path.name for path in sources if "import LoopingCall" in path.read_text()]


def test_tasks_with_the_same_interval_are_aligned() -> None:
    clock: Any = Clock()
    clock.began = 7.0
    clock.advance(7.0625)
    done: list[tuple[str, float]] = []
    for name in "ab":
        PeriodicTask(lambda name=name: done.append((name, clock.seconds())), clock).start(0.25, now=False)
        clock.advance(0.0625)
    clock.pump([0.0625] * 12)
    assert done[-4:] == [("a", 7.5), ("b", 7.5), ("a", 7.75), ("b", 7.75)]
