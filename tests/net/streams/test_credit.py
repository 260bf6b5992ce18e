"""Stream flow control: credit windows, memory limits and fairness."""

from collections import deque
from typing import TYPE_CHECKING
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.errors import BusyError
from hypercache.limits import HEADER_BYTES
from hypercache.net.peers._limits import STREAM_TURN_BYTES
from hypercache.net.streams import multiplexer as streams_module
from hypercache.net.streams._limits import STREAM_OUTBOX_MAX_COUNT, STREAM_SHARE_BYTES, STREAM_WINDOW_BYTES, STREAM_WINDOW_COUNT
from hypercache.net.streams.multiplexer import FINISHED, OVERLOADED, OVERRUN
from hypercache.wire.extension import decode_extended
from hypercache.wire.messages import StreamReset, WindowUpdate
from tests.net.streams.pipe import Side, pair, resets, settle

if TYPE_CHECKING:
    from collections.abc import Iterator


# Credit


def test_message_larger_than_the_window_is_sent() -> None:
    dialler, listener = pair()
    stream = dialler.open()
    for number in range(3):
        dialler.put(stream, bytes([number]) * (STREAM_WINDOW_BYTES + 1))
        settle(dialler, listener)
    assert [len(body) for body in listener.got[1]] == [STREAM_WINDOW_BYTES + 1] * 3


def test_message_larger_than_the_remaining_credit_is_sent() -> None:
    dialler, listener = pair()
    listener.holds = lambda stream_id: True
    stream = dialler.open()
    dialler.put(stream, bytes(STREAM_WINDOW_BYTES - 1000))
    settle(dialler, listener)
    dialler.put(stream, bytes(2000))
    settle(dialler, listener)
    assert len(listener.got[1]) == 2
    dialler.put(stream, b"behind")
    settle(dialler, listener)
    assert len(listener.got[1]) == 2
    listener.handle_buffered()
    settle(dialler, listener)
    assert len(listener.got[1]) == 3


def test_receiver_holding_most_of_the_window_still_returns_credit() -> None:
    dialler, listener = pair()
    listener.holds = lambda stream_id: True
    stream = dialler.open()
    for _ in range(STREAM_WINDOW_COUNT):
        dialler.put(stream, b"part")
    settle(dialler, listener)
    assert len(listener.held) == STREAM_WINDOW_COUNT
    # The receiver consumes one message and needs a new one before it can consume the next.
    for more in range(1, 6):
        dialler.put(stream, b"part")
        taken, size = listener.held.pop()
        taken.consumed(size)
        settle(dialler, listener)
        assert len(listener.got[1]) == STREAM_WINDOW_COUNT + more


def test_withheld_credit_is_returned_when_the_window_fills() -> None:
    dialler, listener = pair()
    stream = dialler.open()
    dialler.put(stream, b"handled at once")
    settle(dialler, listener)
    listener.holds = lambda stream_id: True
    for _ in range(STREAM_WINDOW_COUNT - 1):
        dialler.put(stream, b"held")
    settle(dialler, listener)
    dialler.put(stream, b"more")
    settle(dialler, listener)
    assert len(listener.got[1]) == STREAM_WINDOW_COUNT + 1


def test_window_updates_are_batched() -> None:
    dialler, listener = pair()
    stream = dialler.open()
    for _ in range(10):
        for _ in range(STREAM_WINDOW_COUNT):
            dialler.put(stream, b"x")
        settle(dialler, listener)
    assert len(listener.got[1]) == 10 * STREAM_WINDOW_COUNT
    assert dialler.updates == 20


def test_sender_without_credit_blocks_with_bounded_memory() -> None:
    dialler, listener = pair()
    listener.holds = lambda stream_id: True
    stream = dialler.open()
    refused = 0
    for _ in range(1000):
        try:
            dialler.put(stream, bytes(100))
        except BusyError:
            refused += 1
        settle(dialler, listener)
    assert len(listener.got[1]) == STREAM_WINDOW_COUNT
    assert refused == 1000 - STREAM_WINDOW_COUNT - STREAM_OUTBOX_MAX_COUNT
    assert dialler.metrics.refused_stream_messages == refused
    assert not dialler.streams.ready


def test_outbox_is_limited_in_bytes() -> None:
    dialler, _ = pair()
    stream = dialler.open()
    big = bytes(STREAM_WINDOW_BYTES // 2)
    dialler.put(stream, big)
    assert not stream.full
    dialler.put(stream, big)
    assert stream.full
    with pytest.raises(BusyError):
        dialler.put(stream, b"x")


@pytest.mark.parametrize(
    ("messages", "size"), [(STREAM_WINDOW_COUNT, 10), (STREAM_WINDOW_BYTES // (1 << 20), 1 << 20)], ids=["count", "bytes"]
)
def test_window_overrun_resets_the_stream(messages: int, size: int) -> None:
    listener = Side(dialled=False)
    ends: list[int] = []
    for _ in range(messages):
        stream = listener.streams.arrived(1, size)
        assert stream is not None
        stream.on_end = ends.append
    assert listener.streams.arrived(1, size) is None
    assert listener.streams.arrived(1, size) is None
    assert resets(listener) == [(1, OVERRUN)]
    assert ends == [OVERRUN]
    assert listener.metrics.refused_stream_messages == 1
    assert listener.streams.held_bytes == 0
    # Consuming a message after the reset returns no credit.
    assert stream is not None
    stream.consumed(size)
    assert len(listener.urgent) == 1


def test_consuming_twice_returns_no_extra_credit() -> None:
    listener = Side(dialled=False)
    stream = listener.streams.arrived(1, 10)
    assert stream is not None
    for _ in range(STREAM_WINDOW_COUNT):
        stream.consumed(10)
    assert not listener.urgent
    assert listener.streams.held_bytes == 0


def test_finished_sender_gets_no_more_credit() -> None:
    dialler, listener = pair()
    listener.holds = lambda stream_id: True
    stream = dialler.open()
    for _ in range(STREAM_WINDOW_COUNT):
        dialler.put(stream, b"x")
    stream.finish()
    settle(dialler, listener)
    listener.handle_buffered()
    assert not listener.urgent


def test_credit_above_32_bits_is_split_across_updates() -> None:
    listener = Side(dialled=False)
    stream = listener.streams.arrived(1, 5 << 30)
    assert stream is not None
    stream.consumed(5 << 30)
    assert sum(update.bytes for update in listener.urgent) == 5 << 30
    assert sum(update.messages for update in listener.urgent) == 1
    assert all(update.encode_payload() for update in listener.urgent)


def test_excess_credit_is_clamped() -> None:
    dialler = Side(dialled=True)
    stream = dialler.open()
    for _ in range(100):
        dialler.streams.credited(WindowUpdate(1, (1 << 32) - 1, (1 << 32) - 1))
    assert stream._count_credit == stream._bytes_credit == 1 << 31
    dialler.streams.credited(WindowUpdate(77, 1, 1))


def test_skipped_messages_are_credited() -> None:
    listener = Side(dialled=False)
    for _ in range(STREAM_WINDOW_COUNT // 2):
        listener.streams.skipped(1, 10, is_reported=True)
    assert listener.urgent == deque([WindowUpdate(1, STREAM_WINDOW_COUNT // 2, STREAM_WINDOW_COUNT // 2 * 10)])


# All streams together


@pytest.fixture
def small_store() -> Iterator[int]:
    with mock.patch.object(streams_module, "STREAMS_HELD_MAX_BYTES", 1000):
        yield 1000


def test_largest_stream_is_reset_when_the_total_limit_is_exceeded(small_store: int) -> None:
    listener = Side(dialled=False)
    ends: dict[int, list[int]] = {1: [], 3: [], 5: []}
    for stream_id, size in ((1, 300), (3, 500), (5, 250)):
        stream = listener.streams.arrived(stream_id, size)
        assert stream is not None
        stream.on_end = ends[stream_id].append
    assert listener.streams.held_bytes == 1050
    assert listener.streams.arrived(5, 250) is not None
    assert ends == {1: [], 3: [OVERLOADED], 5: []}
    assert resets(listener) == [(3, OVERLOADED)]
    assert listener.streams.held_bytes == 800


def test_new_stream_is_reset_if_closed_streams_hold_the_whole_limit(small_store: int) -> None:
    listener = Side(dialled=False)
    stream = listener.streams.arrived(1, 1000)
    assert stream is not None
    stream.finish()
    listener.pump()
    listener.streams.reset_received(StreamReset(1, FINISHED, ""))
    assert len(listener.streams) == 0
    assert listener.streams.arrived(3, 10) is None
    assert resets(listener) == [(3, OVERLOADED)]
    stream.consumed(1000)
    assert listener.streams.arrived(5, 10) is not None


# A stalled stream


def test_a_stalled_stream_stalls_no_other() -> None:
    dialler, listener = pair()
    listener.holds = lambda stream_id: stream_id == 1
    stalled, flowing = dialler.open(), dialler.open()
    for number in range(2000):
        if not stalled.full:
            dialler.put(stalled, bytes(5000))
        dialler.put(flowing, number.to_bytes(4, "big"))
        settle(dialler, listener)
    assert len(listener.got[1]) == STREAM_WINDOW_COUNT
    assert listener.got[3] == [number.to_bytes(4, "big") for number in range(2000)]


# Fairness


@pytest.mark.medium
@given(
    st.lists(st.sampled_from((1000, 5000, 16_000, 40_000, 300_000)), min_size=2, max_size=5),
    st.sampled_from((1, 10_000, STREAM_TURN_BYTES)),
)
@settings(max_examples=30, deadline=None)
def test_backlogged_streams_get_equal_shares(sizes: list[int], turn: int) -> None:
    dialler, _ = pair()
    streams = [dialler.open() for _ in sizes]
    for stream in streams:
        # Rule out credit as a limit.
        dialler.streams.credited(WindowUpdate(stream.stream_id, 1 << 30, 1 << 30))
    served = dict.fromkeys((stream.stream_id for stream in streams), 0)
    bodies = [bytes(size) for size in sizes]

    def fill() -> None:
        for stream, body in zip(streams, bodies, strict=True):
            while not stream.full:
                dialler.put(stream, body)

    total = 0
    while total < 5 * (max(sizes) + STREAM_SHARE_BYTES):
        fill()
        for _, data in dialler.pump(turn):
            extension, _ = decode_extended(data, 1 << 30)
            served[extension.stream] += HEADER_BYTES + len(data)
            total += len(data)
        assert max(served.values()) - min(served.values()) <= STREAM_SHARE_BYTES + max(sizes) + 100


def deliver_all(dialler: Side, listener: Side) -> None:
    """Deliver all frames and return the credit, without letting the dialer send again."""
    while dialler.wire:
        dialler.deliver()
    listener.pump()
    while listener.wire:
        listener.deliver()


def test_one_iteration_serves_many_streams() -> None:
    dialler, _ = pair()
    streams = [dialler.open() for _ in range(4)]
    for stream in streams:
        for _ in range(50):
            dialler.put(stream, bytes(2000))
    frames = dialler.pump(STREAM_TURN_BYTES)
    assert {decode_extended(data, 1 << 20)[0].stream for _, data in frames} == {1, 3, 5, 7}
    assert sum(len(data) for _, data in frames) <= STREAM_TURN_BYTES + STREAM_SHARE_BYTES


def test_idle_stream_accumulates_no_share_and_a_lone_stream_no_deficit() -> None:
    dialler, listener = pair()
    busy, late = dialler.open(), dialler.open()
    dialler.put(busy, bytes(3 << 20))
    settle(dialler, listener)
    for stream in (busy, late):
        for _ in range(100):
            dialler.put(stream, bytes(1000))
    turn = [decode_extended(data, 1 << 20)[0].stream for _, data in dialler.pump(8 * STREAM_SHARE_BYTES)]
    assert abs(turn.count(1) - turn.count(3)) <= STREAM_SHARE_BYTES // 1000 + 1
    assert len(turn) > 60


def test_late_stream_gets_an_equal_share_from_its_start() -> None:
    dialler, _ = pair()
    busy, late = dialler.open(), dialler.open()
    for _ in range(100):
        dialler.put(busy, bytes(4000))
    dialler.pump(60 * 4000)
    assert dialler.streams.ready
    for _ in range(100):
        dialler.put(late, bytes(4000))
    turn = [decode_extended(data, 1 << 20)[0].stream for _, data in dialler.pump(40 * 4000)]
    assert abs(turn.count(1) - turn.count(3)) <= 2 * (STREAM_SHARE_BYTES // 4000 + 1)


def test_each_large_message_is_charged_to_its_stream() -> None:
    dialler, listener = pair()
    large, small = dialler.open(), dialler.open()
    served = {1: 0, 3: 0}
    while served[3] < 1 << 20:
        if not large.queued:
            dialler.put(large, bytes(200_000))
        while not small.full:
            dialler.put(small, bytes(4000))
        for _, data in dialler.pump(1):
            served[decode_extended(data, 1 << 20)[0].stream] += len(data)
        deliver_all(dialler, listener)
    assert abs(served[1] - served[3]) <= 200_000 + 2 * STREAM_SHARE_BYTES


def test_large_frame_delays_its_stream_in_proportion() -> None:
    dialler, _ = pair()
    large, small = dialler.open(), dialler.open()
    dialler.put(large, bytes(200_000))
    for _ in range(100):
        dialler.put(small, bytes(4000))
    dialler.put(large, b"next")
    order = []
    while dialler.streams.ready:
        order += [decode_extended(data, 1 << 20)[0].stream for _, data in dialler.pump(1)]
    between = order[order.index(1) + 1 :].index(1)
    assert between * 4000 > 200_000 - 2 * STREAM_SHARE_BYTES
