"""Closing a write queue: flush first, close once, in any order of events."""

from itertools import permutations
from typing import Any

import pytest

from hypercache.net.peers._limits import LINK_LINGER_SECONDS
from hypercache.net.peers.write_queue import BatchLimits, encode_frames
from hypercache.wire import Decoder
from hypercache.wire.events import Extended
from hypercache.wire.messages import Heartbeat, StreamReset, WindowUpdate
from tests.net.peers.write_recorder import BULK, TYPE, Written, a, named, numbers, urgent


def test_closing_sends_everything_first_even_to_a_peer_that_does_not_read() -> None:
    written = Written()
    written.out.pauseProducing()
    written.open(b"s", 100, 10_000)
    for number in range(100):
        written.out.put(a(number, 10_000))
    written.turn()
    written.out.put(a(100))
    written.out.put_urgent(urgent(0))
    written.out.close()
    sent = written.sent()
    assert sent[0] == urgent(0)[1]
    assert numbers(sent, b"a") == list(range(101))
    assert numbers(sent, b"s") == list(range(100))
    assert written.transport.calls == ["unregister", "lose"]
    written.out.put(a(1))
    written.out.put_urgent(urgent(1))
    written.out.write_now(b"x")
    written.turn()
    assert written.transport.writes == []
    written.clock.advance(LINK_LINGER_SECONDS)
    assert written.transport.calls == ["unregister", "lose", "abort"]


def test_close_finishes_despite_an_endless_stream() -> None:
    written = Written()
    stream = written.open(b"s", 99, 10)
    written.streams.credited(WindowUpdate(stream.stream_id, 1 << 31, 1 << 31))

    class Endless:
        def pauseProducing(self) -> None:
            pass

        def resumeProducing(self) -> None:
            stream.put(BULK, named(b"s", 0))

    stream.register_producer(Endless())
    stream.put(BULK, named(b"s", 99))
    written.out.close()
    assert numbers(written.sent(), b"s") == list(range(100))


@pytest.mark.parametrize("paused", [False, True])
@pytest.mark.parametrize("order", list(permutations(("close", "abort", "lost", "turn"))), ids="-".join)
def test_a_connection_may_end_in_any_order(order: tuple[str, ...], paused: bool) -> None:
    written = Written()
    if paused:
        written.out.pauseProducing()
    written.out.put(a(0))
    written.out.put_urgent(urgent(0))
    written.open(b"s", 3, 10)
    for name in (*order, *order):
        if name == "turn":
            written.turn()
        else:
            getattr(written.out, name)()
        written.out.put(a(1))
        written.out.put_urgent(urgent(1))
        written.out.schedule_flush()
        written.out.settle()
    assert written.transport.calls.count("lose") <= 1
    assert numbers(written.sent(), b"a").count(0) <= 1
    written.out.lost()
    written.out.put(a(2))
    written.out.put_urgent(urgent(2))
    assert not written.clock.getDelayedCalls()
    assert written.out.waiting_bytes == 0
    assert not written.out.frames


def test_close_during_a_write_takes_effect_after_it() -> None:
    written = Written()
    stream = written.open(b"s", 100, 10)

    class Closing:
        def pauseProducing(self) -> None:
            pass

        def resumeProducing(self) -> None:
            written.out.put(a(1))
            written.out.close()

    stream.register_producer(Closing())
    written.out.put(a(0))
    written.turn()
    sent = written.sent()
    assert numbers(sent, b"a") == [0, 1]
    assert numbers(sent, b"s") == list(range(100))
    assert written.transport.calls == ["unregister", "lose"]


def test_frames_queued_during_a_write_follow_it() -> None:
    written = Written(BatchLimits(frames=2))
    stream = written.open(b"s", 100, 10)

    class Talking:
        def pauseProducing(self) -> None:
            pass

        def resumeProducing(self) -> None:
            # This is a full batch, which would normally be written immediately.
            written.out.put(a(1))
            written.out.put(a(2))
            written.out.put_urgent(urgent(0))
            stream.finish()

    stream.register_producer(Talking())
    written.out.put(a(0))
    written.turn()
    sent = written.sent()
    assert numbers(sent, b"a") == [0, 1, 2]
    assert numbers(sent, b"s") == list(range(100))
    assert sent.index(urgent(0)[1]) == 101
    written.turn()
    assert written.metrics.meter(StreamReset.TYPE).sent == 1


def test_frames_that_cannot_be_encoded_end_the_connection() -> None:
    written = Written()

    def broken(frames: list[Any]) -> bytes:
        raise RuntimeError("a layer's fault")

    written.out.encode = broken
    written.out.put(a(0))
    written.turn()
    assert written.transport.calls == ["abort"]
    assert written.transport.writes == []
    written.out.put(a(1))
    written.turn()
    assert written.transport.calls == ["abort"]


def test_layer_may_buffer_all_frames() -> None:
    written = Written()
    written.out.encode = lambda frames: b""
    written.out.put(a(0))
    written.turn()
    assert written.transport.writes == []
    written.out.write_now(b"later")
    assert written.transport.writes == [b"later"]


def test_extended_frames_are_encoded_as_the_decoder_reads_them() -> None:
    beat = Heartbeat(1, 2, 3)
    decoder = Decoder()
    decoder.extended = True
    (event,) = decoder.feed(encode_frames([(TYPE, b"\0" + beat.encode_payload())]))
    assert isinstance(event, Extended)
    assert event.message == beat
