"""Parses the conditions on numeric and geospatial fields, in a query and in the options FILTER and GEOFILTER."""

import math
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.search.arguments import parse_number, quoted, to_number
from hypercache.search.documents import to_point
from hypercache.search.query import Circle, Condition, Negation, NumberRange, Union
from hypercache.search.schema import GEO, NUMERIC
from hypercache.search.syntax.fields import searchable_field, typed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.search.schema import Field, Schema
    from hypercache.search.syntax.scanner import Scanner

# The values that Redis uses.
_METERS: Final = {b"m": 1.0, b"km": 1000.0, b"mi": 1609.34, b"ft": 0.3048}


def parse_number_range(scanner: Scanner, field: Field) -> Condition:
    """Parse what follows the bracket of ``@field:[low high]`` or ``@field:[number]``."""
    excludes_low = scanner.accept("(")
    low = _number(scanner)
    if not excludes_low and scanner.accept("]"):
        return _between(field, low, low)
    scanner.accept(",")
    excludes_high = scanner.accept("(")
    high = _number(scanner)
    scanner.expect("]")
    return _between(field, low, high, excludes_low, excludes_high)


def parse_comparison(scanner: Scanner, field: Field, operator: str) -> Condition:
    """Parse what follows the operator of ``@field>=number``."""
    number = _number(scanner)
    if operator in ("==", "!="):
        return _between(field, number, number) if operator == "==" else Negation(_between(field, number, number))
    if operator.startswith("<"):
        return _between(field, -math.inf, number, excludes_high=operator == "<")
    return _between(field, number, math.inf, excludes_low=operator == ">")


def parse_circle(scanner: Scanner, field: Field) -> Condition:
    """Parse what follows the bracket of ``@field:[longitude latitude radius unit]``."""
    numbers = []
    for _ in range(2):
        numbers.append(_number(scanner))
        scanner.accept(",")
    radius = scanner.value("a radius")
    scanner.accept(",")
    unit = scanner.value("a unit")
    scanner.expect("]")
    return _circle(field, numbers[0], numbers[1], radius, unit)


def parse_filter(schema: Schema, arguments: Sequence[bytes]) -> Condition:
    """Parse one of `Request.filters`."""
    option, name, first, second, *rest = arguments
    field = typed(searchable_field(schema, name), GEO if rest else NUMERIC)
    numbers = []
    for value in (first, second):
        number = to_number(value if rest else value.removeprefix(b"("))
        if number is None:
            raise CommandError(f"ERR {quoted(value)} in {option.decode()} is not a number")
        numbers.append(number)
    if rest:
        return _circle(field, numbers[0], numbers[1], *rest)
    return _between(field, numbers[0], numbers[1], first.startswith(b"("), second.startswith(b"("))


def _number(scanner: Scanner) -> float:
    sign = -1 if scanner.is_at("-$") else 1
    scanner.position += scanner.is_at(("-$", "+$"))
    value = scanner.value("a number")
    number = to_number(value)
    if number is None:
        raise scanner.error(f"{quoted(value)} is not a number")
    return sign * number


def _between(field: Field, low: float, high: float, excludes_low: bool = False, excludes_high: bool = False) -> Condition:
    if (excludes_low and low == math.inf) or (excludes_high and high == -math.inf):
        return Union(())
    low = math.nextafter(low, math.inf) if excludes_low else low
    return NumberRange(field.position, low, math.nextafter(high, -math.inf) if excludes_high else high)


def _circle(field: Field, longitude: float, latitude: float, radius: bytes, unit: bytes) -> Condition:
    if unit.lower() not in _METERS:
        raise CommandError(f"ERR the unit of a radius must be m, km, mi or ft, not {quoted(unit)}")
    try:
        center = to_point(longitude, latitude)
    except ValueError as error:
        raise CommandError(f"ERR {error}") from None
    return Circle(field.position, center, parse_number(radius, "the radius") * _METERS[unit.lower()])
