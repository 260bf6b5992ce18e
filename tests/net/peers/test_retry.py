"""Request retries: idempotency, attempt limits and back-off."""

import random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from hypercache.errors import BusyError, DeadlineError, LinkLostError, RefusedError, RequestError
from hypercache.limits import REQUEST_ATTEMPTS_COUNT
from hypercache.net.peers._limits import REQUEST_RETRY_FIRST_SECONDS, REQUEST_RETRY_MAX_SECONDS
from hypercache.net.peers.pending_requests import PendingRequests, RequestNumbers
from hypercache.net.peers.retry import Retrying
from hypercache.wire.messages import GenericError, Heartbeat, HeartbeatResponse, ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.wire import Message

IDEMPOTENT = Heartbeat(1, 2, 3)
ONCE = ReplicateData(1, 0, "", b"k", b"v")
ANSWER = HeartbeatResponse(2, 0)
DONE = ReplicateResponse(0, 0)
RETRYABLE = (0x0003, 0x0101, 0x0102, 0x0103, 0x0104)
FINAL = (0x0001, 0x0002, 0x0004, 0x0005, 0x0006, 0x0007, 0x0100, 0x0105)


class Refuse:
    """Outcome in which the request fails before it is written."""

    def __init__(self, error: RequestError) -> None:
        self.error = error


class Link:
    """Link with scripted outcomes. The last outcome repeats; None means no response."""

    def __init__(self, clock: Clock, *outcomes: Any) -> None:
        self.clock = clock
        self.outcomes = list(outcomes)
        self.written: list[float] = []
        self.request_times: list[float] = []
        self.timeouts: list[float] = []
        self.extensions: list[Any] = []
        self.exchanges = PendingRequests()
        self.exchanges.in_order = False
        self.numbers = RequestNumbers()

    def ask(self, message: Message, sink: Any, *, timeout: float, extension: Any = None) -> int:
        self.request_times.append(self.clock.seconds())
        outcome = self.outcomes.pop(0) if len(self.outcomes) > 1 else self.outcomes[0]
        if isinstance(outcome, Refuse):
            raise outcome.error
        number = self.numbers.take(1)
        self.exchanges.expect(number, message.ANSWER, sink, self.clock.seconds() + timeout)
        self.written.append(self.clock.seconds())
        self.timeouts.append(timeout)
        self.extensions.append(extension)
        if isinstance(outcome, RequestError):
            self.clock.callLater(0, sink, number, outcome)
        elif outcome is not None:
            message, retry_after_ms = outcome if isinstance(outcome, tuple) else (outcome, None)
            self.clock.callLater(0, self.exchanges.answer, number, message, retry_after_ms)
        return number


class Attempt:
    """Runs one request to completion on a fake clock."""

    def __init__(self, message: Message, *outcomes: Any, link_for: Callable[[], Any] | None = None, **options: Any) -> None:
        self.clock = Clock()
        self.link = Link(self.clock, *outcomes)
        within = options.pop("within", None)
        self.retrying = Retrying(self.clock, random.Random(7), **options)
        self.result: Any = None
        self.ended: float | None = None
        find: Any = link_for or (lambda: self.link)
        self.deferred = Deferred.fromCoroutine(self.retrying.request(message, find, within=within))
        self.deferred.addBoth(self._end)
        while self.ended is None and self.clock.seconds() < 100:
            self.clock.advance(0.001)
            self.link.exchanges.expire(self.clock.seconds())

    def _end(self, result: Any) -> None:
        self.result = getattr(result, "value", result)
        self.ended = self.clock.seconds()

    @property
    def waits(self) -> list[float]:
        return [later - earlier for earlier, later in zip(self.link.request_times, self.link.request_times[1:], strict=False)]


def test_successful_request_is_not_retried() -> None:
    attempt = Attempt(IDEMPOTENT, ANSWER)
    assert attempt.result == ANSWER
    assert len(attempt.link.written) == 1
    assert attempt.retrying.repeated == 0
    assert not attempt.clock.getDelayedCalls()


@pytest.mark.parametrize(
    "failure",
    [LinkLostError("gone"), DeadlineError("late"), *(GenericError(code, 0, "no") for code in RETRYABLE)],
    ids=lambda failure: f"{type(failure).__name__} {getattr(failure, 'error_code', 0):#06x}",
)
def test_only_idempotent_requests_are_retried_after_a_retryable_error(failure: Any) -> None:
    attempt = Attempt(IDEMPOTENT, failure, failure, ANSWER)
    assert attempt.result == ANSWER
    assert len(attempt.link.written) == 3
    assert attempt.retrying.repeated == 2
    attempt = Attempt(ONCE, failure, DONE)
    assert isinstance(attempt.result, RequestError)
    assert len(attempt.link.written) == 1
    assert attempt.retrying.repeated == 0


@pytest.mark.parametrize("code", FINAL)
@pytest.mark.parametrize("message", [IDEMPOTENT, ONCE])
def test_permanent_error_is_reported_immediately(message: Message, code: int) -> None:
    attempt = Attempt(message, GenericError(code, 0, "no"), ANSWER)
    assert isinstance(attempt.result, RefusedError)
    assert attempt.result.code == code
    assert len(attempt.link.written) == 1
    assert attempt.ended == pytest.approx(0.001)


@pytest.mark.parametrize("error", [BusyError("full"), LinkLostError("closed")])
def test_unwritten_request_is_always_retried(error: RequestError) -> None:
    attempt = Attempt(ONCE, Refuse(error), Refuse(error), DONE)
    assert attempt.result == DONE
    assert len(attempt.link.request_times) == 3
    assert len(attempt.link.written) == 1


def test_request_waits_for_a_link_and_uses_the_current_one() -> None:
    clock = Clock()
    other = Link(clock, DONE)
    links: list[Any] = [None, LinkLostError("none yet"), other]

    def link_for() -> Any:
        link = links.pop(0)
        if isinstance(link, Exception):
            raise link
        return link

    retrying = Retrying(clock, random.Random(1))
    results: list[Any] = []
    Deferred.fromCoroutine(retrying.request(ONCE, link_for)).addBoth(results.append)
    for _ in range(1000):
        clock.advance(0.01)
    assert results == [DONE]
    assert len(other.written) == 1
    assert links == []


def test_non_idempotent_request_is_written_at_most_once() -> None:
    attempt = Attempt(ONCE, Refuse(BusyError("full")), LinkLostError("gone"), DONE)
    assert isinstance(attempt.result, LinkLostError)
    assert len(attempt.link.written) == 1


@pytest.mark.parametrize("attempts", [1, 2, REQUEST_ATTEMPTS_COUNT, 10])
def test_attempts_are_limited_and_the_last_error_is_reported(attempts: int) -> None:
    errors = [LinkLostError(str(number)) for number in range(attempts)]
    attempt = Attempt(IDEMPOTENT, *errors, attempts=attempts)
    assert attempt.result is errors[-1]
    assert len(attempt.link.written) == attempts


def test_backoff_doubles_up_to_the_maximum_with_jitter() -> None:
    attempt = Attempt(IDEMPOTENT, LinkLostError("gone"), attempts=12)
    assert len(attempt.waits) == 11
    for number, wait in enumerate(attempt.waits):
        longest = min(REQUEST_RETRY_MAX_SECONDS, REQUEST_RETRY_FIRST_SECONDS * 2**number)
        assert longest / 2 <= wait <= longest + 0.003
    assert len({round(wait / REQUEST_RETRY_MAX_SECONDS, 2) for wait in attempt.waits[-5:]}) > 1


def test_retry_after_is_honoured() -> None:
    attempt = Attempt(IDEMPOTENT, (GenericError(0x0101, 0, "later"), 3000), ANSWER)
    assert attempt.result == ANSWER
    assert attempt.waits[0] == pytest.approx(3.0, abs=0.01)
    attempt = Attempt(IDEMPOTENT, (GenericError(0x0101, 0, "later"), 1), ANSWER)
    assert attempt.waits[0] >= REQUEST_RETRY_FIRST_SECONDS / 2


def test_retry_after_beyond_the_deadline_fails_immediately() -> None:
    attempt = Attempt(IDEMPOTENT, (GenericError(0x0101, 0, "later"), 3000), ANSWER, within=2.9)
    assert isinstance(attempt.result, RefusedError)
    assert attempt.result.retry_after == 3.0
    assert attempt.ended == pytest.approx(0.001)


def test_all_attempts_share_the_overall_deadline() -> None:
    attempt = Attempt(IDEMPOTENT, None, attempts=100, timeout=1.0, within=3.5)
    assert isinstance(attempt.result, DeadlineError)
    assert attempt.ended is not None
    assert attempt.ended <= 3.5 + 0.002
    assert len(attempt.link.written) >= 3
    assert attempt.link.timeouts[0] == 1.0
    assert attempt.link.timeouts[-1] < 1.0


def test_default_deadline_is_attempts_times_timeout() -> None:
    attempt = Attempt(IDEMPOTENT, None, attempts=3, timeout=1.0)
    assert isinstance(attempt.result, DeadlineError)
    assert attempt.ended is not None
    assert attempt.ended <= 3.0 + 0.002
    assert len(attempt.link.written) == 3


def test_cancelled_request_is_not_retried() -> None:
    clock = Clock()
    link = Link(clock, LinkLostError("gone"))
    retrying = Retrying(clock, random.Random(1))
    results: list[Any] = []
    request = Deferred.fromCoroutine(retrying.request(IDEMPOTENT, lambda: link))  # type: ignore[arg-type,return-value]
    request.addBoth(results.append)
    clock.advance(0.001)
    assert len(clock.getDelayedCalls()) == 1
    request.cancel()
    assert results[0].check(CancelledError)
    assert not clock.getDelayedCalls()
    assert len(link.written) == 1


def test_response_after_cancellation_is_harmless() -> None:
    clock = Clock()
    link = Link(clock, None)
    results: list[Any] = []
    request = Deferred.fromCoroutine(
        Retrying(clock, random.Random(1)).request(IDEMPOTENT, lambda: link)  # type: ignore[arg-type,return-value]
    )
    request.addBoth(results.append)
    request.cancel()
    assert results[0].check(CancelledError)
    assert link.exchanges.answer(1, ANSWER)
    assert len(link.written) == 1


def test_extension_is_sent_with_every_attempt() -> None:
    clock = Clock()
    link = Link(clock, LinkLostError("gone"), ANSWER)
    extension: Any = object()
    results: list[Any] = []
    Deferred.fromCoroutine(
        Retrying(clock, random.Random(1)).request(IDEMPOTENT, lambda: link, extension=extension)  # type: ignore[arg-type,return-value]
    ).addBoth(results.append)
    for _ in range(100):
        clock.advance(0.01)
    assert results == [ANSWER]
    assert link.extensions == [extension, extension]
