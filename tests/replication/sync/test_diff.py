"""Slot comparison between two replicas, and transfer of the missing records."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from xxhash import xxh64_intdigest

from hypercache.replication.stream.backfill import Backfill
from hypercache.replication.sync._limits import ANTI_ENTROPY_WANTED_MAX_COUNT
from hypercache.replication.sync.diff import compare_slots, keys_of, listed_records, wanted_records
from hypercache.replication.sync.rate_limit import RateLimit
from hypercache.slots import slot_of
from hypercache.store import Keyspace, Store
from hypercache.wire.messages import KnownRecord

NOW_MS = 1_800_000_000_000
KEYS = [b"{tag}%d" % number for number in range(6)]
SLOT = slot_of(KEYS[0])


def make(origin: int) -> Store:
    keyspace = Keyspace(origin=origin, rng=random.Random(origin))
    keyspace.advance(NOW_MS)
    keyspace.start_journals(lambda store: None)
    store = keyspace.by_name("default")
    assert store is not None
    return store


def known(stamps: dict[bytes, int]) -> list[KnownRecord]:
    return [KnownRecord(xxh64_intdigest(key), stamp >> 64, stamp & (1 << 64) - 1) for key, stamp in stamps.items()]


STAMPS = st.dictionaries(st.sampled_from(KEYS), st.integers(1, 3).map(lambda n: n << 64 | 7))


@pytest.mark.medium
@given(STAMPS, STAMPS, st.sampled_from([0, 1 << 64 | 7, 2 << 64 | 7]))
def test_compare_selects_exactly_the_missing_or_older_records_above_the_floor(
    held: dict[bytes, int], told: dict[bytes, int], floor: int
) -> None:
    store = make(5)
    for key, stamp in held.items():
        store.apply_put(key, b"v", 0, stamp)
    store.apply_flush(floor)
    kept = {key: stamp for key, stamp in held.items() if stamp > floor}
    owed, wanted = compare_slots(store, [SLOT], known(told))
    assert set(owed) == {key for key, stamp in held.items() if stamp > floor and stamp > told.get(key, 0)}
    assert set(wanted) == {xxh64_intdigest(key) for key, stamp in told.items() if stamp > kept.get(key, 0)}
    assert len(wanted) == len(set(wanted))


def pull(replica: Store, source: Store) -> int:
    """Give a replica the versions in a slot that it lacks. Return how many those are."""
    owed, _ = compare_slots(source, [SLOT], listed_records(replica, [SLOT]))
    for key in owed:
        record = source.record(key)
        if record is not None:
            replica.apply_put(key, record.value, record.deadline, record.stamp)
        else:
            replica.apply_delete(key, source.tombstone(key))
    return len(owed)


def level(one: Store, other: Store) -> int:
    return pull(one, other) + pull(other, one)


WRITES = st.lists(
    st.tuples(st.integers(0, 1), st.sampled_from(KEYS), st.sampled_from(["put", "delete", "expire", "flush"])), max_size=20
)


@settings(deadline=None)
@given(WRITES)
def test_two_stores_converge_after_each_has_pulled_from_the_other(writes: list[tuple[int, bytes, str]]) -> None:
    stores = [make(5), make(9)]
    for number, (which, key, what) in enumerate(writes):
        store = stores[which]
        store.advance(NOW_MS + number)
        if what == "put":
            store.put(key, b"%d" % number)
        elif what == "delete":
            store.delete(key)
        elif what == "expire":
            store.set_deadline(key, NOW_MS + 10_000)
        else:
            store.flush()
    for store in stores:
        store.apply_flush(max(each.floor for each in stores))
        store.advance(NOW_MS + 100)
    level(*stores)
    one, other = (
        {key: (record.value, record.deadline, record.stamp) for key in KEYS if (record := store.record(key)) is not None}
        for store in stores
    )
    assert one == other
    assert stores[0].slot_digest(SLOT) == stores[1].slot_digest(SLOT)
    assert level(*stores) == 0


def test_deletion_is_synced_and_not_resurrected() -> None:
    one, other = make(5), make(9)
    one.put(b"{tag}0", b"v")
    level(one, other)
    one.delete(b"{tag}0")
    assert level(other, one) == 1
    assert other.peek(b"{tag}0") is None
    assert one.peek(b"{tag}0") is None


def test_too_many_missing_records_request_everything() -> None:
    assert wanted_records(list(range(3)))[0] is False
    assert [each.key_hash for each in wanted_records(list(range(3)))[1]] == [0, 1, 2]
    assert wanted_records(list(range(ANTI_ENTROPY_WANTED_MAX_COUNT + 1))) == (True, ())


def test_keys_of_returns_all_keys_without_a_hash_filter() -> None:
    store = make(5)
    for key in (b"a", b"b", b"c"):
        store.put(key, b"v")
    store.delete(b"b")
    assert set(keys_of(store, [slot_of(b"a"), slot_of(b"b")], None)) == {b"a", b"b"}
    assert keys_of(store, [slot_of(b"a")], set()) == []


def test_keys_of_finds_records_and_tombstones_by_hash() -> None:
    store = make(5)
    for key in KEYS:
        store.put(key, b"v")
    store.delete(KEYS[0])
    store.delete(KEYS[1])
    assert sorted(keys_of(store, [SLOT], {xxh64_intdigest(key) for key in (*KEYS[1:4], b"missing")})) == KEYS[1:4]


def test_backfill_completes_once_when_fully_acked() -> None:
    ended: list[tuple[int, bool]] = []
    owed = Backfill("default", [b"a", b"b"], lambda taken, complete: ended.append((taken, complete)))
    for _ in range(2):
        owed.keys.popleft()
        owed.sent(100)
    owed.on_response(accepted=True)
    assert not ended
    owed.on_response(accepted=True)
    owed.abort()
    assert ended == [(2, True)]
    assert owed.sent_bytes == 200


def test_rate_limit_delays_excess_and_caps_idle_credit() -> None:
    pace = RateLimit(1000, 0.0)
    assert pace.wait(0.0) == 0
    pace.spend(2000)
    wait = pace.wait(0.0)
    assert 1.5 < wait < 2.0
    assert pace.wait(wait - 0.1) > 0
    assert pace.wait(wait + 0.01) == 0
    # An idle hour earns only 0.25 s of credit.
    assert pace.wait(3600.0) == 0
    pace.spend(500)
    assert pace.wait(3600.0) > 0.2
    assert pace.spent_bytes == 2500


def test_zero_rate_means_unlimited() -> None:
    pace = RateLimit(0, 0.0)
    pace.spend(1 << 40)
    assert pace.wait(0.0) == 0
