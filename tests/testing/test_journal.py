from typing import Any

import pytest

from hypercache.testing.sim.clock import HeapClock
from hypercache.testing.sim.crashes import CrashPoints, SimulatedCrash
from hypercache.testing.sim.journal import SimulatedJournal


class Bench:
    def __init__(self) -> None:
        self.clock = HeapClock()
        self.points = CrashPoints()
        self.events: list[Any] = []
        self.journal = SimulatedJournal(self.clock, self.enter, self.points, lambda: 1.0, lambda: 0.5)

    def enter(self, call: Any, *arguments: Any) -> None:
        try:
            call(*arguments)
        except SimulatedCrash as crash:
            self.events.append(("crash", crash.point))
            self.journal.stop()

    def run(self, name: str, error: Exception | None = None) -> None:
        def work() -> str:
            self.events.append(("work", name, self.clock.seconds()))
            if error is not None:
                raise error
            return name

        self.journal.run(work, lambda result, fault: self.events.append(("done", result or fault, self.clock.seconds())))


def test_jobs_run_serially_and_complete_later() -> None:
    bench = Bench()
    bench.run("a")
    bench.run("b")
    assert not bench.events
    bench.clock.advance(10)
    assert bench.events == [("work", "a", 1.0), ("done", "a", 1.5), ("work", "b", 2.0), ("done", "b", 2.5)]


def test_job_exception_is_passed_to_the_callback() -> None:
    bench = Bench()
    error = OSError()
    bench.run("a", error)
    bench.clock.advance(10)
    assert bench.events[-1] == ("done", error, 1.5)


def test_stopped_journal_runs_no_jobs_or_callbacks() -> None:
    bench = Bench()
    bench.run("a")
    bench.run("b")
    bench.clock.advance(1.2)
    bench.journal.stop()
    bench.clock.advance(10)
    assert bench.events == [("work", "a", 1.0)]


@pytest.mark.parametrize(
    ("point", "left"),
    [
        ("journal work", []),
        ("journal worked", [("work", "a", 1.0)]),
        ("journal told", [("work", "a", 1.0), ("done", "a", 1.5)]),
    ],
)
def test_crash_points_before_the_job_after_it_and_after_its_callback(point: str, left: list[Any]) -> None:
    bench = Bench()
    bench.points.strike(1, point)
    bench.run("a")
    bench.run("b")
    bench.clock.advance(10)
    assert bench.events == [*left, ("crash", point)]
