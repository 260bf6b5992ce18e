from time import process_time

import pytest
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from zope.interface.verify import verifyObject

from hypercache.testing.sim.clock import HeapClock, NodeClock


@pytest.fixture(params=[HeapClock, lambda: NodeClock(HeapClock())], ids=["true", "node"])
def clock(request: pytest.FixtureRequest) -> HeapClock | NodeClock:
    made: HeapClock | NodeClock = request.param()
    return made


def advance(clock: HeapClock | NodeClock, seconds: float) -> None:
    (clock if isinstance(clock, HeapClock) else clock._clock).advance(seconds)


def test_clocks_and_timers_provide_the_twisted_interfaces(clock: HeapClock | NodeClock) -> None:
    verifyObject(IReactorTime, clock)
    verifyObject(IDelayedCall, clock.callLater(1, print))


def test_timers_fire_in_time_order_and_ties_in_scheduling_order(clock: HeapClock | NodeClock) -> None:
    happened: list[str] = []
    clock.callLater(2, happened.append, "c")
    clock.callLater(1, happened.append, "a")
    clock.callLater(1, happened.append, "b")
    advance(clock, 1.5)
    assert happened == ["a", "b"]
    assert clock.seconds() == 1.5
    advance(clock, 1)
    assert happened == ["a", "b", "c"]


def test_a_busy_loop_is_an_error_but_as_many_events_over_time_are_not() -> None:
    clock = HeapClock()

    def repeat() -> None:
        clock.schedule(1e-6 if clock.seconds() < 1.1 else 0, repeat)

    repeat()
    clock.advance(1.05)
    with pytest.raises(RuntimeError, match="a busy loop"):
        clock.advance(1)


def test_zero_delay_timer_fires_at_the_same_time(clock: HeapClock | NodeClock) -> None:
    happened: list[float] = []
    clock.callLater(1, lambda: clock.callLater(0, lambda: happened.append(clock.seconds())))
    advance(clock, 1)
    assert happened == [1]


def test_cancelled_timer_does_not_fire_and_cannot_be_changed(clock: HeapClock | NodeClock) -> None:
    timer = clock.callLater(1, pytest.fail)
    timer.cancel()
    advance(clock, 2)
    assert not timer.active()
    for change in (timer.cancel, lambda: timer.reset(1), lambda: timer.delay(1)):
        with pytest.raises(AlreadyCancelled):
            change()


def test_fired_timer_cannot_be_reset(clock: HeapClock | NodeClock) -> None:
    timer = clock.callLater(1, int)
    advance(clock, 1)
    with pytest.raises(AlreadyCalled):
        timer.reset(1)


@pytest.mark.parametrize(
    ("moves", "due"), [([("reset", 5.0)], 5), ([("reset", 0.5)], 0.5), ([("delay", 1)], 3), ([("delay", -1)], 1)]
)
def test_rescheduled_timer_fires_once_at_its_new_time(
    clock: HeapClock | NodeClock, moves: list[tuple[str, float]], due: float
) -> None:
    happened: list[float] = []
    timer = clock.callLater(2, lambda: happened.append(clock.seconds()))
    for name, seconds in moves:
        getattr(timer, name)(seconds)
    assert timer.getTime() == due
    advance(clock, 10)
    assert happened == [due]


def test_timer_rescheduled_repeatedly_fires_once(clock: HeapClock | NodeClock) -> None:
    happened: list[float] = []
    timer = clock.callLater(10, lambda: happened.append(clock.seconds()))
    timer.reset(1)
    timer.delay(4)
    timer.reset(2)
    advance(clock, 20)
    assert happened == [2]


def test_delayed_calls_exclude_fired_and_cancelled_timers(clock: HeapClock | NodeClock) -> None:
    came, waits, cancelled = clock.callLater(1, int), clock.callLater(3, int), clock.callLater(3, int)
    cancelled.cancel()
    waits.reset(2)
    advance(clock, 1)
    assert not came.active()
    assert list(clock.getDelayedCalls()) == [waits]


def test_negative_delay_is_refused(clock: HeapClock | NodeClock) -> None:
    with pytest.raises(ValueError, match="past"):
        clock.callLater(-1, int)


def test_cancelled_timers_do_not_pile_up() -> None:
    clock = HeapClock()
    for _ in range(10_000):
        clock.callLater(1000, int).cancel()
    assert len(clock._heap) < 1000


def test_steps_go_from_event_to_event() -> None:
    clock = HeapClock()
    clock.callLater(5, int).cancel()
    clock.schedule(7, int)
    assert clock.step()
    assert clock.seconds() == 7
    assert not clock.step()


@pytest.mark.trial
def test_clock_scales_to_many_pending_timers() -> None:
    clock = HeapClock()
    started = process_time()
    for number in range(50_000):
        clock.callLater(number % 997 / 100, int)
    clock.advance(10)
    # The limit allows for a slow machine. A task.Clock takes minutes.
    assert process_time() - started < 5


def test_a_node_clock_runs_at_its_own_rate() -> None:
    true = HeapClock()
    node = NodeClock(true, offset=100, rate=2)
    happened: list[float] = []
    node.callLater(10, lambda: happened.append(true.seconds()))
    true.advance(20)
    assert happened == [5]
    assert node.seconds() == 140
    node.set_rate(0.5)
    true.advance(10)
    assert node.seconds() == 145


def test_node_clock_jumps_advance_or_delay_timers() -> None:
    true = HeapClock()
    node = NodeClock(true)
    happened: list[str] = []
    node.callLater(5, happened.append, "five")
    node.callLater(50, happened.append, "fifty")
    node.jump(10)
    true.advance(0)
    assert happened == ["five"]
    node.jump(-30)
    true.advance(69)
    assert happened == ["five"]
    true.advance(1)
    assert happened == ["five", "fifty"]


@pytest.mark.parametrize("rate", [0.7, 0.95, 1.0, 1 / 3, 1.05])
def test_rounding_never_fires_a_node_timer_early(rate: float) -> None:
    true = HeapClock(0.1)
    node = NodeClock(true, offset=0.3, rate=rate)
    for _ in range(2000):
        due = node.seconds() + 0.1
        early: list[float] = []
        node.callLater(0.1, lambda due=due, early=early: early.append(due - node.seconds()))
        true.step()
        while not early:
            true.step()
        assert early[0] <= 0


def test_stopped_node_clock_fires_no_timers() -> None:
    true = HeapClock()
    node = NodeClock(true)
    node.callLater(1, pytest.fail)
    node.stop()
    node.callLater(1, pytest.fail)
    true.advance(2)
