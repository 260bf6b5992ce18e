"""Callbacks that wait for a condition are woken by checks and by their timeouts, and never poll."""

from twisted.internet.task import Clock

from hypercache.waiters import Waiters


def test_a_met_condition_needs_no_timer():
    clock, woken = Clock(), []
    Waiters(clock).wait(lambda: True, lambda: woken.append("a"), 1.0)
    assert (woken, clock.getDelayedCalls()) == (["a"], [])


def test_conditions_are_evaluated_only_by_checks_and_wake_in_order():
    clock, met, woken = Clock(), set(), []
    waiters = Waiters(clock)
    for name in "abc":
        waiters.wait(lambda name=name: name in met, lambda name=name: woken.append(name))
    met.update("ca")
    clock.advance(100)
    assert woken == []
    waiters.check()
    waiters.check()
    assert woken == ["a", "c"]


def test_a_condition_is_evaluated_after_the_earlier_callbacks():
    met, woken = [], []
    waiters = Waiters(Clock())
    waiters.wait(lambda: met, met.clear)
    waiters.wait(lambda: met, lambda: woken.append("b"))
    met.append(True)
    waiters.check()
    assert (woken, len(waiters.waiting)) == ([], 1)


def test_check_soon_wakes_after_its_caller_has_returned():
    clock, met, woken = Clock(), [], []
    waiters = Waiters(clock)
    waiters.wait(lambda: met, lambda: woken.append("a"))
    met.append(True)
    waiters.check_soon()
    waiters.check_soon()
    assert (woken, len(clock.getDelayedCalls())) == ([], 1)
    clock.advance(0)
    assert woken == ["a"]


def test_each_waiter_times_out_at_its_own_deadline():
    clock, woken = Clock(), []
    waiters = Waiters(clock)
    for seconds in (3, 1, 2):
        waiters.wait(bool, lambda: woken.append(clock.seconds()), seconds)
    assert len(clock.getDelayedCalls()) == 1
    clock.pump([0.5] * 8)
    assert (woken, clock.getDelayedCalls()) == ([1, 2, 3], [])


def test_the_timer_of_an_ended_wait_does_not_end_a_later_one():
    clock, met, woken = Clock(), [], []
    waiters = Waiters(clock)
    waiters.wait(lambda: met, bool, 1.0)
    met.append(True)
    waiters.check()
    clock.advance(0.5)
    waiters.wait(bool, lambda: woken.append(clock.seconds()), 1.0)
    clock.pump([0.5] * 4)
    assert woken == [1.5]


def test_a_callback_that_waits_again_gets_its_own_timeout():
    clock, woken = Clock(), []
    waiters = Waiters(clock)
    waiters.wait(bool, lambda: waiters.wait(bool, lambda: woken.append(clock.seconds()), 1.0), 1.0)
    clock.pump([1.0] * 3)
    assert woken == [2.0]


def test_stop_wakes_all_and_leaves_no_timer():
    clock, woken = Clock(), []
    waiters = Waiters(clock)
    waiters.wait(bool, lambda: woken.append("a"), 1.0)
    waiters.stop()
    assert (woken, clock.getDelayedCalls()) == (["a"], [])
