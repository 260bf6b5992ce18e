"""Idle mode: an idle process wakes up less often and resumes immediately on a request."""

from twisted.internet.task import Clock

from hypercache.limits import REST_TICK_SECONDS
from hypercache.net._limits import REST_AFTER_SECONDS
from hypercache.net.reactor.idle import IdleDetector
from hypercache.net.reactor.periodic import PeriodicTask

INTERVAL_SECONDS = 0.125


class Process(Clock):
    def __init__(self) -> None:
        super().__init__()
        self.began = 0.0
        self.asked: int | None = 0
        self.rest = IdleDetector(self)
        self.rest.activity = lambda: self.asked
        PeriodicTask(self.rest.poll, self, rests=True).start(INTERVAL_SECONDS)

    def run(self, seconds: float) -> None:
        self.pump([INTERVAL_SECONDS] * round(seconds / INTERVAL_SECONDS))


def counted(process: Process, *, rests: bool = True) -> tuple[PeriodicTask, list[float]]:
    times: list[float] = []
    task = PeriodicTask(lambda: times.append(process.seconds()), process, rests=rests)
    task.start(INTERVAL_SECONDS, now=False)
    return task, times


def test_idle_mode_starts_after_a_quiet_period() -> None:
    process = Process()
    process.run(REST_AFTER_SECONDS - INTERVAL_SECONDS)
    assert not process.rest.is_on
    process.run(INTERVAL_SECONDS)
    assert process.rest.is_on


def test_process_with_pending_work_is_not_idle() -> None:
    process = Process()
    process.asked = None
    process.run(3 * REST_AFTER_SECONDS)
    assert not process.rest.is_on


def test_only_idle_aware_tasks_slow_down() -> None:
    process = Process()
    process.run(REST_AFTER_SECONDS)
    (_, seldom), (_, often) = counted(process), counted(process, rests=False)
    process.run(2 * REST_TICK_SECONDS)
    assert seldom == [REST_AFTER_SECONDS + REST_TICK_SECONDS, REST_AFTER_SECONDS + 2 * REST_TICK_SECONDS]
    assert len(often) == 2 * REST_TICK_SECONDS / INTERVAL_SECONDS


def test_request_restores_the_task_interval_but_restarts_no_stopped_task() -> None:
    process = Process()
    process.run(REST_AFTER_SECONDS)
    (_, times), (stopped, never) = counted(process), counted(process)
    stopped.stop()
    process.asked = 1
    process.rest.poll()
    process.run(2 * INTERVAL_SECONDS)
    assert times == [REST_AFTER_SECONDS + INTERVAL_SECONDS, REST_AFTER_SECONDS + 2 * INTERVAL_SECONDS]
    assert not never
