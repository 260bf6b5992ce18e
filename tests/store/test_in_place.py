"""In-place updates of non-string values, with copy-on-write for snapshots."""

import random

import pytest

from hypercache.slots import slot_of
from hypercache.store import Store
from hypercache.store.table import Frozen
from hypercache.values import decoded, encoded
from tests.store.counters import Counter


@pytest.fixture
def store() -> Store:
    store = Store("", origin=1, rng=random.Random(1))
    store.put(b"k", Counter(9))
    return store


def rows(frozen: Frozen) -> list[tuple[bytes, Counter, int]]:
    """Return the records as a node would load them from the snapshot."""
    return [(key, decoded(encoded(value)), deadline) for key, value, deadline in frozen.records()]


def step(store: Store, key: bytes = b"k") -> Counter:
    counter = store.own(key)
    counter.step()
    store.replace(key, counter)
    return counter


def test_value_is_updated_in_place_without_a_snapshot(store: Store) -> None:
    assert step(store) is step(store)
    assert store.get(b"k") == Counter(9, 2)


def test_snapshot_is_unchanged_and_each_value_is_copied_once(store: Store) -> None:
    store.put(b"other", Counter(7))
    frozen = store.freeze()
    first = step(store)
    assert step(store) is first
    step(store, b"other")
    assert sorted(rows(frozen)) == [(b"k", Counter(9, 0), 0), (b"other", Counter(7, 0), 0)]
    del frozen
    assert store.get(b"k") == Counter(9, 2)


def test_two_snapshots_keep_their_own_point_in_time(store: Store) -> None:
    first = store.freeze()
    step(store)
    second = store.freeze()
    step(store)
    assert [value for _, value, _ in rows(first)] == [Counter(9, 0)]
    assert [value for _, value, _ in rows(second)] == [Counter(9, 1)]


def test_memory_accounting_uses_the_size_at_the_last_put(store: Store) -> None:
    before = store.used_bytes()
    step(store)
    store.put(b"more", Counter(1))
    store.delete(b"more")
    store.delete(b"k")
    store.put(b"k", Counter(9))
    assert store.used_bytes() == before


def test_snapshot_survives_a_store_swap(store: Store) -> None:
    other = Store("other", origin=1, rng=random.Random(1))
    other.put(b"k", Counter(5))
    digests = [each.slot_digest(slot_of(b"k")) for each in (store, other)]
    frozen = store.freeze()
    store.exchange(other)
    assert [each.slot_digest(slot_of(b"k")) for each in (other, store)] == digests
    step(store)
    first = step(other)
    assert step(other) is first
    assert rows(frozen) == [(b"k", Counter(9, 0), 0)]
    del frozen
    # Values are no longer copied.
    for each in (store, other):
        held = each.get(b"k")
        assert step(each) is held
