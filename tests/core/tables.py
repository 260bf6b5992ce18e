"""Helpers for testing the record table."""

import random
from typing import TYPE_CHECKING, Any

from hypercache.core._compiled import Table

if TYPE_CHECKING:
    from collections.abc import Iterable

ORIGIN = 7
NOW_MS = 1_800_000_000_000
TAG = b"{x}"
CLOCK_SHIFT = 16
"""Converts milliseconds to a stamp's clock."""
USES_FIRST = 5
"""The LFU counter of a new key, as in Redis."""
SPLIT_COUNT = 4000
"""This many keys in one slot span several leaves of the table (`LEAF_MAX_COUNT`)."""


def new_table(memory: Any = None) -> Table:
    """Return an empty table; its time is `NOW_MS`."""
    table = Table(ORIGIN, random.Random(1), memory)
    table.advance(NOW_MS)
    return table


def fill(table: Table, count: int, value: Any = b"v", *, tag: bytes = b"") -> list[bytes]:
    """Write and return `count` keys. With a hash tag, they all share a slot."""
    keys = [b"%d%b" % (number, tag) for number in range(count)]
    for key in keys:
        table.put(key, value, 0, table.next_stamp())
    return keys


def take_all(frozen: Any) -> list[tuple[bytes, Any, int, int]]:
    """Return the remaining rows of a snapshot."""
    rows = []
    while some := frozen.take(100):
        rows += some
    return rows


def rows_of(table: Table) -> list[tuple[bytes, Any, int, int]]:
    """Return all records, in the order of their keys."""
    keys = [key for slot, used in enumerate(table.slots()) if used for key in table.keys(slot)]
    return sorted((key, *record) for key in keys if (record := table.record(key)) is not None)


def settle(tables: Iterable[Table]) -> None:
    """Finish all incremental work of the tables."""
    for table in tables:
        while table.release(1000):
            pass
