"""The conditions of JSONPath filters."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from math import prod
from typing import Any, Final

from hypercache.errors import CommandError
from hypercache.json_documents.selectors import TIMED_OUT, Condition, Evaluation, Match, Segment, select

PATTERN_LENGTH_MAX: Final = 1024
PATTERN_EXPANSION_MAX: Final = 100_000
"""The limit for a pattern's length times its repetition counts. The compiler expands repetitions, and has no timeout."""

_PATTERNS_CACHED: Final = 16

_COUNT: Final = re.compile(r"(?<=([\s\S]))\{(\d+)")
# Lookaround, recursion and verbose mode.
_UNSUPPORTED_GROUP: Final = re.compile(r"\(\?(?![imsu-]*[:)]|P?<\w)")
_ESCAPE: Final = re.compile(r"\\[\s\S]")

Operand = Callable[[Match, Evaluation], Sequence[Any]]
"""Returns the values of one side of a comparison."""


def literal(value: Any) -> Operand:
    """Return the operand for a constant."""
    values = (value,)
    return lambda match, evaluation: values


def query(segments: Sequence[Segment], *, from_root: bool) -> Operand:
    """Return the operand for a path that starts with ``$`` or ``@``."""
    return lambda match, evaluation: [each.get() for each in select(segments, evaluation.root if from_root else match, evaluation)]


def equal(left: Any, right: Any) -> bool:
    """Compare decoded values. Unlike in Python, true is not 1."""
    if left != right:
        return False
    if type(left) is dict:
        return all(equal(child, right[name]) for name, child in left.items())
    if type(left) is list:
        return all(map(equal, left, right))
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


@lru_cache(_PATTERNS_CACHED)
def _compiled(pattern: str) -> Any:
    """Return a compiled pattern, or None if it is invalid."""
    # Imported late, because few paths need it. Unlike `re`, it has a timeout.
    import regex

    plain = _ESCAPE.sub("e", pattern)
    counts = [(before.isalnum() or before in "].", int(count) + 1) for before, count in _COUNT.findall(plain)]
    of_characters = max((count for is_character, count in counts if is_character), default=1)
    of_groups = prod(count for is_character, count in counts if not is_character) << plain.count(")+") + plain.count("){")
    if len(pattern) * of_characters * of_groups > PATTERN_EXPANSION_MAX:
        raise CommandError("ERR the regular expression has too many repetitions")
    if _UNSUPPORTED_GROUP.search(plain):
        raise CommandError("ERR the regular expression has an unsupported group: only the flags i, m, s and u are supported")
    try:
        return regex.compile(pattern, cache_pattern=False)
    except (regex.error, RecursionError, ValueError, OverflowError):
        return None


def _is_found(text: Any, pattern: Any, seconds: float) -> bool:
    if type(text) is not str or type(pattern) is not str:
        return False
    if len(pattern) > PATTERN_LENGTH_MAX:
        raise CommandError(f"ERR the regular expression is longer than {PATTERN_LENGTH_MAX} characters")
    compiled = _compiled(pattern)
    try:
        return compiled is not None and compiled.search(text, timeout=seconds) is not None
    except (TimeoutError, MemoryError):
        raise CommandError(TIMED_OUT) from None


def comparison(left: Operand, symbol: str, right: Operand) -> Condition:
    """Return a condition that holds if any pair of values satisfies the operator. ``!=`` is the negation of ``==``."""
    if symbol == "!=":
        return negation(comparison(left, "==", right))
    compare = _COMPARISONS.get(symbol)

    def holds(match: Match, evaluation: Evaluation) -> bool:
        others = right(match, evaluation)
        for value in left(match, evaluation):
            for other in others:
                seconds = evaluation.deadline.check()
                if evaluation.meter is not None and type(value) is type(other):
                    evaluation.meter.count_traversal(other)
                if compare(value, other) if compare else _is_found(value, other, seconds):
                    return True
        return False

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
