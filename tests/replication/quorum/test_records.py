"""Wire records and digests of quorum stores."""

import random

from hypercache.changes.record_codec import NOTHING, RECORD, TOMBSTONE
from hypercache.changes.stamps import joined
from hypercache.replication.quorum.records import apply_if_newer, current_record, digest_of, known_keys, rewrite
from hypercache.slots import slot_of
from hypercache.store.store import Store

KEY = b"k"
SLOT = slot_of(KEY)


def store(origin: int = 1) -> Store:
    made = Store("s", origin=origin, rng=random.Random(1))
    made.dirty = {}
    made.expires_alone = False
    made.advance(1_800_000_000_000)
    return made


def test_replicated_record_is_identical_at_the_receiver() -> None:
    here, there = store(1), store(2)
    for change in (lambda: here.put(KEY, b"v", here.now_ms + 5), lambda: here.delete(KEY)):
        change()
        apply_if_newer(there, current_record(here, KEY))
        assert (there.record(KEY), there.last_stamp(KEY)) == (here.record(KEY), here.last_stamp(KEY))
        assert digest_of(there, SLOT) == digest_of(here, SLOT)
        assert [(each.key, joined(each.hlc, each.origin)) for each in known_keys(there, [SLOT])] == [(KEY, here.last_stamp(KEY))]


def test_kind_distinguishes_records_tombstones_and_missing_keys() -> None:
    here = store()
    assert current_record(here, KEY).kind == NOTHING
    here.put(KEY, b"v")
    assert current_record(here, KEY).kind == RECORD
    here.delete(KEY)
    assert current_record(here, KEY).kind == TOMBSTONE


def test_tombstone_changes_the_digest() -> None:
    here, there = store(1), store(2)
    here.put(KEY, b"v")
    here.delete(KEY)
    # Neither has the record, but the one without the tombstone would let a third node resurrect it.
    assert digest_of(here, SLOT) != digest_of(there, SLOT)


def test_rewritten_record_is_newer_than_the_one_it_replaces() -> None:
    here, there = store(1), store(2)
    here.put(KEY, b"mine")
    there.advance(there.now_ms + 60_000)
    there.put(KEY, b"theirs")
    above = there.last_stamp(KEY)
    assert rewrite(here, KEY, current_record(here, KEY), above) > above
    assert here.peek(KEY) == b"mine"
    rewrite(here, KEY, current_record(store(), KEY), here.last_stamp(KEY))
    assert (here.peek(KEY), here.tombstone(KEY) > above) == (None, True)
