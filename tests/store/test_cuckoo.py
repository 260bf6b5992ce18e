"""Cuckoo filter: no false negatives, and the expected false positive rate."""

import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.store import cuckoo
from hypercache.store._limits import FILTER_LEVELS_MAX_COUNT, FILTER_TABLE_MAX_LOG2
from hypercache.store.cuckoo import CuckooFilter, CuckooTable, hash_of, log2_for

# Few distinct fingerprints and buckets, so that they collide all the time.
COLLIDING = st.builds(lambda fingerprint, low: fingerprint << 48 | low, st.integers(0, 3), st.integers(0, 1023))


def keys(count: int, prefix: bytes = b"key") -> list[int]:
    return [hash_of(b"%b:%d" % (prefix, number)) for number in range(count)]


def test_hash_is_xxh64_and_determines_the_bucket() -> None:
    assert hash_of(b"key:1") == 0xBD499548DBD3414F
    table = CuckooTable(6)
    table.add(hash_of(b"key:1"))
    assert {at: value for at, value in enumerate(table.places) if value} == {(0x4F & 63) * 4: 0xBD49}


@settings(deadline=None)
@given(st.lists(st.tuples(st.booleans(), COLLIDING), max_size=400), st.integers(0, 3))
def test_no_false_negatives(steps: list[tuple[bool, int]], levels: int) -> None:
    tested = CuckooFilter()
    tested.levels += [CuckooTable(tested.levels[0].log2 + 1 + level) for level in range(levels)]
    held: Counter[int] = Counter()
    for adds, key in steps:
        if adds:
            assert tested.add(key)
            held[key] += 1
        elif held[key]:
            assert tested.remove(key)
            held[key] -= 1
        assert all(tested.contains(each) for each, count in held.items() if count)
        assert tested.count == held.total()


@pytest.mark.medium
@settings(deadline=None, max_examples=50)
@given(st.integers(0, 2**32), st.integers(1, 6000))
def test_filter_keeps_all_keys_when_it_grows(seed: int, count: int) -> None:
    rng = random.Random(seed)
    hashes = [rng.getrandbits(64) for _ in range(count)]
    tested = CuckooFilter()
    for number, key in enumerate(hashes):
        assert tested.add(key)
        if not number % 500:
            assert not tested.missing(hashes[: number + 1])
    assert not tested.missing(hashes)
    assert [level.log2 for level in tested.levels] == list(range(6, 6 + len(tested.levels)))


def test_removal_tries_the_largest_level_first() -> None:
    tested = CuckooFilter()
    other, mine = 7 << 48 | 5, 7 << 48 | 5 | 64
    tested.levels[0].add(other)
    tested.levels.append(CuckooTable(7))
    tested.levels[1].add(mine)
    assert tested.levels[0].contains(mine)
    assert tested.remove(mine)
    assert tested.contains(other)


def test_failed_insertion_leaves_the_table_unchanged() -> None:
    table = CuckooTable(6)
    table.touched = set()
    same = 9 << 48 | 3
    assert [table.add(same) for _ in range(9)] == [True] * 8 + [False]
    places = table.places[:]
    assert not table.add(same)
    assert (table.places, table.count) == (places, 8)
    rng = random.Random(5)
    held = [same] * 8
    refused = 0
    while refused < 20:
        key = rng.getrandbits(64)
        before = table.places[:]
        if table.add(key):
            held.append(key)
            changed = {at & ~3 for at, value in enumerate(table.places) if value != before[at]}
            assert changed <= table.touched
        else:
            refused += 1
            assert table.places == before
    assert all(table.contains(key) for key in held)
    assert table.count == len(held) > 0.9 * len(table.places)


@pytest.mark.medium
@pytest.mark.parametrize("count", [1000, 30_000, 120_000])
def test_false_positive_rate_matches_theory(count: int) -> None:
    tested = CuckooFilter(count)
    assert all(map(tested.add, keys(count)))
    assert len(tested.levels) == 1
    absent = keys(400_000, b"stranger")
    wrong = len(absent) - len(tested.missing(absent))
    expected = tested.false_positive_rate * len(absent)
    assert expected / 2 < wrong < expected * 2
    assert tested.false_positive_rate < 8 / 65535


def test_noting_a_key_again_adds_nothing() -> None:
    tested = CuckooFilter()
    for _ in range(100):
        assert tested.note(1 << 48 | 1)
    assert tested.count == 1


def test_add_fails_at_the_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cuckoo, "FILTER_TABLE_MAX_LOG2", 7)
    tested = CuckooFilter()
    outcomes = [tested.add(key) for key in keys(1000)]
    assert not all(outcomes)
    assert [level.log2 for level in tested.levels] == [6, 7]
    assert not tested.missing([key for key, outcome in zip(keys(1000), outcomes, strict=True) if outcome])


def test_table_size_fits_the_capacity_up_to_the_limit() -> None:
    assert [log2_for(count) for count in (0, 240, 241, 1_000_000)] == [6, 6, 7, 19]
    assert log2_for(1 << 40) == FILTER_TABLE_MAX_LOG2
    assert FILTER_LEVELS_MAX_COUNT <= 255


def test_filter_uses_two_bytes_per_entry() -> None:
    assert CuckooFilter(1_000_000).used_bytes == 4 << 20
