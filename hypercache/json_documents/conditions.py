"""The conditions of JSONPath filters."""

import operator
import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from math import prod
from traceback import clear_frames
from typing import Any, Final

from hypercache.errors import CommandError
from hypercache.json_documents.regex_search import is_found
from hypercache.json_documents.selectors import Condition, Deadline, Evaluation, Match, Segment, select, single_key, values_at
from hypercache.json_documents.value_sets import ValueSet

PATTERN_LENGTH_MAX: Final = 1024
PATTERN_EXPANSION_MAX: Final = 100_000
"""The limit for a pattern's length times its repetition counts. The compiler expands repetitions, and has no timeout."""

_PATTERNS_CACHED: Final = 16
_PAIRS_MAX: Final = 16
"""More pairs of values are compared faster as sets."""

_COUNT: Final = re.compile(r"(?<=([\s\S]))\{(\d+)")
# Lookaround, recursion and verbose mode.
_UNSUPPORTED_GROUP: Final = re.compile(r"\(\?(?![imsu-]*[:)]|P?<\w)")
_ESCAPE: Final = re.compile(r"\\[\s\S]")

Operand = Callable[[Match, Evaluation], Sequence[Any]]
"""Returns the values of one side of a comparison."""


class _Literal:
    """A constant."""

    def __init__(self, value: Any) -> None:
        self.values = (value,)

    def __call__(self, match: Match, evaluation: Evaluation) -> Sequence[Any]:
        return self.values


class _RootQuery:
    """A path that starts with ``$``."""

    def __init__(self, segments: Sequence[Segment]) -> None:
        self._segments = segments

    def __call__(self, match: Match, evaluation: Evaluation) -> Sequence[Any]:
        return evaluation.once(self, lambda: self._values(evaluation))

    def _values(self, evaluation: Evaluation) -> list[Any]:
        values = []
        for each in select(self._segments, evaluation.root, evaluation, is_decoded=evaluation.is_decoded):
            if not evaluation.is_decoded:
                evaluation.deadline.check()
                each.decoded()
            values.append(each.get())
        return values


def literal(value: Any) -> Operand:
    """Return the operand for a constant."""
    return _Literal(value)


def query(segments: Sequence[Segment], *, from_root: bool) -> Operand:
    """Return the operand for a path that starts with ``$`` or ``@``."""
    if from_root:
        return _RootQuery(segments)
    keys = list(map(single_key, segments))
    is_static = None not in keys

    def values(match: Match, evaluation: Evaluation) -> Sequence[Any]:
        if is_static and evaluation.meter is None:
            return values_at(match.get(), keys)
        return [each.get() for each in select(segments, match, evaluation)]

    return values


def equal(left: Any, right: Any) -> bool:
    """Compare decoded values. Unlike in Python, true is not 1."""
    if left != right:
        return False
    if type(left) is dict:
        return all(equal(child, right[name]) for name, child in left.items())
    if type(left) is list:
        return all(map(equal, left, right, strict=False))
    return (type(left) is bool) == (type(right) is bool)


def _ordered(compare: Callable[[Any, Any], bool]) -> Callable[[Any, Any], bool]:
    def holds(left: Any, right: Any) -> bool:
        kinds = {type(left), type(right)}
        if kinds <= {int, float} or kinds == {str} or kinds == {bool}:
            return compare(left, right)
        return compare(0, 0) and equal(left, right)

    return holds


_COMPARISONS: Final = {
    "==": equal,
    "<": _ordered(operator.lt),
    "<=": _ordered(operator.le),
    ">": _ordered(operator.gt),
    ">=": _ordered(operator.ge),
}


def _check_pattern(pattern: str) -> None:
    """Raise CommandError if a regular expression exceeds a limit."""
    if len(pattern) > PATTERN_LENGTH_MAX:
        raise CommandError(f"ERR the regular expression is longer than {PATTERN_LENGTH_MAX} characters")
    plain = _ESCAPE.sub("e", pattern)
    counts = [(before.isalnum() or before in "].", int(count) + 1) for before, count in _COUNT.findall(plain)]
    of_characters = max((count for is_character, count in counts if is_character), default=1)
    of_groups = prod(count for is_character, count in counts if not is_character) << plain.count(")+") + plain.count("){")
    if len(pattern) * of_characters * of_groups > PATTERN_EXPANSION_MAX:
        raise CommandError("ERR the regular expression has too many repetitions")
    if _UNSUPPORTED_GROUP.search(plain):
        raise CommandError("ERR the regular expression has an unsupported group: only the flags i, m, s and u are supported")


@lru_cache(_PATTERNS_CACHED)
def _compiled(pattern: str) -> Any:
    """Return a compiled pattern, or None if it is invalid."""
    # Imported late, because few paths need it. Unlike `re`, it has a timeout.
    import regex

    _check_pattern(pattern)
    try:
        return regex.compile(pattern, cache_pattern=False)
    except (regex.error, RecursionError, ValueError, OverflowError) as error:
        # `regex` keeps an error in a frame of its own traceback. That cycle would hold the callers, and so the document.
        clear_frames(error.__traceback__)
        return None
    finally:
        # Even without its cache, `regex` keeps the text of every pattern.
        regex.purge()


def _is_found(text: Any, pattern: Any, deadline: Deadline) -> bool:
    if type(text) is not str or type(pattern) is not str:
        return False
    compiled = _compiled(pattern)
    return compiled is not None and is_found(compiled, text, deadline)


def _value_set(operand: Operand, values: Sequence[Any], evaluation: Evaluation) -> ValueSet:
    if type(operand) is _RootQuery:
        return evaluation.once((ValueSet, operand), lambda: ValueSet(values, evaluation.deadline))
    return ValueSet(values, evaluation.deadline)


def comparison(left: Operand, symbol: str, right: Operand) -> Condition:
    """Return a condition that holds if any pair of values satisfies the operator. ``!=`` is the negation of ``==``.

    Raises CommandError if a constant regular expression exceeds a limit.
    """
    if symbol == "!=":
        return negation(comparison(left, "==", right))
    compare = _COMPARISONS.get(symbol)
    if compare is None and type(right) is _Literal and type(right.values[0]) is str:
        _check_pattern(right.values[0])

    def holds(match: Match, evaluation: Evaluation) -> bool:
        others, values = right(match, evaluation), left(match, evaluation)
        if not others or not values:
            if evaluation.meter is None:
                evaluation.deadline.check()
            return False
        if compare and len(values) * len(others) > _PAIRS_MAX and evaluation.meter is None:
            return _value_set(left, values, evaluation).has_pair(symbol, _value_set(right, others, evaluation))
        for value in values:
            for other in others:
                evaluation.deadline.check()
                if evaluation.meter is not None and type(value) is type(other):
                    evaluation.meter.count_traversal(other)
                if compare(value, other) if compare else _is_found(value, other, evaluation.deadline):
                    return True
        return False

    if {type(left), type(right)} <= {_Literal, _RootQuery}:
        return lambda match, evaluation: evaluation.once(holds, lambda: holds(match, evaluation))
    return holds


def existence(operand: Operand) -> Condition:
    """Return a condition that holds if a path matches."""

    def holds(match: Match, evaluation: Evaluation) -> bool:
        evaluation.deadline.check()
        return bool(operand(match, evaluation))

    return holds


def negation(condition: Condition) -> Condition:
    """Return the opposite of a condition."""
    return lambda match, evaluation: not condition(match, evaluation)


def combination(combine: Callable[[Any], bool], conditions: Sequence[Condition]) -> Condition:
    """Join conditions with `all` or `any`."""
    if len(conditions) == 1:
        return conditions[0]
    return lambda match, evaluation: combine(each(match, evaluation) for each in conditions)
