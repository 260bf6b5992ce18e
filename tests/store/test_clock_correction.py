"""Correction of stamps issued while the node's clock was ahead."""

from hypercache.slots import slot_of
from hypercache.store import Store
from tests.store.stores import NOW, make, stamp_at, stamp_of

HOUR_MS = 3_600_000
LIMIT = (NOW + 60_000) << 80
KEYS = [b"record", b"expires", b"deleted"]


def wrong() -> Store:
    """Return a store whose clock was an hour ahead and is now correct. One key predates the jump."""
    store = make(replicating=True)
    store.put(b"before", b"v")
    store.advance(NOW + HOUR_MS)
    store.put(b"record", b"v")
    store.put(b"expires", b"v", NOW + 2 * HOUR_MS)
    store.put(b"deleted", b"v")
    store.delete(b"deleted")
    store.advance(NOW)
    store.dirty = {}
    return store


def stamps(store: Store) -> dict[bytes, int]:
    return {b"record": stamp_of(store, b"record"), b"expires": stamp_of(store, b"expires"), b"deleted": store.tombstone(b"deleted")}


def test_new_stamps_follow_the_clock_again_but_stay_above_those_in_the_store() -> None:
    store = make(replicating=True)
    store.apply_delete(b"other", theirs := (NOW + 120_000 << 80) + 3)
    store.advance(NOW + HOUR_MS)
    store.advance(NOW)
    store.rewind_stamps(store.stamp)
    assert store.tombstone(b"other") == theirs < store.next_stamp() < NOW + 120_001 << 80


def test_backdated_records_keep_their_order_and_lose_to_later_writes() -> None:
    store = wrong()
    before = stamps(store)
    store.rewind_stamps(LIMIT)
    assert sorted(stamps(store), key=stamps(store).__getitem__) == sorted(before, key=before.__getitem__)
    assert store.dirty == {}
    for key in KEYS:
        assert store.apply_put(key, b"theirs", 0, stamp_at(-(10**9)))


def test_digests_reflect_corrected_stamps() -> None:
    store = wrong()
    before = store.slot_digest(slot_of(b"record"))
    store.rewind_stamps(LIMIT)
    assert store.slot_digest(slot_of(b"record")) != before


def test_flush_with_a_future_stamp_does_not_block_writes_after_correction() -> None:
    store = wrong()
    store.apply_flush(store.next_stamp())
    assert not store.apply_put(b"k", b"v", 0, stamp_at(1))
    store.rewind_stamps(LIMIT)
    assert list(store.keys()) == []
    assert store.apply_put(b"k", b"v", 0, stamp_at(2))


def test_backdated_records_stay_above_the_floor_in_their_order() -> None:
    store, other = wrong(), make(replicating=True)
    for each in (store, other):
        each.apply_flush((NOW - HOUR_MS) << 80)
    before = stamps(store)
    store.rewind_stamps(LIMIT)
    after = stamps(store)
    assert sorted(after, key=after.__getitem__) == sorted(before, key=before.__getitem__)
    for key in KEYS:
        assert other.apply_put(key, b"v", 0, after[key])
        assert store.apply_put(key, b"theirs", 0, stamp_at(0))
