"""When a disk counts as sick, and when as repaired."""

from twisted.internet.task import Clock

from hypercache.limits import MIB
from hypercache.persistence._disk_watch import FULL, DiskState, DiskWatch


class Log:
    """A log whose writes take ``seconds``."""

    def __init__(self, seconds: float, size: int = 0) -> None:
        self.clock = Clock()
        self.seconds = seconds
        self.is_writing = False
        self.watch = DiskWatch(self.clock, self.write, lambda: size)
        self.states: list[DiskState] = []
        self.watch.changed.subscribe(lambda: self.states.append(self.watch.state))

    def write(self) -> None:
        if not self.is_writing:
            self.is_writing = True
            self.watch.began()
            self.clock.callLater(self.seconds, self._end)

    def _end(self) -> None:
        self.is_writing = False
        self.watch.ended()

    def run(self, seconds: float) -> None:
        self.clock.pump([0.02] * round(seconds / 0.02))


def test_a_healthy_idle_disk_has_no_timer() -> None:
    log = Log(0.01)
    log.write()
    log.run(0.2)
    assert (log.states, log.clock.getDelayedCalls()) == ([], [])


def test_one_slow_write_is_no_fault() -> None:
    log = Log(1.8)
    log.write()
    log.seconds = 0.01
    log.run(5)
    assert (max(log.states), log.watch.state) == (DiskState.DOUBTFUL, DiskState.HEALTHY)


def test_a_slow_disk_is_sick_without_further_writes_until_it_has_been_fast_for_a_while() -> None:
    log = Log(0.7)
    log.write()
    log.run(3)
    assert log.watch.state is DiskState.SICK
    log.states.clear()
    log.run(20)
    log.seconds = 0.01
    log.run(2.5)
    assert set(log.states) == {DiskState.SICK}
    log.run(2)
    assert (log.watch.state, log.watch.fault, log.clock.getDelayedCalls()) == (DiskState.HEALTHY, "", [])


def test_a_write_of_two_seconds_blocks_unless_it_is_large() -> None:
    small, large = Log(3), Log(3, 64 * MIB)
    for log in (small, large):
        log.write()
        log.run(2.5)
    assert (small.watch.state, large.states) == (DiskState.BLOCKED, [])


def test_a_stall_of_the_event_loop_is_no_fault() -> None:
    log = Log(0.15)
    log.write()
    log.clock.advance(10)
    assert log.states == []


def test_a_full_disk_blocks_only_until_a_write_succeeds() -> None:
    log = Log(0.01)
    log.watch.set_refusal(FULL)
    log.run(5)
    log.watch.set_refusal("")
    log.run(4)
    assert log.states == [DiskState.BLOCKED, DiskState.SICK, DiskState.HEALTHY]
