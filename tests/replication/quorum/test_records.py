"""Records of a store of level quorum as they travel, and what is compared of them."""

from __future__ import annotations

import random

from hypercache.changes.record_codec import NOTHING, RECORD, TOMBSTONE
from hypercache.changes.stamps import joined
from hypercache.replication.quorum.records import digest_of, known, rewrite, stamp_of, take, told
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


def test_what_a_store_holds_of_a_key_is_the_same_where_it_is_taken() -> None:
    here, there = store(1), store(2)
    for change in (lambda: here.put(KEY, b"v", here.now_ms + 5), lambda: here.delete(KEY)):
        change()
        take(there, told(here, KEY))
        assert (there.record(KEY), stamp_of(there, KEY)) == (here.record(KEY), stamp_of(here, KEY))
        assert digest_of(there, SLOT) == digest_of(here, SLOT)
        assert [(each.key, joined(each.hlc, each.origin)) for each in known(there, [SLOT])] == [(KEY, stamp_of(here, KEY))]


def test_kinds_tell_records_deletions_and_nothing_apart() -> None:
    here = store()
    assert told(here, KEY).kind == NOTHING
    here.put(KEY, b"v")
    assert told(here, KEY).kind == RECORD
    here.delete(KEY)
    assert told(here, KEY).kind == TOMBSTONE


def test_who_knows_of_a_deletion_holds_something_else_than_who_does_not() -> None:
    here, there = store(1), store(2)
    here.put(KEY, b"v")
    here.delete(KEY)
    # Of two that hold no record, one would let the record of a third come back.
    assert digest_of(here, SLOT) != digest_of(there, SLOT)


def test_what_is_rewritten_is_later_than_what_it_is_to_replace() -> None:
    here, there = store(1), store(2)
    here.put(KEY, b"mine")
    there.advance(there.now_ms + 60_000)
    there.put(KEY, b"theirs")
    above = stamp_of(there, KEY)
    assert rewrite(here, KEY, told(here, KEY), above) > above
    assert here.peek(KEY) == b"mine"
    rewrite(here, KEY, told(store(), KEY), stamp_of(here, KEY))
    assert (here.peek(KEY), here.tombstone(KEY) > above) == (None, True)
