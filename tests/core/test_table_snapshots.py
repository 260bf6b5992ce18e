"""Table snapshots are unaffected by later changes; bulk operations (sift, adopt)."""

import gc
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.slots import SLOTS, slot_of
from hypercache.store.table import STAMP_STEP
from tests.core.tables import NOW_MS, ORIGIN, SPLIT_COUNT, TAG, fill, new_table, rows_of, settle, take_all

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core._compiled import Table

SLOT = slot_of(TAG)


def write_all(table: Table) -> None:
    for key, value, deadline, stamp in rows_of(table):
        table.put(key, value + b"!", deadline, stamp + 1)


def write_new(table: Table) -> None:
    """Write few enough keys to fit in one leaf."""
    for number in range(SPLIT_COUNT // 4):
        table.put(b"new%d{x}" % number, b"new", 0, 1)
        table.put(b"new%d" % number, b"new", 0, 1)


def delete_all(table: Table) -> None:
    for key, *_ in rows_of(table):
        table.delete(key)


def delete_all_and_write_others(table: Table) -> None:
    delete_all(table)
    write_new(table)


def retime_all(table: Table) -> None:
    for key, _, deadline, stamp in rows_of(table):
        table.retime(key, 0 if deadline else NOW_MS + 1, stamp + 1)


def expire_some(table: Table) -> None:
    table.advance(NOW_MS + 1000)
    while table.expire(100, False)[0]:
        pass


def drop_and_write_others(table: Table) -> None:
    for slot in range(0, SLOTS, 3):
        table.drop(slot)
    table.drop(SLOT)
    write_new(table)


def empty(table: Table) -> None:
    table.empty()
    write_new(table)


def sift_half(table: Table) -> None:
    table.sift(sorted(row[3] for row in rows_of(table))[table.count // 2])


def sift_half_and_write_all(table: Table) -> None:
    sift_half(table)
    write_all(table)


def sift_twice(table: Table) -> None:
    sift_half(table)
    write_new(table)
    sift_half(table)


def copy_again(table: Table) -> None:
    second = table.freeze()
    write_all(table)
    delete_all(table)
    assert second.count == len(take_all(second))


CHANGES = [
    write_all,
    write_new,
    delete_all,
    delete_all_and_write_others,
    retime_all,
    expire_some,
    drop_and_write_others,
    empty,
    sift_half,
    sift_half_and_write_all,
    sift_twice,
    copy_again,
]


def filled() -> Table:
    """Return a table with scattered keys and thousands in one slot; every third key has a deadline."""
    table = new_table()
    for number, key in enumerate([*fill(table, SPLIT_COUNT, tag=TAG), *fill(table, 200)]):
        table.put(key, b"%d" % number, (NOW_MS + number) * (number % 3 == 0), table.next_stamp())
    return table


@pytest.mark.parametrize(
    "taken", [0, 700, pytest.param(SPLIT_COUNT - 100, marks=pytest.mark.deterministic)], ids="{} taken before".format
)
@pytest.mark.parametrize("change", CHANGES)
def test_snapshot_is_unaffected_by_changes(change: Callable[[Table], None], taken: int) -> None:
    table = filled()
    before = rows_of(table)
    frozen = table.freeze()
    assert frozen.count == len(before)
    rows = frozen.take(taken) if taken else []
    change(table)
    after = rows_of(table)
    rows += frozen.take(700)
    settle([table])
    rows += take_all(frozen)
    assert frozen.take() == []
    assert sorted(rows) == before
    assert rows_of(table) == after
    assert sorted(take_all(table.freeze())) == after


@pytest.mark.parametrize("change", CHANGES)
def test_abandoned_snapshot_leaves_the_table_intact(change: Callable[[Table], None]) -> None:
    table = filled()
    frozen = table.freeze()
    frozen.take(SPLIT_COUNT // 2)
    change(table)
    del frozen
    after = rows_of(table)
    assert sorted(take_all(table.freeze())) == after
    settle([table])
    assert rows_of(table) == after


@pytest.mark.parametrize("change", CHANGES)
def test_used_bytes_returns_to_the_baseline_after_snapshot_and_data_are_gone(change: Callable[[Table], None]) -> None:
    empty_bytes = new_table().used_bytes
    table = filled()
    frozen = table.freeze()
    frozen.take(SPLIT_COUNT // 2)
    change(table)
    assert table.used_bytes > empty_bytes or not table.count
    del frozen
    change(table)
    table.empty()
    settle([table])
    assert table.used_bytes == empty_bytes
    assert not table.release(1)


@pytest.mark.medium
def test_snapshot_in_a_reference_cycle_is_collected(table: Table) -> None:
    fill(table, 10)
    cycle: list[Any] = [table.freeze()]
    cycle.append(cycle)
    del cycle
    gc.collect()
    kind = type(table.freeze())
    fill(table, 10, b"new")
    fresh = type(table)(ORIGIN, __import__("random").Random(1))
    assert kind is type(fresh.freeze())


def test_snapshot_outlives_its_table() -> None:
    table = filled()
    before = rows_of(table)
    frozen = table.freeze()
    del table
    assert sorted(frozen.records()) == [row[:3] for row in before]


def test_sift_removes_only_records_at_or_below_the_floor() -> None:
    table = filled()
    rows = rows_of(table)
    floor = sorted(row[3] for row in rows)[len(rows) // 2]
    table.sift(floor)
    table.put(b"later", b"v", 0, 1)
    kept = sorted([*(row for row in rows if row[3] > floor), (b"later", b"v", 0, 1)])
    for key, value, deadline, stamp in rows[::50]:
        assert table.record(key) == ((value, deadline, stamp) if stamp > floor else None)
    settle([table])
    assert rows_of(table) == kept
    assert (table.count, table.volatile) == (len(kept), sum(bool(row[2]) for row in kept))


def test_each_sift_applies_only_to_records_present_at_the_time(table: Table) -> None:
    table.put(b"early", b"", 0, 5 * STAMP_STEP)
    table.put(b"late", b"", 0, 50 * STAMP_STEP)
    table.sift(10 * STAMP_STEP)
    table.put(b"between", b"", 0, 5 * STAMP_STEP)
    table.sift(STAMP_STEP)
    assert [row[0] for row in rows_of(table)] == [b"between", b"late"]


@pytest.mark.parametrize("given_up", [False, True], ids=["", "after a copy that was given up"])
def test_adopt_replaces_the_tables_content(*, given_up: bool) -> None:
    table, other = new_table(), filled()
    empty_bytes = table.used_bytes
    fill(table, 100, b"old")
    if given_up:
        frozen = other.freeze()
        write_all(other)
        del frozen
    expected = rows_of(other)
    used = other.used_bytes
    table.adopt(other)
    del other
    settle([table])
    assert rows_of(table) == expected == sorted(take_all(table.freeze()))
    assert (table.count, table.volatile, table.used_bytes) == (len(expected), sum(bool(row[2]) for row in expected), used)
    table.empty()
    settle([table])
    assert table.used_bytes == empty_bytes


def test_snapshot_of_an_adopted_table_stays_valid() -> None:
    table, other = new_table(), filled()
    expected = rows_of(other)
    frozen = other.freeze()
    rows = frozen.take(700)
    table.adopt(other)
    del other
    write_all(table)
    assert sorted(rows + take_all(frozen)) == expected
    del frozen
    table.empty()
    settle([table])
    assert table.used_bytes == new_table().used_bytes


def test_snapshot_of_the_adopting_table_stays_valid() -> None:
    table, other = filled(), new_table()
    expected = rows_of(table)
    frozen = table.freeze()
    rows = frozen.take(700)
    table.adopt(other)
    write_new(table)
    settle([table])
    assert sorted(rows + take_all(frozen)) == expected
