"""Who is left alone, for how long, and who tries it first."""

from __future__ import annotations

from twisted.internet.task import Clock

from hypercache.limits import BREAKER_GRACE_SECONDS
from hypercache.proxy.circuit_breaker import CircuitBreakers


def opened(clock: Clock) -> CircuitBreakers:
    """Return breakers that leave node 1 alone, from now on."""
    breakers = CircuitBreakers(clock, failures=3, backoff=0.5, backoff_max=1.5, patience=5.0)
    for _ in range(5):
        breakers.failed(1, clock.seconds())
    clock.advance(BREAKER_GRACE_SECONDS)
    breakers.failed(1, clock.seconds())
    assert breakers.is_open(1)
    return breakers


def test_a_node_is_left_alone_after_failures_in_a_row_that_took_a_while() -> None:
    clock = Clock()
    breakers = CircuitBreakers(clock, failures=3, backoff=0.5)
    for _ in range(10):
        breakers.failed(1, clock.seconds())
    assert breakers.allows(1)
    clock.advance(BREAKER_GRACE_SECONDS)
    breakers.failed(1, clock.seconds())
    assert not breakers.allows(1)
    assert breakers.allows(2)
    assert breakers.figures() == {"breakers_open": 1, "breakers_opened": 1, "breakers_refused": 1}


def test_an_answer_in_between_makes_the_failures_begin_anew() -> None:
    clock = Clock()
    breakers = CircuitBreakers(clock, failures=3, backoff=0.5)
    for _ in range(20):
        breakers.failed(1, clock.seconds())
        breakers.failed(1, clock.seconds())
        breakers.succeeded(1)
        clock.advance(1)
    assert breakers.allows(1)


def test_few_failures_open_nothing_however_long_they_take() -> None:
    clock = Clock()
    breakers = CircuitBreakers(clock, failures=3)
    breakers.failed(1, clock.seconds())
    clock.advance(100)
    breakers.failed(1, clock.seconds())
    assert breakers.allows(1)


def test_requests_that_time_out_count_from_when_they_were_sent() -> None:
    clock = Clock()
    clock.advance(10)
    breakers = CircuitBreakers(clock, failures=3)
    for _ in range(3):
        breakers.failed(1, clock.seconds() - 5)
    assert not breakers.allows(1)


def test_one_request_tries_a_node_and_its_failure_doubles_the_time_up_to_a_bound() -> None:
    clock = Clock()
    breakers = opened(clock)
    for wait in (0.5, 1.0, 1.5, 1.5):
        clock.advance(wait - 0.01)
        assert not breakers.allows(1)
        clock.advance(0.02)
        assert breakers.allows(1)
        assert not breakers.allows(1)
        # Of one that was sent before: it says nothing new.
        breakers.failed(1, clock.seconds() - 1)
        assert not breakers.allows(1)
        breakers.failed(1, clock.seconds())


def test_a_node_that_answers_the_one_that_tries_is_asked_again_by_all() -> None:
    clock = Clock()
    breakers = opened(clock)
    clock.advance(0.6)
    assert breakers.allows(1)
    breakers.succeeded(1)
    assert [breakers.allows(1), breakers.allows(1)] == [True, True]
    assert not breakers.is_open(1)


def test_a_try_of_which_nothing_is_heard_is_followed_by_another_one() -> None:
    clock = Clock()
    breakers = opened(clock)
    clock.advance(0.6)
    assert breakers.allows(1)
    clock.advance(4.9)
    assert not breakers.allows(1)
    clock.advance(0.2)
    assert breakers.allows(1)


def test_nobody_is_left_alone_where_that_is_switched_off() -> None:
    clock = Clock()
    breakers = CircuitBreakers(clock, failures=0)
    for _ in range(100):
        breakers.failed(1, clock.seconds())
        clock.advance(1)
    assert breakers.allows(1)
