"""Runs steps on rows, and combines the parts that the primaries send."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.search.aggregation.expressions import compile_expression
from hypercache.search.aggregation.grouping import Groups
from hypercache.search.aggregation.limits import CHUNK_BYTES, CHUNK_COUNT
from hypercache.search.aggregation.plan import Apply, Group, Limit, Sort
from hypercache.search.aggregation.sorting import Sorter
from hypercache.search.aggregation.values import Row, size_of
from hypercache.search.aggregation.workspace import check_row_size, truncate
from hypercache.search.ranking.corpus import Corpus

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator, Mapping, Sequence

    from hypercache.search.aggregation.plan import Aggregation, Step
    from hypercache.search.aggregation.workspace import Budget

_decode_rows: Final = msgspec.msgpack.Decoder(list[Row]).decode


class Part(msgspec.Struct):
    """One primary's answer.

    Attributes:
        prefixes: those of the index, for the check of the user's permissions.
        chunks: partial groups, or its first rows in order. For a KNN query they are its nearest documents, before any step.
        total: the rows that have reached the sort.
        neighbors: the k of a KNN query.
        end: the last key that it has examined, if that is not all of them.
        corpus: instead of all that, its counts if the scores depend on those of all primaries.
    """

    prefixes: tuple[bytes, ...]
    chunks: list[bytes] = []
    total: int = 0
    neighbors: int | None = None
    end: bytes | None = None
    corpus: Corpus | None = None


class Transformation:
    """An APPLY or FILTER step."""

    def __init__(self, step: Apply, parameters: Mapping[bytes, bytes], budget: Budget) -> None:
        self._name = step.name
        self._expression = compile_expression(step.expression, parameters, budget)
        self._budget = budget

    def run(self, rows: list[Row]) -> Iterator[None]:
        """Change the rows, or remove those that do not pass."""
        name, evaluate, cost, budget = self._name, self._expression.evaluate, self._expression.cost, self._budget
        passed = 0
        for row in rows:
            budget.processed_bytes = 0
            value = evaluate(row.properties)
            if name is not None:
                row.properties[name] = value
                budget.hold(len(name) + size_of(value))
            elif value:
                rows[passed] = row
                passed += 1
            if budget.spend(cost):
                yield
        if name is None:
            yield from truncate(rows, passed)


def encode_rows(rows: list[Row], budget: Budget) -> Generator[None, None, list[bytes]]:
    """Return `Part.chunks`, and empty the list. Its rows are freed in steps."""
    chunks = []
    while rows:
        chunk: list[Row] = []
        size = 0
        while rows and len(chunk) < CHUNK_COUNT and size < CHUNK_BYTES:
            chunk.append(rows.pop())
            check_row_size(row_size := chunk[-1].size())
            size += row_size
        chunks.append(msgspec.msgpack.encode(chunk[::-1]))
        budget.keep(len(chunks[-1]) - size)
        if rows:
            yield
    return chunks[::-1]


def combine(plan: Aggregation, parts: list[Part], budget: Budget) -> Generator[None, None, tuple[int, list[Row]]]:
    """Return the number of rows before the last LIMIT or MAX, and the rows of the result."""
    step, rest, neighbors = plan.steps[plan.split], plan.steps[plan.split + 1 :], parts[0].neighbors
    chunks = [chunk for each in parts for chunk in each.chunks]
    budget.keep(sum(map(len, chunks)))
    if neighbors is None and isinstance(step, Group):
        groups = Groups(step, budget)
        for chunk in chunks:
            yield from groups.merge(chunk)
        rows = yield from groups.finish()
        return (yield from _run(plan, rest, len(rows), rows, budget))
    sorter = Sorter([], step.count if neighbors is None and isinstance(step, Sort) else neighbors, budget)
    for chunk in chunks:
        yield from sorter.add(_decode_rows(chunk))
    rows = yield from sorter.finish()
    if neighbors is not None:
        return (yield from _run(plan, plan.steps, len(rows), rows, budget))
    return (yield from _run(plan, rest, sum(each.total for each in parts), rows, budget))


def _run(
    plan: Aggregation, steps: Sequence[Step], total: int, rows: list[Row], budget: Budget
) -> Generator[None, None, tuple[int, list[Row]]]:
    for step in steps:
        if isinstance(step, Limit):
            yield from truncate(rows, step.offset + step.count)
            rows.reverse()
            yield from truncate(rows, max(len(rows) - step.offset, 0))
            rows.reverse()
        elif isinstance(step, Sort):
            budget.kept_bytes = budget.batch_bytes = 0  # the sorter counts the rows again
            sorter = Sorter(step.keys, step.count, budget)
            yield from sorter.add(rows)
            rows = yield from sorter.finish()
        elif isinstance(step, Group):
            groups = Groups(step, budget)
            yield from groups.add(rows)
            rows = yield from groups.finish()
            total = len(rows)
        else:
            changes_total = step.name is None and bool(rows)  # the count of LIMIT 0 0 stays
            yield from Transformation(step, plan.request.parameters, budget).run(rows)
            total = len(rows) if changes_total else total
    return total, rows
