"""Hash field expiry and its replication."""

import pytest

from hypercache.slots import SLOTS
from hypercache.store import STAMP_STEP, Store
from hypercache.store.replica import is_same_write
from hypercache.store.table import NEVER
from hypercache.values import decoded, encoded, type_of
from hypercache.values.expiring_hashes import ExpiringHash, expire_at
from hypercache.values.hashes import Hash
from tests.store.stores import NOW, make, never, stamp_of

PRIMARY = bytearray(b"\1") * SLOTS
REPLICA = bytearray(SLOTS)
PAIRS = [(b"a", b"1"), (b"b", b"2"), (b"c", b"3")]


def holding(owned: bytearray = PRIMARY, *, lasts: bool = True) -> Store:
    """Return a store with an empty journal and a hash with two expiring fields, plus a persistent one if ``lasts``."""
    store = make(replicating=True)
    store.owned = owned
    pairs = PAIRS if lasts else PAIRS[:2]
    store.put(b"k", ExpiringHash(pairs, {b"a": NOW + 10, b"b": NOW + 20}))
    assert store.dirty is not None
    store.dirty.clear()
    return store


def seen(store: Store) -> dict[bytes, bytes] | None:
    value = store.get(b"k")
    current = None if value is None else store.current(b"k", value)
    return None if current is None else dict(current)


def test_primary_replicates_field_expiry_as_a_revision() -> None:
    store = holding()
    stamp = stamp_of(store, b"k")
    store.advance(NOW + 10)
    assert seen(store) == {b"b": b"2", b"c": b"3"}
    assert store.dirty == {b"k": -store.table.stamp_of(b"k")}
    # A concurrent write on another node with any later stamp wins.
    assert stamp_of(store, b"k") == stamp + 1
    assert is_same_write(stamp, stamp + 1)
    assert store.apply_put(b"k", encoded(Hash(PAIRS)), 0, stamp + STAMP_STEP)


def test_replica_hides_expired_fields_without_removing_them() -> None:
    store = holding(REPLICA, lasts=False)
    stamp = stamp_of(store, b"k")
    store.advance(NOW + 10)
    assert seen(store) == {b"b": b"2"}
    store.advance(NOW + 20)
    assert seen(store) is None
    store.maintain(never)
    assert store.expire_fields() == 0
    assert (store.dirty, stamp_of(store, b"k"), len(store)) == ({}, stamp, 1)


def test_key_expires_with_its_last_field_and_is_not_resurrected() -> None:
    store = holding(lasts=False)
    record = store.record(b"k")
    assert record is not None
    store.advance(NOW + 20)
    store.maintain(never)
    assert (len(store), store.tombstone(b"k"), store.dirty) == (0, record.stamp + 1, {b"k": -(record.stamp + 1)})
    assert not store.apply_put(b"k", record.value, 0, record.stamp)


def test_field_expiry_keeps_the_key_deadline() -> None:
    store = make(ttl_ms=500)
    store.put(b"k", ExpiringHash(PAIRS, {b"a": NOW + 10}))
    store.set_deadline(b"k", 0)
    store.advance(NOW + 10)
    store.maintain(never)
    assert (seen(store), store.deadline(b"k")) == ({b"b": b"2", b"c": b"3"}, 0)


@pytest.mark.parametrize("way", ["put", "taken", "loaded", "become"])
def test_fields_expire_however_the_value_was_stored(way: str) -> None:
    store, value = make(), ExpiringHash(PAIRS[:2], {b"a": NOW + 10, b"b": NOW + 10})
    if way == "put":
        store.put(b"k", value)
    elif way == "taken":
        store.apply_put(b"k", encoded(value), 0, NOW << 80)
    elif way == "loaded":
        store.load(b"k", value, 0)
    else:
        other = make()
        other.load(b"k", value, 0)
        store.become(other)
    assert store.soonest == NOW + 10
    store.advance(NOW + 10)
    store.expire_due()
    assert len(store) == 0


def test_snapshot_keeps_fields_that_expire_later() -> None:
    store = make()
    fields = [(b"%d" % number, b"v") for number in range(500)]
    store.put(b"k", ExpiringHash(fields, dict.fromkeys([field for field, _ in fields[1:]], NOW + 10)))
    frozen = store.freeze()
    store.advance(NOW + 10)
    assert seen(store) == {b"0": b"v"}
    assert [len(value) for _, value, _ in frozen.records()] == [500]


def test_expiry_index_does_not_grow_with_deleted_keys() -> None:
    store = make()
    for number in range(3000):
        store.put(b"%d" % number, ExpiringHash(PAIRS, {b"a": NOW + 10**9}))
        store.delete(b"%d" % number)
    assert store._due is not None
    assert store._due.count < 300
    store.put(b"k", ExpiringHash(PAIRS, {b"a": NOW + 10**9}))
    store.flush()
    while store.release_one():
        pass
    assert store._due.count == 0


def test_large_hash_tracks_its_field_deadlines() -> None:
    value = Hash((b"%d" % number, b"v") for number in range(1000))
    plain = value.size
    for number in range(999):
        expire_at(value, b"%d" % number, NOW + number)
    assert isinstance(value, ExpiringHash)
    assert value.soonest == NOW
    expire_at(value, b"0", NOW + 5000)
    value.put(b"1", b"w")
    value.discard(b"2")
    value.put_keeping_ttl(b"3", b"w")
    assert value.soonest == NOW + 3
    copy = decoded(encoded(value))
    assert (dict(copy), copy.deadlines, copy.size) == (dict(value), value.deadlines, value.size)
    assert value.expire(NOW + 99) == [b"%d" % number for number in range(3, 100)]
    assert value.soonest == NOW + 100
    assert set(value.expire(NOW + 10**4)) == {b"0", *(b"%d" % number for number in range(100, 999))}
    assert type(value) is Hash
    assert dict(value) == {b"1": b"w", b"999": b"v"}
    assert value.size < plain
    assert type_of(value).parts is None


def test_many_fields_with_one_deadline_expire_in_steps() -> None:
    store, fields = holding(), [b"%d" % number for number in range(3000)]
    store.put(b"k", ExpiringHash([(field, b"v") for field in fields], dict.fromkeys(fields[1:], NOW + 10)))
    stamp, sizes = stamp_of(store, b"k"), []
    store.advance(NOW + 10)
    while store.expire_fields():
        sizes.append(len(store.table.get(b"k")))
    assert (sizes, store.expired_fields) == ([1976, 952, 1], 2999)
    deletions = store.operation_log.since(b"k", stamp, stamp_of(store, b"k") - 1)
    assert [len(each) - 2 for each in deletions] == [1024, 1024]


def expiring_hash(count: int, lasting: int) -> ExpiringHash:
    fields = [b"%d" % number for number in range(count)]
    return ExpiringHash([(field, b"v") for field in fields], dict.fromkeys(fields[lasting:], NOW + 10))


def test_step_limits_the_fields_of_all_hashes_together() -> None:
    store = make(replicating=True)
    for number in range(5):
        store.put(b"%d" % number, expiring_hash(601, 1))
    store.advance(NOW + 10)
    assert (store.expire_fields(), store.expired_fields) == (2, 1200)


def test_hash_without_a_live_field_is_deleted_without_visiting_its_fields() -> None:
    store = holding()
    store.put(b"k", expiring_hash(3000, 0))
    value = store.get(b"k")
    store.advance(NOW + 10)
    assert seen(store) is None
    assert (len(store), store.expired_fields, len(value)) == (0, 3000, 3000)


def test_hash_is_not_copied_after_its_last_deadline() -> None:
    store = holding()
    store.put(b"k", expiring_hash(400, 300))
    value = store.get(b"k")
    store.advance(NOW + 10)
    store.maintain(never)
    assert store.get(b"k") is value
    assert (type_of(value).values, len(value), store.soonest) == (Hash, 300, NEVER)
