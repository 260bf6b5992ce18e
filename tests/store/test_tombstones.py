"""Tombstones of deleted keys and their limits."""

from itertools import pairwise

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


def test_tombstones_expire_after_their_ttl() -> None:
    store = make(replicating=True, tombstone_ttl_ms=1000)
    for number in range(50):
        store.advance(NOW + number)
        store.put(b"%d" % number, b"v")
        store.delete(b"%d" % number)
    store.advance(NOW + 1020)
    store.maintain(never)
    left = [number for number in range(50) if store.tombstone(b"%d" % number)]
    assert left == list(range(20, 50))
    store.advance(NOW + 5000)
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
    buried = Tombstones(10_000, 1000)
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
    buried = Tombstones(10_000, 1000)
    for number in range(1000):
        bury(buried, b"%d" % number, stamp_at(number))
        buried.discard(slot_of(b"%d" % number), b"%d" % number)
    buried.collect(0, never)
    assert (buried.count, buried.used_bytes) == (0, 0)


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(["bury", "discard", "collect"]), st.integers(0, 30)), max_size=200), st.integers(0, 12))
def test_tombstones_behave_as_a_dictionary_of_the_latest_deletions(steps: list[tuple[str, int]], limit: int) -> None:
    buried = Tombstones(limit, 1000)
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


# Tombstones of a slot


def fill(buried: Tombstones, tag: bytes, first: int, count: int) -> list[bytes]:
    keys = [b"%d{%s}" % (number, tag) for number in range(first, first + count)]
    for number, key in enumerate(keys, first):
        bury(buried, key, stamp_at(number))
    return keys


def test_slot_tombstones_are_collected_up_to_a_fully_replicated_stamp() -> None:
    store = make(replicating=True)
    for number in range(10):
        store.apply_delete(b"%d{t}" % number, stamp_at(number + 1))
        store.apply_delete(b"%d{u}" % number, stamp_at(number + 1))
    store.collect_slot(slot_of(b"{t}"), stamp_at(6))
    assert [number for number in range(10) if store.tombstone(b"%d{t}" % number)] == [6, 7, 8, 9]
    assert all(store.tombstone(b"%d{u}" % number) for number in range(10))
    assert (store.tombstones, store.tombstones_lost) == (14, 0)
    # Older records are accepted again. The caller must prove that none can arrive.
    assert store.apply_put(b"3{t}", b"v", 0, stamp_at(2))


def test_near_the_limit_oldest_tombstones_of_a_synced_slot_become_its_floor() -> None:
    buried = Tombstones(80, 1000)
    level, behind = slot_of(b"{t}"), slot_of(b"{u}")
    others = fill(buried, b"u", 0, 30)
    known = fill(buried, b"t", 30, 30)
    buried.slot_in_sync(level, stamp_at(49))
    late = fill(buried, b"t", 60, 40)
    assert buried.lost == 0
    assert all(buried.get(behind, key) for key in others)
    assert all(buried.get(level, key) for key in known[20:] + late)
    assert buried.floors == {level: stamp_at(49)}
    assert buried.count == 80


def test_at_the_limit_unsynced_tombstones_are_dropped_and_counted() -> None:
    buried = Tombstones(80, 1000)
    fill(buried, b"u", 0, 100)
    assert (buried.count, buried.lost, buried.floors) == (80, 20, {})


def test_expired_tombstone_is_not_counted_as_lost() -> None:
    buried = Tombstones(80, 1000)
    fill(buried, b"u", 0, 40)
    buried.collect(stamp_at(100), never)
    assert (buried.count, buried.lost, buried.used_bytes) == (0, 0, 0)


def test_record_at_or_below_the_slot_floor_is_reported_as_deleted() -> None:
    store = make(replicating=True, tombstones_max=16)
    slot = slot_of(b"{t}")
    store.apply_put(b"held{t}", b"v", 0, stamp_at(3))
    store.slot_in_sync(slot, stamp_at(20))
    for number in range(1, 40):
        store.apply_delete(b"%d{t}" % number, stamp_at(number))
    floor = store.slot_floor(slot)
    assert stamp_at(1) < floor <= stamp_at(20)
    assert not store.apply_put(b"1{t}", b"old", 0, stamp_at(0))
    assert not store.contains(b"1{t}")
    assert store.tombstone(b"1{t}") == floor
    assert store.tombstone(b"39{t}") == stamp_at(39)
    assert (store.tombstone(b"held{t}"), store.tombstone(b"other")) == (0, 0)
    assert not store.apply_put(b"new{t}", b"v", 0, floor)
    # Stored keys, later stamps and other slots are unaffected.
    assert store.apply_put(b"held{t}", b"w", 0, stamp_at(4))
    assert store.apply_put(b"later{t}", b"v", 0, floor + 1)
    assert store.apply_put(b"other", b"v", 0, stamp_at(1))


def test_dropping_a_slot_or_discarding_the_store_clears_the_floor() -> None:
    for forget in (lambda store: store.drop_slot(slot_of(b"{t}")), lambda store: store.discard_all()):
        store = make(replicating=True, tombstones_max=16)
        store.slot_in_sync(slot_of(b"{t}"), stamp_at(20))
        for number in range(1, 40):
            store.apply_delete(b"%d{t}" % number, stamp_at(number))
        assert store.slot_floor(slot_of(b"{t}"))
        forget(store)
        assert not store.slot_floor(slot_of(b"{t}"))
        assert store.apply_put(b"k{t}", b"v", 0, stamp_at(0))
        # The tombstones are gone too.
        assert store.tombstone(b"39{t}") == 0
        assert store.apply_put(b"39{t}", b"v", 0, stamp_at(1))


def test_synced_stamp_never_decreases() -> None:
    buried = Tombstones(8, 1000)
    buried.slot_in_sync(slot_of(b"{t}"), stamp_at(50))
    buried.slot_in_sync(slot_of(b"{t}"), stamp_at(1))
    fill(buried, b"t", 2, 40)
    assert buried.lost == 0
    assert buried.floors


def test_background_work_frees_collected_tombstones() -> None:
    store = make(replicating=True)
    empty = store.used_bytes()
    for number in range(3000):
        store.apply_delete(b"%d{%d}" % (number, number % 7), stamp_at(number))
    full = store.used_bytes()
    assert full > empty + 200_000
    for tag in range(7):
        store.collect_slot(slot_of(b"{%d}" % tag), stamp_at(2990))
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


def test_settling_many_slots_equals_settling_each() -> None:
    keys = [b"%d" % number for number in range(40)]
    slots = [*map(slot_of, keys[:30]), 1, 2]
    together, singly = Tombstones(1000, 1), Tombstones(1000, 1)
    for buried in (together, singly):
        buried.slot_in_sync(1, stamp_at(30))
        for number, key in enumerate(keys):
            buried.bury(slot_of(key), key, stamp_at(number + 1))
    together.settle(slots, stamp_at(20))
    for slot in slots:
        singly.slot_in_sync(slot, stamp_at(20))
        singly.collect_slot(slot, stamp_at(20))
    assert together.count == 20
    assert [getattr(together, name) for name in Tombstones.__slots__] == [getattr(singly, name) for name in Tombstones.__slots__]


@pytest.mark.parametrize("form", [b"%d", b"{t}%d"], ids=["many slots", "one slot"])
def test_settled_tombstones_are_collected_in_steps_while_keys_change(form: bytes) -> None:
    store, keys = make(replicating=True), [form % number for number in range(3000)]
    store.forgets = False
    for number, key in enumerate(keys):
        store.apply_delete(key, stamp_at(1 + number % 4))
    store.settle_slots(sorted({*map(slot_of, keys)}), stamp_at(3))
    counts = [len(keys), store.tombstones]
    for key in keys[:20]:
        store.maintain(after(1))
        counts.append(store.tombstones)
        store.put(key, b"v")
        store.delete(key)
    assert 0 < max(earlier - later for earlier, later in pairwise(counts)) <= 64
    store.maintain(never)
    assert {key for key, _ in store.buried()} == {*keys[:20], *keys[3::4]}
    assert store.tombstones_lost == 0


@pytest.mark.parametrize("reset", ["drop_slot", "clear", "forget_marks_above"])
@pytest.mark.parametrize("has_begun", [False, True])
def test_a_collection_does_not_outlast_what_the_replicas_had_confirmed(reset: str, has_begun: bool) -> None:
    buried, slot, keys = Tombstones(10_000, 1), slot_of(b"t"), [b"{t}%d" % number for number in range(1100)]
    for key in keys:
        bury(buried, key, stamp_at(1))
    buried.settle([slot], stamp_at(2))
    if has_begun:
        buried.collect_settled(after(1))
    getattr(buried, reset)(*{"drop_slot": [slot], "clear": [], "forget_marks_above": [stamp_at(1)]}[reset])
    for key in keys:
        bury(buried, key, stamp_at(1))
    buried.collect_settled(never)
    assert buried.count == len(keys)


def test_pinned_tombstones_outlast_their_limit_and_a_full_memory() -> None:
    tombstones = Tombstones(2, 1000)
    tombstones.is_pinned = True
    for stamp, key in enumerate((b"a", b"b", b"c"), 1):
        tombstones.bury(slot_of(key), key, stamp)
    assert (tombstones.drop_some(), tombstones.count) == (False, 3)
    tombstones.is_pinned = False
    assert tombstones.drop_some()
