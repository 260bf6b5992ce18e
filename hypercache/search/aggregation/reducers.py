"""The functions of REDUCE. A result does not depend on the order of the rows, or on how they are split into partial groups."""

import heapq
import math
import random
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.search.aggregation.sorting import counted_sort_key, sort_in_steps
from hypercache.search.aggregation.values import VALUE_BYTES, Row, Scalar, Value, as_number, size_of, sort_key

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable

    from hypercache.search.aggregation.workspace import Budget

# The bits of a standard deviation that are computed before it is rounded.
_ROOT_BITS: Final = 128


class Reduce(msgspec.Struct):
    """One REDUCE clause."""

    function: str
    name: bytes
    source: bytes | None = None  # the property
    number: float = 0.0  # the quantile, or the size of the sample
    by: bytes | None = None
    is_descending: bool = False


class Reducer:
    """The state of one REDUCE clause for one group. This base class counts rows."""

    __slots__ = ("budget", "clause", "count")

    def __init__(self, clause: Reduce, budget: Budget) -> None:
        self.clause = clause
        self.budget = budget
        self.count = 0

    def add(self, value: Value, row: Row) -> None:
        """Add a row. ``value`` is that of `Reduce.source`."""
        self.count += 1

    def state(self) -> Any:
        """Return the argument for `merge`, in the types of MessagePack."""
        return self.count

    def merge(self, state: Any) -> None:
        """Add the rows of a partial group."""
        self.count += state

    def result(self) -> Generator[None, None, Value]:
        """Return the value for the group."""
        yield from ()
        return self.value()

    def value(self) -> Value:
        """Implement `result` if that needs no steps."""
        return float(self.count)

    def _elements(self, value: Value) -> tuple[Scalar, ...]:
        if not isinstance(value, tuple):
            return () if value is None else (value,)
        self.budget.process(size_of(value))
        return value


def _quotient(dividend: int, divisor: int) -> float:
    with suppress(OverflowError):
        return dividend / divisor
    return math.inf if dividend > 0 else -math.inf


class _Sum(Reducer):
    """Adds without rounding: the finite numbers are integers in units of ``2 ** -shift``."""

    __slots__ = ("nonfinite", "shift", "squares", "total")

    def __init__(self, clause: Reduce, budget: Budget) -> None:
        super().__init__(clause, budget)
        self.total = self.squares = self.shift = 0
        self.nonfinite = 0.0  # the sum of the infinities and NaNs

    def add(self, value: Value, row: Row) -> None:
        number = value if type(value) is float else as_number(value)
        if number is None:
            return
        self.count += 1
        if math.isfinite(number):
            numerator, denominator = number.as_integer_ratio()
            self._add(numerator, numerator * numerator, denominator.bit_length() - 1)
        else:
            self.nonfinite += number

    def _add(self, total: int, squares: int, shift: int) -> None:
        if shift > self.shift:
            self.total <<= shift - self.shift
            self.squares <<= 2 * (shift - self.shift)
            self.shift = shift
        self.total += total << (self.shift - shift)
        self.squares += squares << 2 * (self.shift - shift)

    def state(self) -> Any:
        return self.count, self.nonfinite, hex(self.total), hex(self.squares), self.shift

    def merge(self, state: Any) -> None:
        count, nonfinite, total, squares, shift = state
        self.count += count
        self.nonfinite += nonfinite
        self._add(int(total, 16), int(squares, 16), shift)

    def value(self) -> Value:
        return self.nonfinite or _quotient(self.total, 1 << self.shift)


class _Average(_Sum):
    __slots__ = ()

    def value(self) -> Value:
        return self.nonfinite or (_quotient(self.total, self.count << self.shift) if self.count else math.nan)


class _Deviation(_Sum):
    """The standard deviation of a sample."""

    __slots__ = ()

    def value(self) -> Value:
        if self.nonfinite or self.count < 2:
            return math.nan if self.nonfinite else 0.0
        variance = ((self.count * self.squares - self.total**2) << 2 * _ROOT_BITS) // (self.count * (self.count - 1))
        return _quotient(math.isqrt(variance), 1 << (self.shift + _ROOT_BITS))


class _Minimum(Reducer):
    """Strings count only if the group has no number."""

    __slots__ = ("best",)
    choose: Any = min

    def __init__(self, clause: Reduce, budget: Budget) -> None:
        super().__init__(clause, budget)
        self.best: Scalar = None

    def add(self, value: Value, row: Row) -> None:
        self.merge(value)

    def state(self) -> Any:
        return self.best

    def merge(self, state: Any) -> None:
        number, best = as_number(state), self.best
        if number is not None:
            if not math.isnan(number):
                self.best = self.choose(best, number) if type(best) is float else number
        elif type(state) is bytes and type(best) is not float:
            self.best = state if best is None else self.choose(best, state)
            self.budget.keep(size_of(self.best) - size_of(best))

    def value(self) -> Value:
        return self.best


class _Maximum(_Minimum):
    __slots__ = ()
    choose = max


class _DistinctCount(Reducer):
    __slots__ = ("members",)

    def __init__(self, clause: Reduce, budget: Budget) -> None:
        super().__init__(clause, budget)
        self.members: set[Scalar] = set()

    def add(self, value: Value, row: Row) -> None:
        self.merge(self._elements(value))

    def state(self) -> Any:
        return list(self.members)

    def merge(self, state: Iterable[Scalar]) -> None:
        for each in state:
            member = math.nan if type(each) is float and math.isnan(each) else each  # a set finds NaN by identity
            if member not in self.members:
                self.members.add(member)
                self.budget.keep(size_of(member))

    def value(self) -> Value:
        return float(len(self.members))


class _DistinctList(_DistinctCount):
    __slots__ = ()

    def result(self) -> Generator[None, None, Value]:
        return tuple((yield from sort_in_steps(list(self.members), sort_key, self.budget)))


class _Quantile(Reducer):
    """The smallest number that at least this fraction of the numbers do not exceed."""

    __slots__ = ("numbers",)

    def __init__(self, clause: Reduce, budget: Budget) -> None:
        super().__init__(clause, budget)
        self.numbers: list[float] = []

    def add(self, value: Value, row: Row) -> None:
        numbers = map(as_number, self._elements(value))
        self.merge([number for number in numbers if number is not None and not math.isnan(number)])

    def state(self) -> Any:
        return self.numbers

    def merge(self, state: list[float]) -> None:
        self.numbers += state
        self.budget.keep(VALUE_BYTES * len(state))

    def result(self) -> Generator[None, None, Value]:
        numbers = yield from sort_in_steps(self.numbers, None, self.budget)
        rank = math.ceil(round(self.clause.number * len(numbers), 6))  # 0.07 * 100 is more than 7
        return numbers[max(rank, 1) - 1] if numbers else math.nan


class _FirstValue(Reducer):
    __slots__ = ("first", "order")

    def __init__(self, clause: Reduce, budget: Budget) -> None:
        super().__init__(clause, budget)
        self.order: bytes | None = None
        self.first: Value = None

    def add(self, value: Value, row: Row) -> None:
        order = row.order
        if self.clause.by is not None:
            order = counted_sort_key(row.properties.get(self.clause.by), self.clause.is_descending, self.budget) + order
        if isinstance(value, tuple):
            self.budget.process(size_of(value))
        self.merge((order, value))

    def state(self) -> Any:
        return self.order, self.first

    def merge(self, state: Any) -> None:
        order, value = state
        if self.order is None or order < self.order:
            value = tuple(value) if isinstance(value, list) else value
            self.budget.keep(len(order) + size_of(value) - len(self.order or b"") - size_of(self.first))
            self.order, self.first = order, value

    def value(self) -> Value:
        return self.first


class _Sample(Reducer):
    """Each value gets a random priority, and those with the highest are the sample."""

    __slots__ = ("heap",)

    def __init__(self, clause: Reduce, budget: Budget) -> None:
        super().__init__(clause, budget)
        self.heap: list[tuple[float, int, Scalar]] = []

    def add(self, value: Value, row: Row) -> None:
        self.merge([(random.random(), each) for each in self._elements(value)])

    def state(self) -> Any:
        return [(priority, value) for priority, _, value in self.heap]

    def merge(self, state: Any) -> None:
        for priority, value in state:
            self.count += 1  # breaks ties, because values cannot be compared
            if len(self.heap) < self.clause.number:
                heapq.heappush(self.heap, (priority, self.count, value))
                self.budget.keep(2 * VALUE_BYTES + size_of(value))
            else:
                self.budget.keep(size_of(value) - size_of(heapq.heappushpop(self.heap, (priority, self.count, value))[2]))

    def value(self) -> Value:
        return tuple(value for _, _, value in self.heap)


REDUCERS: Final[dict[str, type[Reducer]]] = {
    "COUNT": Reducer,
    "COUNT_DISTINCT": _DistinctCount,
    "COUNT_DISTINCTISH": _DistinctCount,
    "SUM": _Sum,
    "MIN": _Minimum,
    "MAX": _Maximum,
    "AVG": _Average,
    "STDDEV": _Deviation,
    "QUANTILE": _Quantile,
    "TOLIST": _DistinctList,
    "FIRST_VALUE": _FirstValue,
    "RANDOM_SAMPLE": _Sample,
}
