"""Parses the query language (docs/guide/search.md) against a schema.

The grammar of dialect 2, with white space allowed between symbols::

    query        = union ["=>" "[" "KNN" count "@" field vector {option value} "]" [attributes]]
    union        = intersection {"|" intersection}
    intersection = operand {operand}
    operand      = (("-" | "~") operand | "(" union ")" | "*" | "ismissing(@" field ")" | "@" field condition | text) [attributes]
    condition    = ":{" tags "}" | ":[" limit [limit] "]" | comparison number | {"|" field} ":" operand
                 | ":[" longitude latitude radius unit "]" | ":[" "VECTOR_RANGE" radius vector "]"
    attributes   = "=>" "{" {"$" name ":" value [";"]} "}"

In dialect 1, a union binds more tightly than an intersection. The package `hypercache.search.syntax` parses text, tags and ranges.
"""

import re
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.search.arguments import encode, parse_count, parse_number, quoted, unsupported
from hypercache.search.limits import QUERY_NESTING_MAX_COUNT, RESULTS_MAX_COUNT, WEIGHT_MAX
from hypercache.search.query import (
    Condition,
    Distance,
    Intersection,
    Missing,
    Nearest,
    Negation,
    Optional,
    Query,
    Union,
    VectorRange,
    Weighted,
)
from hypercache.search.request import check_query_size
from hypercache.search.schema import GEO, NUMERIC, TAG, TEXT, VECTOR, Field, Schema
from hypercache.search.syntax.fields import require_flag, searchable_field, typed
from hypercache.search.syntax.ranges import parse_circle, parse_comparison, parse_filter, parse_number_range
from hypercache.search.syntax.scanner import NAME, Scanner
from hypercache.search.syntax.tags import parse_tags
from hypercache.search.syntax.words import MISSING, NEGATIVE_NUMBER, TextParser, combine
from hypercache.search.text import unescape

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.search.request import Request

_COMPARISON: Final = re.compile(r"[<>=!]=|[<>]")
_OPERAND_ENDS: Final = (")", "|", "=>")

# These options tune speed and recall. An exact search satisfies any value.
_TUNING: Final = frozenset(("EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE", "SHARD_K_RATIO"))
# These attributes are accepted only with the value that changes nothing.
_NEUTRAL_VALUES: Final = {"SLOP": b"-1", "INORDER": b"false", "PHONETIC": b"false"}
# Each vector of a query is copied, so it counts towards the limit on terms.
_DIMENSIONS_PER_TERM: Final = 64


def parse_query(schema: Schema, request: Request) -> Query:
    """Parse the query of a request. Raises CommandError."""
    check_query_size(len(request.query))
    return _Parser(schema, request).parse()


class _Parser:
    """Recursive descent. ``scope`` is the text fields of the enclosing ``@field:``. A result of None stands for stop words."""

    def __init__(self, schema: Schema, request: Request) -> None:
        self._schema = schema
        self._filters = request.filters
        self._input = Scanner(request)
        self._distances: dict[bytes, Distance] = {}
        self._depth = 0
        self._has_boost = False
        self._weight = 1.0  # the largest product of nested weights in the current operand
        self._text = TextParser(self._input, schema, request)

    def parse(self) -> Query:
        self._input.count_terms(len(self._filters))
        filters = [parse_filter(self._schema, each) for each in self._filters]
        condition = (None if self._input.is_at_end() else self._expression(None)) or Union(())
        nearest = self._nearest() if self._input.accept("=>") else None
        if not self._input.is_at_end():
            raise self._input.error("expected the end of the query")
        condition = Intersection((condition, *filters)) if filters else condition
        return Query(condition, nearest, self._distances, self._has_boost)

    # Operators

    def _expression(self, scope: Sequence[Field] | None) -> Condition | None:
        """Parse operands up to a closing parenthesis or the end."""
        # In dialect 2 these are the intersections of a union, in dialect 1 the unions of an intersection.
        groups = [[self._operand(scope)]]
        while True:
            self._text.skip_punctuation()
            is_alternative = self._input.accept("|")
            if not is_alternative and (self._input.is_at_end() or self._input.is_at(_OPERAND_ENDS)):
                break
            if is_alternative != self._input.is_dialect_1:
                groups.append([])
            groups[-1].append(self._operand(scope))
        inner, outer = (Union, Intersection) if self._input.is_dialect_1 else (Intersection, Union)
        return combine(outer, [combine(inner, group) for group in groups])

    def _operand(self, scope: Sequence[Field] | None) -> Condition | None:
        self._input.count_terms(1)
        sibling_weight, self._weight = self._weight, 1.0
        self._text.skip_punctuation()
        if self._input.accept("@"):
            result: Condition | None = self._field_condition()
        elif self._input.is_at(("-", "~", "(")) and not self._input.peek(NEGATIVE_NUMBER):
            result = self._nested(scope)
        elif self._input.match(MISSING):
            result = self._missing()
        else:
            result = self._text.parse(scope)
        result = self._with_attributes(result)
        self._weight = max(self._weight, sibling_weight)
        return result

    def _with_attributes(self, condition: Condition | None) -> Condition | None:
        weight = name = None
        for attribute in self._input.attributes():
            if attribute != "WEIGHT" and isinstance(condition, VectorRange):
                name = self._vector_option(attribute) or name
                continue
            self._input.count_terms(1)
            value = self._input.value(f"a value for ${attribute.lower()}")
            if attribute == "WEIGHT":
                weight = parse_number(value, "$weight")
            elif value.lower() != _NEUTRAL_VALUES.get(attribute):
                raise unsupported(f"the query attribute {quoted(encode('$' + attribute.lower()))}")
        if name and isinstance(condition, VectorRange):
            self._name_distance(name, condition.distance)
        if weight is None:
            return condition
        self._weight *= max(weight, 1)
        if self._weight > WEIGHT_MAX:
            raise CommandError(f"ERR $weight can be at most {WEIGHT_MAX:.0f}, including the weights inside its clause")
        self._has_boost = True
        return condition and Weighted(condition, weight)

    def _nested(self, scope: Sequence[Field] | None) -> Condition | None:
        self._depth += 1
        if self._depth > QUERY_NESTING_MAX_COUNT:
            raise CommandError(f"ERR a query can be nested at most {QUERY_NESTING_MAX_COUNT} levels deep")
        if self._input.accept("-"):
            operand = self._operand(scope)
            result: Condition | None = operand and Negation(operand)
        elif self._input.accept("~"):
            self._has_boost = True
            operand = self._operand(scope)
            result = operand and Optional(operand)
        else:
            self._input.expect("(")
            result = self._expression(scope)
            self._input.expect(")")
        self._depth -= 1
        return result

    # Fields

    def _field(self) -> Field:
        return searchable_field(self._schema, encode(unescape(self._input.require(NAME, "a field name")[0])))

    def _field_condition(self) -> Condition:
        fields = [self._field()]
        if comparison := self._input.match(_COMPARISON):
            return parse_comparison(self._input, typed(fields[0], NUMERIC), comparison[0])
        while self._input.accept("|"):
            self._input.count_terms(1)
            fields.append(self._field())
        self._input.expect(":")
        if len(fields) == 1 and self._input.accept("{"):
            return parse_tags(self._input, typed(fields[0], TAG))
        if len(fields) == 1 and self._input.accept("["):
            if fields[0].type == VECTOR:
                return self._vector_range(fields[0])
            if fields[0].type == GEO:
                return parse_circle(self._input, fields[0])
            return parse_number_range(self._input, typed(fields[0], NUMERIC))
        return self._scoped_text([typed(each, TEXT) for each in fields])

    def _missing(self) -> Condition:
        field = self._field()
        self._input.expect(")")
        require_flag(field, "INDEXMISSING", "ismissing")
        return Missing(field.position)

    # Text

    def _scoped_text(self, scope: Sequence[Field]) -> Condition:
        """Parse what follows ``@field:``. If that is only stop words they count, or the condition would match too much."""
        if self._input.is_at("@"):
            raise self._input.error("expected a word or a phrase")
        start, stop_words = self._input.state, self._text.stop_words
        result = self._alternatives(scope)
        if result is None:
            self._input.state, self._text.stop_words = start, frozenset()
            result = self._alternatives(scope)
            self._text.stop_words = stop_words
        return result or Union(())

    def _alternatives(self, scope: Sequence[Field]) -> Condition | None:
        """Parse one operand. In dialect 1, the field also applies to the text after a ``|``."""
        operands = [self._operand(scope)]
        while self._input.is_dialect_1:
            start = self._input.position
            self._text.skip_punctuation()
            is_alternative = self._input.accept("|")
            self._text.skip_punctuation()
            if not is_alternative or not self._text.is_at_text():
                self._input.position = start
                break
            operands.append(self._operand(scope))
        return combine(Union, operands)

    # Vectors

    def _vector_range(self, field: Field) -> Condition:
        if self._input.keyword("VECTOR_RANGE") != "VECTOR_RANGE":
            raise self._input.error("expected VECTOR_RANGE")
        radius = parse_number(self._input.value("a radius"), "the radius")
        distance = self._distance(field)
        self._input.expect("]")
        return VectorRange(distance, radius)

    def _nearest(self) -> Nearest:
        self._input.expect("[")
        if self._input.keyword("KNN") != "KNN":
            raise self._input.error("expected KNN")
        count = parse_count(self._input.value("the number of neighbors"), "the k of KNN")
        if count > RESULTS_MAX_COUNT:
            raise CommandError(f"ERR the k of KNN can be at most {RESULTS_MAX_COUNT}")
        self._input.expect("@")
        field = typed(self._field(), VECTOR)
        distance, name = self._distance(field), b"__%b_score" % field.name
        while not self._input.accept("]"):
            name = self._vector_option(self._input.keyword("an option or ']'")) or name
        for option in self._input.attributes():
            name = self._vector_option(option) or name
        self._name_distance(name, distance)
        return Nearest(distance, count)

    def _distance(self, field: Field) -> Distance:
        from hypercache.search.vectors import Target

        assert field.vector is not None
        blob = self._input.parameter(is_vector=True)
        if blob is None:
            raise self._input.error("expected a parameter with the vector, such as $vector")
        self._input.count_terms(field.vector.dimensions // _DIMENSIONS_PER_TERM)
        try:
            return Distance(field.position, field.vector.dimensions, Target(field.vector, blob))
        except ValueError as error:
            raise CommandError(f"ERR invalid query vector for field {quoted(field.name)}: {error}") from None

    def _vector_option(self, option: str) -> bytes | None:
        """Parse an option's value. Returns it if it is the name of the distance."""
        self._input.count_terms(1)
        if option not in _TUNING and option not in ("AS", "YIELD_DISTANCE_AS"):
            raise unsupported(f"the vector search option {quoted(encode(option))}")
        value = self._input.value(f"a value for {option}")
        if option in _TUNING and option != "HYBRID_POLICY":
            parse_number(value, option)
        return None if option in _TUNING else value

    def _name_distance(self, name: bytes, distance: Distance) -> None:
        if name in self._schema.fields or name in self._distances:
            raise CommandError(f"ERR the name {quoted(name)} of the distance is already in use")
        self._distances[name] = distance
