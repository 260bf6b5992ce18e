"""Write queue batching: sizes and flush timing."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.limits import ANSWERS_DELAY_SECONDS
from hypercache.net.peers._limits import STREAM_TURN_BYTES
from hypercache.net.peers.write_queue import BatchLimits, encode_frames
from hypercache.wire.messages import Heartbeat
from tests.net.peers.write_recorder import BULK, Written, a, numbers, urgent


def test_frames_of_one_iteration_are_sent_in_one_write() -> None:
    written = Written()
    for number in range(100):
        written.out.put(a(number))
    assert written.transport.writes == []
    written.turn()
    assert len(written.transport.writes) == 1
    assert numbers(written.sent(), b"a") == list(range(100))
    written.turn()
    assert written.transport.writes == []
    assert not written.clock.getDelayedCalls()


def test_frames_of_one_read_are_sent_in_one_write() -> None:
    written = Written()
    add = written.out.frames.append
    add(a(1000))
    written.out.settle()
    written.sent()
    written.out.batching = True
    for number in range(0, 100, 2):
        written.out.put(a(number))
        add(a(number + 1))
    written.out.put_urgent(urgent(0))
    written.turn()
    assert written.transport.writes == []
    assert not written.clock.getDelayedCalls()
    written.out.batching = False
    written.out.settle()
    assert len(written.transport.writes) == 1
    sent = written.sent()
    assert sent[0] == urgent(0)[1]
    assert numbers(sent, b"a") == list(range(100))


def test_pre_encoded_frames_are_sent_unchanged() -> None:
    written = Written()
    frame = Heartbeat(1, 2, 3).encode_frame()
    written.out.put(frame)
    written.out.put(a(1))
    written.out.put_urgent(frame)
    written.turn()
    assert written.transport.writes == [frame + frame + encode_frames([a(1)])]


@pytest.mark.parametrize(
    ("limits", "size", "at"),
    [
        (BatchLimits(frames=10, delay=1.0), 0, 10),
        (BatchLimits(bytes=1000, delay=1.0), 95, 10),
        (BatchLimits(bytes=1000, delay=1.0), 5000, 1),
    ],
    ids=["frames", "bytes", "one large frame"],
)
def test_full_batch_is_written_immediately(limits: BatchLimits, size: int, at: int) -> None:
    written = Written(limits)
    for number in range(at - 1):
        written.out.put(a(number, size))
    assert written.transport.writes == []
    written.out.put(a(at - 1, size))
    assert len(written.transport.writes) == 1
    assert numbers(written.sent(), b"a") == list(range(at))


def test_batch_delay_is_a_maximum_and_urgent_frames_skip_it() -> None:
    written = Written(BatchLimits(delay=0.05))
    written.out.put(a(0))
    written.clock.advance(0.03)
    written.out.put(a(1))
    assert written.transport.writes == []
    written.clock.advance(0.02)
    assert numbers(written.sent(), b"a") == [0, 1]
    written.out.put(a(2))
    written.out.put_urgent(urgent(0))
    written.turn()
    assert len(written.transport.writes) == 1
    assert written.sent() == [urgent(0)[1], a(2)[1]]
    written.out.put_urgent(urgent(1))
    written.turn()
    assert written.sent() == [urgent(1)[1]]
    assert not written.clock.getDelayedCalls()


def test_streams_do_not_wait_for_the_delay() -> None:
    written = Written(BatchLimits(delay=5.0))
    written.open(b"s", 50, 4000)
    for _ in range(50 * 4000 // STREAM_TURN_BYTES + 1):
        written.turn()
    assert numbers(written.sent(), b"s") == list(range(50))


@given(st.lists(st.integers(0, 5000), max_size=300), st.integers(1, 20), st.integers(1, 20_000), st.booleans())
@settings(deadline=None)
def test_no_write_exceeds_the_batch_by_more_than_a_frame(sizes: list[int], frames: int, most: int, direct: bool) -> None:
    written = Written(BatchLimits(frames=frames, bytes=most))
    if direct:
        written.out.batching = True
        written.out.frames += [a(number, size) for number, size in enumerate(sizes)]
        written.out.batching = False
        written.out.settle()
    else:
        for number, size in enumerate(sizes):
            written.out.put(a(number, size))
    written.turn()
    got: list[int] = []
    for write in list(written.transport.writes):
        written.transport.writes = [write]
        payloads = written.sent()
        got += numbers(payloads, b"a")
        assert len(payloads) <= frames
        assert sum(map(len, payloads[:-1])) < most
    assert got == list(range(len(sizes)))
    assert written.out.waiting_bytes == 0


def read(written: Written, *payloads: bytes, patient: int = 0) -> None:
    """Queue payloads as if one read had produced them."""
    written.out.batching = True
    for payload in payloads:
        written.out.put((BULK, payload))
    written.out.patient += patient
    written.out.batching = False
    written.out.end_read()


def test_output_of_a_read_is_batched_with_the_rest_of_the_iteration() -> None:
    written = Written(ends_turns=True)
    read(written, b"answer")
    written.out.put((BULK, b"news"))
    assert not written.transport.writes
    written.turn()
    assert len(written.transport.writes) == 1
    assert written.sent() == [b"answer", b"news"]


def test_deferrable_responses_are_sent_with_the_next_write() -> None:
    written = Written(ends_turns=True)
    read(written, b"1", patient=1)
    written.turn()
    assert written.sent() == []
    read(written, b"2", patient=1)
    read(written, b"another")
    written.turn()
    assert written.sent() == [b"1", b"2", b"another"]
    written.clock.advance(1)
    assert written.sent() == []


def test_deferrable_responses_are_flushed_after_a_short_delay() -> None:
    written = Written(ends_turns=True)
    for _ in range(2):
        read(written, b"1", patient=1)
        written.clock.advance(ANSWERS_DELAY_SECONDS / 2)
        read(written, b"2", patient=1)
        assert written.sent() == []
        written.clock.advance(ANSWERS_DELAY_SECONDS / 2)
        assert written.sent() == [b"1", b"2"]
