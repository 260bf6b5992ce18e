"""Per-record version vectors: when a store creates, prunes and frees them."""

from hypercache.limits import VECTOR_NODES_MAX_COUNT
from hypercache.slots import slot_of
from hypercache.store import Store
from tests.store.stores import NOW, make, never, stamp_at, stamp_of

OWN = 7
TTL_MS = 60_000


def versioned() -> Store:
    store = make(replicating=True, tombstone_ttl_ms=TTL_MS)
    store.conflict_resolver = object()
    return store


def tend(store: Store, now_ms: int) -> None:
    """Advance the clock and run a full pass of background work."""
    store.advance(now_ms)
    for _ in range(4):
        store.maintain(never)


def told(store: Store, key: bytes, value: bytes | None, steps: int, vector: dict[int, int]) -> int:
    """Apply another node's write and return its stamp."""
    stamp = stamp_at(steps)
    store.apply_version(key, value, 0, stamp, {**vector, 3: stamp >> 64})
    return stamp


def test_a_key_that_one_node_writes_needs_no_vector() -> None:
    store, plain = versioned(), make(replicating=True, tombstone_ttl_ms=TTL_MS)
    for each in (store, plain):
        for number in range(1000):
            each.put(b"%d" % (number % 100), b"v")
        each.delete(b"5")
        each.set_deadline(b"6", NOW + 1000)
    assert store.used_bytes() == plain.used_bytes()
    assert store.vector_of(b"1", stamp_of(store, b"1")) is None


def test_write_inherits_the_vector_of_a_record_tombstone_or_expired_key() -> None:
    store = versioned()
    seen = told(store, b"k", b"theirs", 1, {}) >> 64
    store.put(b"k", b"ours")
    assert store.vector_of(b"k", stamp := stamp_of(store, b"k")) == {3: seen, OWN: stamp >> 64}
    store.set_deadline(b"k", NOW + 10)
    assert store.vector_of(b"k", stamp := stamp_of(store, b"k")) == {3: seen, OWN: stamp >> 64}
    assert store.dirty == {b"k": 0}, "a change of the deadline alone would not tell what the record has seen"
    store.advance(NOW + 20)
    assert store.get(b"k") is None
    assert store.vector_of(b"k", store.tombstone(b"k")) == {3: seen, OWN: stamp >> 64}
    store.put(b"k", b"again")
    store.delete(b"k")
    assert store.vector_of(b"k", stamp := store.tombstone(b"k")) == {3: seen, OWN: stamp >> 64}


def test_old_nodes_are_pruned_from_the_vector_of_a_hot_key() -> None:
    store = versioned()
    told(store, b"k", b"theirs", 1, {})
    for second in range(0, 3 * TTL_MS, 1000):
        store.advance(NOW + second)
        store.put(b"k", b"ours")
        assert (store.vector_of(b"k", stamp_of(store, b"k")) is None) == (second > TTL_MS)
    assert store.vector_of(b"k", stamp_of(store, b"k")) is None


def test_vector_of_an_idle_key_is_pruned_and_freed() -> None:
    store = versioned()
    for number in range(50):
        told(store, b"%d" % number, b"v", 1, {})
    before = store.used_bytes()
    for number in range(50):
        told(store, b"%d" % number, b"v", 2, {5: 1, 6: 1})
    assert store.used_bytes() > before
    for _ in range(60):
        tend(store, NOW + 2 * TTL_MS + 1000)
    assert store.used_bytes() == before


def test_merged_record_keeps_its_latest_vector_entry() -> None:
    store = versioned()
    stamp = stamp_at(5, origin=1000)
    store.apply_version(b"k", b"v", 0, stamp, {3: stamp >> 64, 4: 17, 5: 18})
    assert store.vector_of(b"k", stamp) == {3: stamp >> 64, 4: 17, 5: 18}
    store.advance(NOW + TTL_MS + 1000)
    assert store.vector_of(b"k", stamp) == {3: stamp >> 64}
    for _ in range(3):
        tend(store, NOW + 2 * TTL_MS + 1000)
    assert store.vector_of(b"k", stamp) == {3: stamp >> 64}


def test_vector_is_limited_to_the_most_recent_writers() -> None:
    store = versioned()
    stamp = told(store, b"k", b"v", 1, {100 + number: number for number in range(1, 200)})
    vector = store.vector_of(b"k", stamp)
    assert vector is not None
    assert len(vector) == VECTOR_NODES_MAX_COUNT
    assert {3, 299} <= vector.keys()


def test_vectors_are_freed_on_flush_discard_and_slot_drop() -> None:
    for drop in (Store.flush, Store.discard_all, lambda store: store.drop_slot(slot_of(b"k"))):
        store, plain = versioned(), make(replicating=True, tombstone_ttl_ms=TTL_MS)
        for each in (store, plain):
            each.apply_put(b"k", b"v", 0, stamp_at(1))
        told(store, b"k", b"v", 2, {5: 1})
        assert store.used_bytes() > plain.used_bytes()
        for each in (store, plain):
            drop(each)
            tend(each, NOW + 1)
        assert store.used_bytes() == plain.used_bytes()


def test_vector_snapshot_does_not_change() -> None:
    store = versioned()
    stamp = told(store, b"k", b"v", 1, {5: 1})
    frozen = store.vectors()
    assert frozen is not None
    store.put(b"k", b"new")
    store.put(b"other", b"new")
    assert frozen.seen_by(b"k", stamp) == {3: stamp >> 64, 5: 1}
    assert frozen.seen_by(b"k", stamp + 1) is None
