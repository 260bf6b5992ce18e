"""Persisted store records: they use the replication wire format and round-trip."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.stamps import deadline_of, ttl_of
from hypercache.persistence.raft.records import BadRecord
from hypercache.persistence.stores.records import Batch, StoreReader
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.wire import Decoder, Operation
from hypercache.wire.events import Extended
from hypercache.wire.messages import LogBatch, ReplicateData

STAMP = (1_700_000_000_000 << 16 | 5) << 64 | 7


def events_of(data: bytes) -> list[Extended]:
    decoder = Decoder()
    decoder.extended = True
    events = decoder.feed(data)
    assert all(isinstance(event, Extended) for event in events)
    return events  # type: ignore[return-value]


def file_of(data: bytes) -> SimulatedDisk:
    disk = SimulatedDisk()
    disk.create("log-1.hc").append(data)
    return disk


# Largest encodable TTL: 292 years.
LIFE_MAX_MS = ((1 << 63) - 1) // 1_000_000


def test_wire_decoder_reads_every_kind_of_record() -> None:
    batch = Batch()
    batch.flush(b"default", STAMP)
    batch.put(b"orders", b"key", b"value", 1_700_000_060_000, STAMP + 1)
    batch.delete(b"orders", b"gone", STAMP + 2)
    batch.expire(b"orders", b"key", 1_700_000_090_000, STAMP + (1 << 64), STAMP + 1)
    assert batch.count == 4
    size = batch.size
    data = batch.take()
    assert (len(data), batch.count, batch.size) == (size, 0, 0)
    floor, put, delete, expire = events_of(data)
    assert floor.message == ReplicateData(Operation.APPLY, 0, "default", b"", FLUSH_COMMAND)
    assert put.message == ReplicateData(Operation.SET, 60_000_000_000, "orders", b"key", b"value")
    assert delete.message == ReplicateData(Operation.DELETE, 0, "orders", b"gone", b"")
    assert expire.message == ReplicateData(Operation.EXPIRE, 90_000_000_000, "orders", b"key", b"")
    assert expire.extension.more is not None
    assert expire.extension.more.follows == STAMP + 1
    assert [event.extension.stamp for event in (floor, put, delete)] == [STAMP, STAMP + 1, STAMP + 2]
    assert [event.extension.exchange for event in (floor, put, delete, expire)] == [0, 1, 2, 3]


@given(st.binary(min_size=1, max_size=300), st.binary(max_size=6000), st.integers(0, LIFE_MAX_MS), st.integers(1, (1 << 128) - 1))
def test_any_record_is_read_back_as_it_was(key: bytes, value: bytes, life_ms: int, stamp: int) -> None:
    deadline = (stamp >> 80) + life_ms if life_ms else 0
    batch = Batch()
    batch.put(b"default", key, value, deadline, stamp)
    batch.put(b"default", key, value, 0, stamp)
    data = batch.take() + LogBatch(0).encode_frame()
    found = [each for _, each in StoreReader(file_of(data), "log-1.hc")]
    assert found[-1] == LogBatch(0)
    first, second = [event for run in found[:-1] for event in run]  # type: ignore[union-attr]
    assert first.extension.stamp == second.extension.stamp == stamp
    assert first.message == ReplicateData(Operation.SET, ttl_of(deadline, stamp), "default", key, value)
    assert second.message == ReplicateData(Operation.SET, 0, "default", key, value)
    assert deadline_of(ttl_of(deadline, stamp), stamp) == deadline


def test_a_deadline_counts_from_the_stamp() -> None:
    ms = STAMP >> 80
    assert deadline_of(ttl_of(ms + 1, STAMP), STAMP) == ms + 1
    assert ttl_of(0, STAMP) == 0
    assert deadline_of(0, STAMP) == 0


@pytest.mark.parametrize("at", range(0, 60, 7))
def test_corrupt_record_is_reported_with_its_offset(at: int) -> None:
    batch = Batch()
    batch.put(b"default", b"first", b"value", 0, STAMP)
    size = batch.size
    batch.put(b"default", b"second", b"value", 0, STAMP + 1)
    data = bytearray(batch.take())
    data[size + at] ^= 1
    places = []
    with pytest.raises(BadRecord) as fault:
        for place, _ in StoreReader(file_of(bytes(data)), "log-1.hc"):
            places.append(place)
    assert (places, fault.value.offset) == ([0], size)
