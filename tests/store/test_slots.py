"""Per-slot operations: count, list, digest and drop."""

import time
from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from xxhash import xxh64_intdigest

from hypercache.slots import SLOTS, flags_of, from_numbered, numbered, slot_of, slots_in, to_numbered, without
from hypercache.store import STAMP_STEP, Store
from tests.store.stores import NOW, after, make, never, stamp_at, stamp_of

if TYPE_CHECKING:
    from collections.abc import Callable

SLOT = slot_of(b"{t}")


def digests(store: Store) -> dict[int, int]:
    return {slot: digest for slot in range(SLOTS) if (digest := store.slot_digest(slot))}


def by_definition(store: Store, slot: int) -> int:
    """Compute the digest from its definition, without the cache."""
    total = 0
    for key in store.keys_in_slot(slot, 10**6):
        total += xxh64_intdigest(stamp_of(store, key).to_bytes(16, "big") + key)
    return total % (1 << 64)


# Slot contents


@pytest.mark.slow
def test_the_keys_of_a_slot_are_counted_and_listed() -> None:
    store = make()
    keys = [b"%d" % number for number in range(1000)]
    for key in keys:
        store.put(key, b"v")
    for slot in range(SLOTS):
        held = {key for key in keys if slot_of(key) == slot}
        assert store.count_in_slot(slot) == len(held)
        assert set(store.keys_in_slot(slot, 10)) == held
    assert store.slots_in_use() == sorted({slot_of(key) for key in keys})


def test_keys_in_slot_honors_the_count() -> None:
    store = make()
    for number in range(50):
        store.put(b"{t}%d" % number, b"v", NOW + 1 if number % 2 else 0)
    store.advance(NOW + 1)
    assert len(store.keys_in_slot(SLOT, 10)) == 10
    assert store.keys_in_slot(SLOT, 0) == []
    assert set(store.keys_in_slot(SLOT, 100)) == {b"{t}%d" % number for number in range(0, 50, 2)}


def test_the_slots_of_an_empty_store_are_empty() -> None:
    store = make()
    assert store.slots_in_use() == []
    assert (store.count_in_slot(7), store.keys_in_slot(7, 1), store.slot_keys(7), store.slot_summary(7)) == (0, [], [], [])
    assert store.slot_digest(7) == 0
    store.drop_slot(7)


def test_summary_lists_records_and_tombstones_above_the_floor() -> None:
    store = make(replicating=True)
    store.apply_delete(b"{t}under", stamp_at(1))
    store.apply_flush(stamp_at(2))
    store.put(b"{t}here", b"v")
    store.put(b"{t}gone", b"v")
    store.delete(b"{t}gone")
    expected = {
        (xxh64_intdigest(b"{t}here"), stamp_of(store, b"{t}here")),
        (xxh64_intdigest(b"{t}gone"), store.tombstone(b"{t}gone")),
    }
    assert set(store.slot_summary(SLOT)) == expected
    assert set(store.slot_keys(SLOT)) == {b"{t}here", b"{t}gone"}
    assert store.tombstone_slots() == [SLOT]


SURVIVOR: dict[str, Callable[[Store], bool]] = {
    "count_in_slot": lambda store: store.count_in_slot(SLOT) == 1,
    "keys_in_slot": lambda store: store.keys_in_slot(SLOT, 9) == [b"{t}late"],
    "slot_keys": lambda store: store.slot_keys(SLOT) == [b"{t}late"],
    "slot_summary": lambda store: len(store.slot_summary(SLOT)) == 1,
    "slot_digest": lambda store: store.slot_digest(SLOT) == by_definition(store, SLOT) != 0,
    "slots_in_use": lambda store: store.slots_in_use() == [SLOT],
}


@pytest.mark.parametrize("name", SURVIVOR)
def test_keys_newer_than_a_remote_flush_are_immediately_visible_in_their_slot(name: str) -> None:
    store = make(replicating=True)
    store.put(b"{t}old", b"v")
    store.put(b"other", b"v")
    flushed = store.next_stamp()
    store.put(b"{t}late", b"v")
    store.apply_flush(flushed)
    assert SURVIVOR[name](store)


# Digests


def test_digest_matches_its_definition() -> None:
    store = make(replicating=True)
    store.apply_put(b"{t}a", b"v", 0, 5 * STAMP_STEP + 3)
    store.apply_put(b"{t}b", b"w", 0, (1 << 100) + 3)
    parts = [(5 * STAMP_STEP + 3).to_bytes(16, "big") + b"{t}a", ((1 << 100) + 3).to_bytes(16, "big") + b"{t}b"]
    assert store.slot_digest(SLOT) == sum(xxh64_intdigest(part) for part in parts) % (1 << 64)


KEYS = [b"{t}a", b"{t}b", b"{t}c"]
Step = tuple[str, int, int]
STEPS = st.lists(
    st.tuples(
        st.sampled_from(
            ["put", "delete", "expire", "apply_put", "apply_delete", "apply_deadline", "advance", "back", "flush", "from"]
        ),
        st.integers(0, 2),
        st.integers(0, 12),
    ),
    min_size=4,
    max_size=25,
)


def take(store: Store, step: Step) -> None:
    action, which, number = step
    key = KEYS[which]
    stamp = stamp_at(number, origin=which + 1)
    if action == "put":
        store.put(key, b"v", NOW + 50 + number if number % 2 else 0)
    elif action == "delete":
        store.delete(key)
    elif action == "expire":
        store.set_deadline(key, NOW + 40 + number)
    elif action == "apply_put":
        store.apply_put(key, b"w", NOW + 45 + number if number % 3 else 0, stamp)
    elif action == "apply_delete":
        store.apply_delete(key, stamp)
    elif action == "apply_deadline":
        store.apply_deadline(key, NOW + 48 + number, stamp, 0)
    elif action == "advance":
        store.advance(max(store.now_ms, NOW + 38 + number))
    elif action == "back":
        store.advance(NOW + number)
    elif action == "from":
        store.apply_flush(stamp)
    else:
        store.flush()


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(STEPS)
def test_cached_digest_equals_the_recomputed_one(steps: list[Step]) -> None:
    store = make(replicating=True)
    for step in steps:
        take(store, step)
        digest = store.slot_digest(SLOT)
        fresh, _, _ = store.table.digest(SLOT, store.now_ms)
        assert digest == fresh
    assert store.slot_digest(SLOT) == by_definition(store, SLOT)


@st.composite
def contents(draw: st.DrawFn) -> dict[bytes, tuple[int, int]]:
    """Keys with their stamps and deadlines."""
    keys = draw(st.lists(st.sampled_from([b"{t}%d" % number for number in range(6)]), unique=True, max_size=6))
    return {
        key: (stamp_at(draw(st.integers(1, 50)), place + 1), draw(st.sampled_from([0, NOW + 10]))) for place, key in enumerate(keys)
    }


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(contents(), st.data())
def test_equal_content_has_equal_digests_whatever_its_order_and_route(
    content: dict[bytes, tuple[int, int]], data: st.DataObject
) -> None:
    found = set()
    for _ in range(2):
        store = make(replicating=True)
        for key in data.draw(st.permutations(list(content))):
            stamp, deadline = content[key]
            route = data.draw(st.sampled_from(["straight", "over an older one", "by way of another key", "asked for between"]))
            if route == "over an older one":
                store.apply_put(key, b"older", 0, stamp - STAMP_STEP)
            elif route == "by way of another key":
                store.apply_put(key + b"x", b"v", 0, stamp_at(1))
                store.apply_delete(key + b"x", stamp_at(2))
            elif route == "asked for between":
                store.slot_digest(SLOT)
            store.apply_put(key, b"v", deadline, stamp)
        found.add(store.slot_digest(SLOT))
    assert len(found) == 1


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(contents(), contents())
def test_differing_content_has_differing_digests(left: dict[bytes, tuple[int, int]], right: dict[bytes, tuple[int, int]]) -> None:
    stores = []
    for content in (left, right):
        store = make(replicating=True)
        for key, (stamp, deadline) in content.items():
            store.apply_put(key, b"v", deadline, stamp)
        stores.append(store)
    same = {key: stamp for key, (stamp, _) in left.items()} == {key: stamp for key, (stamp, _) in right.items()}
    assert (stores[0].slot_digest(SLOT) == stores[1].slot_digest(SLOT)) == same


def test_swapping_the_stamps_of_two_keys_changes_the_digest() -> None:
    store, other = make(replicating=True), make(replicating=True)
    store.apply_put(b"{t}a", b"v", 0, stamp_at(1))
    store.apply_put(b"{t}b", b"v", 0, stamp_at(2))
    other.apply_put(b"{t}a", b"v", 0, stamp_at(2))
    other.apply_put(b"{t}b", b"v", 0, stamp_at(1))
    assert store.slot_digest(SLOT) != other.slot_digest(SLOT)


def test_digest_excludes_expired_keys_even_before_removal() -> None:
    store, other = make(replicating=True), make(replicating=True)
    for each in (store, other):
        each.apply_put(b"{t}stays", b"v", 0, stamp_at(1))
        each.apply_put(b"{t}goes", b"v", NOW + 10, stamp_at(2))
    before = store.slot_digest(SLOT)
    assert other.slot_digest(SLOT) == before
    store.advance(NOW + 9)
    assert store.slot_digest(SLOT) == before
    for each in (store, other):
        each.advance(NOW + 10)
    assert store.get(b"{t}goes") is None
    assert other.slot_digest(SLOT) == store.slot_digest(SLOT) == by_definition(store, SLOT) != before
    # A node with a lagging clock still includes the key.
    other.advance(NOW + 9)
    assert other.slot_digest(SLOT) == before


@pytest.mark.trial
def test_a_digest_of_a_store_of_a_million_keys_takes_less_than_a_millisecond_a_slot() -> None:
    # A slot has this many keys in a store of a million. Use the best of several runs to reduce noise.
    store = make(replicating=True)
    for number in range(61):
        store.put(b"%012d{t}" % number, bytes(100), NOW + 1000 + number)

    def timed() -> float:
        store.put(b"%012d{t}" % 3, bytes(100))
        started = time.thread_time()
        store.slot_digest(SLOT)
        return time.thread_time() - started

    assert min(timed() for _ in range(5)) < 0.001


# Dropping slots


def test_dropped_slot_leaves_no_state_and_is_not_replicated() -> None:
    store = make(replicating=True)
    store.received = {}
    for number in range(300):
        store.put(b"{t}%d" % number, bytes(50), NOW + 99 if number % 2 else 0)
        store.put(b"%d" % number, bytes(50), NOW + 99)
    others = {b"%d" % number for number in range(300)}
    for number in range(100):
        store.delete(b"{t}%d" % number)
    assert store.dirty is not None
    store.dirty.clear()
    store.drop_slot(SLOT)
    assert (store.dirty, store.received) == ({}, {})
    assert set(store.keys()) == {key for key in others if slot_of(key) != SLOT}
    assert len(store) == len(list(store.keys()))
    assert store.volatile == len(store)
    assert (store.slot_keys(SLOT), store.slot_summary(SLOT), store.slot_digest(SLOT)) == ([], [], 0)
    assert not store.tombstone(b"{t}5")
    # Later changes to the slot are accepted, however old their stamps.
    assert store.apply_put(b"{t}5", b"v", 0, stamp_at(0))
    store.advance(NOW + 100)
    store.maintain(never)
    assert list(store.keys()) == [b"{t}5"]


def test_dropped_slot_is_freed_incrementally() -> None:
    store = make(replicating=True)
    store.put(b"keep", b"v", NOW + 5)
    empty = store.used_bytes()
    for number in range(20_000):
        store.put(b"{t}%d" % number, bytes(50), NOW + 99 if number % 2 else 0)
    full = store.used_bytes()
    store.drop_slot(SLOT)
    assert len(store) == 1
    assert store.used_bytes() >= full
    store.maintain(after(5))
    assert empty < store.used_bytes() < full * 0.95
    store.maintain(never)
    assert store.used_bytes() == empty


@pytest.mark.parametrize("emptying", ["flush", "apply_flush", "discard_all"])
def test_emptying_a_store_also_frees_a_dropped_slot(emptying: str) -> None:
    store = make()
    empty = store.used_bytes()
    for number in range(5000):
        store.put(b"{t}%d" % number, bytes(50))
        store.put(b"%d" % number, bytes(50))
    store.drop_slot(SLOT)
    if emptying == "apply_flush":
        store.apply_flush(store.next_stamp())
    else:
        getattr(store, emptying)()
    store.maintain(never)
    assert (store.used_bytes(), len(store)) == (empty, 0)


def test_snapshot_keeps_the_records_of_a_dropped_slot() -> None:
    store = make()
    for number in range(5000):
        store.put(b"{t}%d" % number, b"v", NOW + number)
    frozen = store.freeze()
    store.drop_slot(SLOT)
    store.maintain(never)
    assert sorted(frozen.records()) == sorted((b"{t}%d" % number, b"v", NOW + number) for number in range(5000))


@pytest.mark.parametrize("emptying", ["flush", "apply_flush"])
def test_snapshot_keeps_the_records_of_a_flushed_large_slot(emptying: str) -> None:
    store = make()
    for number in range(5000):
        store.put(b"{t}%d" % number, b"v", NOW + 9)
    frozen = store.freeze()
    if emptying == "flush":
        store.flush()
    else:
        store.apply_flush(store.next_stamp())
        store.discard_all()
    store.maintain(never)
    assert len(list(frozen.records())) == 5000


def test_copy_on_write_of_a_slot_keeps_memory_accounting_correct() -> None:
    store = make()
    empty = store.used_bytes()
    for number in range(3000):
        store.put(b"{t}%d" % number, b"v", NOW + 9)
    for number in range(2900):
        store.delete(b"{t}%d" % number)
    frozen = store.freeze()
    for number in range(2900, 3000):
        store.delete(b"{t}%d" % number)
    assert store.used_bytes() == empty
    assert len(list(frozen.records())) == 100


@pytest.mark.medium
@settings(max_examples=100, deadline=None)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["put", "expiring", "delete", "drop", "flush", "from", "late", "tend", "freeze"]), st.integers(0, 15)
        ),
        max_size=60,
    )
)
def test_a_store_is_a_dictionary_whose_slots_can_be_dropped(steps: list[tuple[str, int]]) -> None:
    store = make(replicating=True)
    keys = [b"%d{%d}" % (number, number % 3) for number in range(16)]
    model: dict[bytes, bytes] = {}
    for number, (action, which) in enumerate(steps):
        key = keys[which]
        if action in ("put", "expiring"):
            store.put(key, b"%d" % number, NOW + 10**6 if action == "expiring" else 0)
            model[key] = b"%d" % number
        elif action == "delete":
            assert store.delete(key) == (model.pop(key, None) is not None)
        elif action == "drop":
            store.drop_slot(slot_of(key))
            model = {each: value for each, value in model.items() if slot_of(each) != slot_of(key)}
        elif action == "flush":
            store.flush()
            model.clear()
        elif action == "from":
            store.apply_flush(store.next_stamp())
            model.clear()
        elif action == "late":
            flushed = store.next_stamp()
            store.put(key, b"%d" % number)
            store.apply_flush(flushed)
            model = {key: b"%d" % number}
        elif action == "freeze":
            assert {each: value for each, value, _ in store.freeze().records()} == model
        else:
            store.maintain(never)
        assert {each: store.peek(each) for each in keys if store.contains(each)} == model
        assert store.slots_in_use() == sorted({slot_of(each) for each in model})
        assert set(slots_in(store.nonempty_slots())) == {*store.slots_in_use(), *store.tombstone_slots()}
        assert len(store) == len(model)
    store.discard_all()
    store.maintain(never)
    store.advance(NOW + 10**12)
    store.maintain(never)
    assert store.used_bytes() == make().used_bytes()


@pytest.mark.parametrize("some", [range(0), range(1, SLOTS), range(0, SLOTS, 7), range(SLOTS)])
def test_slot_set_is_numbered_and_only_a_partial_one_slot_by_slot(some: range) -> None:
    flags, data = flags_of(some), numbered(some)
    with (
        patch("hypercache.slots.slots_in", wraps=slots_in) as encodes,
        patch("hypercache.slots.flags_of", wraps=flags_of) as decodes,
    ):
        assert (to_numbered(flags), from_numbered(data)) == (data, flags)
    assert encodes.called == decodes.called == (len(some) < SLOTS)


SOME_SLOTS = st.sets(st.integers(0, 20) | st.integers(SLOTS - 20, SLOTS - 1))


@given(SOME_SLOTS, SOME_SLOTS)
def test_without_is_the_difference(slots: set[int], others: set[int]) -> None:
    assert without(flags_of(slots), flags_of(others)) == flags_of(slots - others)
