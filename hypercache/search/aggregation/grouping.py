"""GROUPBY: collects rows in groups, and merges the partial groups of the primaries."""

import math
from itertools import product
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.search.aggregation.limits import LIST_MAX_COUNT
from hypercache.search.aggregation.reducers import REDUCERS, Reducer
from hypercache.search.aggregation.sorting import ORDER, sort_in_steps
from hypercache.search.aggregation.values import Row, Scalar, size_of, sort_key
from hypercache.search.aggregation.workspace import check_row_count, drain

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from hypercache.search.aggregation.plan import Group
    from hypercache.search.aggregation.workspace import Budget

# The approximate sizes of a group, and of one of its reducers without the values that it collects.
_GROUP_BYTES: Final = 200
_REDUCER_BYTES: Final = 200

_decode_groups: Final = msgspec.msgpack.Decoder(list[tuple[tuple[Scalar, ...], list[Any]]]).decode


class Groups:
    """The groups of one GROUPBY step. A row with a list is in the group of each element."""

    def __init__(self, step: Group, budget: Budget) -> None:
        self._step = step
        self._budget = budget
        self._groups: dict[tuple[Any, ...], list[Reducer]] = {}
        budget.containers.append(self._groups)

    def add(self, rows: list[Row]) -> Iterator[None]:
        """Take the rows out of the list, and add them to their groups."""
        names, sources = self._step.properties, [each.source or b"" for each in self._step.reducers]
        groups, budget, cost = self._groups, self._budget, 1 + len(names) + 2 * len(sources)
        for row in drain(rows):
            get = row.properties.get
            values = tuple(map(get, names))
            found = groups.get(values)
            for reducers in map(self._group, _combinations(values)) if found is None else (found,):
                budget.processed_bytes = 0
                for reducer, source in zip(reducers, sources, strict=False):
                    reducer.add(get(source), row)
                if budget.spend(cost):
                    yield

    def encode(self) -> bytes:
        """Return the groups for `merge`, and start again without any. It may be called at a yield of `add`."""
        states = [(values, [each.state() for each in reducers]) for values, reducers in self._groups.items()]
        self._groups.clear()
        return msgspec.msgpack.encode(states)

    def merge(self, encoded: bytes) -> Iterator[None]:
        """Add partial groups."""
        for values, states in _decode_groups(encoded):
            for reducer, state in zip(self._groups.get(values) or self._group(values), states, strict=True):
                reducer.merge(state)
            if self._budget.spend(2 + 4 * len(states)):
                yield

    def finish(self) -> Generator[None, None, list[Row]]:
        """Return a row for each group, in the order of their values."""
        rows: list[Row] = []
        self._budget.containers.append(rows)
        while self._groups:
            values, reducers = self._groups.popitem()
            row = Row(b"".join(map(sort_key, values)), dict(zip(self._step.properties, values, strict=True)))
            for reducer in reducers:
                row.properties[reducer.clause.name] = yield from reducer.result()
            rows.append(row)
            self._budget.keep(len(row.order))
            if self._budget.spend(4 + 4 * len(reducers)):
                yield
        rows[:] = yield from sort_in_steps(rows, ORDER, self._budget)
        return rows

    def _group(self, values: tuple[Scalar, ...]) -> list[Reducer]:
        self._budget.processed_bytes = 0
        self._budget.process(size_of(values))
        # A dict finds NaN by identity.
        values = tuple([math.nan if type(each) is float and math.isnan(each) else each for each in values])
        reducers = self._groups.get(values)
        if reducers is None:
            reducers = self._groups[values] = [REDUCERS[each.function](each, self._budget) for each in self._step.reducers]
            check_row_count(len(self._groups))
            self._budget.keep(_GROUP_BYTES + size_of(values) + _REDUCER_BYTES * len(reducers))
        return reducers


def _combinations(values: tuple[Any, ...]) -> Iterator[tuple[Scalar, ...]]:
    choices = [(each or (None,)) if type(each) is tuple else (each,) for each in values]
    if math.prod(map(len, choices)) > LIST_MAX_COUNT:
        raise CommandError(f"ERR the lists of a row can put it in at most {LIST_MAX_COUNT} groups")
    return product(*choices)
