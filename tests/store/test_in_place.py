"""A value that is no string changes in place, and no frozen copy of the store changes with it."""

from __future__ import annotations

import random

import pytest

from hypercache.slots import slot_of
from hypercache.store import Store
from tests.store.counters import Counter


@pytest.fixture
def store() -> Store:
    store = Store("", origin=1, rng=random.Random(1))
    store.put(b"k", Counter(9))
    return store


def step(store: Store, key: bytes = b"k") -> Counter:
    counter = store.own(key)
    counter.step()
    store.replace(key, counter)
    return counter


def test_without_a_copy_a_value_stays_the_same_object(store: Store) -> None:
    assert step(store) is step(store)
    assert store.get(b"k") == Counter(9, 2)


def test_a_copy_stays_as_it_is_and_costs_one_copy_of_each_value(store: Store) -> None:
    store.put(b"other", Counter(7))
    frozen = store.freeze()
    first = step(store)
    assert step(store) is first
    step(store, b"other")
    assert sorted(frozen.records()) == [(b"k", Counter(9, 0), 0), (b"other", Counter(7, 0), 0)]
    del frozen
    assert store.get(b"k") == Counter(9, 2)


def test_each_of_two_copies_has_its_own_moment(store: Store) -> None:
    first = store.freeze()
    step(store)
    second = store.freeze()
    step(store)
    assert [value for _, value, _ in first.records()] == [Counter(9, 0)]
    assert [value for _, value, _ in second.records()] == [Counter(9, 1)]


def test_memory_counts_what_a_value_took_when_it_was_last_put(store: Store) -> None:
    before = store.used_bytes()
    step(store)
    store.put(b"more", Counter(1))
    store.delete(b"more")
    store.delete(b"k")
    store.put(b"k", Counter(9))
    assert store.used_bytes() == before


def test_a_copy_goes_on_when_its_store_is_exchanged_for_another(store: Store) -> None:
    other = Store("other", origin=1, rng=random.Random(1))
    other.put(b"k", Counter(5))
    digests = [each.slot_digest(slot_of(b"k")) for each in (store, other)]
    frozen = store.freeze()
    store.exchange(other)
    assert [each.slot_digest(slot_of(b"k")) for each in (other, store)] == digests
    step(store)
    first = step(other)
    assert step(other) is first
    assert list(frozen.records()) == [(b"k", Counter(9, 0), 0)]
    del frozen
    # Nothing is copied any more.
    for each in (store, other):
        held = each.get(b"k")
        assert step(each) is held
