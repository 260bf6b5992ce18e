"""Sorts in steps, and keeps the first rows of a stream."""

import heapq
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.search.aggregation.limits import CHUNK_COUNT
from hypercache.search.aggregation.values import Row, Value, size_of, sort_key
from hypercache.search.aggregation.workspace import check_row_count, drain
from hypercache.search.postings import slices

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence

    from hypercache.search.aggregation.workspace import Budget

ORDER: Final = attrgetter("order")


def counted_sort_key(value: Value, is_descending: bool, budget: Budget) -> bytes:
    """Return the `sort_key` of a value, which may be large."""
    if type(value) is not float:
        budget.process(size_of(value))
    return sort_key(value, is_descending)


def sort_in_steps[T](items: list[T], key: Callable[[T], Any] | None, budget: Budget) -> Generator[None, None, list[T]]:
    """Return the sorted items."""
    runs = []
    for part in slices(items, CHUNK_COUNT):
        runs.append(sorted(part, key=key))
        if budget.spend(2 * len(part)):
            yield
    if len(runs) == 1:
        return runs[0]
    merged, result = heapq.merge(*runs, key=key), []
    while part := list(islice(merged, CHUNK_COUNT)):
        result += part
        yield
    return result


class Sorter:
    """Keeps the first ``count`` rows, or all for None. ``keys`` are properties, each with whether it is descending."""

    def __init__(self, keys: Sequence[tuple[bytes, bool]], count: int | None, budget: Budget) -> None:
        self.total = 0  # the rows that were added
        self._keys = keys[::-1]
        self._count = count
        self._budget = budget
        self._rows: list[Row] = []
        budget.containers.append(self._rows)
        self._last: bytes | None = b"" if count == 0 else None  # no row from this order on can be among the first

    def add(self, rows: list[Row]) -> Iterator[None]:
        """Take the rows out of the list, and change their `Row.order`."""
        budget, keys, last = self._budget, self._keys, self._last
        self.total += len(rows)
        for row in drain(rows):
            order, budget.processed_bytes = row.order, 0
            for name, is_descending in keys:
                order = counted_sort_key(row.properties.get(name), is_descending, budget) + order
            if last is None or order < last:
                row.order = order
                self._rows.append(row)
                budget.keep(row.size())
            if budget.spend(1 + len(keys)):
                yield
        if self._count is not None and len(self._rows) > 2 * self._count:
            yield from self.finish()
        check_row_count(len(self._rows) if self._count is None else min(len(self._rows), self._count))

    def finish(self) -> Generator[None, None, list[Row]]:
        """Return the first rows in order."""
        rows = self._rows
        rows[:] = yield from sort_in_steps(self._rows, ORDER, self._budget)
        while self._count is not None and len(rows) > self._count:
            row = rows.pop()
            self._last = row.order
            self._budget.keep(-row.size())
            if self._budget.spend(2 + len(row.properties)):
                yield
        return rows
