"""Expiry in quorum stores: only a write by the primary removes a key (consistency.md, rule 9)."""

import pytest

from hypercache.slots import SLOTS, slot_of
from hypercache.store import STAMP_STEP, Store
from tests.store.stores import NOW, make, never, stamp_at, stamp_of

PRIMARY = bytearray(b"\1") * SLOTS
REPLICA = bytearray(SLOTS)


def quorum(owned: bytearray, policy: str = "none") -> Store:
    store = make(policy, replicating=True)
    store.received = {}
    store.expires_alone = False
    store.owned = owned
    return store


def late(owned: bytearray) -> Store:
    """Return a store with an empty journal and a key past its deadline."""
    store = quorum(owned)
    store.put(b"k", b"v", NOW + 10)
    store.advance(NOW + 10)
    assert store.dirty is not None
    store.dirty.clear()
    return store


READS = ["get", "peek", "contains", "touch", "deadline", "idle_seconds", "memory_of"]


@pytest.mark.parametrize("name", READS)
def test_read_on_the_primary_deletes_an_expired_key_with_a_write(name: str) -> None:
    store = late(PRIMARY)
    stamp = stamp_of(store, b"k")
    assert not getattr(store, name)(b"k")
    assert store.dirty == {b"k": 0}
    assert store.tombstone(b"k") > stamp
    assert (store.expired, len(store)) == (1, 0)


@pytest.mark.parametrize("name", READS)
def test_a_read_on_a_replica_sees_the_key_until_the_primary_has_deleted_it(name: str) -> None:
    store = late(REPLICA)
    seen = getattr(store, name)(b"k")
    assert seen is not None
    assert seen is not False
    assert (store.dirty, store.expired, len(store), store.misses) == ({}, 0, 1, 0)
    deleted = stamp_of(store, b"k") + STAMP_STEP
    assert store.apply_delete(b"k", deleted)
    assert not getattr(store, name)(b"k")
    assert store.tombstone(b"k") == deleted


@pytest.mark.parametrize("owned", [PRIMARY, REPLICA], ids=["primary", "replica"])
def test_background_work_does_not_drop_expired_keys(owned: bytearray) -> None:
    store = late(owned)
    store.advance(NOW + 10**6)
    store.maintain(never)
    assert (len(store), store.dirty) == (1, {})
    assert store.record(b"k") is not None
    assert (list(store.keys()), store.scan(0, 9)[1], store.random_key() if owned is REPLICA else b"k") == ([b"k"], [b"k"], b"k")
    assert store.keys_in_slot(slot_of(b"k"), 9) == [b"k"]
    assert len(store) == 1


def test_primary_finds_expired_keys_and_deletes_them_with_a_write() -> None:
    store = quorum(PRIMARY)
    for number in range(1000):
        store.put(b"%d" % number, b"v", NOW + 10 + number % 2 * 10**6)
    store.put(b"forever", b"v")
    assert store.due_keys(10) == []
    store.advance(NOW + 10)
    assert store.dirty is not None
    store.dirty.clear()
    assert len(store.due_keys(7)) == 7
    rounds = 0
    while keys := store.due_keys(64):
        for key in keys:
            assert store.delete_expired(key)
            assert not store.delete_expired(key)
        rounds += 1
    assert rounds == 8
    assert store.dirty == dict.fromkeys([b"%d" % number for number in range(0, 1000, 2)], 0)
    assert (store.expired, len(store)) == (500, 501)
    assert store.soonest == NOW + 10 + 10**6


def test_live_key_is_not_deleted_as_expired() -> None:
    store = quorum(PRIMARY)
    store.put(b"k", b"v", NOW + 10)
    store.put(b"n", b"v")
    store.advance(NOW + 10)
    assert store.due_keys(9) == [b"k"]
    store.put(b"k", b"w", NOW + 20)
    assert not store.delete_expired(b"k")
    assert not store.delete_expired(b"n")
    assert not store.delete_expired(b"none")
    assert store.due_keys(9) == []
    store.advance(NOW + 20)
    assert store.due_keys(9) == [b"k"]


def test_replica_expires_keys_only_after_promotion() -> None:
    store = late(REPLICA)
    assert store.due_keys(9) == []
    assert not store.delete_expired(b"k")
    assert len(store) == 1
    store.owned = PRIMARY
    assert store.due_keys(9) == [b"k"]
    assert store.delete_expired(b"k")


def test_replica_applies_changes_without_checking_the_clock() -> None:
    store = quorum(REPLICA)
    assert store.apply_put(b"k", b"v", NOW - 5, stamp_at(1))
    assert store.get(b"k") == b"v"
    assert store.apply_deadline(b"k", NOW - 3, stamp_at(2), stamp_at(1))
    assert store.get(b"k") == b"v"
    assert stamp_of(store, b"k") == stamp_at(2)
    assert store.received == {b"k": 0}


def test_eviction_deletes_an_expired_key_with_a_write() -> None:
    store = quorum(PRIMARY, "lru")
    store.put(b"k", b"v", NOW + 10)
    store.advance(NOW + 10)
    assert store.dirty is not None
    store.dirty.clear()
    assert store.evict_one()
    assert (store.expired, store.evicted, store.dirty) == (1, 0, {b"k": 0})
