"""The operators and functions of expressions. An argument of the wrong type makes the result null."""

import calendar
import math
import operator
import re
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.search.aggregation._time_parser import parse_time
from hypercache.search.aggregation.limits import LIST_MAX_COUNT, NUMBER_MAX_BYTES, TIME_FORMAT_MAX_BYTES
from hypercache.search.aggregation.values import VALUE_BYTES, Value, as_number, format_number, size_of, sort_key
from hypercache.search.arguments import decode, encode
from hypercache.search.documents import parse_point, to_point
from hypercache.search.query import meters_between

if TYPE_CHECKING:
    from hypercache.search.aggregation.workspace import Budget

_ISO_FORMAT: Final = b"%FT%TZ"
# With the flags, width and modifier that the C library accepts.
_DIRECTIVE: Final = re.compile(r"%[-_^#\d]*[EO]?(.)", re.DOTALL)


def _divide(dividend: float, divisor: float) -> float:
    return dividend / divisor if divisor else dividend * math.inf


def _remainder(dividend: float, divisor: float) -> float:
    return math.fmod(dividend, divisor) if divisor and not math.isinf(dividend) else math.nan


def _power(base: float, exponent: float) -> float:
    try:
        return math.pow(base, exponent)
    except OverflowError:
        return -math.inf if base < 0 and exponent % 2 == 1 else math.inf
    except ValueError:
        return math.nan if base else math.inf


ARITHMETIC: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"+": operator.add,
    b"-": operator.sub,
    b"*": operator.mul,
    b"/": _divide,
    b"%": _remainder,
    b"^": _power,
}
COMPARISONS: Final[dict[bytes, Callable[[Any, Any], bool]]] = {
    b"==": operator.eq,
    b"!=": operator.ne,
    b"<": operator.lt,
    b"<=": operator.le,
    b">": operator.gt,
    b">=": operator.ge,
}


def compare(test: Callable[[Any, Any], bool], left: Value, right: Value, budget: Budget) -> bool:
    """Apply one of `COMPARISONS`. A string is compared with a number as a number if it is one. Null only equals null."""
    if left is None or right is None:
        return test in (operator.eq, operator.ne) and test(left, right)
    if isinstance(left, bytes) and isinstance(right, bytes):
        budget.process(min(len(left), len(right)))
        return test(left, right)
    if isinstance(left, tuple) or isinstance(right, tuple):
        budget.process(size_of(left) + size_of(right))
        return test(sort_key(left), sort_key(right))
    first, second = as_number(left), as_number(right)
    return test(_to_string(left), _to_string(right)) if first is None or second is None else test(first, second)


def _to_string(value: Value) -> bytes:
    if isinstance(value, tuple):
        return b",".join(map(_to_string, value))
    return b"(null)" if value is None else format_number(value) if isinstance(value, float) else value


def _logarithm(function: Callable[[float], float]) -> Callable[[float], float]:
    return lambda number: function(number) if number > 0 else -math.inf if number == 0 else math.nan


def _rounding(function: Callable[[float], int]) -> Callable[[float], float]:
    return lambda number: float(function(number)) if math.isfinite(number) else number


def _exponential(number: float) -> float:
    try:
        return math.exp(number)
    except OverflowError:
        return math.inf


def _substring(text: bytes, offset: float, count: float) -> bytes:
    start = max(0, int(offset) + len(text) if offset < 0 else int(offset))
    return text[start : max(0, len(text) + int(count) + 1 if count <= -1 else start + int(count))]


def _count_occurrences(budget: Budget, text: bytes, part: bytes) -> float:
    """As in Redis, they may overlap."""
    if not part or part.find(part[:1], 1) < 0:
        return float(text.count(part))
    count, position = 0, -1
    while (position := text.find(part, position + 1)) >= 0:
        budget.process(VALUE_BYTES + len(part))
        count += 1
    return float(count)


def _convert_to_string(budget: Budget, value: Value) -> bytes:
    budget.process(size_of(value))
    return b"" if value is None else _to_string(value)


def _format(budget: Budget, template: bytes, *values: Value) -> bytes:
    directives = template.replace(b"%%", b"")
    count = directives.count(b"%s")
    if count != directives.count(b"%"):
        raise CommandError("ERR Unknown format specifier passed: format() has only %s and %%")
    if count > len(values):
        raise CommandError("ERR Not enough arguments for format")
    budget.process(sum(map(size_of, values)))
    return template % tuple(map(_to_string, values[:count]))


def _split(budget: Budget, text: bytes, separators: bytes = b",", padding: bytes = b" ") -> tuple[bytes, ...]:
    separators, padding = bytes(set(separators)), bytes(set(padding))
    first = separators[:1]
    parts = text.translate(bytes.maketrans(separators, first * len(separators))).split(first, LIST_MAX_COUNT) if first else [text]
    if len(parts) > LIST_MAX_COUNT:
        raise CommandError(f"ERR split() can return at most {LIST_MAX_COUNT} elements")
    budget.process(VALUE_BYTES * len(parts))
    return tuple(filter(None, [each.strip(padding) for each in parts]))


def _check_time_format(template: bytes) -> None:
    if len(template) > TIME_FORMAT_MAX_BYTES:
        raise CommandError(f"ERR a time format can have at most {TIME_FORMAT_MAX_BYTES} bytes")


def _format_time(seconds: float, template: bytes = _ISO_FORMAT) -> bytes:
    _check_time_format(template)
    # The C library would apply the node's time zone to %s.
    pattern = _DIRECTIVE.sub(lambda found: str(math.floor(seconds)) if found[1] == "s" else found[0], template.decode())
    return encode(time.strftime(pattern, time.gmtime(seconds)))


def _parse_time(text: bytes, template: bytes = _ISO_FORMAT) -> float:
    _check_time_format(template)
    return float(parse_time(text, template))


def _calendar(part: Callable[[time.struct_time], int]) -> Callable[[float], float]:
    return lambda seconds: float(part(time.gmtime(seconds)))


def _start_of(period: int) -> Callable[[float], float]:
    return lambda seconds: float(math.floor(seconds) // period * period)


def _geodistance(*values: Value) -> float | None:
    """Each of the two points is a string, or a longitude and a latitude."""
    points, rest = [], list(values)
    while rest:
        first = rest.pop(0)
        if (longitude := as_number(first)) is None:
            points.append(parse_point(first if size_of(first) <= 2 * NUMBER_MAX_BYTES else None))
        elif rest and (latitude := as_number(rest.pop(0))) is not None:
            points.append(to_point(longitude, latitude))
        else:
            return None
    return round(meters_between(*points), 2) if len(points) == 2 else None


class Function(msgspec.Struct, frozen=True):
    """A function of expressions.

    Attributes:
        compute: the implementation. It may raise one of `UNDEFINED`, which makes the result null.
        types: a letter for each argument: ``n`` for a number, ``s`` for a string, and ``v`` for any value.
        optional: how many of the last arguments may be left out.
        cost: the comparisons that a call costs, apart from the size of its strings.
        takes_budget: whether the `Budget` is passed first.
        tokens: how many more tokens a call counts as. That limits the calls of a slow function for one row.
    """

    compute: Callable[..., Value]
    types: str
    optional: int = 0
    cost: int = 2
    takes_budget: bool = False
    tokens: int = 0


UNDEFINED: Final = (ValueError, OverflowError, OSError, re.error)
"""What Python raises for a time, a point or a position that is out of range or malformed."""

_FORMAT_VALUES_MAX_COUNT: Final = 256

FUNCTIONS: Final = {
    b"abs": Function(abs, "n"),
    b"ceil": Function(_rounding(math.ceil), "n"),
    b"floor": Function(_rounding(math.floor), "n"),
    b"exp": Function(_exponential, "n"),
    b"log": Function(_logarithm(math.log), "n"),
    b"log2": Function(_logarithm(math.log2), "n"),
    b"sqrt": Function(lambda number: math.sqrt(number) if number >= 0 else math.nan, "n"),
    b"upper": Function(lambda text: encode(decode(text).upper()), "s"),
    b"lower": Function(lambda text: encode(decode(text).lower()), "s"),
    b"startswith": Function(lambda text, prefix: float(text.startswith(prefix)), "ss"),
    b"contains": Function(_count_occurrences, "ss", takes_budget=True),
    b"to_number": Function(float, "n"),
    b"to_str": Function(_convert_to_string, "v", takes_budget=True),
    b"strlen": Function(lambda text: float(len(text)), "s"),
    b"substr": Function(_substring, "snn"),
    b"format": Function(_format, "s" + "v" * _FORMAT_VALUES_MAX_COUNT, _FORMAT_VALUES_MAX_COUNT, takes_budget=True),
    b"split": Function(_split, "sss", 2, cost=8, takes_budget=True),
    b"timefmt": Function(_format_time, "ns", 1, cost=16),
    b"parsetime": Function(_parse_time, "ss", 1, tokens=256),  # a format may have that many parts
    b"minute": Function(_start_of(60), "n"),
    b"hour": Function(_start_of(3600), "n"),
    b"day": Function(_start_of(86_400), "n"),
    b"month": Function(_calendar(lambda date: calendar.timegm((date.tm_year, date.tm_mon, 1, 0, 0, 0))), "n"),
    b"dayofweek": Function(_calendar(lambda date: (date.tm_wday + 1) % 7), "n"),
    b"dayofmonth": Function(_calendar(lambda date: date.tm_mday), "n"),
    b"dayofyear": Function(_calendar(lambda date: date.tm_yday - 1), "n"),
    b"monthofyear": Function(_calendar(lambda date: date.tm_mon - 1), "n"),
    b"year": Function(_calendar(lambda date: date.tm_year), "n"),
    b"geodistance": Function(_geodistance, "vvvv", 2, cost=16),
    b"exists": Function(lambda value: float(value is not None), "v"),
}
