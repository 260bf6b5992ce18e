"""Write queue backpressure and output limits for a peer that does not read."""

from collections import deque

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.limits import PEER_OUTPUT_PAUSE_BYTES
from hypercache.net.peers._limits import PEER_OUTPUT_MAX_BYTES
from hypercache.net.peers.write_queue import BatchLimits
from tests.net.peers.write_recorder import BULK, Written, a, named, numbers, urgent


@pytest.mark.medium
@given(st.data())
@settings(max_examples=60, deadline=None)
def test_pauses_never_lose_duplicate_or_reorder_frames(data: st.DataObject) -> None:
    written = Written(BatchLimits(frames=8, bytes=20_000))
    transport, out = written.transport, written.out
    transport.stuck = True
    stream = written.streams.open()
    put: dict[bytes, int] = {b"a": 0, b"u": 0, b"s": 0}
    sent: list[bytes] = []
    sizes = st.sampled_from((0, 500, 6000, 30_000))
    for step in data.draw(st.lists(st.sampled_from(("put", "urgent", "stream", "read", "turn", "drain")), max_size=60)):
        if step == "put":
            out.put(a(put[b"a"], data.draw(sizes)))
            put[b"a"] += 1
        elif step == "urgent":
            out.put_urgent(urgent(put[b"u"], data.draw(sizes)))
            put[b"u"] += 1
        elif step == "stream" and not stream.full:
            stream.put(BULK, named(b"s", put[b"s"], data.draw(sizes)))
            put[b"s"] += 1
        elif step == "read":
            out.batching = True
            for _ in range(5):
                out.frames.append(a(put[b"a"], data.draw(sizes)))
                put[b"a"] += 1
            if data.draw(st.booleans()):
                # TLS may drain its buffer while it delivers received data.
                transport.drain()
                out.frames.append(a(put[b"a"]))
                put[b"a"] += 1
            out.batching = False
            out.settle()
        elif step == "turn":
            written.turn()
        elif step == "drain":
            transport.drain()
        sent += written.sent()
        for tag, count in put.items():
            got = numbers(sent, tag)
            assert got == list(range(len(got)))
            assert len(got) <= count
    transport.stuck = False
    transport.drain()
    while written.streams.ready or written.clock.getDelayedCalls():
        written.turn()
    sent += written.sent()
    assert {tag: len(numbers(sent, tag)) for tag in put} == put
    assert out.waiting_bytes == 0
    assert out.writable


def test_queued_output_is_counted_in_bytes() -> None:
    written = Written()
    written.out.pauseProducing()
    for number in range(10):
        written.out.put(a(number, 95))
        written.out.put_urgent(urgent(number, 45))
    written.turn()
    assert written.out.waiting_bytes == 10 * (100 + 50)
    written.out.resumeProducing()
    assert written.out.waiting_bytes == 0


@pytest.mark.parametrize("lane", ["frames", "urgent"])
def test_backlog_pauses_reading_and_disconnects_the_peer_at_the_limit(lane: str) -> None:
    written = Written()
    out = written.out
    frame = (BULK, bytes(1 << 20))
    put = out.put if lane == "frames" else out.put_urgent
    out.pauseProducing()
    for count in range(1, 1 + PEER_OUTPUT_MAX_BYTES // (1 << 20)):
        put(frame)
        written.turn()
        assert out.is_backlogged == (count > PEER_OUTPUT_PAUSE_BYTES >> 20)
    assert written.cuts == 0
    put(frame)
    written.turn()
    assert written.cuts == 1
    assert written.transport.calls == ["abort"]
    assert out.waiting_bytes == 0
    put(frame)
    written.turn()
    assert written.cuts == 1
    assert not out.frames
    assert written.transport.writes == []


def test_end_of_a_backlog_is_reported_even_if_the_transport_was_never_full() -> None:
    written = Written()
    written.out.put_urgent((BULK, bytes(PEER_OUTPUT_PAUSE_BYTES + 1)))
    # A read that ends now pauses the link.
    assert written.out.is_backlogged
    written.turn()
    assert (written.out.is_backlogged, written.rooms) == (False, [True])


def test_sender_is_notified_when_writability_changes() -> None:
    written = Written()
    written.transport.stuck = True
    written.out.put(a(0, 10))
    written.turn()
    assert written.rooms == []
    written.out.put(a(1, 100_000))
    written.turn()
    assert written.rooms == [False]
    written.transport.drain()
    assert written.rooms == [False, True]
    # A layer's direct write can also fill the transport.
    written.out.write_now(bytes(100_000))
    assert written.rooms == [False, True, False]
    written.transport.drain()
    assert written.rooms == [False, True, False, True]


def test_resume_during_a_read_is_reported_after_the_read() -> None:
    written = Written()
    written.out.pauseProducing()
    written.out.batching = True
    written.out.resumeProducing()
    assert written.rooms == [False]
    written.out.frames.append(a(0))
    written.out.batching = False
    written.out.settle()
    assert written.rooms == [False, True]
    assert numbers(written.sent(), b"a") == [0]


def test_frames_sent_from_the_writable_callback_are_written() -> None:
    written = Written()
    waiting = deque(range(100))
    written.transport.stuck = True

    def produce() -> None:
        while written.out.writable and waiting:
            written.out.put(a(waiting.popleft(), 50_000))

    written.out._on_writable = produce
    produce()
    for _ in range(100):
        written.turn()
        written.transport.drain()
    written.turn()
    assert numbers(written.sent(), b"a") == list(range(100))


def test_stream_is_not_drained_while_the_transport_is_paused() -> None:
    written = Written()
    written.out.pauseProducing()
    stream = written.open(b"s", 100, 10)
    written.turn()
    assert stream.full
    assert written.transport.writes == []
    written.out.resumeProducing()
    assert numbers(written.sent(), b"s") == list(range(100))
