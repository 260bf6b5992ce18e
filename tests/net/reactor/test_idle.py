"""A process that nobody asks wakes up less often, and is awake at once when somebody does."""

from __future__ import annotations

from twisted.internet.task import Clock

from hypercache.limits import REST_AFTER_SECONDS, REST_TICK_SECONDS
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
        PeriodicTask(self.rest.look, self, rests=True).start(INTERVAL_SECONDS)

    def run(self, seconds: float) -> None:
        self.pump([INTERVAL_SECONDS] * round(seconds / INTERVAL_SECONDS))


def counted(process: Process, *, rests: bool = True) -> tuple[PeriodicTask, list[float]]:
    times: list[float] = []
    duty = PeriodicTask(lambda: times.append(process.seconds()), process, rests=rests)
    duty.start(INTERVAL_SECONDS, now=False)
    return duty, times


def test_rest_begins_when_nothing_has_happened_for_a_while() -> None:
    process = Process()
    process.run(REST_AFTER_SECONDS - INTERVAL_SECONDS)
    assert not process.rest.is_on
    process.run(INTERVAL_SECONDS)
    assert process.rest.is_on


def test_a_process_that_has_something_due_does_not_rest() -> None:
    process = Process()
    process.asked = None
    process.run(3 * REST_AFTER_SECONDS)
    assert not process.rest.is_on


def test_duties_that_may_rest_are_done_once_in_its_tick_and_others_as_ever() -> None:
    process = Process()
    process.run(REST_AFTER_SECONDS)
    (_, seldom), (_, often) = counted(process), counted(process, rests=False)
    process.run(2 * REST_TICK_SECONDS)
    assert seldom == [REST_AFTER_SECONDS + REST_TICK_SECONDS, REST_AFTER_SECONDS + 2 * REST_TICK_SECONDS]
    assert len(often) == 2 * REST_TICK_SECONDS / INTERVAL_SECONDS


def test_a_request_has_duties_go_on_at_their_own_pace_but_none_that_was_stopped() -> None:
    process = Process()
    process.run(REST_AFTER_SECONDS)
    (_, times), (stopped, never) = counted(process), counted(process)
    stopped.stop()
    process.asked = 1
    process.rest.look()
    process.run(2 * INTERVAL_SECONDS)
    assert times == [REST_AFTER_SECONDS + INTERVAL_SECONDS, REST_AFTER_SECONDS + 2 * INTERVAL_SECONDS]
    assert not never
