"""Per-node circuit breakers: opening, backoff and half-open probes."""

from twisted.internet.task import Clock

from hypercache.proxy._limits import BREAKER_GRACE_SECONDS
from hypercache.proxy.circuit_breaker import CircuitBreakers


def opened(clock: Clock) -> CircuitBreakers:
    """Return breakers that have just opened for node 1."""
    breakers = CircuitBreakers(clock, failures=3, backoff=0.5, backoff_max=1.5, probe_timeout=5.0)
    for _ in range(5):
        breakers.failed(1, clock.seconds())
    clock.advance(BREAKER_GRACE_SECONDS)
    breakers.failed(1, clock.seconds())
    assert breakers.is_open(1)
    return breakers


def test_breaker_opens_after_consecutive_failures_outlast_the_grace_period() -> None:
    clock = Clock()
    breakers = CircuitBreakers(clock, failures=3, backoff=0.5)
    for _ in range(10):
        breakers.failed(1, clock.seconds())
    assert breakers.allows(1)
    clock.advance(BREAKER_GRACE_SECONDS)
    breakers.failed(1, clock.seconds())
    assert not breakers.allows(1)
    assert breakers.allows(2)
    assert breakers.stats() == {"breakers_open": 1, "breakers_opened": 1, "breakers_refused": 1}


def test_success_resets_the_failure_count() -> None:
    clock = Clock()
    breakers = CircuitBreakers(clock, failures=3, backoff=0.5)
    for _ in range(20):
        breakers.failed(1, clock.seconds())
        breakers.failed(1, clock.seconds())
        breakers.succeeded(1)
        clock.advance(1)
    assert breakers.allows(1)


def test_breaker_stays_closed_below_the_failure_threshold() -> None:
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


def test_failed_probe_doubles_the_backoff_up_to_a_limit() -> None:
    clock = Clock()
    breakers = opened(clock)
    for wait in (0.5, 1.0, 1.5, 1.5):
        clock.advance(wait - 0.01)
        assert not breakers.allows(1)
        clock.advance(0.02)
        assert breakers.allows(1)
        assert not breakers.allows(1)
        # The failure of a request sent before the probe is ignored.
        breakers.failed(1, clock.seconds() - 1)
        assert not breakers.allows(1)
        breakers.failed(1, clock.seconds())


def test_successful_probe_closes_the_breaker() -> None:
    clock = Clock()
    breakers = opened(clock)
    clock.advance(0.6)
    assert breakers.allows(1)
    breakers.succeeded(1)
    assert [breakers.allows(1), breakers.allows(1)] == [True, True]
    assert not breakers.is_open(1)


def test_unanswered_probe_is_followed_by_another() -> None:
    clock = Clock()
    breakers = opened(clock)
    clock.advance(0.6)
    assert breakers.allows(1)
    clock.advance(4.9)
    assert not breakers.allows(1)
    clock.advance(0.2)
    assert breakers.allows(1)


def test_disabled_breaker_never_opens() -> None:
    clock = Clock()
    breakers = CircuitBreakers(clock, failures=0)
    for _ in range(100):
        breakers.failed(1, clock.seconds())
        clock.advance(1)
    assert breakers.allows(1)
