"""Pending request table: each request gets exactly one outcome, its own."""

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import globalLogPublisher

from hypercache.errors import BusyError, DeadlineError, LinkLostError, RefusedError
from hypercache.net.peers.pending_requests import NUMBER_MAX, PendingRequests, RequestNumbers
from hypercache.wire.messages import GenericError, HashRingUpdate, HeartbeatResponse, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Iterator

BEAT = HeartbeatResponse.TYPE
DONE = ReplicateResponse.TYPE


@pytest.fixture
def failures() -> Iterator[list[Any]]:
    events: list[Any] = []

    def note(event: Any) -> None:
        if "log_failure" in event:
            events.append(event)

    observer: Any = note
    globalLogPublisher.addObserver(observer)
    yield events
    globalLogPublisher.removeObserver(observer)


class RecordingSink:
    """Sink that records outcomes."""

    def __init__(self) -> None:
        self.outcomes: list[tuple[int, Any]] = []

    def __call__(self, number: int, answer: Any) -> None:
        self.outcomes.append((number, answer))

    @property
    def numbers(self) -> list[int]:
        return [number for number, _ in self.outcomes]


def numbered() -> PendingRequests:
    exchanges = PendingRequests()
    exchanges.in_order = False
    return exchanges


def beat(number: int) -> HeartbeatResponse:
    return HeartbeatResponse(number, 0)


def retry_later() -> GenericError:
    return GenericError(0x0101, 0, "later")


# Extended peers


@pytest.mark.medium
@given(st.permutations(range(1, 9)))
def test_answers_may_come_in_any_order(order: list[int]) -> None:
    exchanges, recorder = numbered(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 9.0)
    exchanges.expect(2, BEAT, recorder, 9.0, 4)
    for number in (6, 7, 8):
        exchanges.expect(number, BEAT, recorder, 9.0)
    for number in order:
        assert exchanges.answer(number, beat(number))
    assert recorder.outcomes == [(number, beat(number)) for number in order]
    assert len(exchanges) == 0


def test_duplicate_and_unsolicited_responses_are_ignored() -> None:
    exchanges, recorder = numbered(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 9.0)
    assert exchanges.answer(1, beat(1))
    assert not exchanges.answer(1, beat(1))
    assert not exchanges.answer(2, beat(2))
    assert recorder.numbers == [1]


def test_wrong_response_type_is_ignored_but_an_error_completes_any_request() -> None:
    exchanges, recorder = numbered(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 9.0)
    assert not exchanges.answer(1, ReplicateResponse(0, 0))
    assert len(exchanges) == 1
    assert exchanges.answer(1, retry_later())
    assert recorder.outcomes == [(1, retry_later())]


def test_error_with_retry_after_becomes_refused_error() -> None:
    exchanges, recorder = numbered(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 9.0, 2)
    exchanges.answer(1, retry_later(), 1500)
    exchanges.answer(2, beat(2), 1500)
    refusal = recorder.outcomes[0][1]
    assert isinstance(refusal, RefusedError)
    assert (refusal.code, refusal.retry_after) == (0x0101, 1.5)
    assert recorder.outcomes[1] == (2, beat(2))


def test_a_request_that_could_not_be_sent_is_forgotten() -> None:
    exchanges, recorder = numbered(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 9.0)
    exchanges.forget(1)
    exchanges.forget(1)
    assert len(exchanges) == 0
    exchanges.fail(LinkLostError("gone"))
    assert recorder.outcomes == []


# Base peers


def test_a_base_peer_is_matched_in_order() -> None:
    exchanges, recorder = PendingRequests(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 9.0, 2)
    exchanges.expect(3, DONE, recorder, 9.0)
    assert not exchanges.deliver_in_order(ReplicateResponse(0, 0), DONE)
    assert exchanges.deliver_in_order(beat(7), BEAT)
    assert exchanges.deliver_in_order(retry_later(), 0)
    assert exchanges.deliver_in_order(ReplicateResponse(0, 0), DONE)
    assert not exchanges.deliver_in_order(beat(7), BEAT)
    assert recorder.outcomes == [(1, beat(7)), (2, retry_later()), (3, ReplicateResponse(0, 0))]
    assert len(exchanges) == 0


def test_ring_update_is_a_response_only_if_the_oldest_request_expects_one() -> None:
    exchanges, recorder = PendingRequests(), RecordingSink()
    assert not exchanges.awaits(HashRingUpdate.TYPE)
    exchanges.expect(1, BEAT, recorder, 9.0)
    exchanges.expect(2, HashRingUpdate.TYPE, recorder, 9.0)
    assert not exchanges.awaits(HashRingUpdate.TYPE)
    exchanges.deliver_in_order(beat(1), BEAT)
    assert exchanges.awaits(HashRingUpdate.TYPE)


# Deadlines


def test_request_fails_at_its_deadline_and_a_late_response_is_ignored() -> None:
    exchanges, recorder = numbered(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 5.0)
    exchanges.expect(2, BEAT, recorder, 7.0)
    exchanges.expect(3, BEAT, recorder, 6.0, 2)
    assert exchanges.expire(4.9) == 0
    assert exchanges.expire(6.0) == 3
    assert recorder.numbers == [1, 3, 4]
    assert all(isinstance(error, DeadlineError) for _, error in recorder.outcomes)
    assert not exchanges.answer(1, beat(1))
    assert exchanges.expire(6.5) == 0
    assert exchanges.expire(7.0) == 1
    assert len(exchanges) == 0


def test_table_is_not_scanned_before_the_earliest_deadline() -> None:
    class Counted(dict[int, Any]):
        looks = 0

        def items(self) -> Any:
            Counted.looks += 1
            return super().items()

    exchanges, recorder = numbered(), RecordingSink()
    exchanges.numbered = Counted()
    for number in range(1, 1001):
        exchanges.expect(number, BEAT, recorder, 5.0 + number / 1000)
    for tick in range(50):
        assert exchanges.expire(tick / 10) == 0
    assert Counted.looks == 0
    # Answered requests no longer count: one scan finds the next deadline.
    for number in range(1, 1000):
        exchanges.answer(number, beat(number))
    for tick in range(51, 60):
        assert exchanges.expire(tick / 10) == 0
    assert Counted.looks == 1
    assert exchanges.expire(6.0) == 1
    # Expired requests do not count either.
    exchanges.expect(2000, BEAT, recorder, 7.0)
    exchanges.expect(2001, BEAT, recorder, 9.0)
    assert exchanges.expire(7.0) == 1
    looks = Counted.looks
    for tick in range(71, 90):
        assert exchanges.expire(tick / 10) == 0
    assert Counted.looks == looks


def test_later_base_peer_deadlines_are_enforced() -> None:
    exchanges, recorder = PendingRequests(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 5.0)
    exchanges.expect(2, BEAT, recorder, 8.0)
    exchanges.deliver_in_order(beat(1), BEAT)
    assert exchanges.expire(6.0) == 0
    assert exchanges.expire(8.0) == 1
    assert recorder.numbers == [1, 2]


@given(st.lists(st.tuples(st.floats(0, 100), st.integers(1, 3)), max_size=12), st.lists(st.floats(0, 110), max_size=12))
def test_every_deadline_is_enforced(requests: list[tuple[float, int]], looks: list[float]) -> None:
    exchanges = numbered()
    numbers = RequestNumbers()
    outcomes: dict[int, float] = {}
    deadlines: dict[int, float] = {}
    now = 0.0

    def sink(number: int, answer: Any) -> None:
        outcomes[number] = now

    for deadline, count in requests:
        first = numbers.take(count)
        exchanges.expect(first, BEAT, sink, deadline, count)
        deadlines.update(dict.fromkeys(range(first, first + count), deadline))
    for look in sorted(looks):
        now = look
        exchanges.expire(look)
        assert set(outcomes) == {number for number, deadline in deadlines.items() if deadline <= look}
    assert all(deadlines[number] <= when for number, when in outcomes.items())


def test_base_peer_timeout_fails_all_pending_requests() -> None:
    exchanges, recorder = PendingRequests(), RecordingSink()
    exchanges.expect(1, BEAT, recorder, 5.0, 2)
    exchanges.expect(3, BEAT, recorder, 9.0)
    exchanges.deliver_in_order(beat(1), BEAT)
    assert exchanges.expire(6.0) == 1
    assert recorder.numbers == [1, 2, 3]
    assert isinstance(recorder.outcomes[1][1], DeadlineError)
    assert isinstance(recorder.outcomes[2][1], LinkLostError)
    # Late responses would match the wrong requests, so no new requests are accepted.
    assert not exchanges.deliver_in_order(beat(2), BEAT)
    with pytest.raises(LinkLostError):
        exchanges.expect(4, BEAT, recorder, 9.0)
    assert exchanges.expire(20.0) == 0
    exchanges.fail(LinkLostError("gone"))
    assert len(recorder.outcomes) == 3


# Loss


@pytest.mark.parametrize("in_order", [True, False])
def test_lost_link_fails_all_requests_and_refuses_new_ones(in_order: bool) -> None:
    exchanges, recorder = PendingRequests(), RecordingSink()
    exchanges.in_order = in_order
    exchanges.expect(1, BEAT, recorder, 9.0)
    exchanges.expect(2, BEAT, recorder, 9.0, 3)
    error = LinkLostError("gone")
    exchanges.fail(error)
    assert recorder.numbers == [1, 2, 3, 4]
    assert all(outcome is error for _, outcome in recorder.outcomes)
    assert len(exchanges) == 0
    with pytest.raises(LinkLostError, match="gone"):
        exchanges.expect(5, BEAT, recorder, 9.0)
    assert len(exchanges) == 0
    exchanges.fail(error)
    assert len(recorder.outcomes) == 4


def test_timeout_callback_may_close_the_link_and_retry() -> None:
    exchanges, recorder = numbered(), RecordingSink()
    refused: list[Exception] = []

    def cut(number: int, answer: Any) -> None:
        recorder(number, answer)
        exchanges.fail(LinkLostError("cut"))
        try:
            exchanges.expect(50, BEAT, recorder, 9.0)
        except LinkLostError as error:
            refused.append(error)

    exchanges.expect(1, BEAT, cut, 5.0)
    exchanges.expect(2, BEAT, recorder, 5.0)
    exchanges.expect(3, BEAT, recorder, 9.0)
    exchanges.expire(5.0)
    assert recorder.numbers == [1, 2, 3]
    assert [type(outcome) for _, outcome in recorder.outcomes] == [DeadlineError, LinkLostError, LinkLostError]
    assert refused


def test_timeout_callback_may_retry_immediately() -> None:
    exchanges, recorder = numbered(), RecordingSink()

    def again(number: int, answer: Any) -> None:
        recorder(number, answer)
        if number < 3:
            exchanges.expect(number + 1, BEAT, again, 5.0 + number)

    exchanges.expect(1, BEAT, again, 5.0)
    assert exchanges.expire(5.0) == 1
    assert exchanges.expire(6.0) == 1
    assert exchanges.expire(6.9) == 0
    assert exchanges.expire(7.0) == 1
    assert recorder.numbers == [1, 2, 3]


def test_failing_sink_does_not_affect_other_requests(failures: list[Any]) -> None:
    exchanges, recorder = numbered(), RecordingSink()

    def faulty(number: int, answer: Any) -> None:
        raise RuntimeError("a fault of who asked")

    for number in (1, 3, 5):
        exchanges.expect(number, BEAT, faulty, 1.0 if number == 3 else 9.0)
        exchanges.expect(number + 1, BEAT, recorder, 1.0 if number == 3 else 9.0)
    exchanges.answer(1, beat(1))
    exchanges.answer(2, beat(2))
    exchanges.expire(2.0)
    exchanges.fail(LinkLostError("gone"))
    assert recorder.numbers == [2, 4, 6]
    assert len(failures) == 3


# Numbers


def test_request_numbers_wrap_around_and_skip_0() -> None:
    numbers = RequestNumbers()
    assert [numbers.take(1), numbers.take(10), numbers.take(1)] == [1, 2, 12]
    numbers.next = NUMBER_MAX - 1
    assert numbers.take(2) == NUMBER_MAX - 1
    assert numbers.take(1) == 1
    numbers.next = NUMBER_MAX
    assert numbers.take(2) == 1
    assert numbers.take(1) == 3


@pytest.mark.parametrize(("first", "count"), [(2, 1), (1, 3)])
def test_wrapped_number_is_not_reused_while_pending(first: int, count: int) -> None:
    exchanges, old, new = numbered(), RecordingSink(), RecordingSink()
    exchanges.expect(2, BEAT, old, 9.0)
    exchanges.expect(NUMBER_MAX, BEAT, new, 9.0)
    with pytest.raises(BusyError):
        exchanges.expect(first, BEAT, new, 9.0, count)
    assert exchanges.answer(2, beat(2))
    assert old.numbers == [2]
    exchanges.expect(2, BEAT, new, 9.0, count)
    assert exchanges.answer(2, beat(2))
    assert new.numbers == [2]


def test_a_request_may_move_to_another_link_under_its_number() -> None:
    exchanges, recorder = numbered(), RecordingSink()
    exchanges.expect(9, BEAT, recorder, 9.0)
    exchanges.expect(5, BEAT, recorder, 9.0)
    assert exchanges.answer(5, beat(5))
    assert exchanges.answer(9, beat(9))
