"""Tombstones of deleted keys and their limits."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.slots import slot_of
from hypercache.store.tombstones import Tombstones
from tests.store.stores import NOW, after, make, never, stamp_at


def bury(buried: Tombstones, key: bytes, stamp: int) -> None:
    buried.bury(slot_of(key), key, stamp)


def test_deletion_leaves_a_tombstone_only_when_replicating() -> None:
    alone, followed = make(), make(replicating=True)
    for store in (alone, followed):
        store.put(b"k", b"v")
        store.put(b"e", b"v", NOW + 1)
        store.delete(b"k")
        store.advance(NOW + 1)
        store.get(b"e")
    assert not alone.tombstone(b"k")
    assert not alone.tombstone(b"e")
    assert followed.tombstone(b"k")
    assert followed.tombstone(b"e")


def test_tombstones_are_bounded_and_the_oldest_go_first() -> None:
    store = make(replicating=True, tombstones_max=10)
    for number in range(50):
        store.put(b"%d" % number, b"v")
        store.delete(b"%d" % number)
    assert [number for number in range(50) if store.tombstone(b"%d" % number)] == list(range(40, 50))


def test_tombstones_are_collected_up_to_a_stamp() -> None:
    store = make(replicating=True)
    for number in range(50):
        store.advance(NOW + number)
        store.put(b"%d" % number, b"v")
        store.delete(b"%d" % number)
    store.advance(NOW + 10**9)
    store.forgets_until = store.tombstone(b"19")
    store.maintain(never)
    left = [number for number in range(50) if store.tombstone(b"%d" % number)]
    assert left == list(range(20, 50))
    store.forgets_until = store.stamp
    store.maintain(never)
    assert not any(store.tombstone(b"%d" % number) for number in range(50))


def test_repeated_deletion_of_one_key_displaces_no_other_tombstone() -> None:
    store = make(replicating=True, tombstones_max=100)
    for number in range(50):
        store.put(b"%d" % number, b"v")
        store.delete(b"%d" % number)
    used = store.used_bytes()
    for _ in range(5000):
        store.put(b"churn", b"v")
        store.delete(b"churn")
    assert all(store.tombstone(b"%d" % number) for number in range(50))
    assert store.used_bytes() < used + 30_000


def test_collection_honors_its_time_budget_even_if_all_entries_are_stale() -> None:
    buried = Tombstones(10_000)
    for number in range(1000):
        bury(buried, b"%d" % number, stamp_at(number))
    for number in range(1000):
        buried.discard(slot_of(b"%d" % number), b"%d" % number)
    calls = 0

    def count() -> bool:
        nonlocal calls
        calls += 1
        return False

    buried.collect(stamp_at(2000), count)
    assert 10 < calls < 20
    for number in range(1000):
        bury(buried, b"%d" % number, stamp_at(number))
    buried.collect(stamp_at(2000), after(2))
    assert 800 < buried.count < 1000


def test_tombstones_under_the_floor_are_forgotten() -> None:
    store = make(replicating=True)
    for number in range(1000):
        store.put(b"%d" % number, b"v")
        store.delete(b"%d" % number)
    used = store.used_bytes()
    store.flush()
    assert not any(store.tombstone(b"%d" % number) for number in range(1000))
    store.maintain(never)
    assert store.used_bytes() < used - 100_000


def test_no_memory_remains_after_all_keys_are_rewritten() -> None:
    buried = Tombstones(10_000)
    for number in range(1000):
        bury(buried, b"%d" % number, stamp_at(number))
        buried.discard(slot_of(b"%d" % number), b"%d" % number)
    buried.collect(0, never)
    assert (buried.count, buried.used_bytes) == (0, 0)


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(["bury", "discard", "collect"]), st.integers(0, 30)), max_size=200), st.integers(0, 12))
def test_tombstones_behave_as_a_dictionary_of_the_latest_deletions(steps: list[tuple[str, int]], limit: int) -> None:
    buried = Tombstones(limit)
    model: dict[bytes, int] = {}
    for number, (action, which) in enumerate(steps):
        key = b"%d" % which
        if action == "bury":
            bury(buried, key, stamp_at(number))
            model.pop(key, None)
            model[key] = stamp_at(number)
            while len(model) > limit:
                del model[next(iter(model))]
        elif action == "discard":
            buried.discard(slot_of(key), key)
            model.pop(key, None)
        else:
            until = stamp_at(number - which)
            buried.collect(until, never)
            model = {key: stamp for key, stamp in model.items() if stamp > until}
        assert {key: buried.get(slot_of(key), key) for key in model} == model
        assert buried.count == len(model)
    buried.collect(stamp_at(10**6), never)
    assert (buried.count, buried.used_bytes) == (0, 0)


# Limits


def fill(buried: Tombstones, tag: bytes, first: int, count: int) -> list[bytes]:
    keys = [b"%d{%s}" % (number, tag) for number in range(first, first + count)]
    for number, key in enumerate(keys, first):
        bury(buried, key, stamp_at(number))
    return keys


def test_at_the_limit_tombstones_are_dropped_and_counted() -> None:
    buried = Tombstones(80)
    fill(buried, b"u", 0, 100)
    assert (buried.count, buried.lost, buried.latest_lost) == (80, 20, stamp_at(19))


def test_expired_tombstone_is_not_counted_as_lost() -> None:
    buried = Tombstones(80)
    fill(buried, b"u", 0, 40)
    buried.collect(stamp_at(100), never)
    assert (buried.count, buried.lost, buried.used_bytes) == (0, 0, 0)
    assert (buried.latest_lost, buried.latest_dropped) == (0, stamp_at(39))


def test_dropping_a_slot_or_discarding_the_store_clears_the_tombstones() -> None:
    for forget in (lambda store: store.drop_slot(slot_of(b"{t}")), lambda store: store.discard_all()):
        store = make(replicating=True, tombstones_max=16)
        for number in range(1, 40):
            store.apply_delete(b"%d{t}" % number, stamp_at(number))
        forget(store)
        assert store.apply_put(b"k{t}", b"v", 0, stamp_at(0))
        assert store.tombstone(b"39{t}") == 0
        assert store.apply_put(b"39{t}", b"v", 0, stamp_at(1))


def test_background_work_frees_collected_tombstones() -> None:
    store = make(replicating=True)
    empty = store.used_bytes()
    for number in range(3000):
        store.apply_delete(b"%d{%d}" % (number, number % 7), stamp_at(number))
    full = store.used_bytes()
    assert full > empty + 200_000
    store.forgets_until = stamp_at(2990)
    store.maintain(never)
    assert store.used_bytes() < empty + (full - empty) // 10


def test_store_without_replicas_journals_deletions_but_keeps_no_tombstones() -> None:
    store = make(replicating=True)
    store.alone = True
    store.put(b"k", b"v")
    store.put(b"e", b"v", NOW + 1)
    assert store.dirty is not None
    store.dirty.clear()
    store.delete(b"k")
    store.advance(NOW + 1)
    store.get(b"e")
    assert (store.tombstones, store.dirty) == (0, {b"k": 0})


def test_pinned_tombstones_outlast_their_limit_and_a_full_memory() -> None:
    tombstones = Tombstones(2)
    tombstones.is_pinned = True
    for stamp, key in enumerate((b"a", b"b", b"c"), 1):
        tombstones.bury(slot_of(key), key, stamp)
    assert (tombstones.drop_some(), tombstones.count) == (False, 3)
    tombstones.is_pinned = False
    assert tombstones.drop_some()
