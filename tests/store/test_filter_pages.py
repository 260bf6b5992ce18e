"""Paged transfer of a cuckoo filter: consistency under concurrent changes, and rejection of malformed pages."""

import random
import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.errors import MalformedMessageError
from hypercache.store._limits import FILTER_DELTA_MAX_BUCKETS_COUNT, FILTER_PAGE_BUCKETS_COUNT
from hypercache.store.cuckoo import CuckooFilter
from hypercache.store.filter_pages import DELTA, FIRST, LAST, WHOLE, Cursor, ReceivedFilter, encode_delta, take_touched

VERSION = 7


def watched(capacity: int = 0) -> CuckooFilter:
    source = CuckooFilter(capacity)
    source.watch()
    return source


def send_all(source: CuckooFilter, received: ReceivedFilter) -> int:
    """Send the full filter and return the number of bytes sent."""
    take_touched(source)
    cursor, size = Cursor(), 0
    while not cursor.is_at_end(source):
        assert size == 0 or not received.complete
        page = cursor.take(source, VERSION, first=not size)
        size += len(page)
        received.take(WHOLE, page)
    assert received.complete
    return size


def is_touched(source: CuckooFilter) -> bool:
    return any(level.touched for level in source.levels)


def hashes(count: int, seed: int = 1) -> list[int]:
    rng = random.Random(seed)
    return [rng.getrandbits(64) for _ in range(count)]


@pytest.mark.medium
@settings(deadline=None, max_examples=60)
@given(st.data())
def test_filter_modified_during_transfer_has_no_false_negatives(data: st.DataObject) -> None:
    source = watched(data.draw(st.sampled_from([0, 3000, 20_000])))
    rng = random.Random(data.draw(st.integers(0, 2**32)))
    received, cursor, first = ReceivedFilter(), Cursor(), True
    held: list[int] = []
    for step in data.draw(st.lists(st.sampled_from(["add", "add", "remove", "page", "delta"]), min_size=10, max_size=60)):
        if step == "add":
            for _ in range(rng.randrange(500)):
                held.append(rng.getrandbits(64))
                assert source.add(held[-1])
        elif step == "remove" and held:
            rng.shuffle(held)
            for _ in range(rng.randrange(len(held) + 1)):
                assert source.remove(held.pop())
        elif step == "page" and not cursor.is_at_end(source):
            if not first:
                for touched in iter(lambda: take_touched(source), []):
                    received.take(DELTA, encode_delta(source, touched, VERSION, 0))
            take_touched(source)
            received.take(WHOLE, cursor.take(source, VERSION, first=first))
            first = False
            assert received.complete == cursor.is_at_end(source)
        elif step == "delta" and not first:
            touched = take_touched(source)
            whole = cursor.is_at_end(source) and not is_touched(source)
            received.take(DELTA, encode_delta(source, touched, VERSION, LAST if whole else 0))
            assert received.complete == whole
        if received.complete and not is_touched(source):
            assert received.missing(held) == []
            assert all(map(received.contains, held))
    absent = hashes(2000, seed=-1)
    if received.complete and not is_touched(source):
        assert received.missing(absent) == source.missing(absent)
        assert received.version == VERSION


def test_sparse_filter_is_sent_compactly() -> None:
    source = watched(100_000)
    assert all(map(source.add, hashes(1000)))
    received = ReceivedFilter()
    size = send_all(source, received)
    assert size < 0.2 * source.used_bytes
    assert received.used_bytes == source.used_bytes
    full = watched(60_000)
    assert all(map(full.add, hashes(60_000)))
    assert send_all(full, ReceivedFilter()) < 1.07 * full.used_bytes


def test_only_deltas_are_sent_after_the_full_transfer() -> None:
    source = watched(100_000)
    assert all(map(source.add, hashes(1000)))
    received = ReceivedFilter()
    send_all(source, received)
    new = hashes(10, seed=2)
    assert all(map(source.add, new))
    delta = encode_delta(source, take_touched(source), VERSION + 1, LAST)
    assert len(delta) < 10 * 2 * 12 + 14
    received.take(DELTA, delta)
    assert received.complete
    assert received.missing(new) == []
    assert received.version == VERSION + 1


def test_large_deltas_are_split_into_size_limited_messages() -> None:
    source = watched(200_000)
    received = ReceivedFilter()
    send_all(source, received)
    new = hashes(20_000)
    assert all(map(source.add, new))
    count = 0
    while touched := take_touched(source):
        left = is_touched(source)
        delta = encode_delta(source, touched, VERSION, 0 if left else LAST)
        assert len(delta) <= 12 * FILTER_DELTA_MAX_BUCKETS_COUNT + 100
        received.take(DELTA, delta)
        assert received.complete is not left
        count += 1
    assert count > 3
    assert received.missing(new) == []


def head(flags: int = FIRST, level: int = 0, log2: int = 6, page: int = 0) -> bytes:
    return struct.pack(">QBBBI", VERSION, flags, level, log2, page)


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        (WHOLE, b""),
        (WHOLE, head()[:-1]),
        (WHOLE, head(flags=4)),
        (WHOLE, head(log2=5)),
        (WHOLE, head(log2=25)),
        (WHOLE, head(level=1)),
        (WHOLE, head(level=200)),
        (WHOLE, head(page=1)),
        (WHOLE, head(log2=20, flags=FIRST | LAST)),
        (WHOLE, head() + b"\1"),
        (WHOLE, head() + bytes(32) + b"\1\0"),
        (WHOLE, head() + b"\1" + bytes(31)),
        (WHOLE, head() + b"\1" + bytes(31) + b"\0\0"),
        (WHOLE, head() + b"\1" + bytes(31) + b"\1\0\2"),
        (DELTA, b""),
        (DELTA, struct.pack(">QB", 1, FIRST)),
        (DELTA, struct.pack(">QB", 1, LAST)),
        (DELTA, struct.pack(">QBBI", 1, 0, 0, 1 << 31)),
        (DELTA, struct.pack(">QBBI", 1, 0, 99, 0)),
        (DELTA, struct.pack(">QB", 1, 0) + b"x"),
        (2, b""),
        (255, head()),
    ],
)
def test_malformed_page_or_delta_is_rejected(kind: int, data: bytes) -> None:
    received = ReceivedFilter()
    with pytest.raises(MalformedMessageError):
        received.take(kind, data)
    assert not received.complete


def test_out_of_order_page_and_out_of_range_bucket_are_rejected() -> None:
    source = watched(3 * 4 * FILTER_PAGE_BUCKETS_COUNT)
    first, other = Cursor(), Cursor()
    pages = [first.take(source, VERSION, first=True), first.take(source, VERSION)]
    received = ReceivedFilter()
    received.take(WHOLE, pages[0])
    with pytest.raises(MalformedMessageError):
        received.take(WHOLE, first.take(source, VERSION))
    received.take(WHOLE, other.take(source, VERSION, first=True))
    received.take(WHOLE, pages[1])
    beyond = struct.pack(">QBBI", VERSION, 0, 0, 1) + struct.pack("<I4H", 4 * FILTER_PAGE_BUCKETS_COUNT, 1, 2, 3, 4)
    with pytest.raises(MalformedMessageError):
        received.take(DELTA, beyond)
    assert not received.complete


@settings(deadline=None)
@given(st.lists(st.tuples(st.integers(0, 3), st.binary(max_size=120)), max_size=20), st.booleans())
def test_random_bytes_raise_only_malformed_message_error(pieces: list[tuple[int, bytes]], prefixed: bool) -> None:
    received = ReceivedFilter()
    for kind, data in pieces:
        try:
            received.take(kind, head() + data if prefixed else data)
        except MalformedMessageError:
            assert not received.complete
    assert received.used_bytes <= len(pieces) * 2 * 4 * FILTER_PAGE_BUCKETS_COUNT
