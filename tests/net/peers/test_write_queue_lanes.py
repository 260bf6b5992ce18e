"""Write queue priorities: the urgent lane and fair shares for streams."""

import pytest

from hypercache.net.peers._limits import STREAM_TURN_BYTES
from hypercache.net.peers.write_queue import BatchLimits, encode_frames
from hypercache.net.streams._limits import STREAM_SHARE_BYTES
from hypercache.wire.messages import Heartbeat
from tests.net.peers.write_recorder import BUFFER_BYTES, Written, a, numbers, urgent


def test_urgent_frames_precede_all_queued_frames() -> None:
    written = Written()
    written.open(b"s", 10, 1000)
    for number in range(10):
        written.out.put(a(number))
    written.out.put_urgent(urgent(0))
    written.turn()
    sent = written.sent()
    assert sent[0] == urgent(0)[1]
    assert numbers(sent[1:11], b"a") == list(range(10))
    assert numbers(sent[11:], b"s") == list(range(10))


def test_urgent_frames_overtake_bulk_when_the_peer_reads_slowly() -> None:
    written = Written()
    written.transport.stuck = True
    streams = [written.open(b"s", 90, 20_000) for _ in range(3)]
    for number in range(1000):
        written.out.put(a(number, 5000))
    written.turn()
    assert not written.out.writable
    written.transport.writes.clear()
    for round_ in range(20):
        written.out.put_urgent(urgent(round_))
        written.turn()
        assert written.transport.writes == []
        written.transport.drain()
        # The urgent frame starts the next write, and the data buffered ahead of the next urgent frame is limited.
        assert written.sent()[0] == urgent(round_)[1]
        assert written.transport.buffered <= BUFFER_BYTES + BatchLimits().bytes + STREAM_TURN_BYTES + STREAM_SHARE_BYTES + 60_000
    assert all(stream.queued for stream in streams)


@pytest.mark.parametrize("paused", [False, True])
def test_urgent_frames_do_not_overtake_the_handshake(paused: bool) -> None:
    written = Written()
    if paused:
        written.out.pauseProducing()
    handshake = [Heartbeat(1, number, 3).encode_frame() for number in range(2)]
    written.out.put(handshake[0])
    written.turn()
    written.out.batching = True
    written.out.put(handshake[1])
    written.out.put(a(0))
    written.out.put_urgent(urgent(0))
    written.out.batching = False
    written.out.settle()
    written.out.resumeProducing()
    assert b"".join(written.transport.writes) == b"".join(handshake) + encode_frames([urgent(0), a(0)])


def test_streams_and_frames_share_the_transport() -> None:
    written = Written()
    written.transport.stuck = True
    written.open(b"s", 100, 5000)
    for number in range(1000):
        written.out.put(a(number, 5000))
    written.turn()
    for _ in range(5):
        written.transport.drain()
    sent = written.sent()
    assert len(numbers(sent, b"s")) * 5000 > 4 * STREAM_TURN_BYTES
    assert len(numbers(sent, b"a")) * 5000 > 5 * BatchLimits().bytes


def test_stream_output_is_limited_per_iteration_so_other_frames_interleave() -> None:
    written = Written()
    written.open(b"s", 100, 10_000)
    write = written.transport.write

    def others_come_in_between(data: bytes) -> None:
        write(data)
        if len(written.transport.writes) < 5:
            written.out.put(a(len(written.transport.writes)))

    written.transport.write = others_come_in_between  # type: ignore[method-assign]
    written.out.settle()
    # The reactor has other links to serve.
    assert len(written.transport.writes) == 1
    written.turn()
    writes = list(written.transport.writes)
    assert len(writes) > 10
    assert max(map(len, writes)) < STREAM_TURN_BYTES + 2 * STREAM_SHARE_BYTES
    for number, each in enumerate(writes[1:5], 1):
        written.transport.writes = [each]
        assert written.sent()[0] == a(number)[1]
