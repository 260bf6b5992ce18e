"""Near cache entries: an invalidated value is never served, whatever the order or loss of messages (rule 18)."""

import random

import pytest

from hypercache.proxy.near_cache.entries import NearEntries

SLOT = 7


def test_value_read_before_a_known_invalidation_is_not_cached() -> None:
    near = NearEntries()
    near.invalidate("a", SLOT, 1, 0, [b"k"])
    assert not near.fill("a", SLOT, 1, 0, b"k", b"old", 10)
    assert near.get(b"k", 0) is None
    assert near.fill("a", SLOT, 1, 1, b"k", b"new", 10)
    assert near.get(b"k", 0) == (b"new",)


def test_get_all_requires_every_key_to_be_cached_and_fresh() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"value", 10)
    near.fill("a", SLOT, 1, 0, b"gone", None, 5)
    assert near.get_all([b"k", b"gone"], 4, b"nil") == [b"value", b"nil"]
    assert near.get_all([b"k", b"gone"], 5, b"nil") is None
    assert near.get_all([b"k", b"unknown"], 4, b"nil") is None


def test_late_invalidation_does_not_drop_a_newer_value() -> None:
    near = NearEntries()
    assert near.fill("a", SLOT, 1, 1, b"k", b"new", 10)
    near.invalidate("a", SLOT, 1, 0, [b"k"])
    assert near.get(b"k", 0) == (b"new",)
    near.invalidate("a", SLOT, 1, 1, [b"k"])
    assert near.get(b"k", 0) is None


def test_a_gap_flushes_the_slot_and_no_other() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"one", b"1", 10)
    near.fill("a", SLOT, 1, 0, b"two", b"2", 10)
    near.fill("a", SLOT + 1, 1, 0, b"other", b"3", 10)
    near.invalidate("a", SLOT, 1, 1, [b"unrelated"])
    assert (near.get(b"one", 0), near.get(b"two", 0), near.get(b"other", 0)) == (None, None, (b"3",))
    # The missing invalidation arrives late. Older values are still rejected.
    assert not near.fill("a", SLOT, 1, 1, b"one", b"1", 10)
    near.invalidate("a", SLOT, 1, 0, [b"one"])
    assert near.fill("a", SLOT, 1, 2, b"one", b"1b", 10)


def test_new_view_flushes_the_slot_and_rejects_values_of_the_old_view() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.invalidate("a", SLOT, 2, 0, [b"unrelated"])
    assert near.get(b"k", 0) is None
    assert not near.fill("a", SLOT, 1, 1, b"k", b"1", 10)
    assert near.fill("a", SLOT, 2, 1, b"k", b"2", 10)
    near.fill("a", SLOT, 2, 1, b"l", b"2", 10)
    assert near.fill("a", SLOT, 3, 1, b"m", b"3", 10)
    assert (near.get(b"k", 0), near.get(b"l", 0), near.get(b"m", 0)) == (None, None, (b"3",))


def test_fill_from_a_new_source_replaces_all_entries_of_the_slot() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.invalidate("b", SLOT, 2, 0, [b"l"])
    assert near.get(b"k", 0) == (b"1",)
    assert not near.fill("b", SLOT, 2, 0, b"l", b"old", 10)
    assert near.fill("b", SLOT, 2, 1, b"l", b"new", 10)
    assert (near.get(b"k", 0), near.get(b"l", 0)) == (None, (b"new",))


def test_link_loss_drops_only_entries_from_that_source() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.fill("b", SLOT + 1, 1, 0, b"l", b"2", 10)
    near.drop_source("a")
    assert (near.get(b"k", 0), near.get(b"l", 0), len(near)) == (None, (b"2",), 1)
    near.drop_source("a")


def test_flush_drops_all_entries_and_rejects_earlier_reads() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 3, b"k", b"1", 10)
    near.flush("a", 5)
    assert len(near) == near.used_bytes == 0
    assert not near.fill("a", SLOT + 1, 1, 4, b"l", b"old", 10)
    assert near.fill("a", SLOT + 1, 1, 5, b"l", b"new", 10)
    near.invalidate("a", SLOT, 1, 5, [b"k"])
    assert near.get(b"l", 0) == (b"new",)


def test_entries_expire_and_free_their_memory() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.fill("a", SLOT, 1, 0, b"gone", None, 20)
    assert near.get(b"k", 9.9) == (b"1",)
    assert near.get(b"k", 10) is None
    assert near.get(b"gone", 10) == (None,)
    near.forget(b"gone")
    assert near.used_bytes == 0


def test_least_recently_used_key_is_evicted_first() -> None:
    near = NearEntries()
    for name in (b"a", b"b", b"c"):
        near.fill("n", SLOT, 1, 0, name, name, 10)
    near.get(b"a", 0)
    assert near.forget_oldest()
    assert [near.get(name, 0) is not None for name in (b"a", b"b", b"c")] == [True, False, True]
    near.forget_slot(SLOT)
    assert not near.forget_oldest()


@pytest.mark.parametrize("seed", range(60))
def test_no_entry_predates_a_received_or_skipped_invalidation(seed: int) -> None:
    """A node has a few keys in one slot. Responses and invalidations are reordered, and some invalidations are lost."""
    rng = random.Random(seed)
    near = NearEntries()
    keys = [b"k%d" % number for number in range(4)]
    versions = dict.fromkeys(keys, 0)
    changes: list[tuple[int, bytes, int]] = []
    fills: list[tuple[int, bytes, int]] = []
    waiting: list[tuple[int, bytes]] = []
    received = 0
    known: dict[bytes, int] = dict.fromkeys(keys, 0)
    for _ in range(400):
        step = rng.random()
        key = rng.choice(keys)
        if step < 0.25:
            versions[key] += 1
            waiting.append((len(changes), key))
            changes.append((len(changes), key, versions[key]))
        elif step < 0.55:
            fills.append((len(changes), key, versions[key]))
        elif step < 0.75 and fills:
            sequence, which, version = fills.pop(rng.randrange(len(fills)))
            near.fill("n", SLOT, 1, sequence, which, b"%d" % version, 1)
        elif waiting:
            at = rng.randrange(min(3, len(waiting)))
            number, which = waiting.pop(at)
            if rng.random() < 0.1:
                continue
            near.invalidate("n", SLOT, 1, number, [which])
            received = max(received, number + 1)
            for passed, changed, version in changes[:received]:
                assert passed < received
                known[changed] = max(known[changed], version)
        for each in keys:
            found = near.get(each, 0)
            if found is not None:
                assert int(found[0] or b"") >= known[each], f"seed {seed}"
