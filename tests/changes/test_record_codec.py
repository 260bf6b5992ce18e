"""Record encoding: compatible with earlier releases, which must never mistake a typed value for a string."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.changes.apply import DONE, Applier
from hypercache.changes.message_builder import RequestBuilder
from hypercache.changes.outbox import COPIED
from hypercache.changes.record_codec import RECORD, TOMBSTONE, TYPED, entry, set_message, stamp_in, value_in, value_set
from hypercache.changes.stamps import is_too_far_ahead
from hypercache.errors import MalformedMessageError
from hypercache.storage_tier.records import StoredRecord, pack, unpack
from hypercache.store import Keyspace, Store
from hypercache.values import Encoded, decoded, encoded
from hypercache.wire import Extension, Operation
from hypercache.wire.extension import decode_extended
from hypercache.wire.messages import BatchedRecord, ReplicateData, SlotRecords
from tests.store.counters import Counter

NOW_MS = 1_800_000_000_000
STAMPS = st.integers(1, (NOW_MS << 80) - 1)
COUNTER = Counter(7, 5)


@given(st.binary(), st.binary(), st.integers(0, 1 << 63), STAMPS)
def test_string_encoding_matches_the_first_release(key: bytes, value: bytes, deadline: int, stamp: int) -> None:
    assert set_message("s", key, value, 9) == ReplicateData(Operation.SET, 9, "s", key, value)
    assert entry(RECORD, key, stamp, deadline, value) == BatchedRecord(0, stamp >> 64, stamp & (1 << 64) - 1, deadline, key, value)
    record = StoredRecord("s", key, value, deadline, stamp)
    assert pack(record) == stamp.to_bytes(16) + deadline.to_bytes(8) + b"\0" + value


@given(st.binary() | st.just(COUNTER), STAMPS)
def test_value_of_any_type_round_trips(value: object, stamp: int) -> None:
    written = encoded(value)
    row = entry(RECORD, b"k", stamp, 5, written)
    for back in (
        value_set(set_message("s", b"k", written, 0)),
        value_in(row),
        unpack("s", b"k", pack(StoredRecord("s", b"k", written, 5, stamp))).value,
    ):
        assert back is not None
        assert (type(back), decoded(back)) == (type(written), value)
    assert stamp_in(row) == stamp


def test_string_only_release_rejects_typed_values() -> None:
    """That release rejects unknown operations and defers stamps that are too far ahead."""
    written = encoded(COUNTER)
    assert set_message("s", b"k", written, 0).operation not in range(1, 7)
    row = entry(RECORD, b"k", NOW_MS << 80 | 9, 0, written)
    assert row.kind == TYPED
    assert is_too_far_ahead(row.hlc << 64 | row.origin, NOW_MS, 3_600_000)


def test_tombstone_has_no_value() -> None:
    assert value_in(entry(TOMBSTONE, b"k", 5)) is None


@pytest.mark.parametrize("value", [Encoded(), Encoded(b"\x4dvalue")])
def test_value_of_an_unknown_type_is_rejected_without_changes(value: bytes) -> None:
    store = Store("s", origin=1, rng=random.Random(1))
    with pytest.raises(MalformedMessageError):
        store.apply_put(b"k", value, 0, NOW_MS << 80)
    assert (store.peek(b"k"), store.stamp) == (None, 1)


def source() -> Store:
    store = Store("default", origin=1, rng=random.Random(1))
    store.dirty = {}
    store.advance(NOW_MS)
    store.put(b"k", COUNTER, NOW_MS + 5000)
    return store


@pytest.mark.parametrize("alone", [False, True])
def test_a_value_of_any_type_reaches_a_replica(alone: bool) -> None:
    store, keyspace = source(), Keyspace(origin=2, rng=random.Random(2))
    record, applier = store.record(b"k"), Applier(keyspace)
    assert record is not None
    if alone:
        framed = RequestBuilder(extended=True, max_frame=1 << 20).change(store, b"k", COPIED, NOW_MS, 1)
        assert framed is not None
        assert isinstance(framed.payload, bytes)
        extension, body = decode_extended(framed.payload, 1 << 20)
        assert applier.apply(ReplicateData.decode_payload(body), extension, NOW_MS) == DONE
    else:
        records = SlotRecords("default", (entry(RECORD, b"k", record.stamp, record.deadline, record.value),)).encode_payload()
        message = ReplicateData(Operation.RECORDS, 0, "default", b"", records)
        assert applier.apply(message, Extension(1), NOW_MS) == DONE
    replica = keyspace.by_name("default")
    assert replica is not None
    assert replica.record(b"k") == record
    assert replica.peek(b"k") == COUNTER
    assert replica.peek(b"k") is not store.peek(b"k")
