"""What a near cache may keep: no order or loss of messages makes it serve what a node has said to be changed (rule 18)."""

from __future__ import annotations

import random

import pytest

from hypercache.proxy.near_cache.entries import NearEntries

SLOT = 7


def test_a_value_that_was_read_before_a_change_already_heard_of_is_not_kept() -> None:
    near = NearEntries()
    near.invalidate("a", SLOT, 1, 0, [b"k"])
    assert not near.fill("a", SLOT, 1, 0, b"k", b"old", 10)
    assert near.get(b"k", 0) is None
    assert near.fill("a", SLOT, 1, 1, b"k", b"new", 10)
    assert near.get(b"k", 0) == (b"new",)


def test_several_keys_are_answered_only_where_each_is_known_and_not_too_old() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"value", 10)
    near.fill("a", SLOT, 1, 0, b"gone", None, 5)
    assert near.get_all([b"k", b"gone"], 4, b"nil") == [b"value", b"nil"]
    assert near.get_all([b"k", b"gone"], 5, b"nil") is None
    assert near.get_all([b"k", b"unknown"], 4, b"nil") is None


def test_a_change_that_arrives_behind_the_value_that_has_it_drops_nothing() -> None:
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
    # What was lost is heard of late: values that are older stay away.
    assert not near.fill("a", SLOT, 1, 1, b"one", b"1", 10)
    near.invalidate("a", SLOT, 1, 0, [b"one"])
    assert near.fill("a", SLOT, 1, 2, b"one", b"1b", 10)


def test_a_new_view_flushes_the_slot_and_values_of_the_old_one_stay_away() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.invalidate("a", SLOT, 2, 0, [b"unrelated"])
    assert near.get(b"k", 0) is None
    assert not near.fill("a", SLOT, 1, 1, b"k", b"1", 10)
    assert near.fill("a", SLOT, 2, 1, b"k", b"2", 10)
    near.fill("a", SLOT, 2, 1, b"l", b"2", 10)
    assert near.fill("a", SLOT, 3, 1, b"m", b"3", 10)
    assert (near.get(b"k", 0), near.get(b"l", 0), near.get(b"m", 0)) == (None, None, (b"3",))


def test_what_another_node_gives_of_a_slot_takes_the_place_of_all_that_the_one_before_gave() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.invalidate("b", SLOT, 2, 0, [b"l"])
    assert near.get(b"k", 0) == (b"1",)
    assert not near.fill("b", SLOT, 2, 0, b"l", b"old", 10)
    assert near.fill("b", SLOT, 2, 1, b"l", b"new", 10)
    assert (near.get(b"k", 0), near.get(b"l", 0)) == (None, (b"new",))


def test_a_lost_link_takes_along_what_came_over_it_alone() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.fill("b", SLOT + 1, 1, 0, b"l", b"2", 10)
    near.drop_source("a")
    assert (near.get(b"k", 0), near.get(b"l", 0), len(near)) == (None, (b"2",), 1)
    near.drop_source("a")


def test_a_flushed_store_forgets_all_and_takes_nothing_that_was_read_before() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 3, b"k", b"1", 10)
    near.flush("a", 5)
    assert len(near) == near.used_bytes == 0
    assert not near.fill("a", SLOT + 1, 1, 4, b"l", b"old", 10)
    assert near.fill("a", SLOT + 1, 1, 5, b"l", b"new", 10)
    near.invalidate("a", SLOT, 1, 5, [b"k"])
    assert near.get(b"l", 0) == (b"new",)


def test_values_end_with_their_time_and_the_memory_is_given_back() -> None:
    near = NearEntries()
    near.fill("a", SLOT, 1, 0, b"k", b"1", 10)
    near.fill("a", SLOT, 1, 0, b"gone", None, 20)
    assert near.get(b"k", 9.9) == (b"1",)
    assert near.get(b"k", 10) is None
    assert near.get(b"gone", 10) == (None,)
    near.forget(b"gone")
    assert near.used_bytes == 0


def test_the_key_that_was_asked_for_least_lately_goes_first() -> None:
    near = NearEntries()
    for name in (b"a", b"b", b"c"):
        near.fill("n", SLOT, 1, 0, name, name, 10)
    near.get(b"a", 0)
    assert near.forget_oldest()
    assert [near.get(name, 0) is not None for name in (b"a", b"b", b"c")] == [True, False, True]
    near.forget_slot(SLOT)
    assert not near.forget_oldest()


@pytest.mark.parametrize("seed", range(60))
def test_no_order_or_loss_of_messages_leaves_a_value_that_lacks_a_change_that_was_heard_of_or_passed_over(seed: int) -> None:
    """A node with a few keys in one slot; answers and changes travel apart, and overtake each other, and changes get lost."""
    rng = random.Random(seed)
    near = NearEntries()
    keys = [b"k%d" % number for number in range(4)]
    versions = dict.fromkeys(keys, 0)
    changes: list[tuple[int, bytes, int]] = []
    fills: list[tuple[int, bytes, int]] = []
    waiting: list[tuple[int, bytes]] = []
    heard = 0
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
            heard = max(heard, number + 1)
            for passed, changed, version in changes[:heard]:
                assert passed < heard
                known[changed] = max(known[changed], version)
        for each in keys:
            found = near.get(each, 0)
            if found is not None:
                assert int(found[0] or b"") >= known[each], f"seed {seed}"
