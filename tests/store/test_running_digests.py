"""The digests and comparisons of a large store equal their definitions after any change."""

import random

import pytest
from xxhash import xxh64_intdigest

from hypercache.replication.sync.diff import compare_slots, keys_of, listed_records
from hypercache.slots import slot_of
from tests.store.stores import make_keyspace, store_of

TAGS = [b"{%d}" % number for number in range(4)]
SLOTS = [slot_of(tag) for tag in TAGS]


def large_stores():
    keyspace = make_keyspace("lru")
    keyspace.start_journals(lambda store: None)
    stores = store_of(keyspace, 0), store_of(keyspace, 1)
    for store in stores:
        for number in range(1500):
            store.put(b"{other}%d" % number, b"")
    return keyspace, *stores


def defined_digest(store, slot):
    records = ((key, store.table.stamp_of(key)) for key in store.table.keys(slot, store.now_ms))
    return sum(xxh64_intdigest(stamp.to_bytes(16) + key) for key, stamp in records) % (1 << 64)


def change(rng, keyspace, store):
    key = rng.choice(TAGS) + b"%d" % rng.randrange(12) * rng.choices((1, 300), (30, 1))[0]
    deadline = rng.choice((0, 0, store.now_ms + rng.randrange(1, 50)))
    rng.choice(
        [
            lambda: store.put(key, bytes(rng.randrange(40)), deadline),
            lambda: store.apply_put(key, b"", deadline, store.next_stamp() + 5),
            lambda: store.delete(key),
            lambda: store.set_deadline(key, deadline),
            lambda: keyspace.advance(store.now_ms + 3),
            store.expire_due,
        ]
    )()


@pytest.mark.parametrize("seed", range(3))
def test_digests_follow_random_changes(seed):
    rng, (keyspace, store, other) = random.Random(seed), large_stores()
    for step in range(1500):
        # Writes update the digests of slots with 16 records. These slots stay below that, cross it, or stay above it.
        for tag, count in zip(TAGS, (0, 11, 16, 16), strict=True) if step % 100 == 0 else ():
            for number in range(count):
                store.put(b"%skept%d" % (tag, number), b"")
        change(rng, keyspace, store)
        if step % 100 == 99:
            store.exchange(other) if rng.random() < 0.5 else store.drop_slot(rng.choice(SLOTS))
        if rng.random() < 0.3:
            assert [store.slot_digest(slot) for slot in SLOTS] == [defined_digest(store, slot) for slot in SLOTS], step


def test_a_write_causes_no_slot_to_be_hashed_again():
    keyspace, store, _ = large_stores()
    slot = slot_of(b"other")
    assert (store.digest_cost(slot), store.joint_digest([slot], 1499)) == (1500, None)
    store.slot_digest(slot)
    store.put(b"{other}1", b"longer" * 10)
    store.delete(b"{other}2")
    store.set_deadline(b"{other}3", store.now_ms + 1)
    assert store.evict_among(None, 5) == 5
    keyspace.advance(store.now_ms + 1)
    store.expire_due()
    assert (store.digest_cost(slot), store.joint_digest([slot], 0)) == (0, defined_digest(store, slot))


def test_the_comparison_of_slots_equals_that_of_their_summaries():
    rng, (keyspace, one, other) = random.Random(1), large_stores()
    for _ in range(500):
        change(rng, keyspace, rng.choice((one, other)))
        ours, theirs = (dict(pair for slot in SLOTS for pair in store.slot_summary(slot)) for store in (one, other))
        told = listed_records(other, SLOTS)
        assert sorted((each.key_hash, each.hlc << 64 | each.origin) for each in told) == sorted(theirs.items())
        owed = {key_hash for key_hash, stamp in ours.items() if stamp > max(one.floor, theirs.get(key_hash, 0))}
        wanted = {key_hash for key_hash, stamp in theirs.items() if stamp > max(one.floor, ours.get(key_hash, 0))}
        keys, hashes = compare_slots(one, SLOTS, told)
        assert (sorted(keys), sorted(hashes)) == (sorted(keys_of(one, SLOTS, owed)), sorted(wanted))
        if keys and rng.random() < 0.2 and (record := one.record(keys[0])):
            other.apply_put(keys[0], record.value, record.deadline, record.stamp)
