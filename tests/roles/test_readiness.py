"""The wait before a process announces that it is ready."""

from twisted.internet.task import Clock

from hypercache.roles.process.readiness import ReadinessWait


class Process:
    def __init__(self, reason: str) -> None:
        self.reason = reason
        self.clock = Clock()
        self.wait = ReadinessWait(lambda: self.reason, lambda: 3.0, self.clock)
        self.wait.start()

    def is_announced_after(self, seconds: float) -> bool:
        self.clock.pump([0.1] * round(seconds * 10))
        return self.wait.done.called


def test_a_ready_process_is_announced_at_once() -> None:
    process = Process("")
    assert process.wait.done.called
    assert not process.clock.getDelayedCalls()


def test_the_announcement_waits_as_long_as_there_is_progress() -> None:
    process = Process("it is catching up")
    for behind in range(10):
        process.reason = f"{behind} slots behind"
        assert not process.is_announced_after(2)
    process.reason = ""
    assert process.is_announced_after(0.1)


def test_start_up_ends_with_a_warning_without_progress(log_lines: list[str]) -> None:
    process = Process("it has not joined")
    assert not process.is_announced_after(2.9)
    assert process.is_announced_after(0.3)
    assert log_lines[-1] == "start-up ends after 3 s without progress; /health/ready answers 503 while it has not joined"


def test_a_process_that_stops_is_never_announced() -> None:
    process = Process("it has not joined")
    process.wait.stop()
    process.reason = ""
    assert not process.is_announced_after(5)
