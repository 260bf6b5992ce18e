"""Table contract: records, time, stamps, slots, sampling and expiry."""

import sys
from collections import Counter
from typing import TYPE_CHECKING

import pytest
from xxhash import xxh64_intdigest

from hypercache.slots import SLOTS, slot_of
from hypercache.store.table import NEVER, ORIGIN_BITS, STAMP_STEP, TICK_MS
from hypercache.values.tags import Tagged, pack_tags
from tests.core.tables import CLOCK_SHIFT, NOW_MS, ORIGIN, SPLIT_COUNT, TAG, USES_FIRST, fill, new_table, rows_of, settle
from tests.store import counters

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core._compiled import Table

SLOT = slot_of(TAG)
SIZES = [0, 1, 7, 8, 24, 25, 500, 4096, 131_050, 131_071, 131_072, 131_073, 135_151, 135_152, 135_153, 200_000]
FOREIGN = 5 << ORIGIN_BITS | (1 << ORIGIN_BITS) - 1


# One record


@pytest.mark.parametrize("key", [b"", b"k", b"\0", b"k" * 300, b"k" * 140_000, b"{}", b"{", b"a{b}c", b"{b}{c}"], ids=len)
def test_record_is_found_by_its_exact_key(table: Table, key: bytes) -> None:
    assert [table.get(key), table.record(key), table.deadline(key)] == [None] * 3
    assert table.stamp_of(key) == table.size_of(key) == 0
    assert table.put(key, b"value", NOW_MS + 5, FOREIGN)
    assert table.get(key) == b"value"
    assert table.record(key) == (b"value", NOW_MS + 5, FOREIGN)
    assert (table.deadline(key), table.stamp_of(key), table.count, table.volatile) == (NOW_MS + 5, FOREIGN, 1, 1)
    assert table.size_of(key) > len(key)
    assert table.get(key + b"\0") is None
    assert table.keys(slot_of(key)) == [key]


def test_value_can_be_replaced_by_one_of_any_size(table: Table) -> None:
    for before in SIZES:
        for size in SIZES:
            table.put(b"k", b"a" * before, 0, 1)
            assert not table.put(b"k", b"b" * size, 0, 2)
            assert table.record(b"k") == (b"b" * size, 0, 2)
    assert table.count == 1


@pytest.mark.parametrize("size", SIZES)
def test_retime_keeps_the_value(table: Table, size: int) -> None:
    value = bytes(range(256)) * (size // 256 + 1)
    value = value[:size]
    table.put(b"k", value, 0, ORIGIN)
    for deadline in (0, 5, 0, -1, NEVER, -NEVER - 1, 0):
        for stamp in (ORIGIN, FOREIGN, ORIGIN + STAMP_STEP, 0):
            table.retime(b"k", deadline, stamp)
            assert table.record(b"k") == (value, deadline, stamp)
            assert table.volatile == bool(deadline)


def test_retime_of_a_missing_key_raises(table: Table) -> None:
    table.put(b"a", b"v", 0, 1)
    with pytest.raises(KeyError):
        table.retime(b"b", 5, 2)
    assert rows_of(table) == [(b"a", b"v", 0, 1)]


@pytest.mark.parametrize("tag", [b"", TAG], ids=["spread", "one slot"])
def test_delete_removes_only_its_key(table: Table, tag: bytes) -> None:
    keys = fill(table, SPLIT_COUNT, tag=tag)
    for key in keys[::3]:
        assert table.delete(key)
        assert not table.delete(key)
    kept = [key for number, key in enumerate(keys) if number % 3]
    assert sorted(kept) == [row[0] for row in rows_of(table)]
    assert all(table.get(key) == b"v" for key in kept)
    assert not any(table.get(key) for key in keys[::3])
    assert table.count == len(kept)


def test_used_bytes_returns_to_the_baseline_after_deleting_all_keys(table: Table) -> None:
    empty = table.used_bytes
    keys = fill(table, SPLIT_COUNT, b"v" * 100, tag=TAG)
    assert table.used_bytes - empty > 100 * SPLIT_COUNT
    for key in keys:
        table.delete(key)
    assert table.used_bytes == empty


# Objects


def replace(table: Table) -> None:
    table.put(b"k", b"v", 0, 1)


def replace_by_itself(table: Table) -> None:
    table.put(b"k", table.get(b"k"), 0, 1)
    table.delete(b"k")


def retime(table: Table) -> None:
    table.retime(b"k", 5, 1)
    table.delete(b"k")


def retime_under_a_copy(table: Table) -> None:
    frozen = table.freeze()
    table.retime(b"k", 5, 1)
    assert len(frozen.take()) == 1
    table.delete(b"k")


def replace_under_a_copy_that_is_given_up(table: Table) -> None:
    frozen = table.freeze()
    table.put(b"k", b"v", 0, 1)
    assert frozen.count == 1


def expire(table: Table) -> None:
    table.retime(b"k", 5, 1)
    table.expire(10, True)


def sift_it_back(table: Table) -> None:
    table.sift(0)
    assert table.get(b"k") is not None
    table.delete(b"k")


def sift_it_back_under_a_copy(table: Table) -> None:
    frozen = table.freeze()
    table.sift(0)
    assert table.get(b"k") is not None
    table.delete(b"k")
    assert len(frozen.take()) == 1


def drop(table: Table) -> None:
    table.drop(slot_of(b"k"))


@pytest.mark.parametrize(
    "end",
    [
        replace,
        replace_by_itself,
        retime,
        retime_under_a_copy,
        replace_under_a_copy_that_is_given_up,
        expire,
        sift_it_back,
        sift_it_back_under_a_copy,
        drop,
        lambda table: table.delete(b"k"),
        lambda table: table.empty(),
        lambda table: table.sift(1 << 100),
    ],
)
def test_object_value_is_released_with_its_record(table: Table, end: Callable[[Table], None]) -> None:
    value = counters.Counter(3)
    before = sys.getrefcount(value)
    table.put(b"k", value, 0, 1)
    assert table.get(b"k") is value
    assert sys.getrefcount(value) == before + 1
    end(table)
    settle([table])
    assert sys.getrefcount(value) == before


def test_destroyed_table_releases_its_objects(table: Table) -> None:
    value = counters.Counter(3)
    before = sys.getrefcount(value)
    other = new_table()
    fill(other, 10, value)
    del other
    assert sys.getrefcount(value) == before


# Time and stamps


def test_stamps_follow_the_clock_and_never_go_back(table: Table) -> None:
    first = NOW_MS << CLOCK_SHIFT + ORIGIN_BITS | ORIGIN
    assert table.stamp == first
    assert table.next_stamp() == table.stamp == first + STAMP_STEP
    table.advance(NOW_MS - 1000)
    assert table.now_ms == NOW_MS - 1000
    assert table.next_stamp() == first + 2 * STAMP_STEP
    table.advance(NOW_MS + 1)
    assert table.next_stamp() == first + (1 << CLOCK_SHIFT + ORIGIN_BITS) + STAMP_STEP


def test_new_stamps_exceed_observed_ones(table: Table) -> None:
    seen = NOW_MS + 9 << CLOCK_SHIFT + ORIGIN_BITS | 12345
    table.observe(seen)
    assert table.next_stamp() == (seen >> ORIGIN_BITS) + 1 << ORIGIN_BITS | ORIGIN
    table.observe(5)
    assert table.next_stamp() == (seen >> ORIGIN_BITS) + 2 << ORIGIN_BITS | ORIGIN


def test_idle_time_is_tracked(table: Table) -> None:
    table.put(b"k", b"v", 0, 1)
    table.advance(NOW_MS + 10 * TICK_MS)
    assert table.idle_ticks(b"k") == 10
    table.use(b"k")
    table.use(b"none")
    assert table.idle_ticks(b"k") == table.idle_ticks(b"none") == 0
    table.advance(NOW_MS)
    assert table.idle_ticks(b"k") == 0
    table.advance(NOW_MS + 12 * TICK_MS)
    table.put(b"k", b"w", 0, 2)
    assert table.idle_ticks(b"k") == 0


def test_lfu_counter_grows_with_use_and_decays_each_minute(table: Table) -> None:
    table.counts_uses = True
    table.put(b"k", b"v", 0, 1)
    assert (table.frequency(b"k"), table.frequency(b"none")) == (USES_FIRST, 0)
    for _ in range(2000):
        table.use(b"k")
    often = table.frequency(b"k")
    assert 10 < often < 50
    table.advance(NOW_MS + 3 * 60_000)
    assert table.frequency(b"k") == often - 3
    table.advance(NOW_MS + 300 * 60_000)
    assert table.frequency(b"k") == 0


def test_set_use_restores_idle_time_and_frequency(table: Table) -> None:
    table.put(b"k", b"v", 0, 1)
    table.set_use(b"k", 50, 7)
    assert table.idle_ticks(b"k") == 50
    table.counts_uses = True
    table.put(b"counted", b"v", 0, 2)
    table.set_use(b"counted", 50, 7)
    assert table.frequency(b"counted") == 7
    table.set_use(b"none", 1, 1)


def test_each_record_has_a_distinct_address(table: Table) -> None:
    table.put(b"k", b"v", 0, 1)
    table.put(b"other", b"v", 0, 2)
    assert table.address_of(b"k") != table.address_of(b"other")
    assert table.address_of(b"none") == 0


# Slots


def test_keys_are_counted_and_listed_by_slot(table: Table) -> None:
    fill(table, 500)
    tagged = fill(table, SPLIT_COUNT, tag=TAG)
    assert table.count_in(SLOT) == len(table.keys(SLOT)) >= SPLIT_COUNT
    assert set(tagged) <= set(table.keys(SLOT))
    flags = table.slots()
    assert len(flags) == SLOTS
    for slot in range(0, SLOTS, 7):
        assert flags[slot] == bool(table.count_in(slot)) == bool(table.keys(slot))
        assert {slot_of(key) for key in table.keys(slot)} <= {slot}
    assert sum(map(table.count_in, range(SLOTS))) == table.count


def test_expired_keys_are_listed_only_if_no_time_is_given(table: Table) -> None:
    for deadline in (0, -1, 99, 100, 101):
        table.put(b"%d{x}" % deadline, b"", deadline, 1)
    assert sorted(table.keys(SLOT, 100)) == [b"0{x}", b"101{x}"]
    assert len(table.keys(SLOT)) == 5


def test_stamps_and_digest_follow_the_cluster_wide_formula(table: Table) -> None:
    held = {b"a{x}": FOREIGN, b"{x}" * 100: ORIGIN + STAMP_STEP, b"{x}": 0}
    for key, stamp in held.items():
        table.put(key, b"whatever", 0, stamp)
    assert sorted(table.stamps(SLOT)) == sorted((xxh64_intdigest(key), stamp) for key, stamp in held.items())
    digest = sum(xxh64_intdigest(stamp.to_bytes(16, "big") + key) for key, stamp in held.items()) % (1 << 64)
    assert table.digest(SLOT, 0) == table.digest(SLOT, 100) == (digest, 0, NEVER)
    assert table.digest(SLOT + 1, 0) == (0, 0, NEVER)


def test_digest_reports_its_validity_interval(table: Table) -> None:
    table.put(b"{x}", b"", 0, 1)
    alone = table.digest(SLOT, 0)[0]
    for deadline in (40, 60, 110, 130):
        table.put(b"%d{x}" % deadline, b"", deadline, 1)
    digest, since, until = table.digest(SLOT, 100)
    assert (since, until) == (60, 110)
    assert table.digest(SLOT, since)[0] == table.digest(SLOT, until - 1)[0] == digest != table.digest(SLOT, until)[0]
    assert table.digest(SLOT, 130) == (alone, 130, NEVER)
    assert table.digest(SLOT, 0)[1:] == (0, NEVER)


def test_slot_version_changes_with_its_content(table: Table) -> None:
    other = new_table()
    other.put(b"{x}", b"", 0, 10)
    changes: list[Callable[[], object]] = [
        lambda: table.put(b"{x}", b"", 0, 1),
        lambda: table.put(b"{x}", b"", 0, 2),
        lambda: table.retime(b"{x}", NOW_MS - 1, 3),
        lambda: table.put(b"a{x}", b"", 0, 4),
        lambda: table.expire(10, False),
        lambda: table.delete(b"a{x}"),
        lambda: table.put(b"{x}", b"", 0, 5),
        lambda: table.drop(SLOT),
        lambda: table.put(b"{x}", b"", 0, 6),
        lambda: table.put(b"a{x}", b"", 0, 7),
        lambda: table.sift(6),
        lambda: table.empty(),
        lambda: table.put(b"{x}", b"", 0, 8),
        lambda: table.adopt(other),
    ]
    known = {table.version(SLOT): table.digest(SLOT, 0)}
    for number, change in enumerate(changes):
        before = table.version(SLOT)
        change()
        version, digest = table.version(SLOT), table.digest(SLOT, 0)
        assert version != before, number
        assert known.setdefault(version, digest) == digest, number


# Sampling


@pytest.mark.parametrize("tag", [b"", TAG], ids=["spread", "one slot"])
@pytest.mark.parametrize("expiring", [False, True])
def test_sample_returns_the_requested_number_of_distinct_keys(table: Table, tag: bytes, expiring: bool) -> None:
    assert table.sample(5, expiring) == []
    for number, key in enumerate(fill(table, SPLIT_COUNT, tag=tag)):
        if number % 100 == 0:
            table.retime(key, 5, 1)
    there = SPLIT_COUNT // 100 if expiring else SPLIT_COUNT
    for count in (0, 1, 5, there - 1, there, there + 5):
        if count > 200:
            continue
        drawn = table.sample(count, expiring)
        assert len(drawn) == len(set(drawn)) == min(count, there)
        assert all(table.deadline(key) == 5 if expiring else table.stamp_of(key) for key in drawn)


def test_sample_is_limited_to_owned_slots(table: Table) -> None:
    keys = fill(table, 300)
    fill(table, SPLIT_COUNT, tag=TAG)
    owned = bytearray(SLOTS)
    assert table.sample(5, owned=owned) == []
    mine = {key for key in keys[::100] if slot_of(key) != SLOT}
    for key in mine:
        owned[slot_of(key)] = 1
    mine = {key for key in keys if owned[slot_of(key)]}
    for count in (1, 2, len(mine), 50):
        drawn = table.sample(count, owned=owned)
        assert set(drawn) <= mine
        assert len(drawn) == len(set(drawn)) == min(count, len(mine))


@pytest.mark.parametrize("tag", [b"", TAG], ids=["spread", "one slot"])
def test_sampling_is_roughly_uniform(table: Table, tag: bytes) -> None:
    keys = fill(table, 20, tag=tag)
    drawn = Counter(table.sample(1)[0] for _ in range(4000))
    assert set(drawn) == set(keys)
    assert min(drawn.values()) > 50


# Expiry


@pytest.mark.parametrize("tag", [b"", TAG], ids=["spread", "one slot"])
def test_expire_removes_due_keys_incrementally_and_reports_them(table: Table, tag: bytes) -> None:
    keys = fill(table, SPLIT_COUNT, tag=tag)
    late = {}
    for number, key in enumerate(keys):
        deadline = NOW_MS + (-number if number % 3 else number) if number else 0
        table.put(key, b"", deadline, number)
        if deadline and deadline <= NOW_MS:
            late[key] = number
    told: list[tuple[bytes, int]] = []
    while True:
        assert table.soonest <= min((table.deadline(key) or NEVER for key in late.keys() - dict(told).keys()), default=NEVER)
        looked_at, removed, some = table.expire(700, True)
        if not looked_at:
            break
        assert some is not None
        assert len(some) == removed <= 700
        told += some
    assert len(told) == len(late)
    assert dict(told) == late
    assert table.count == len(keys) - len(late)
    assert NOW_MS < table.soonest <= NOW_MS + 3
    assert table.due(10) == []


def test_soonest_stays_a_lower_bound_while_keys_expire(table: Table) -> None:
    for number in range(200):
        table.put(b"%d{x}" % number, b"", NOW_MS - number * 37 % 200, 1)
    while table.count:
        assert table.soonest <= min(row[2] for row in rows_of(table))
        table.expire(10, False)


def test_deadline_is_tracked_after_many_changes(table: Table) -> None:
    table.put(b"k", b"", 1, 1)
    for deadline in range(1, 3000):
        table.retime(b"k", deadline, 1)
        assert table.soonest <= deadline
    assert table.due(10) == [b"k"]


def test_expire_without_reporting_removes_the_same_keys(table: Table) -> None:
    table.put(b"a", b"", -5, 1)
    table.put(b"b", b"", NOW_MS, 1)
    table.put(b"c", b"", NOW_MS + 1, 1)
    removed = 0
    while (found := table.expire(10, False))[0]:
        assert found[2] is None
        removed += found[1]
    assert removed == 2
    assert rows_of(table) == [(b"c", b"", NOW_MS + 1, 1)]


def test_due_lists_keys_without_removing_them(table: Table) -> None:
    keys = fill(table, 100)
    for number, key in enumerate(keys):
        table.retime(key, NOW_MS - 50 + number, 1)
    owned = bytearray(SLOTS)
    for key in keys[40:60]:
        owned[slot_of(key)] = 1
    assert sorted(table.due(1000)) == sorted(keys[:51])
    assert len(set(table.due(7))) == 7
    assert set(table.due(1000, owned)) == {key for key in keys[:51] if owned[slot_of(key)]}
    assert table.count == table.volatile == 100
    assert table.soonest <= NOW_MS - 50


@pytest.mark.parametrize("removal", ["expiry", "flush"])
def test_the_memory_of_the_tag_index_is_counted_and_freed(table: Table, removal: str) -> None:
    empty = table.used_bytes
    for number in range(5000):
        table.put(b"%d" % number, Tagged(b"v", pack_tags([b"all", b"%d" % number])), NOW_MS + 1, table.next_stamp())
    assert (table.tag_index.tag_count, table.tag_index.entry_count) == (5001, 10_000)
    assert table.used_bytes - sum(table.size_of(b"%d" % number) for number in range(5000)) >= table.tag_index.used_bytes > 80_000
    table.advance(NOW_MS + 1)
    if removal == "flush":
        table.empty()
    while table.expire(1000, False)[0] or table.release(1000):
        pass
    assert (table.tag_index.tag_count, table.tag_index.entry_count, table.used_bytes) == (0, 0, empty)
