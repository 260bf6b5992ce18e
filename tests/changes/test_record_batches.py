"""Record batches: they hold the state of the changed keys, and the compiled core applies them exactly as Python does."""

import random
from typing import Any

import pytest

from hypercache.changes import apply
from hypercache.changes.apply import DONE, FULL, REFUSED, Applier
from hypercache.changes.message_builder import deletion_of
from hypercache.changes.outbox import Change
from hypercache.changes.record_batches import apply_records, encode_keys_batch, encode_records_batch
from hypercache.changes.record_codec import EVICTED, RECORD, TOMBSTONE, entry
from hypercache.changes.stamps import make_stamp
from hypercache.limits import DELTA_VALUE_MIN_BYTES, REPLICATION_RUN_BYTES, STAMP_MAX_MS
from hypercache.store import Keyspace
from hypercache.values import Encoded, encoded, type_of
from hypercache.values.hashes import Hash
from hypercache.wire import Operation
from hypercache.wire.messages import ReplicateData, SlotRecords

NOW_MS = 1_800_000_000_000
WHOLE = Change(0, 1, 0)


def keyspace(origin: int) -> Keyspace:
    made = Keyspace(origin=origin, rng=random.Random(origin))
    made.advance(NOW_MS)
    made.start_journals(lambda store: None, received=True)
    return made


def store_of(made: Keyspace) -> Any:
    return made.by_name("default")


def fields(count: int) -> Any:
    value = Hash()
    for number in range(count):
        value[b"f%d" % number] = b"v"
    return value


def applied(target: Keyspace, told: bytes) -> Any:
    message = ReplicateData(int(Operation.RECORDS), 0, "default", b"", told)
    return Applier(target).apply(message, None, NOW_MS)


def is_large(store: Any, key: bytes) -> bool:
    record = store.record(key)
    return record is not None and record.size >= DELTA_VALUE_MIN_BYTES


def message_for(store: Any, changes: list[tuple[bytes, Change]]) -> SlotRecords:
    """Return the deletions of some keys, and then their records."""
    deletions, records = [], []
    for key, change in changes:
        if record := store.record(key):
            records.append(entry(RECORD, key, record.stamp, record.deadline, record.value))
        elif (deletion := deletion_of(store, key, change))[0]:
            deletions.append(entry(EVICTED if deletion[1] else TOMBSTONE, key, deletion[0]))
    return SlotRecords(store.name, (*deletions, *records))


def contents(store: Any) -> dict[bytes, Any]:
    keys = [key for slot in range(16384) for key in store.slot_keys(slot)]
    return {
        key: (
            store.record(key) and store.record(key).value,
            store.record(key) and store.record(key).deadline,
            store.table.stamp_of(key),
            store.tombstone(key),
        )
        for key in keys
    }


@pytest.mark.parametrize("seed", range(8))
def test_a_batch_holds_the_state_of_the_keys_that_need_no_request_of_their_own(seed: int) -> None:
    rng = random.Random(seed)
    source = keyspace(5)
    store = store_of(source)
    keys = []
    for number in range(200):
        key = b"%d" % number
        kind = rng.randrange(7)
        if kind < 3:
            store.put(key, rng.randbytes(rng.choice((0, 10, 1000))), rng.choice((0, NOW_MS + 1000)))
        elif kind == 3:
            store.put(key, fields(rng.choice((1, 5))))
        elif kind == 4:
            store.put(key, bytes(DELTA_VALUE_MIN_BYTES * 2))
        elif kind == 5:
            store.apply_put(key, b"of another", 0, make_stamp(NOW_MS, 7, number))
        else:
            store.put(key, b"gone")
            store.delete(key)
        if rng.random() < 0.05:
            # A key with no record and no tombstone.
            key = b"unheard of:%d" % number
        keys.append((key, Change(9, 9, 0) if rng.random() < 0.1 else WHOLE))
    source.advance(NOW_MS + rng.choice((0, 2000)))
    acknowledged = {("default", b"3"), ("default", b"4")}
    at = 0
    while at < len(keys):
        payload, batched, single, end = encode_records_batch(store, keys, at, acknowledged)
        assert single == [
            (key, change)
            for key, change in keys[at:end]
            if change.follows or ("default", key) in acknowledged or is_large(store, key)
        ]
        others = [each for each in keys[at:end] if each not in single]
        expected = message_for(store, others)
        assert (payload, batched) == (expected.encode_payload(), others if expected.records else [])
        assert end == len(keys) or len(payload) >= REPLICATION_RUN_BYTES
        at = end


@pytest.mark.parametrize("seed", range(4))
def test_a_batch_of_full_records_leaves_out_only_large_values(seed: int) -> None:
    rng = random.Random(seed)
    store = store_of(keyspace(5))
    keys = [b"%d" % number for number in range(300)]
    for key in keys:
        # Some values are large, and some keys are missing.
        if rng.random() < 0.9:
            store.put(key, bytes(rng.choice((10, 100, 2 * DELTA_VALUE_MIN_BYTES))))
    at = 0
    while at < len(keys):
        told = encode_keys_batch(store, keys, at, WHOLE)
        assert told[0] == message_for(store, [(key, WHOLE) for key in told[1]]).encode_payload()
        assert told[2] == [key for key in keys[at : told[3]] if is_large(store, key)]
        assert sorted(told[1] + told[2]) == sorted(keys[at : told[3]])
        at = told[3]


def test_batch_ends_at_its_size_limit() -> None:
    source = keyspace(5)
    store = store_of(source)
    keys = [(b"%d" % number, WHOLE) for number in range(100)]
    for key, _ in keys:
        store.put(key, bytes(DELTA_VALUE_MIN_BYTES - 1))
    told, run, alone, at = encode_records_batch(store, keys, 0, ())
    assert REPLICATION_RUN_BYTES <= len(told) < REPLICATION_RUN_BYTES + 2 * DELTA_VALUE_MIN_BYTES
    assert (run, alone) == (keys[:at], [])


@pytest.mark.parametrize("seed", range(8))
def test_both_implementations_apply_batches_identically(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(seed)
    compiled, plain = keyspace(5), keyspace(5)
    for target in (compiled, plain):
        store = store_of(target)
        for number in range(0, 60, 2):
            store.apply_put(b"%d" % number, b"before", 0, make_stamp(NOW_MS, 6, number % 5))
        for number in range(1, 60, 4):
            store.apply_delete(b"%d" % number, make_stamp(NOW_MS, 6, 3))
        store.received.clear()
    records = []
    for number in range(80):
        stamp = make_stamp(NOW_MS - rng.choice((0, 1)), rng.choice((5, 6, 7)), rng.randrange(6))
        deadline = rng.choice((0, 0, NOW_MS + 9, NOW_MS - 9))
        value = encoded(fields(3)) if number % 7 == 0 else b"after"
        kind = rng.choice((RECORD, RECORD, RECORD, RECORD, TOMBSTONE, EVICTED))
        records.append(entry(kind, b"%d" % rng.randrange(70), stamp, 0 if kind else deadline, b"" if kind else value))
    # Some batches have more records than the core looks up at once.
    size = 10 if seed % 2 else 70
    for at in range(0, 80, size):
        told = SlotRecords("default", tuple(records[at : at + size])).encode_payload()
        assert applied(compiled, told) is DONE
        with monkeypatch.context() as without:
            without.setattr(apply, "apply_records", lambda *_: 0)
            assert applied(plain, told) is DONE
    assert contents(store_of(compiled)) == contents(store_of(plain))
    assert store_of(compiled).received == store_of(plain).received
    assert store_of(compiled).stamp == store_of(plain).stamp


def test_received_record_turns_a_journaled_deadline_change_into_a_full_record() -> None:
    target = keyspace(5)
    store = store_of(target)
    store.apply_put(b"k", b"1", 0, make_stamp(NOW_MS, 6))
    store.dirty.clear()
    store.set_deadline(b"k", NOW_MS + 5000)
    assert store.dirty[b"k"]
    told = SlotRecords("default", (entry(RECORD, b"k", make_stamp(NOW_MS + 1, 6), 0, b"2"),)).encode_payload()
    assert applied(target, told) is DONE
    assert store.dirty == {b"k": 0}


def test_batch_stops_at_an_invalid_stamp_or_a_full_store() -> None:
    target = keyspace(5)
    store = store_of(target)
    records = [entry(RECORD, b"%d" % number, make_stamp(NOW_MS, 6, number), 0, b"v") for number in range(3)]
    ahead = entry(RECORD, b"ahead", make_stamp(NOW_MS + 3_600_000, 6), 0, b"v")
    invalid = entry(RECORD, b"invalid", make_stamp(STAMP_MAX_MS + 1, 6), 0, b"v")
    assert applied(target, SlotRecords("default", (records[0], ahead, invalid, records[1])).encode_payload()) is REFUSED
    assert [store.peek(key) for key in (b"0", b"ahead", b"invalid", b"1")] == [b"v", b"v", None, None]
    target.maxmemory = 1
    assert applied(target, SlotRecords("default", (records[2],)).encode_payload()) is FULL
    assert store.peek(b"2") is None


def test_truncated_batch_is_rejected_entirely() -> None:
    target = keyspace(5)
    store = store_of(target)
    records = tuple(entry(RECORD, b"%d" % number, make_stamp(NOW_MS, 6), 0, b"value") for number in range(3))
    told = SlotRecords("default", records).encode_payload()
    for end in range(len(told)):
        assert apply_records(store, told[:end], NOW_MS, None) == 0
        if end > 5:
            assert applied(target, told[:end]) is REFUSED
    for at in range(12, len(told), 5):
        # Corrupt lengths must not cause reads past the end.
        apply_records(store, told[:at] + b"\xff\xff\xff\xff" + told[at + 4 :], NOW_MS, None)
    assert type(encoded(fields(1))) is Encoded
    assert type_of(fields(1)).parts is None or store.count <= 4
